//! The translation of log entries.
//!
//! **Invariant:** every command of a transition is the translation of the entry that it carries, also on the member that
//! proposed it. All members therefore apply the same entry, whichever path it took.

use bytes::Bytes;
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, MemberChange, Op};
use cairn_core::error::Error;
use cairn_core::etcd_release::{EtcdOrigin, EtcdRelease};
use cairn_core::types::{Index, Term};
use cairn_core::wal::{EntryKind, LogEntry};
use cairn_net::peer::{etcd_log, etcd_proposal};
use prost::Message as _;

use crate::USES_V2;

const NORMAL: i32 = 0;
const CONF_CHANGE: i32 = 1;

/// The numbers are `required`, so that they are encoded even when they are zero, as etcd does.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Entry {
    #[prost(int32, required, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, required, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

/// The part of a request that starts or ends a downgrade.
#[derive(Clone, PartialEq, prost::Message)]
struct Downgrade {
    #[prost(bytes = "bytes", optional, tag = "1302")]
    info: Option<Bytes>,
}

/// Why Cairn cannot apply an entry: a reason for any client, and a detail for the log.
pub(crate) type Unsupported = (&'static str, String);

/// Encodes a command in etcd's format. This is the node's [`cairn_core::node::EtcdEncoder`].
///
/// # Errors
/// etcd 3.`minor` has no such entry.
pub fn encode_command(
    Command { caller, op, .. }: &Command,
    request_id: u64,
    minor: u64,
    rules: Option<EtcdRelease>,
) -> Result<Bytes, Error> {
    let (kind, data) = match op {
        Op::Member(change) => (CONF_CHANGE, etcd_proposal::conf_change(change, request_id)),
        op => (NORMAL, etcd_proposal::request(caller, op.clone(), request_id, minor)?),
    };
    let entry = Entry { kind, data: data.into(), ..Entry::default() };
    // The entry has no plain password to hash.
    let mut command = entry.command(None, 0).map_err(|(_, why)| Error::Other(why))?;
    command.id = command.id.with_etcd_origin(EtcdOrigin { release: rules, is_proposed_by_etcd: false });
    Ok(entry.with(&command).data)
}

/// Translates an entry of etcd's own log, as if a leader of this `release` had sent it.
///
/// # Errors
/// Cairn cannot apply the entry beside etcd.
pub fn import_entry(
    stored: LogEntry,
    release: Option<EtcdRelease>,
    bcrypt_cost: u32,
) -> Result<LogEntry, String> {
    let kind = if stored.kind == EntryKind::ConfChange { CONF_CHANGE } else { NORMAL };
    let entry = Entry { kind, term: stored.term.0, index: stored.index.0, data: stored.data };
    let command = entry.command(release, bcrypt_cost).map_err(|(reason, why)| format!("{reason}: {why}"))?;
    Ok(entry.with(&command))
}

/// Returns the command for an entry that changes nothing.
pub(crate) fn no_change() -> Command {
    Command { id: CommandId::of_etcd(0), caller: Caller::Internal, op: Op::LeaseCheckpoint(Vec::new()) }
}

impl Entry {
    /// Returns the entry of etcd that a command carries, or `None` if the command has Cairn's own format.
    pub(crate) fn carried_by(command: &[u8]) -> Option<Self> {
        if command.is_empty() {
            Some(Self::default())
        } else {
            Self::decode(Command::etcd_entry(command)?).ok()
        }
    }

    /// Translates the entry, which a member with this `release` of etcd has sent. etcd 3.4's plain passwords are hashed
    /// with `bcrypt_cost`.
    pub(crate) fn command(
        &self,
        release: Option<EtcdRelease>,
        bcrypt_cost: u32,
    ) -> Result<Command, Unsupported> {
        let command = match self.kind {
            NORMAL => etcd_log::request_in_transition(&self.data, release, bcrypt_cost),
            CONF_CHANGE => etcd_log::conf_change_in_transition(&self.data).map(Some),
            kind => Err(format!("etcd 3.7 writes no entry of type {kind}")),
        };
        match command.map_err(|why| ("the log has an entry that Cairn does not understand", why))? {
            Some(Command { op: Op::V2(_), .. }) => Err((USES_V2, "a write".to_owned())),
            Some(command) => Ok(command),
            // The release tells this command from the one for an entry that was not understood.
            None => {
                let origin = EtcdOrigin { release, ..EtcdOrigin::default() };
                Ok(Command { id: no_change().id.with_etcd_origin(origin), ..no_change() })
            }
        }
    }

    /// Translates a proposal. A downgrade changes nothing in Cairn's state, but would make Cairn's members stop.
    pub(crate) fn proposed_command(
        &self,
        release: Option<EtcdRelease>,
        bcrypt_cost: u32,
    ) -> Result<Command, Unsupported> {
        if Downgrade::decode(self.data.clone()).is_ok_and(|request| request.info.is_some()) {
            return Err(("Cairn does not support a downgrade of etcd", "a downgrade".to_owned()));
        }
        self.command(release, bcrypt_cost)
    }

    /// Returns the node's entry at this position.
    pub(crate) fn with(&self, command: &Command) -> LogEntry {
        let kind = match &command.op {
            Op::Member(change) if !matches!(change, MemberChange::Update(..)) => EntryKind::ConfChange,
            _ => EntryKind::Normal,
        };
        let carried = Self { term: 0, index: 0, ..self.clone() };
        let data = match carried == Self::default() {
            true => Bytes::new(),
            false => command.encode_with_etcd_entry(&carried.encode_to_vec()),
        };
        LogEntry { term: Term(self.term), index: Index(self.index), kind, data }
    }
}
