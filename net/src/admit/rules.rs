//! The calls that a member refuses because of its state, by their heads alone.
//!
//! A range passes at a learner, because only its message shows whether it is serializable; the KV service checks that.

use std::time::Duration;

use cairn_client::method::{Method, Trait};
use cairn_core::error::Error;
use cairn_core::node::condition::{Limit, Need};
use tonic::Status;

use crate::convert;
use crate::dispatch::Reaction;
use crate::dispatch::handle::{MemberStatus, Phase};
use crate::fair::Source;
use crate::head::Head;

/// A stream that requires a leader ends after this many election timeouts without a leader.
pub(crate) const LEADERLESS_TIMEOUTS: u32 = 3;

/// Returns the status of a call that must not reach its service.
pub(super) fn refusal(
    status: &MemberStatus,
    head: &Head<'_>,
    reaction: Reaction,
    election_timeout: Duration,
) -> Option<Status> {
    let mut error = check_member_state(status, head.method, head.options.requires_leader)?;
    if let (Error::NoLeader, Some(referral)) = (&error, status.referral_of(Need::Read)) {
        // A referral has ended the client's stream, which could otherwise have waited this long for a leader.
        let grace = election_timeout * LEADERLESS_TIMEOUTS;
        let is_recent = status.leader_since.and_then(|at| at.elapsed().ok()).is_some_and(|age| age < grace);
        let reopens =
            matches!(head.method, Method::Watch | Method::Authenticate) && reaction != Reaction::Unknown;
        if reaction.has_alternative() {
            error = referral.error();
        } else if reopens && is_recent {
            return None;
        } else if referral.is_own_fault() {
            Source::drain_current_soon();
        }
    }
    Some(if head.method == Method::Authenticate { login_status(error) } else { convert::status(error) })
}

/// Returns the status of a failed login. etcd's client logs in before it reopens a watch. If it knows the message of the error,
/// it drops the code and ends the watch. The errors that a restart or an outage causes therefore get a longer message.
pub(crate) fn login_status(error: Error) -> Status {
    match error {
        Error::Stopped
        | Error::LeaderChanged
        | Error::Timeout
        | Error::TimeoutLeaderFail
        | Error::TimeoutConnectionLost => Status::unavailable(format!("{error}; log in again")),
        error => convert::status(error),
    }
}

/// Returns etcd's error for a request that the member's state rules out.
fn check_member_state(status: &MemberStatus, method: Method, requires_leader: bool) -> Option<Error> {
    if status.stop_reason.is_some() && method.has(Trait::NamesStop) {
        return status.stop_error();
    }
    if status.is_limited(Limit::Learner) && !method.has(Trait::Learner) {
        return Some(Error::NotSupportedForLearner);
    }
    if status.is_limited(Limit::Migration) && !method.has(Trait::Target) {
        return Some(Error::Migrating);
    }
    // The token would be invalid after the restart, and etcd's client would end the watch that it reopens with it.
    if status.phase == Phase::Stopping && method == Method::Authenticate {
        return Some(Error::Stopped);
    }
    if status.has_leader() || !requires_leader {
        return None;
    }
    // etcd's client ends its watches and keepalives after "no leader", without trying another member.
    match status.phase {
        // The node has a leader by now, or refuses the call because of its repair.
        Phase::Starting if !status.is_limited(Limit::Learner) => None,
        Phase::Running if status.is_limited(Limit::Repair) => None,
        Phase::Stopping => Some(Error::Stopped),
        Phase::Starting | Phase::Running => Some(Error::NoLeader),
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::node::condition::{Changeover, Condition, Standing};
    use cairn_core::types::MemberId;
    use tonic::Code;

    use super::*;

    #[test]
    fn a_stopped_member_refuses_with_errors_that_clients_repeat() {
        let stopped = MemberStatus {
            condition: Condition { changeover: Changeover::Diverged, ..Condition::default() },
            stop_reason: Some("a reason".to_owned()),
            ..MemberStatus::default()
        };
        let refusal = |method| check_member_state(&stopped, method, false).map(convert::status);
        for method in [Method::Range, Method::Watch, Method::HealthCheck] {
            let status = refusal(method).unwrap();
            assert_eq!(status.code(), Code::Unavailable);
            assert_eq!(status.message(), "etcdserver: the member has stopped serving: a reason");
        }
        for method in [Method::Put, Method::MigrationStatus, Method::Authenticate] {
            assert_eq!(refusal(method).unwrap().message(), Error::NotSupportedForLearner.to_string());
        }
        assert!(refusal(Method::Status).is_none());
    }

    #[test]
    fn learners_migration_targets_and_leaderless_members_reject_requests() {
        let learner = MemberStatus {
            condition: Condition { standing: Standing::Learner, ..Condition::default() },
            leader: MemberId(1),
            ..MemberStatus::default()
        };
        assert_eq!(check_member_state(&learner, Method::Put, false), Some(Error::NotSupportedForLearner));
        assert_eq!(check_member_state(&learner, Method::Status, false), None);

        let target = MemberStatus {
            condition: Condition { changeover: Changeover::MigrationTarget, ..Condition::default() },
            leader: MemberId(1),
            ..MemberStatus::default()
        };
        for method in [Method::Range, Method::Watch, Method::UserAdd] {
            assert_eq!(check_member_state(&target, method, false), Some(Error::Migrating), "{method:?}");
        }
        for method in [Method::HashKv, Method::MigrationApply] {
            assert_eq!(check_member_state(&target, method, false), None, "{method:?}");
        }

        let leaderless = MemberStatus::default();
        assert_eq!(check_member_state(&leaderless, Method::Put, false), None);
        assert_eq!(check_member_state(&leaderless, Method::Put, true), Some(Error::NoLeader));
        for (phase, expected) in [(Phase::Starting, None), (Phase::Stopping, Some(Error::Stopped))] {
            let passing = MemberStatus { phase, ..MemberStatus::default() };
            assert_eq!(check_member_state(&passing, Method::Watch, true), expected);
            let led = MemberStatus { leader: MemberId(1), ..passing };
            assert_eq!(check_member_state(&led, Method::Authenticate, false), expected);
        }
    }
}
