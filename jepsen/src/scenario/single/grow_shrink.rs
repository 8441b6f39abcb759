//! Grows a cluster from one member to five and shrinks it to three under load.
//!
//! One of the new members joins as a learner and is promoted. The removed members, which include the leader,
//! must exit cleanly on their own and log the reason.

use std::time::Instant;

use cairn_harness::client::{Client, Outcome, retry};
use cairn_harness::figures::{Figures, ms};
use cairn_harness::{Cluster, Error, Leader, Ports, Result, TIMEOUT};

use super::Row;
use crate::control;
use crate::workload::Workloads;

/// The message that a removed member must log.
const REMOVED: &str = "permanently removed from the cluster";

pub(super) async fn inject(cluster: &mut Cluster, load: &Workloads, row: &Row) -> Result<Figures> {
    let mut figures = Figures::default();
    for (name, learner) in [("m1", false), ("m2", true), ("m3", false), ("m4", false)] {
        load.wait_for_operations(row.between, name).await?;
        let took = control::grow(cluster, name, Ports::free(), learner).await?;
        load.set_members(cluster.clients());
        let how = if learner { "added as a learner and promoted" } else { "added" };
        figures.add(format!("{name} {how}, caught up after"), ms(took));
    }
    for step in ["a follower", "the leader"] {
        load.wait_for_operations(row.between, step).await?;
        let Leader { index: leader, id: leader_id, .. } = control::leader(cluster).await?;
        let index = if step == "the leader" { leader } else { (leader + 1) % cluster.members.len() };
        let client = cluster.client(leader);
        let id = if index == leader {
            leader_id
        } else {
            let listed = client.member_list().await.or_fail("member list")?;
            let name = &cluster.members[index].name;
            let member = listed.members.iter().find(|member| member.name == *name);
            member.ok_or_else(|| Error::new(format!("{name} is not listed: {listed:?}")))?.id
        };
        let begin = Instant::now();
        remove(&client, id).await?;
        control::fault(&cluster.members[index], "removed from the cluster");
        let mut member = cluster.members.remove(index);
        load.set_members(cluster.clients());
        let exited = member.process().wait_exit_async(TIMEOUT).await;
        let status = exited.map_err(|error| error.with(member.log_tail()))?;
        figures.add(format!("{step} ({}) removed, exited after", member.name), ms(begin.elapsed()));
        if !status.success() || !member.log().contains(REMOVED) {
            let what =
                format!("removed {} exited with {status}; its log must contain {REMOVED:?}", member.name);
            return Err(Error::new(what).with(member.log_tail()));
        }
    }
    load.wait_for_operations(row.between, "the end").await?;
    let leader = control::leader(cluster).await?.index;
    let listed = cluster.client(leader).member_list().await.or_fail("member list")?;
    if listed.members.len() != 3 || listed.members.iter().any(|member| member.is_learner) {
        return Err(Error::new(format!("expected three voting members, found {:?}", listed.members)));
    }
    Ok(figures)
}

/// Removes a member. A leader that removes itself may exit before it responds.
async fn remove(client: &Client, id: u64) -> Result<()> {
    let attempt = || async {
        match client.member_remove(id).await {
            Outcome::Unknown(error) if error.contains("unhealthy cluster") => Outcome::Unknown(error),
            Outcome::Refused(error) => Outcome::Refused(error),
            Outcome::Ok(_) | Outcome::Unknown(_) => Outcome::Ok(()),
        }
    };
    retry("member remove", attempt).await
}
