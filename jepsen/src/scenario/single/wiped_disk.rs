//! Wipes a member's data directory under load. The member is removed and rejoins as a new member.

use std::fs;

use cairn_harness::client::retry;
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Cluster, Result};

use super::Row;
use crate::control;
use crate::workload::Workloads;

pub(super) async fn inject(cluster: &mut Cluster, load: &Workloads, row: &Row) -> Result<Figures> {
    let mut figures = Figures::default();
    for round in 1..=row.rounds {
        load.wait_for_operations(row.between, &format!("round {round}")).await?;
        // Odd rounds wipe a follower, and even rounds wipe the leader.
        let leader = control::leader(cluster).await?.index;
        let lost = if round % 2 == 1 { (leader + 1) % 3 } else { leader };
        let id = cluster.member_id(lost).await?;
        let mut member = cluster.members.remove(lost);
        control::kill(&mut member);
        fs::remove_dir_all(&member.data_dir)?;
        control::fault(&member, "its disk is wiped");
        load.set_members(cluster.clients());
        let leader = control::leader(cluster).await?.index;
        let client = cluster.client(leader);
        retry("member remove", || client.member_remove(id)).await?;
        let name = &member.name;
        let took = control::grow(cluster, name, member.ports, false).await?;
        load.set_members(cluster.clients());
        figures.add(format!("round {round}: {name} rejoined and caught up after"), ms(took));
    }
    Ok(figures)
}
