//! The applied log position and Raft's configuration at that position. These rows are committed together with
//! the changes that they describe.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Replicated;
use crate::backend::{Backend, Batch, Table};
use crate::cluster::Cluster;
use crate::error::Fatal;
use crate::mvcc::{Store, StoreView};
use crate::types::{ClusterId, Index, MemberId, Term};
use crate::wal::LogStart;

const META_APPLIED: &[u8] = b"applied";
const META_VOTERS: &[u8] = b"voters";

/// Raft's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// The voting members.
    pub voters: Vec<MemberId>,
    /// The learners.
    pub learners: Vec<MemberId>,
}

impl Voters {
    /// Returns the voters and learners of a membership, sorted by ID.
    pub fn of(cluster: &Cluster) -> Self {
        Self {
            voters: cluster.voters().map(|member| member.id).collect(),
            learners: cluster.learners().map(|member| member.id).collect(),
        }
    }

    /// Returns whether a member is a voter or a learner.
    pub fn contains(&self, id: MemberId) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    /// Returns whether these are the voters and learners of a membership, in any order.
    pub fn describe(&self, cluster: &Cluster) -> bool {
        let role = |is_learner| if is_learner { &self.learners } else { &self.voters };
        cluster.members().len() == self.voters.len() + self.learners.len()
            && cluster.members().all(|member| role(member.is_learner).contains(&member.id))
    }
}

#[derive(Serialize, Deserialize)]
struct AppliedRow {
    index: Index,
    term: Term,
}

fn encode(value: &impl Serialize) -> Bytes {
    bincode::serde::encode_to_vec(value, bincode::config::standard())
        .expect("a row always encodes into memory")
        .into()
}

fn decode<T: for<'a> Deserialize<'a>>(name: &[u8], bytes: &[u8]) -> Result<T, Fatal> {
    crate::decode::from_slice(bytes).map(|(value, _)| value).map_err(|error| {
        Fatal::corrupt(format!("the backend's row {:?} is damaged: {error}", String::from_utf8_lossy(name)))
    })
}

/// Loads the applied position and the configuration. They are zero and empty if nothing was ever applied.
pub(super) fn load(store: &Store) -> Result<(LogStart, Voters), Fatal> {
    let applied = match store.get(Table::Meta, META_APPLIED)? {
        Some(row) => decode_applied(&row)?,
        None => LogStart::default(),
    };
    let voters = match store.get(Table::Meta, META_VOTERS)? {
        Some(row) => decode(META_VOTERS, &row)?,
        None => Voters::default(),
    };
    // The raft crate panics on such a position.
    let mut ids = BTreeSet::from([MemberId::NONE]);
    let distinct = voters.voters.iter().chain(&voters.learners).all(|id| ids.insert(*id));
    if !distinct || applied.index.0.max(applied.term.0) > u64::MAX / 2 {
        return Err(Fatal::corrupt(format!(
            "the backend's Raft position is damaged: {applied:?}, {voters:?}"
        )));
    }
    Ok((applied, voters))
}

fn decode_applied(row: &[u8]) -> Result<LogStart, Fatal> {
    let AppliedRow { index, term } = decode(META_APPLIED, row)?;
    Ok(LogStart { index, term })
}

/// Returns a view's applied index and term, which are zero if nothing was ever applied.
///
/// # Errors
/// The backend could not be read, or the row is damaged.
pub fn applied_position(view: &StoreView) -> Result<LogStart, Fatal> {
    for row in view.rows(Some((Table::Meta, Bytes::new()))) {
        let (_, key, value) = row?;
        if key == META_APPLIED {
            return decode_applied(&value);
        }
    }
    Ok(LogStart::default())
}

/// Returns the applied position of a backend's last commit.
///
/// # Errors
/// As [`applied_position`].
pub fn stored_position(backend: Arc<dyn Backend>) -> Result<LogStart, Fatal> {
    applied_position(&Store::open(backend)?.view())
}

/// Returns the members in a backend's last commit, if they are readable, with the readable removals.
pub fn stored_cluster(backend: &dyn Backend, id: ClusterId) -> Option<Cluster> {
    let view = backend.view().ok()?;
    let read = |table| -> Option<Vec<_>> {
        let rows = view.range(table, Bound::Unbounded, Bound::Unbounded).ok()?;
        rows.map(|row| row.ok().map(|(key, value)| (table, key, value))).collect()
    };
    Cluster::load(id, read(Table::Members)?.into_iter().chain(read(Table::Removed).unwrap_or_default())).ok()
}

/// Returns the initial backend contents for a member of a new cluster. They contain the configured members,
/// as if one log entry had added each. Every member derives the same batch.
pub fn bootstrap_batch(cluster: &Cluster) -> (Batch, LogStart) {
    let start = LogStart { index: Index(cluster.members().len() as u64), term: Term(1) };
    (cluster_batch(cluster, start), start)
}

/// Returns the rows of a backend that has applied the log up to `start`, excluding client data.
pub fn cluster_batch(cluster: &Cluster, start: LogStart) -> Batch {
    let voters = Voters::of(cluster);
    let applied = AppliedRow { index: start.index, term: start.term };
    let mut changes = cluster.rows();
    changes.push((Table::Meta, Bytes::from_static(META_VOTERS), Some(encode(&voters))));
    changes.push((Table::Meta, Bytes::from_static(META_APPLIED), Some(encode(&applied))));
    changes.sort();
    Batch { changes }
}

impl Replicated {
    /// Stores Raft's configuration after the last command changed it. A restart uses this configuration, in
    /// Raft's own order.
    pub fn set_voters(&mut self, voters: Voters) {
        self.write([(Table::Meta, Bytes::from_static(META_VOTERS), Some(encode(&voters)))]);
        self.voters = voters;
    }

    /// Replaces a stored configuration that contradicts the membership. Release 0.2.0 could store such a
    /// configuration after a snapshot; its membership was always right.
    pub(super) fn correct_voters(&mut self) {
        if !self.voters.describe(&self.cluster) {
            self.set_voters(Voters::of(&self.cluster));
        }
    }

    /// Writes the applied position, together with the downgrade in progress.
    pub(super) fn write_position(&mut self, position: LogStart) {
        let row = encode(&AppliedRow { index: position.index, term: position.term });
        self.write([(Table::Meta, Bytes::from_static(META_APPLIED), Some(row))]);
        self.write_downgrade(position.index);
    }
}
