//! One run of one fault: a client on a follower writes and renews a lease, and measures what it notices.
//!
//! The client starts its writes at a fixed rate without waiting for responses. The gap therefore measures the
//! cluster and not the client's timeout.

use std::time::Duration;

use cairn_checkers::{Action, Body, Operation, Outcome};
use cairn_harness::client::retry;
use cairn_harness::figures::percentile;
use cairn_harness::{Error, Leader, Result, TIMEOUT};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout, timeout_at};

use super::case::{Case, Roles};
use crate::endpoint::Endpoint;
use crate::testbed::Testbed;
use crate::{control, report, wire};

/// The interval of the writes and of the status requests, which is the resolution of the measured times.
pub(super) const INTERVAL: Duration = Duration::from_millis(50);
/// The lease's TTL. As in etcd's client, a renewal is due after a third of it, and is repeated every 500 ms.
pub(super) const TTL: Duration = Duration::from_secs(5);
const RENEWAL_RETRY: Duration = Duration::from_millis(500);

const WRITER: u64 = 0;
const RENEWER: u64 = 1;

/// What the client noticed of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    /// The longest time during the fault in which no write was acknowledged.
    pub(super) gap: Duration,
    /// The median latency of the writes that started and succeeded during the fault, if there are any.
    pub(super) latency: Option<Duration>,
    /// The time until the client's member knew another leader, if that happened during the fault.
    pub(super) new_leader: Option<Duration>,
    /// Whether the lease expired.
    pub(super) lease_lost: bool,
}

/// Runs the client for `warm_up`, and then for `duration` under the fault.
pub(super) async fn measure(
    testbed: &mut Testbed,
    case: Case,
    warm_up: Duration,
    duration: Duration,
) -> Result<Sample> {
    let report = report::current();
    let (leader, roles, mut clients, mut renewed) = loop {
        let leader = control::leader(testbed.cluster()).await?;
        let follower = |offset| (leader.index + offset) % case.members();
        let roles = Roles { leader: leader.index, client: follower(1), other: follower(2) };
        let (clients, renewed) = start_clients(&testbed.endpoints()[roles.client]).await?;
        sleep(warm_up).await;
        // An election during the warm-up would change the meaning of the fault.
        if control::leader(testbed.cluster()).await? == leader {
            break (leader, roles, clients, renewed);
        } else if Duration::from_nanos(report.now()) > TIMEOUT {
            return Err(Error::new("the leader keeps changing without a fault"));
        }
    };
    case.inject(testbed, roles).await?;
    let (start, begin) = (report.now(), Instant::now());
    let elected = timeout_at(begin + duration, wait_for_new_leader(testbed, roles.client, leader)).await;
    sleep_until(begin + duration).await;
    let end = report.now();
    testbed.heal()?;

    // Only a renewal after the fault shows whether the lease has survived it.
    let settled = renewed.wait_for(|renewed| renewed.is_none_or(|call| call > end));
    let lease_lost = match timeout(TIMEOUT, settled).await {
        Ok(Ok(renewed)) => renewed.is_none(),
        _ => return Err(Error::new(format!("no renewal got a response within {TIMEOUT:?} after the fault"))),
    };
    clients.shutdown().await;
    let (gap, latency) = report.history(|history| gap_and_latency(&history.operations, start, end));
    Ok(Sample { gap, latency, new_leader: elected.ok().map(|at| at - begin), lease_lost })
}

/// Starts the writer and the renewer. The channel has the start time of the last successful renewal, or `None`
/// once the lease has expired.
async fn start_clients(endpoint: &Endpoint) -> Result<(JoinSet<()>, watch::Receiver<Option<u64>>)> {
    let lease = retry("grant a lease", || endpoint.client.grant(TTL.as_secs().cast_signed())).await?.id;
    let (sender, renewed) = watch::channel(Some(0));
    let mut clients = JoinSet::new();
    clients.spawn(write(endpoint.clone(), lease));
    clients.spawn(renew(endpoint.clone(), lease, sender));
    Ok((clients, renewed))
}

