//! Checks strict serializability, one reply at a time.
//!
//! The committed log defines the order. An acknowledged write has a position in the log, and a read carries
//! the revision that it saw. A reply is correct if it matches the model at that position, and the position is
//! not before anything that was acknowledged before the request was sent.

use std::collections::BTreeMap;

use cairn_checkers::Violation;
use cairn_core::api::{
    AuthOp, AuthRequest, RangeRequest, Request, RequestOp, Response, ResponseBody, TxnRequest, V2Request,
};
use cairn_core::command::CommandId;
use cairn_core::error::Error;
use cairn_core::v2;

use super::auth::is_auth_error;
use crate::history::{Op, Reply, is_unknown};
use crate::model::{Model, requests};
use crate::rule::Rule;

#[derive(Debug, Default)]
pub(super) struct Linearizability {
    /// The commands that were definitely rejected, with their errors. They must never be committed.
    rejected: BTreeMap<CommandId, Error>,
    /// The number of replies that were compared with the model.
    pub(super) checked: u64,
}

fn fail(problem: String) -> Result<(), Violation> {
    Rule::Linearizability.fail(problem)
}

impl Linearizability {
    /// Checks that a committed command was not reported to its client as rejected.
    pub(super) fn check_committed(&self, id: CommandId) -> Result<(), Violation> {
        match self.rejected.get(&id) {
            Some(error) => {
                Rule::Rejection.fail(format!("{id:?} was rejected with {error:?} but is in the log"))
            }
            None => Ok(()),
        }
    }

    /// Checks that a reply follows from the committed log.
    pub(super) fn check_reply(&mut self, op: &Op, reply: &Reply, model: &Model) -> Result<(), Violation> {
        check_validity(&op.request, reply)?;
        match &op.request {
            Request::Range(range) => self.check_range(op, range, reply, model),
            Request::Txn(txn) if requests::is_read_only(txn) => self.check_read_txn(op, txn, reply, model),
            Request::LeaseTimeToLive { id, keys } => check_lease_keys(op, *id, *keys, reply, model),
            Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::LeaseGrant { .. }
            | Request::LeaseRevoke { .. }
            | Request::Compact { .. }
            | Request::Auth(AuthRequest::Change(_))
            | Request::V2(V2Request::Change(_)) => self.check_write(op, reply, model),
            _ => Ok(()),
        }
    }

    fn check_range(
        &mut self,
        op: &Op,
        range: &RangeRequest,
        reply: &Reply,
        model: &Model,
    ) -> Result<(), Violation> {
        match reply {
            Ok(response) => {
                let revision = response.header.revision;
                if revision > model.revision {
                    return fail(format!(
                        "revision {revision} does not exist, the last is {}",
                        model.revision
                    ));
                }
                if !range.serializable {
                    check_recent(op, revision)?;
                    if range.revision > 0 && range.revision < op.known.compact_revision {
                        return fail(format!(
                            "read below the compact revision {}",
                            op.known.compact_revision
                        ));
                    }
                }
                if range.revision > revision {
                    return fail("read of a future revision".to_owned());
                }
                let at = if range.revision > 0 { range.revision } else { revision };
                self.checked += 1;
                check_body(&response.body, &ResponseBody::Range(model.range(range, at)))
            }
            Err(Error::Compacted) if range.revision <= 0 || range.revision >= model.compact => {
                fail(format!("the revision is not compacted: the compact revision is {}", model.compact))
            }
            Err(Error::FutureRevision) if range.revision <= op.known.revision && !range.serializable => fail(
                format!("the revision is not in the future: {} was already acknowledged", op.known.revision),
            ),
            Err(_) => Ok(()),
        }
    }

    fn check_read_txn(
        &mut self,
        op: &Op,
        txn: &TxnRequest,
        reply: &Reply,
        model: &Model,
    ) -> Result<(), Violation> {
        let is_serializable = requests::is_serializable(txn);
        // The revisions that the chosen branch reads, if the transaction runs at revision `at`.
        let revisions = |at| {
            let (_, ops) = model.choose(txn, at);
            ops.iter()
                .filter_map(|op| if let RequestOp::Range(range) = op { Some(range.revision) } else { None })
        };
        let oldest = if is_serializable { 1 } else { op.known.revision.max(1) };
        let mut candidates = (oldest..=model.revision).rev();
        match reply {
            Ok(response) => {
                let at = response.header.revision;
                if !(oldest..=model.revision).contains(&at) {
                    return fail(format!("revision {at} is not from {oldest} to {}", model.revision));
                }
                let compacted = 1..op.known.compact_revision;
                if !is_serializable && revisions(at).any(|revision| compacted.contains(&revision)) {
                    return fail(format!("read below the compact revision {}", compacted.end));
                }
                self.checked += 1;
                match model.read_txn(txn, at) {
                    Ok(expected) => check_body(&response.body, &ResponseBody::Txn(expected)),
                    Err(expected) => fail(format!("the model expects {expected:?}")),
                }
            }
            Err(Error::Compacted)
                if !candidates
                    .any(|at| revisions(at).any(|revision| (1..model.compact).contains(&revision))) =>
            {
                fail(format!("no revision is compacted: the compact revision is {}", model.compact))
            }
            Err(Error::FutureRevision)
                if !candidates.any(|at| revisions(at).any(|revision| revision > at)) =>
            {
                fail(format!("no revision is in the future: {oldest} was already acknowledged"))
            }
            Err(_) => Ok(()),
        }
    }

