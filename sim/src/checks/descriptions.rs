//! Checks what a member says about itself: the headers of its responses, its status, its list of leases and its counters.

use cairn_checkers::Violation;
use cairn_core::api::{Response, ResponseBody};
use cairn_core::node::Status;
use cairn_core::types::Index;

use crate::history::{Op, Reply};
use crate::model::{Digest, Model, Totals};
use crate::options::Options;
use crate::rule::Rule;
use crate::time::SECOND;

/// Checks a reply from an iteration that began and ended at the applied indexes `first` and `last`.
pub(super) fn check_reply(
    options: &Options,
    (first, last): (Index, Index),
    op: &Op,
    reply: &Reply,
    model: &Model,
) -> Result<(), Violation> {
    let Ok(Response { header, body }) = reply else { return Ok(()) };
    let mut states = first.through(last).filter_map(|index| model.at(index)).peekable();
    let has_ttl = |id, ttl| model.granted_ttls.contains(&(id, ttl));
    // Beside etcd, a new leader starts the clocks of the leases two election timeouts late.
    let delay = if options.transition { (2 * options.election_timeout()).div_ceil(SECOND) as i64 } else { 0 };
    let is_right = match body {
        ResponseBody::Status(status) => {
            (first..=last).contains(&status.raft_applied_index)
                && status.raft_term == header.raft_term
                && status.db_size_in_use <= status.db_size
        }
        // A member that has just joined has no state yet.
        ResponseBody::LeaseLeases { leases } if states.peek().is_some() => {
            let found = (leases.len(), Digest::sum(leases.iter().copied()));
            states.any(|state| (state.leases, state.lease_sum) == found)
        }
        &ResponseBody::LeaseKeepAlive { id, ttl } => ttl == 0 || has_ttl(id, ttl),
        &ResponseBody::LeaseTimeToLive { id, ttl, granted_ttl, .. } => {
            ttl == -1 || (0..=granted_ttl + delay).contains(&ttl) && has_ttl(id, granted_ttl)
        }
        _ => true,
    };
    if is_right && header.member_id == op.id.origin {
        Ok(())
    } else {
        Rule::Description.fail(format!("the response does not fit the indexes {first} to {last}"))
    }
}

/// A process's counters, which must count each applied command once.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The counters and the model's totals at the last check. A snapshot skips commands, and so resets them.
    last: Option<(Totals, Totals)>,
}

impl Counters {
    pub(super) fn reset(&mut self) {
        self.last = None;
    }

    pub(super) fn check(&mut self, status: &Status, expected: Totals) -> Result<(), Violation> {
        let leases = status.lease_counts;
        let found =
            Totals { puts: status.store_counts.puts, grants: leases.granted, revocations: leases.revoked };
        match self.last.replace((found, expected)) {
            Some((counted, total)) if found.since(counted) != expected.since(total) => Rule::Description
                .fail(format!(
                    "{:x} has counted {:?} up to index {}, expected {:?}",
                    status.member_id,
                    found.since(counted),
                    status.applied,
                    expected.since(total)
                )),
            _ => Ok(()),
        }
    }
}
