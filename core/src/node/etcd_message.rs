//! The messages that a member exchanges with members of etcd during a transition. The driver translates them from and to
//! etcd's protocol.
//!
//! **Invariant:** a message that etcd's protocol cannot express never becomes an [`EtcdMessage`]. Neither does a Raft message
//! that Cairn's members ignore: etcd would act on it, unlike the simulator's model of etcd.

use bytes::Bytes;

use super::peer_message::{PeerMessage, ProposalKind, ReadContext};
use super::raft_types::{RaftMessage, is_conf_change};
use crate::api::{Request, ResponseBody};
use crate::caller::Caller;
use crate::command::{Command, CommandId};
use crate::error::Error;
use crate::types::{Index, MemberId, Term};

/// A message from or to a member of etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EtcdMessage {
    /// A Raft message.
    Raft(RaftMessage),
    /// An encoded command for the leader. It is bound to no term, and no member detects a duplicate.
    Propose(Bytes),
    /// A request for a read index. The reply repeats this context.
    ReadIndex(Bytes),
    /// The leader's reply, with the context of the request.
    ReadIndexReply(Bytes, Index),
    /// A renewal, a query of a lease or a promotion, for the leader. The sender has authorized it.
    Call(CommandId, Request),
    /// The leader's response to a call.
    CallReply(CommandId, Result<ResponseBody, Error>),
}

impl EtcdMessage {
    /// Encodes a message of the member `from` for the node. Returns `None` if the message is malformed.
    pub fn into_input(self, from: MemberId) -> Option<Bytes> {
        let message = match self {
            Self::Raft(message) => PeerMessage::Raft(message),
            Self::Propose(data) => {
                let kind = if is_conf_change(&data) { ProposalKind::Member } else { ProposalKind::Normal };
                PeerMessage::Propose { term: Term::ZERO, id: Command::decode(&data).ok()?.id, kind, data }
            }
            Self::ReadIndex(context) => {
                // etcd's own contexts have eight bytes. It also passes on the requests of Cairn's members.
                let context = match context.as_ref().try_into().map(u64::from_be_bytes) {
                    Ok(attempt) => ReadContext { member: from, boot: 0, attempt },
                    Err(_) => ReadContext::from_bytes(&context)?,
                };
                PeerMessage::ReadIndex { context }
            }
            Self::ReadIndexReply(context, index) => {
                PeerMessage::ReadIndexReply { context: ReadContext::from_bytes(&context)?, index }
            }
            Self::Call(id, request) => PeerMessage::ForwardAs { id, caller: Caller::Internal, request },
            Self::CallReply(id, result) => PeerMessage::ForwardReply { id, result },
        };
        Some(message.encode())
    }

    /// Decodes a message of the node. Returns `None` if etcd has no such message.
    pub fn from_output(message: &[u8]) -> Option<Self> {
        let bytes = |context: ReadContext| match context.boot {
            0 => Bytes::copy_from_slice(&context.attempt.to_be_bytes()),
            _ => context.to_bytes().into(),
        };
        Some(match PeerMessage::decode(message)? {
            PeerMessage::Raft(message) if message.known_kind().is_none() => return None,
            // etcd's Raft library lacks these fields.
            PeerMessage::Raft(message) => Self::Raft(RaftMessage {
                commit_term: Term::ZERO,
                request_snapshot: Index::ZERO,
                priority: 0,
                ..message
            }),
            PeerMessage::Propose { data, .. } => Self::Propose(data),
            PeerMessage::ReadIndex { context } => Self::ReadIndex(bytes(context)),
            PeerMessage::ReadIndexReply { context, index } => Self::ReadIndexReply(bytes(context), index),
            PeerMessage::Forward { id, request } | PeerMessage::ForwardAs { id, request, .. } => {
                Self::Call(id, request)
            }
            PeerMessage::ForwardReply { id, result } => Self::CallReply(id, result),
            _ => return None,
        })
    }
}
