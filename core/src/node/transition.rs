//! The *transition*: the time in which members of etcd may belong to the cluster.
//!
//! Every entry then has etcd's format, and [`crate::state`] applies it by etcd's rules. A learner is a *shadow*, which
//! serves no clients. A voter serves clients and can lead, but hands the leadership to a member of etcd. The first
//! use of [`Feature::Converted`] ends the transition.
//!
//! **Invariant:** no member of etcd receives an entry in Cairn's format. The first such entry is the one that ends the
//! transition. The leader appends it only if no membership change is pending and every member has just confirmed that it
//! runs Cairn (`proposals::roll_call`). A member can return to etcd until it has confirmed, and again once that finish has failed.
//!
//! **Invariant:** a proposal is sent to a member of etcd at most once (`proposals`).

use bytes::Bytes;

use super::replica::Replica;
use crate::api::{AuthOp, AuthRequest, Member, Request, RequestOp};
use crate::caller::Caller;
use crate::command::{Command, CommandId, MemberChange, Op};
use crate::error::{Error, Fatal};
use crate::etcd_release::EtcdRelease;
use crate::feature::Feature;
use crate::rng::Rng;
use crate::state::is_historic_read;
use crate::wal::EntryKind;

/// etcd's request IDs begin with two bytes of the member's ID. A counter fills the remaining bits.
const COUNTER_BITS: u32 = 48;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;
/// The bit of the counter that stands for [`CommandId::INTERNAL`].
const COUNTER_INTERNAL: u64 = 1 << (COUNTER_BITS - 1);

/// Encodes a command as an entry of etcd with a request ID, for a cluster of etcd 3.`minor`. Cairn applies the entry by the
/// `rules` of that release. The result is that of [`Command::encode_with_etcd_entry`].
pub type EtcdEncoder =
    fn(command: &Command, request_id: u64, minor: u64, rules: Option<EtcdRelease>) -> Result<Bytes, Error>;

/// Returns the error for a request that needs the end of the transition, or a member of etcd.
pub fn unsupported_in_transition(what: &str) -> Error {
    Error::NotSupported(format!(
        "{what} is not possible on a Cairn member before \"cairnctl convert finish\""
    ))
}

/// Returns whether an encoded command ends the transition.
pub(crate) fn is_finish(data: &Bytes) -> bool {
    Command::decode(data).is_ok_and(|command| command.op == Op::EnableFeature(Feature::Converted))
}

/// Encodes one of this member's commands for the log.
pub(crate) fn encode(replica: &Replica, command: &Command) -> Result<Bytes, Error> {
    if !replica.state.is_in_transition() || command.op == Op::EnableFeature(Feature::Converted) {
        return Ok(command.encode().into());
    }
    let (minor, is_learner) =
        (replica.state.etcd_minor(), |id| replica.state.cluster().member(id).is_some_and(|it| it.is_learner));
    let has_historic_read = |ops: &[RequestOp]| ops.iter().any(is_historic_read);
    match &command.op {
        // Some releases of etcd would mark the learner as a voter.
        Op::Member(MemberChange::Update(id, _)) if is_learner(*id) => {
            Err(unsupported_in_transition("updating a learner"))
        }
        Op::Txn(txn)
            if replica.state.etcd_skips_reads()
                && (has_historic_read(&txn.success) || has_historic_read(&txn.failure)) =>
        {
            Err(unsupported_in_transition("a transaction that writes and also reads at a given revision"))
        }
        _ => {
            let seq = command.id.seq;
            let counter =
                if seq < CommandId::INTERNAL { seq } else { seq ^ CommandId::INTERNAL | COUNTER_INTERNAL };
            let counter = first_counter(replica).wrapping_add(counter) & COUNTER_MASK;
            let request_id = replica.id().0 << COUNTER_BITS | counter;
            (replica.config.etcd_encoder)(command, request_id, minor, replica.state.etcd_release())
        }
    }
}

