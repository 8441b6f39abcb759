//! The rows that put bounds on the scenarios `cold` and `scale`.

use super::options::TableOptions;
use crate::cold::Cold;
use crate::error::BenchError;
use crate::options::parse;
use crate::runner::{Bound, Figure, Server};
use crate::steady::{INTERVALS, Scale};

pub(super) async fn cold(options: &TableOptions, server: &Server) -> Result<Vec<Figure>, BenchError> {
    let scenario = Cold { keys: options.cold_keys, dir: Some(options.dir.clone()), ..parse(&[]) };
    let mut figures = Vec::new();
    for (name, value) in scenario.round(&server.binary).await? {
        let (figure, rate) = (Figure::new(name.clone(), value), Figure::rate(name.clone(), value));
        figures.push(match name.as_str() {
            name if name.ends_with("RATIO of the rates") => rate.bounded(Bound::Above, 16.0, 50.0),
            name if name.ends_with("per second") || name.ends_with("share of their rate alone") => rate,
            name if name.ends_with("p99: ms beside cold gets") => figure.bounded(Bound::AtMost, 1.0, 0.5),
            _ => figure,
        });
    }
    let bounded = figures.iter().filter(|figure| figure.must != Bound::Free);
    assert_eq!(bounded.count(), 5, "a renamed figure must keep its bound");
    Ok(figures)
}

pub(super) async fn join(options: &TableOptions, server: &Server) -> Result<Vec<Figure>, BenchError> {
    let scenario = Scale {
        gigabytes: options.gigabytes,
        duration: INTERVALS * options.compaction_interval,
        compaction_interval: options.compaction_interval,
        dir: Some(options.dir.clone()),
        ..parse(&[])
    };
    let [without, with] = scenario.join_latencies(&server.binary).await?;
    Ok(vec![
        Figure::new("p99 without the join, ms", without),
        Figure::new("p99 during the join, ms", with),
        Figure::new("p99: RATIO", with / without).bounded(Bound::Below, 2.0, 1.2),
    ])
}
