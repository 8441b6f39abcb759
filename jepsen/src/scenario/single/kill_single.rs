//! Repeatedly kills a single-member cluster under load.
//!
//! A single member has no peer to copy from. It must recover every acknowledged write from its own disk, and
//! it must restart without errors wherever the kill interrupted it.

use std::time::Duration;

use cairn_core::rng::Rng;
use cairn_harness::figures::{Figures, ms, percentile};
use cairn_harness::{Cluster, Error, Result};

use super::Row;
use crate::workload::Workloads;
use crate::{control, report};

pub(super) async fn inject(cluster: &mut Cluster, load: &Workloads, row: &Row) -> Result<Figures> {
    let mut rng = Rng::new(row.plan.seed);
    let mut starts = Vec::new();
    for kill in 1..=row.rounds {
        let count = usize::try_from(1 + rng.below(row.between as u64)).expect("a count of operations fits");
        load.wait_for_operations(count, &format!("kill {kill}")).await?;
        let member = &mut cluster.members[0];
        control::kill(member);
        control::spawn(member)?;
        starts.push(
            member
                .wait_healthy_async(Duration::from_millis(row.limit_ms))
                .await
                .map_err(|error| error.with(format!("kill {kill}")))?,
        );
        if let Some(first) = control::error_lines(&member.log()).next() {
            return Err(Error::new(format!("restart {kill} logged an error: {first}")));
        }
    }
    let longest = starts.iter().max().copied().unwrap_or_default();
    report::holds("every start is clean", starts.len() as u64, "starts");
    let mut figures = Figures::default();
    figures.add("kills, all followed by a clean restart", row.rounds);
    figures.add(
        "exec to healthy: median, longest",
        format!("{}, {}", ms(percentile(&mut starts, 50)), ms(longest)),
    );
    Ok(figures)
}