async fn write(endpoint: Endpoint, lease: i64) {
    let (mut ticks, mut pending) = (interval(INTERVAL), JoinSet::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for number in 0..u64::MAX {
        ticks.tick().await;
        let (endpoint, put) = (endpoint.clone(), wire::put("key", format!("{lease:x}.{number}"), 0));
        pending.spawn(async move { endpoint.perform(WRITER, put).await });
        while pending.try_join_next().is_some() {}
    }
}

async fn renew(endpoint: Endpoint, id: i64, renewed: watch::Sender<Option<u64>>) {
    let (mut due, mut pending) = (Instant::now(), JoinSet::new());
    loop {
        tokio::select! {
            () = sleep_until(due) => {
                let endpoint = endpoint.clone();
                pending.spawn(async move { endpoint.perform(RENEWER, Action::KeepAlive { id }).await });
                due = Instant::now() + RENEWAL_RETRY;
            }
            Some(Ok(op)) = pending.join_next() => {
                let Outcome::Ok { body: Body::Lease { ttl, .. }, .. } = op.outcome else { continue };
                renewed.send_replace((ttl > 0).then_some(op.call));
                if ttl <= 0 {
                    return;
                }
                due = Instant::now() + TTL / 3;
            }
        }
    }
}

/// Returns when the member at `index` first names a leader other than `old`.
async fn wait_for_new_leader(testbed: &Testbed, index: usize, old: Leader) -> Instant {
    let client = testbed.endpoints().swap_remove(index).client;
    loop {
        if let Some(status) =
            client.status().await.ok().filter(|status| ![0, old.id].contains(&status.leader))
        {
            let now = Instant::now();
            let members = client.member_list().await.ok().map(|list| list.members).unwrap_or_default();
            for member in members.iter().filter(|member| member.id == status.leader) {
                member
                    .client_ur_ls
                    .iter()
                    .for_each(|url| report::leader(url, &member.name, status.raft_term));
            }
            return now;
        }
        sleep(INTERVAL).await;
    }
}

/// Evaluates the writes between the times `start` and `end`. The operations are in the order of their ends.
fn gap_and_latency(ops: &[Operation], start: u64, end: u64) -> (Duration, Option<Duration>) {
    let acknowledged = ops.iter().filter(|op| op.client == WRITER && op.revision().is_some());
    let (before, writes): (Vec<&Operation>, Vec<&Operation>) =
        acknowledged.filter(|op| op.ret < end).partition(|op| op.ret < start);
    let first = before.last().map_or(start, |op| op.ret);
    let times: Vec<u64> = [first].into_iter().chain(writes.iter().map(|op| op.ret)).chain([end]).collect();
    let gap = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or(0);
    let started = writes.iter().filter(|op| op.call >= start);
    let mut latencies: Vec<Duration> = started.map(|op| Duration::from_nanos(op.ret - op.call)).collect();
    (Duration::from_nanos(gap), (!latencies.is_empty()).then(|| percentile(&mut latencies, 50)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acknowledged_writes_during_the_fault_count() {
        let op = |client, call, ret, outcome| Operation {
            number: 0,
            client,
            member: 0,
            boot: 0,
            call,
            ret,
            action: Action::HashKv,
            outcome,
        };
        let ok = || Outcome::Ok { revision: 1, body: Body::Other };
        let ops = [
            op(WRITER, 90, 105, ok()),
            op(RENEWER, 120, 130, ok()),
            op(WRITER, 110, 140, Outcome::Unknown { why: String::new() }),
            op(WRITER, 170, 173, ok()),
            op(WRITER, 180, 300, ok()),
        ];
        let nanos = Duration::from_nanos;
        assert_eq!(gap_and_latency(&ops, 100, 200), (nanos(68), Some(nanos(3))));
        assert_eq!(gap_and_latency(&ops, 175, 290), (nanos(117), None));
    }
}
