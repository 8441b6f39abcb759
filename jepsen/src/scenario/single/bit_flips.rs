//! Flips bits in one member's database under load, while the member runs and while it is stopped. The member
//! must find the damage and repair it without an operator, and no response may be wrong.
//!
//! Each flip is settled before the next: either the member has been repaired, or a whole pass of the scrub has
//! found nothing. A flip in a free block, in padding or in a block that is rewritten first does no harm.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use cairn_core::rng::Rng;
use cairn_harness::figures::Figures;
use cairn_harness::{Cluster, Deadline, Error, Member, Result, TIMEOUT, http, random_text};

use super::Row;
use crate::control;
use crate::workload::Workloads;

/// The server logs this message when it starts a repair.
const DAMAGED: &str = "the database is damaged; fetching a state";
/// The values that are written once before the load. Their blocks stay in use.
const COLD_VALUES: usize = 32;
const COLD_VALUE_BYTES: usize = 16 << 10;
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the cold values, and restarts the member so that the first flip finds them in its database.
pub(super) async fn prepare(cluster: &mut Cluster) -> Result<()> {
    for number in 0..COLD_VALUES {
        let value = random_text(COLD_VALUE_BYTES);
        cluster.client(0).put(&format!("cold/{number}"), &value).await.or_fail("write a cold value")?;
    }
    control::terminate(&mut cluster.members[0]).await?;
    control::spawn(&mut cluster.members[0])?;
    cluster.members[0].wait_healthy_async(TIMEOUT).await.map(drop)
}

pub(super) async fn inject(cluster: &mut Cluster, load: &Workloads, row: &Row) -> Result<Figures> {
    let mut rng = Rng::new(row.plan.seed);
    // The numbers of flips and repairs, while the member runs and while it is stopped.
    let mut counts = [(0, 0); 2];
    for number in 1..=row.rounds {
        load.wait_for_operations(row.between, &format!("flip {number}")).await?;
        let stops = number % 3 == 0;
        let leader = control::leader(cluster).await?.index;
        if number % 10 == 5 && leader != 0 {
            // The election gives the member a chance to be damaged as the leader.
            control::kill(&mut cluster.members[leader]);
            control::spawn(&mut cluster.members[leader])?;
            cluster.members[leader].wait_healthy_async(TIMEOUT).await?;
        }
        let member = &mut cluster.members[0];
        let repairs_before = member.full_log().matches(DAMAGED).count();
        if stops {
            control::kill(member);
        }
        let offset = flip(member, &mut rng)?;
        control::fault(member, &format!("a bit of its database is flipped at offset {offset}"));
        if stops {
            control::spawn(member)?;
        }
        settle(member).await.map_err(|error| error.with(format!("flip {number} at offset {offset}")))?;
        let (flips, repairs) = &mut counts[usize::from(stops)];
        *flips += 1;
        *repairs += member.full_log().matches(DAMAGED).count() - repairs_before;
    }
    let mut figures = Figures::default();
    for (when, (flips, repairs)) in ["running", "stopped"].into_iter().zip(counts) {
        figures.add(format!("flips while {when}"), format!("{flips}, of which {repairs} led to a repair"));
    }
    if counts.iter().all(|(_, repairs)| *repairs == 0) {
        return Err(Error::new("no flip led to a repair").with(figures.to_string()));
    }
    Ok(figures)
}

/// Flips a random bit of the database, and returns its offset. One flip in ten hits the heads, and the others avoid
/// zeros, which are mostly padding.
fn flip(member: &Member, rng: &mut Rng) -> Result<u64> {
    const HEADS_BYTES: u64 = 8 << 10;
    let path = member.data_dir.join("member/snap/db");
    let bytes = fs::read(&path)?;
    let end = if rng.chance(1, 10) { HEADS_BYTES } else { bytes.len() as u64 };
    let offset = std::iter::repeat_with(|| rng.below(end)).take(100_000).find(|at| bytes[*at as usize] != 0);
    let offset = offset.ok_or_else(|| Error::new("the database contains only zeros"))?;
    File::options()
        .write(true)
        .open(path)?
        .write_all_at(&[bytes[offset as usize] ^ (1 << rng.below(8))], offset)?;
    Ok(offset)
}

/// Waits until the member is undamaged, and has either been repaired or finished a pass that began after the flip.
async fn settle(member: &mut Member) -> Result<()> {
    let (deadline, url) = (Deadline::after(TIMEOUT), format!("{}/metrics", member.client_url()));
    let mut first = None;
    loop {
        member.process().check_running()?;
        if let Ok(page) = http::get_async(&url, METRICS_TIMEOUT).await {
            let value = |name: &str| {
                page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok())
            };
            let (starts, passes) =
                (member.log().matches("starting member").count(), value("cairn_scrub_passes_total"));
            let passes = passes.ok_or_else(|| Error::new("the member does not report its scrub"))?;
            // A process that has restarted itself has verified or replaced the whole file.
            let (first_starts, first_passes) = *first.get_or_insert((starts, passes));
            let is_checked = starts > first_starts || passes >= first_passes + 2.0;
            if is_checked && value("cairn_backend_damaged") == Some(0.0) {
                return member.wait_healthy_async(TIMEOUT).await.map(drop);
            }
        }
        deadline.pause_async("the member is repaired or found intact").await?;
    }
}