/// Returns the ID under which this process would have proposed a command that has etcd's format. No request waits
/// under that ID if an earlier process proposed the command.
pub(crate) fn local_id(replica: &Replica, id: CommandId) -> CommandId {
    let is_own = |request_id: &u64| request_id & !COUNTER_MASK == replica.id().0 << COUNTER_BITS;
    let Some(request_id) = id.etcd_request().filter(is_own) else { return id };
    let counter = request_id.wrapping_sub(first_counter(replica)) & COUNTER_MASK;
    replica.command_id(if counter < COUNTER_INTERNAL {
        counter
    } else {
        counter ^ COUNTER_INTERNAL | CommandId::INTERNAL
    })
}

/// The start is random, so that the request IDs of two processes do not overlap.
fn first_counter(replica: &Replica) -> u64 {
    Rng::derive(replica.id().0, &[replica.config.boot]).next_u64()
}

/// Authorizes a write before it is proposed, because etcd authorizes only a part of it when it applies the entry. After the
/// transition, only a permission without a start still needs this check.
pub(crate) fn permits(replica: &Replica, caller: &Caller, op: &Op) -> Result<Result<(), Error>, Fatal> {
    let is_needed = replica.state.is_in_transition() || replica.state.trusts_entries_more(caller);
    if is_needed { replica.state.permits_op(caller, op) } else { Ok(Ok(())) }
}

/// Returns whether etcd refuses a committed addition of a learner. Cairn checks that limit before it proposes.
pub(crate) fn exceeds_learners(replica: &Replica, command: &Command) -> bool {
    matches!(&command.op, Op::Member(MemberChange::Add(member)) if member.is_learner)
        && command.id.etcd_request().is_some()
        && replica.state.cluster().learners().count() >= replica.config.learners_max
}

/// Turns the promotion of a learner whose addition this member has skipped into the addition of a voter. Only a successful
/// addition reveals the learner's ID, so etcd has a higher limit of learners than this member. This member would otherwise
/// count too few voters, and could win an election without a quorum.
pub(crate) fn keep_quorum(replica: &Replica, command: Command) -> Command {
    let Op::Member(MemberChange::Promote(id)) = command.op else { return command };
    if command.id.etcd_request().is_none() || replica.state.cluster().member(id).is_some() {
        return command;
    }
    // etcd also logs the promotion of a mistyped ID, so the addition must be in the log.
    let log = replica.consensus.log();
    let entries = log.first().through(replica.applied()).filter_map(|index| log.entry(index));
    let added =
        entries.filter(|entry| entry.kind == EntryKind::ConfChange).find_map(|entry| match Command::decode(
            &entry.data,
        )
        .ok()?
        .op
        {
            Op::Member(MemberChange::Add(member)) if member.id == id => Some(member),
            _ => None,
        });
    match added {
        Some(member) => {
            Command { op: Op::Member(MemberChange::Add(Member { is_learner: false, ..member })), ..command }
        }
        None => command,
    }
}

/// Makes the checks that etcd's entries leave to the client's member, once such an entry is applied. That may
/// happen after the end of the transition.
pub(crate) fn reason_to_withhold(replica: &Replica, caller: &Caller, request: &Request) -> Option<Error> {
    match request {
        // The password may have changed since it was verified.
        Request::Auth(AuthRequest::Change(AuthOp::IssueToken { user, checked, .. })) => {
            let is_outdated = replica.state.auth().user(user).is_none_or(|user| *checked < user.since);
            is_outdated.then_some(Error::AuthOldRevision)
        }
        Request::Txn(txn) if replica.state.etcd_skips_reads() => {
            let is_permitted = replica.state.permits_op(caller, &Op::Txn(txn.clone())) == Ok(Ok(()));
            (!is_permitted).then(|| {
                Error::Other("the transaction was applied, but its user has lost a permission for it".into())
            })
        }
        _ => None,
    }
}