    fn check_write(&mut self, op: &Op, reply: &Reply, model: &Model) -> Result<(), Violation> {
        let applied = match (reply, model.results.get(&op.id)) {
            (Err(error), _) if is_unknown(error) => return Ok(()),
            (Err(Error::NoSpace), _) if frees_space(&op.request) => {
                return Rule::FullDisk.fail("NOSPACE refuses a request that frees space");
            }
            (Err(error), None) => {
                self.rejected.insert(op.id, error.clone());
                return Ok(());
            }
            (Ok(_), None) if is_redundant_disable(op, model) => return Ok(()),
            (Ok(_), None) => return fail("acknowledged, but not in the committed log".to_owned()),
            (_, Some(applied)) => applied,
        };
        self.checked += 1;
        let Some(expected) = &applied.result else { return fail("the model has no result".to_owned()) };
        match (reply, expected) {
            (Ok(response), Ok(expected)) => {
                check_body(&response.body, expected)?;
                let revision = response.header.revision;
                let is_physical = matches!(op.request, Request::Compact { physical: true, .. });
                if revision != applied.revision && !is_physical {
                    return fail(format!(
                        "the header has revision {revision}, expected {}",
                        applied.revision
                    ));
                }
                check_recent(op, revision)
            }
            (_, Err(Error::NoSpace)) if applied.no_space_since.is_some_and(|since| since <= op.applied) => {
                Rule::FullDisk.fail("the write uses space in the log, although its member knew of NOSPACE")
            }
            (Err(error), Err(expected)) if error == expected => Ok(()),
            _ => {
                let mut errors = [reply.as_ref().err(), expected.as_ref().err()].into_iter().flatten();
                let rule = if errors.any(is_auth_error) { Rule::Permission } else { Rule::Linearizability };
                rule.fail(format!("the model expects {expected:?}"))
            }
        }
    }
}

/// Checks that a request is refused as invalid only if it is, and that no invalid request succeeds.
fn check_validity(request: &Request, reply: &Reply) -> Result<(), Violation> {
    let expected = requests::check(request);
    let is_right = match reply {
        Ok(_) => expected.is_ok(),
        Err(error) => !requests::INVALID.contains(error) || expected.as_ref() == Err(error),
    };
    if is_right { Ok(()) } else { fail(format!("the model's validation returns {expected:?}")) }
}

/// Checks that a lease had the returned keys at some time during the request.
fn check_lease_keys(
    op: &Op,
    id: i64,
    wants_keys: bool,
    reply: &Reply,
    model: &Model,
) -> Result<(), Violation> {
    let Ok(Response { body: ResponseBody::LeaseTimeToLive { ttl, keys, .. }, .. }) = reply else {
        return Ok(());
    };
    let mut keys = keys.clone();
    keys.sort();
    let is_right = if wants_keys && *ttl >= 0 {
        (op.known.revision..=model.revision).rev().any(|at| model.attached_at(id, at) == keys)
    } else {
        keys.is_empty()
    };
    if is_right {
        Ok(())
    } else {
        fail(format!("the lease has not had these keys since revision {}", op.known.revision))
    }
}

fn frees_space(request: &Request) -> bool {
    match request {
        Request::V2(V2Request::Change(op)) => {
            matches!(op.command, v2::Command::Delete { .. } | v2::Command::CompareAndDelete { .. })
        }
        _ => {
            matches!(request, Request::DeleteRange(_) | Request::LeaseRevoke { .. } | Request::Compact { .. })
        }
    }
}

fn check_recent(op: &Op, revision: i64) -> Result<(), Violation> {
    if revision < op.known.revision {
        return fail(format!(
            "stale response at revision {revision}, {} was already acknowledged",
            op.known.revision
        ));
    }
    Ok(())
}

/// Returns whether `op` disables authentication while it may already be disabled. That needs no log entry.
fn is_redundant_disable(op: &Op, model: &Model) -> bool {
    let is_disabled = |index| !model.auth.at(index).enabled;
    op.request == Request::Auth(AuthRequest::Change(AuthOp::Disable))
        && op.known.log_index.through(model.index()).any(is_disabled)
}

fn check_body(found: &ResponseBody, expected: &ResponseBody) -> Result<(), Violation> {
    let is_equal = match (found, expected) {
        // The model does not know the Raft index.
        (ResponseBody::V2(found), ResponseBody::V2(expected)) => {
            (&found.result, found.index) == (&expected.result, expected.index)
        }
        _ => found == expected,
    };
    if is_equal { Ok(()) } else { fail(format!("the model expects {expected:?}")) }
}
