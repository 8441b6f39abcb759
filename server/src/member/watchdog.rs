//! Publishes the status of a member whose event loop is blocked, as by a read from a disk that hangs.
//!
//! A running loop publishes its status several times per election timeout, and so overwrites whatever this task has set.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::cluster::quorum;
use cairn_core::node::Status;
use cairn_core::node::condition::Pace;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::Value;
use tokio::sync::watch;

use super::status::Publisher;
use crate::driver::{Peers, STATUS_INTERVAL, peer_calls};

/// The wait for a status has this many steps. A pause of the whole process uses up only one of them.
const STEPS: u32 = 4;

/// Watches the loop until the task is cancelled.
pub(super) async fn run(
    status: watch::Sender<Status>,
    peers: Arc<Peers>,
    publisher: Publisher,
    election_timeout: Duration,
) {
    let step = (election_timeout + STATUS_INTERVAL) / STEPS;
    let mut published = status.subscribe();
    let mut silent_steps = 0;
    loop {
        tokio::time::sleep(step).await;
        let is_running = published.borrow_and_update().has_changed();
        silent_steps = if is_running { 0 } else { silent_steps + 1 };
        if silent_steps < STEPS {
            continue;
        }
        // The mode is published one step before the peers are asked, so that members that block together see each other.
        let last = published.borrow().clone();
        let refers = silent_steps > STEPS && others_run(&last, &peers, 2 * election_timeout).await;
        let is_blocked = status.send_if_modified(|status| {
            let is_blocked = matches!(published.has_changed(), Ok(false));
            if is_blocked {
                status.condition.pace = Pace::LoopBlocked;
                // A referral stays in force until the loop runs again.
                status.referral = status.condition.referral().filter(|_| refers).or(status.referral);
            }
            is_blocked
        });
        if is_blocked {
            published.mark_unchanged();
            publisher.publish(&published.borrow());
        }
    }
}

/// Returns whether the loops of a quorum of the other voters run, and their reads finish.
async fn others_run(status: &Status, peers: &Peers, timeout: Duration) -> bool {
    let voters: Vec<_> =
        status.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
    let mut missing = quorum(voters.len());
    let mut reports = FuturesUnordered::new();
    for voter in voters {
        if voter != status.member_id {
            reports.push(peer_calls::peer_report(peers.transport(), voter, timeout));
        }
    }
    let blocked = [Pace::LoopBlocked, Pace::FetchHangs].map(|pace| Value::from(pace.name()));
    while missing > 0
        && let Some(report) = reports.next().await
    {
        let runs = match report {
            Ok(report) => report["modes"]
                .as_array()
                .is_none_or(|modes| !modes.iter().any(|mode| blocked.contains(mode))),
            Err(error) => error.responded,
        };
        missing -= usize::from(runs);
    }
    missing == 0
}
