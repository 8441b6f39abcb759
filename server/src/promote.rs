//! `--auto-promote`: the leader promotes learners as soon as they have caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::api::Request;
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_net::dispatch::handle::Handle;
use tokio::time::sleep;

/// The delay between attempts.
const PERIOD: Duration = Duration::from_secs(1);

/// Periodically tries to promote every learner. The node decides whether a learner is ready.
pub(crate) async fn run(handle: Handle) {
    let mut refused = BTreeSet::new();
    loop {
        sleep(PERIOD).await;
        let learners: Vec<MemberId> = {
            let status = handle.status();
            let status = status.borrow();
            let leads = !status.leader.is_none() && status.leader == status.member_id;
            // A shadow must be verified first.
            let leads = leads && !status.is_in_transition;
            let learners = status.members.iter().filter(|member| leads && member.is_learner);
            learners.map(|member| member.id).collect()
        };
        for id in learners {
            match handle.request(Request::MemberPromote { id }, None).await {
                Ok(_) => tracing::info!(id = format!("{id:x}"), "promoted a learner that has caught up"),
                Err(Error::LearnerNotReady | Error::MemberNotLearner | Error::MemberNotFound) => {}
                Err(error) if refused.insert(id) => {
                    tracing::warn!(id = format!("{id:x}"), %error, "cannot promote a learner; trying again");
                }
                Err(_) => {}
            }
        }
    }
}
