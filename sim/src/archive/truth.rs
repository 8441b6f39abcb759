//! The model's state after every committed command. Restores and clones make these commands a tree.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::api::{AuthRequest, AuthResponse, RangeRequest};
use cairn_core::auth::Auth;
use cairn_core::backend::Table;
use cairn_core::command::{Command, CommandId};
use cairn_core::error::Fatal;
use cairn_core::lease::Lease;
use cairn_core::mvcc::{RangeOutcome, StoreView};
use cairn_core::record::UnixMicros;
use cairn_core::types::{Index, KeyRange, KeyValue, Term};
use cairn_core::v2::{self, Path};
use cairn_core::wal::LogEntry;

use crate::model::Model;

/// The minimum TTL of a lease with the default election timeout.
const LEASE_TTL_MIN: i64 = 2;

/// What clients can see of a state.
#[derive(Debug, PartialEq)]
pub(super) struct Contents {
    pub(super) revision: i64,
    compact_revision: i64,
    keys: Vec<KeyValue>,
    leases: BTreeMap<i64, i64>,
    users: Option<AuthResponse>,
    v2: Option<v2::Event>,
}

impl Contents {
    fn of_model(model: &Model) -> Self {
        Self {
            revision: model.revision,
            compact_revision: model.compact,
            keys: model.live(&KeyRange::From(Bytes::new()), model.revision),
            leases: model.leases.clone(),
            users: model.auth.latest().respond(&AuthRequest::UserList).ok(),
            v2: model.v2.get_at(model.v2.index(), &v2_path(""), true, 0).ok(),
        }
    }

    pub(super) fn of_view(view: &StoreView) -> Result<Self, Fatal> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let Ok(RangeOutcome::Done(found)) = view.range(&all, None)? else {
            unreachable!("the range is valid")
        };
        let (mut leases, mut auth) = (BTreeMap::new(), Vec::new());
        for row in view.rows(Some((Table::Leases, Bytes::new()))) {
            match row? {
                (Table::Leases, key, value) => {
                    leases.extend([Lease::decode(&key, &value)?].map(|lease| (lease.id, lease.ttl)))
                }
                (Table::Auth, key, value) => auth.push((key, value)),
                _ => {}
            }
        }
        let users = Auth::load(auth).map_err(Fatal::corrupt)?.users().map(|(name, _)| name.clone()).collect();
        Ok(Self {
            revision: view.revision(),
            compact_revision: view.compact_revision(),
            keys: found.kvs,
            leases,
            users: Some(AuthResponse::Users(users)),
            v2: v2::get(view.tables(), &v2_path(""), true, 0)?.ok(),
        })
    }
}

/// Returns a path in the directory that has all v2 keys of a run.
pub(super) fn v2_path(name: &str) -> Path {
    Path::new(format!("/d/{name}").as_bytes()).expect("the path is short")
}

/// A command and its place in the log. A cluster may propose a command again that its clone commits in the first place.
pub(super) type CommitId = (CommandId, Index, Term);

/// A committed command.
pub(super) struct Commit {
    pub(super) id: CommitId,
    pub(super) entry: LogEntry,
    pub(super) contents: Contents,
    /// When the first and the last cluster committed the command. Clones may commit the same one.
    pub(super) times: [UnixMicros; 2],
    parent: Option<CommitId>,
}

/// One cluster's place in the tree.
pub(super) struct Branch {
    pub(super) model: Model,
    pub(super) last: Option<CommitId>,
}

impl Branch {
    fn apply(&mut self, entry: &LogEntry) {
        // A restore starts the indexes again.
        let next = LogEntry { index: self.model.index().next(), ..entry.clone() };
        let command = self.model.apply(&next).expect("each command is committed once");
        self.last = command.map(|command| (command.id, entry.index, entry.term));
    }
}

#[derive(Default)]
pub(super) struct Truth(BTreeMap<CommitId, Commit>);

impl Truth {
    /// Returns a command and its predecessors, newest first.
    pub(super) fn ancestors(&self, id: Option<CommitId>) -> impl Iterator<Item = &Commit> {
        std::iter::successors(id.map(|id| &self.0[&id]), |commit| commit.parent.map(|id| &self.0[&id]))
    }

    pub(super) fn branch(&self, last: Option<CommitId>) -> Branch {
        let mut branch = Branch { model: Model::new(Index::ZERO, LEASE_TTL_MIN), last: None };
        self.ancestors(last).collect::<Vec<_>>().iter().rev().for_each(|commit| branch.apply(&commit.entry));
        branch
    }

    pub(super) fn commit(&mut self, branch: &mut Branch, entry: &LogEntry, now: UnixMicros) {
        // The entries of `--force-new-cluster` have no origin, and change only the membership.
        let id = Command::decode(&entry.data).ok().map(|command| command.id);
        let (Some(id), parent) = (id.filter(|id| !id.origin.is_none()), branch.last) else { return };
        let id = (id, entry.index, entry.term);
        branch.apply(entry);
        let commit = Commit {
            id,
            entry: entry.clone(),
            contents: Contents::of_model(&branch.model),
            times: [now; 2],
            parent,
        };
        let commit = self.0.entry(id).or_insert(commit);
        assert_eq!(commit.parent, parent, "a command and its place identify a history");
        commit.times[1] = now;
    }
}
