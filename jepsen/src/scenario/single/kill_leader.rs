//! Repeatedly kills the leader of three members under load.
//!
//! Each round measures the time from the kill until a write that started after the kill is acknowledged. The
//! member is then restarted and must catch up, so that a quorum survives the next kill.

use cairn_harness::figures::{Figures, ms, percentile};
use cairn_harness::{Cluster, Error, Leader, Result, TIMEOUT};

use super::Row;
use crate::workload::Workloads;
use crate::{control, report};

pub(super) async fn inject(cluster: &mut Cluster, load: &Workloads, row: &Row) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut gaps = Vec::new();
    for kill in 1..=row.rounds {
        load.wait_for_operations(row.between, &format!("kill {kill}")).await?;
        let Leader { index: leader, term, .. } = control::leader(cluster).await?;
        control::kill(&mut cluster.members[leader]);
        let gap = load.wait_for_write().await.map_err(|error| error.with(format!("kill {kill}")))?;
        let name = &cluster.members[leader].name;
        figures.add(format!("kill {kill}: {name}, term {term}; next ack after"), ms(gap));
        gaps.push(gap);
        if gap.as_millis() > u128::from(row.limit_ms) {
            // Fail at once, while the ends of the logs still show the cause of the delay.
            let what = format!("writes resumed later than {} ms after kill {kill}", row.limit_ms);
            return Err(Error::new(what).with(figures.to_string()));
        }
        control::spawn(&mut cluster.members[leader])?;
        cluster.members[leader].wait_healthy_async(TIMEOUT).await?;
        cluster.wait_caught_up(leader, (leader + 1) % 3, TIMEOUT).await?;
    }
    let longest = gaps.iter().max().copied().unwrap_or_default();
    report::holds("writes resume in time", gaps.len() as u64, "kills");
    figures.add(
        "time to the next ack: median, longest",
        format!("{}, {}", ms(percentile(&mut gaps, 50)), ms(longest)),
    );
    Ok(figures)
}
