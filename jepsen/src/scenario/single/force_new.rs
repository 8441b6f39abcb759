//! Permanently loses two of three members, restarts the third with `--force-new-cluster`, and grows the
//! cluster again.
//!
//! Before the loss, the writers pause until the survivor has every acknowledged write, because data that only
//! the lost members had cannot be recovered. One extra write outside of the history follows. etcd discards
//! entries above the commit index stored in its log, and that index lags by one entry on an idle cluster.
//! Cairn must keep the extra write too.

use std::fs;
use std::time::Instant;

use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Cluster, Error, Ports, Result, TIMEOUT};

use super::Row;
use crate::control;
use crate::workload::Workloads;

/// The key of the extra write. No writer uses this key.
const LAST: &str = "last";

pub(super) async fn inject(cluster: &mut Cluster, load: &Workloads, row: &Row) -> Result<Figures> {
    let mut figures = Figures::default();
    load.wait_for_operations(row.between, "the loss").await?;
    let paused = load.pause().await;
    let leader = control::leader(cluster).await?.index;
    cluster.client(leader).put(LAST, "").await.or_fail("the last write")?;
    let survivor = (leader + 1) % 3;
    cluster.wait_caught_up(survivor, leader, TIMEOUT).await?;
    let id = cluster.member_id(survivor).await?;

    let mut member = cluster.members.swap_remove(survivor);
    control::kill(&mut member);
    for mut lost in cluster.members.drain(..) {
        control::kill(&mut lost);
        fs::remove_dir_all(&lost.data_dir)?;
        control::fault(&lost, "permanently lost");
    }
    let begin = Instant::now();
    control::spawn_with(&mut member, &["--force-new-cluster"])?;
    cluster.members.push(member);
    load.set_members(cluster.clients());
    cluster.members[0].wait_healthy_async(TIMEOUT).await?;
    let took = begin.elapsed();
    figures.add(format!("{} alone and healthy after", cluster.members[0].name), ms(took));
    let listed = cluster.client(0).member_list().await.or_fail("member list")?;
    if listed.members.len() != 1 || listed.members[0].id != id {
        return Err(Error::new(format!("expected only member {id:x}, found {:?}", listed.members)));
    }
    let kept = !cluster.client(0).read(LAST).await.or_fail("read the last write")?.kvs.is_empty();
    figures.add("the extra write was kept", kept);
    if row.is_cairn && !kept {
        return Err(Error::new("the extra write is lost"));
    }
    drop(paused);
    load.wait_for_operations(row.between, "the restart without the flag").await?;

    control::kill(&mut cluster.members[0]);
    control::spawn(&mut cluster.members[0])?;
    cluster.members[0].wait_healthy_async(TIMEOUT).await?;
    for name in ["new1", "new2"] {
        load.wait_for_operations(row.between, name).await?;
        control::grow(cluster, name, Ports::free(), false).await?;
        load.set_members(cluster.clients());
    }
    load.wait_for_operations(row.between, "the end").await?;
    Ok(figures)
}
