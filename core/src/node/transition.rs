//! The *transition*: the time in which members of etcd may belong to the cluster.
//!
//! Every entry then has etcd's format, and [`crate::state`] applies it by etcd's rules. A learner is a *shadow*, which
//! serves no clients. A voter serves clients and can lead, but hands the leadership to a member of etcd. The first
//! use of [`Feature::Converted`] ends the transition.
//!
//! **Invariant:** no member of etcd receives an entry in Cairn's format. The first such entry is the one that ends the
//! transition. The leader appends it only if no membership change is pending and every member runs Cairn.
//!
//! **Invariant:** a proposal is sent to a member of etcd at most once (`propose`).

use bytes::Bytes;

use super::Node;
use super::request::Pending;
use crate::api::{AuthOp, AuthRequest, Request, RequestOp};
use crate::caller::Caller;
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::error::{Error, Fatal};
use crate::feature::Feature;
use crate::rng::Rng;
use crate::state::is_historic_read;
use crate::types::{Index, MemberId};

/// A leader hands over after this many election timeouts. That is long enough for an operator to move the leadership
/// to Cairn and to remove the old leader.
const HANDOVER_TIMEOUTS: usize = 5;

/// etcd's request IDs begin with two bytes of the member's ID. A counter fills the remaining bits.
const COUNTER_BITS: u32 = 48;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;
/// The bit of the counter that stands for [`CommandId::INTERNAL`].
const COUNTER_INTERNAL: u64 = 1 << (COUNTER_BITS - 1);

/// Encodes a command as an entry of etcd with a request ID, for a cluster of etcd 3.`minor`. The result is that of
/// [`Command::encode_with_etcd_entry`].
pub type EtcdEncoder = fn(command: &Command, request_id: u64, minor: u64) -> Result<Bytes, Error>;

/// The state of a leader's handover.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The number of ticks since the election or the last attempt.
    ticks: usize,
    /// The commit index at the last tick.
    committed: Index,
}

/// Returns the error for a request that needs the end of the transition, or a member of etcd.
pub fn unsupported_in_transition(what: &str) -> Error {
    Error::NotSupported(format!(
        "{what} is not possible on a Cairn member before \"cairnctl convert finish\""
    ))
}

/// Returns whether an encoded command ends the transition.
pub(super) fn is_finish(data: &Bytes) -> bool {
    Command::decode(data).is_ok_and(|command| command.op == Op::EnableFeature(Feature::Converted))
}

impl Node {
    /// Returns whether this member refuses clients, because its state is not trusted.
    pub(super) fn is_shadow(&self) -> bool {
        let is_voter = || self.state.cluster().voters().any(|member| member.id == self.config.member_id);
        self.config.has_diverged || self.state.is_in_transition() && !is_voter()
    }

    /// Returns whether a peer must be treated as a member of etcd. Only Cairn's members announce features.
    pub(super) fn may_be_etcd(&self, peer: MemberId) -> bool {
        self.state.is_in_transition() && peer != self.config.member_id && !self.announced.contains_key(&peer)
    }

    /// Stops serving and leading. The member keeps voting and storing entries, so that the quorum keeps its size.
    pub(super) fn handle_diverged(&mut self) {
        self.config.has_diverged = true;
        if self.consensus.role() != super::Role::Follower {
            self.consensus.step_down();
        }
        self.watch.revoke(&|_, _| Err(Error::NotSupportedForLearner));
    }

    /// Encodes one of this member's commands for the log.
    pub(super) fn encode(&self, command: &Command) -> Result<Bytes, Error> {
        if !self.state.is_in_transition() || command.op == Op::EnableFeature(Feature::Converted) {
            return Ok(command.encode().into());
        }
        let (minor, is_learner) =
            (self.state.etcd_minor(), |id| self.state.cluster().member(id).is_some_and(|it| it.is_learner));
        let has_historic_read = |ops: &[RequestOp]| ops.iter().any(is_historic_read);
        match &command.op {
            // Some releases of etcd would mark the learner as a voter.
            Op::Member(MemberChange::Update(id, _)) if is_learner(*id) => {
                Err(unsupported_in_transition("updating a learner"))
            }
            Op::Txn(txn)
                if self.state.etcd_skips_reads()
                    && (has_historic_read(&txn.success) || has_historic_read(&txn.failure)) =>
            {
                Err(unsupported_in_transition("a transaction that writes and also reads at a given revision"))
            }
            _ => {
                let seq = command.id.seq;
                let counter = if seq < CommandId::INTERNAL {
                    seq
                } else {
                    seq ^ CommandId::INTERNAL | COUNTER_INTERNAL
                };
                let counter = self.first_counter().wrapping_add(counter) & COUNTER_MASK;
                (self.config.etcd_encoder)(command, self.config.member_id.0 << COUNTER_BITS | counter, minor)
            }
        }
    }

