//! Checks Raft's safety properties, and each response against the committed log.
//!
//! Each put has a key of its own, and each read asks for all keys. A history is therefore linearizable if each response shows
//! a prefix of the committed puts, and no response that preceded its request has shown a longer prefix.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_checkers::Violation;
use cairn_core::api::{Request, Response, ResponseBody};
use cairn_core::command::{Command, Op};
use cairn_core::error::Error;
use cairn_core::node::{Progress, Role};
use cairn_core::testing::MemLog;
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::Append;

use crate::checks::raft::{LogMirror, RaftChecks};
use crate::rule::Rule;

pub(super) struct Audit {
    raft: RaftChecks,
    processes: BTreeMap<MemberId, Process>,
    /// The keys of the committed puts, in order.
    committed: Vec<Bytes>,
    /// The length of the longest prefix that a response has shown.
    shown: usize,
    pending: BTreeMap<u64, Pending>,
    is_settled: bool,
}

struct Process {
    log: LogMirror,
    committed: Index,
}

struct Pending {
    member: MemberId,
    /// The key, if the request is a put.
    key: Option<Bytes>,
    shown_before: usize,
}

impl Audit {
    /// Returns the audit of a cluster whose log starts after index `base`.
    pub(super) fn new(base: Index) -> Self {
        Self {
            raft: RaftChecks::new(base),
            processes: BTreeMap::new(),
            committed: Vec::new(),
            shown: 0,
            pending: BTreeMap::new(),
            is_settled: false,
        }
    }

    pub(super) fn record_start(&mut self, member: MemberId, log: &MemLog) {
        let mirror = LogMirror::new(log.start.index, log.entries.clone());
        self.processes.insert(member, Process { log: mirror, committed: log.start.index });
        // The requests of an earlier process get no response.
        self.pending.retain(|_, pending| pending.member != member);
    }

    pub(super) fn record_request(&mut self, id: u64, member: MemberId, request: &Request) {
        let key = if let Request::Put(put) = request { Some(put.key.clone()) } else { None };
        self.pending.insert(id, Pending { member, key, shown_before: self.shown });
    }

    pub(super) fn awaits_response(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Demands that later reads succeed, and show every committed put, acknowledged or not.
    pub(super) fn demand_all_puts(&mut self) {
        self.is_settled = true;
        self.shown = self.committed.len();
    }

    pub(super) fn check_append(
        &mut self,
        member: MemberId,
        progress: &Progress,
        append: &Append,
    ) -> Result<(), Violation> {
        let process = self.processes.get_mut(&member).expect("the member has started");
        self.raft.check_append(member, progress, process.committed, &process.log, append)?;
        process.log.append(append);
        Ok(())
    }

    /// Checks a member after its appends.
    pub(super) fn check_progress(&mut self, member: MemberId, progress: &Progress) -> Result<(), Violation> {
        let process = self.processes.get_mut(&member).expect("the member has started");
        self.raft.check_leader(member, progress, &process.log)?;
        // A follower's commit index includes a snapshot that has not replaced its log yet.
        let committed = if progress.role == Role::Leader { progress.committed } else { progress.applied };
        let before = std::mem::replace(&mut process.committed, committed);
        for entry in
            self.raft.check_commit(member, &Progress { committed, ..*progress }, before, &process.log)?
        {
            if let Ok(Command { op: Op::Put(put), .. }) = Command::decode(&entry.data) {
                if self.committed.contains(&put.key) {
                    return Rule::AtMostOnce
                        .fail(format!("entry {} repeats the put of {:?}", entry.index, put.key));
                }
                self.committed.push(put.key);
            }
        }
        Ok(())
    }

    pub(super) fn check_response(
        &mut self,
        id: u64,
        result: Result<Response, Error>,
    ) -> Result<(), Violation> {
        let Pending { key, shown_before, .. } = self.pending.remove(&id).expect("a request has one response");
        let Response { header, body } = match result {
            Ok(response) => response,
            Err(error) if self.is_settled => {
                return Rule::Liveness.fail(format!("request {id} fails in a settled cluster: {error}"));
            }
            Err(_) => return Ok(()),
        };
        // An empty store has revision 1.
        let length = (header.revision - 1) as usize;
        let prefix = self.committed.get(..length);
        let is_right = match body {
            ResponseBody::Put(_) => length > shown_before && prefix.and_then(<[_]>::last) == key.as_ref(),
            ResponseBody::Range(mut range) => {
                range.kvs.sort_by_key(|kv| kv.mod_revision);
                let keys = range.kvs.iter().map(|kv| &kv.key);
                length >= shown_before && prefix.is_some_and(|prefix| keys.eq(prefix))
            }
            _ => return Ok(()),
        };
        if !is_right {
            return Rule::Linearizability.fail(format!(
                "request {id} shows {length} puts, after a response with {shown_before}; the log has {:?}",
                self.committed
            ));
        }
        self.shown = self.shown.max(length);
        Ok(())
    }
}