    /// Returns the ID under which this process would have proposed a command that has etcd's format. No request waits
    /// under that ID if an earlier process proposed the command.
    pub(super) fn local_id(&self, id: CommandId) -> CommandId {
        let is_own = |request_id: &u64| request_id & !COUNTER_MASK == self.config.member_id.0 << COUNTER_BITS;
        let Some(request_id) = id.etcd_request().filter(is_own) else { return id };
        let counter = request_id.wrapping_sub(self.first_counter()) & COUNTER_MASK;
        self.command_id(if counter < COUNTER_INTERNAL {
            counter
        } else {
            counter ^ COUNTER_INTERNAL | CommandId::INTERNAL
        })
    }

    /// The start is random, so that the request IDs of two processes do not overlap.
    fn first_counter(&self) -> u64 {
        Rng::derive(self.config.member_id.0, &[self.config.boot]).next_u64()
    }

    /// Authorizes a write before it is proposed, because etcd authorizes only a part of it when it applies the entry.
    pub(super) fn permits_in_transition(&self, caller: &Caller, op: &Op) -> Result<Result<(), Error>, Fatal> {
        if self.state.is_in_transition() { self.state.permits_op(caller, op) } else { Ok(Ok(())) }
    }

    /// Returns whether etcd refuses a committed addition of a learner. Cairn checks that limit before it proposes.
    pub(super) fn exceeds_learners(&self, command: &Command) -> bool {
        matches!(&command.op, Op::Member(MemberChange::Add(member)) if member.is_learner)
            && command.id.etcd_request().is_some()
            && self.state.cluster().learners().count() >= self.config.learners_max
    }

    /// Makes the checks that etcd's entries leave to the client's member, once such an entry is applied.
    pub(super) fn reason_to_withhold(&self, pending: &Pending) -> Option<Error> {
        if !self.state.uses(Feature::Transition) {
            return None;
        }
        match &pending.request {
            // The password may have changed since it was verified.
            Request::Auth(AuthRequest::Change(AuthOp::IssueToken { user, checked, .. })) => {
                let is_outdated = self.state.auth().user(user).is_none_or(|user| *checked < user.since);
                is_outdated.then_some(Error::AuthOldRevision)
            }
            Request::Txn(txn) if self.state.is_in_transition() && self.state.etcd_skips_reads() => {
                let is_permitted =
                    self.state.permits_op(&pending.caller, &Op::Txn(txn.clone())) == Ok(Ok(()));
                (!is_permitted).then(|| {
                    Error::Other(
                        "the transaction was applied, but its user has lost a permission for it".into(),
                    )
                })
            }
            _ => None,
        }
    }

    /// Runs once per tick. Transfers the leadership to a voter of etcd that responds and has caught up.
    pub(super) fn hand_over_to_etcd(&mut self) {
        if !self.is_leader() || !self.state.is_in_transition() {
            self.handover = Handover::default();
            return;
        }
        let committed = std::mem::replace(&mut self.handover.committed, self.consensus.committed());
        self.handover.ticks += 1;
        if self.handover.ticks < HANDOVER_TIMEOUTS * self.config.election_ticks
            || self.consensus.is_resigning()
            || self.consensus.has_pending_change()
        {
            return;
        }
        let is_ready = |id: &MemberId| {
            self.may_be_etcd(*id) && self.silence.is_heard(*id) && self.consensus.matched(*id) >= committed
        };
        if let Some(target) =
            self.voters().into_iter().filter(is_ready).max_by_key(|id| self.consensus.matched(*id))
        {
            self.handover.ticks = 0;
            self.consensus.transfer_leader(target);
        }
    }
}
