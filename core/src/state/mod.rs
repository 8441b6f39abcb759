//! The replicated state: everything that all members must agree on, and nothing else.
//!
//! [`Replicated`] owns the keys, leases, members, alarms, users, the v2 store, and the place in the log that they
//! are the state of. [`Replicated::apply`] takes the next command and returns its [`Applied`]: the answer, the
//! changed keys, and what a member may have to do because of it. It knows no Raft, no clients and no member of
//! its own, so a test applies commands without any of them.
//!
//! - `apply`: from a command to what follows from it;
//! - `long`: commands that visit many rows, applied by another thread to a branch of the store;
//! - `access`: who may do what;
//! - `migration`, `switch`: the cluster as the target of a live migration;
//! - `alarms`, `version`: the parts that have no module of their own elsewhere;
//! - `position`: the rows that say how far the state has come;
//! - `translated`: commands that were entries of etcd's log;
//! - `upkeep`: what changes how rows are kept, or when a leader proposes to change them, but no answer.
//!
//! A part that changes returns its rows, and `Replicated::write` stores them. Only the two stores write their own,
//! because a command reads what it has written.
//!
//! **Invariant:** the state after a command is a pure function of the command and the state before, errors
//! included, so that every member comes to the same one (etcd #18667). The one exception is time: a lease learns
//! when its member heard of it, but its end is a command.
//!
//! **Invariant:** nothing outside of this module can change the state but by a command. All fields are private.

mod access;
mod alarms;
mod apply;
mod large;
mod maintenance;
mod migration;
mod position;
mod switch;
#[cfg(test)]
mod tests;
mod translated;
mod version;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::api::{AlarmMember, Member};
use crate::auth::Auth;
use crate::backend::{Backend, RowChange, Table};
use crate::cluster::Cluster;
use crate::error::Fatal;
use crate::feature::Feature;
use crate::lease::{Lessor, LessorOptions};
use crate::mvcc::Store;
use crate::planted::{self, Bug};
use crate::types::{ClusterId, Index};
use crate::v2::V2Store;
use crate::wal::LogStart;

pub use access::AuthUpdate;
pub use alarms::{alarm_key, decode_alarms};
pub use apply::{Applied, Changes, Effect, Step};
pub use large::{LargeCommand, LargeCommandDone};
pub use position::{Voters, applied_position, bootstrap_batch, cluster_batch};
pub use translated::Replay;
pub use version::{downgrade_command, parse_version};

use alarms::Alarms;
use migration::Migration;
use switch::SwitchState;

/// What a state is told once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateOptions {
    /// The cluster whose state it is.
    pub cluster_id: ClusterId,
    /// The features that this version supports.
    pub features: BTreeSet<Feature>,
    /// The least TTL of a lease, in seconds.
    pub lease_ttl_min: i64,
    /// Limits of the leases' upkeep.
    pub lessor: LessorOptions,
    /// Rows that a command may visit at once; 4 KiB of values count as a row. One that visits more is a
    /// [`LargeCommand`].
    pub apply_rows_max: usize,
    /// Leases whose keys are looked at to answer who may know of them.
    pub leases_checked_max: usize,
}

/// The replicated state of one member. See the module's documentation.
#[derive(Debug)]
pub struct Replicated {
    options: StateOptions,
    backend: Arc<dyn Backend>,
    store: Store,
    lessor: Lessor,
    cluster: Cluster,
    alarms: Alarms,
    /// The features that the cluster uses.
    features: BTreeSet<Feature>,
    /// The version to which a downgrade is in progress.
    downgrade: Option<String>,
    auth: Auth,
    v2: V2Store,
    migration: Option<Migration>,
    switch: SwitchState,
    applied: LogStart,
    voters: Voters,
}

impl Replicated {
    /// The state that a backend holds. It reads few rows, however many keys there are.
    ///
    /// # Errors
    /// The backend cannot be read, a row is damaged, or the state uses a feature that this version does not support.
    pub fn open(backend: Arc<dyn Backend>, options: StateOptions) -> Result<Self, Fatal> {
        let store = Store::open(backend.clone())?;
        let (applied, voters) = position::load(&store)?;
        let mut lessor = Lessor::new(options.lease_ttl_min, options.lessor.clone());
        lessor.load(store.scan(Table::Leases)?)?;
        let auth = Auth::load(store.scan(Table::Auth)?)
            .map_err(|what| Fatal(format!("the backend's users and roles are damaged: {what}")))?;
        let auth = if planted::on(Bug::AuthNotLoaded) { Auth::default() } else { auth };
        Ok(Self {
            cluster: load_cluster(&store, options.cluster_id)?,
            alarms: Alarms::load(&store.scan(Table::Alarms)?)?,
            features: version::load_features(&store)?,
            downgrade: version::load_downgrade(&store, applied.index)?,
            v2: V2Store::load(&store)?,
            migration: Migration::load(&store)?,
            switch: SwitchState::load(&store)?,
            options,
            backend,
            store,
            lessor,
            auth,
            applied,
            voters,
        })
    }

    /// The backend holds the state of another member now, which has applied everything up to `index`: goes on
    /// from that one. Returns whether users, roles or permissions are others.
    ///
    /// # Errors
    /// As [`Replicated::open`], or the backend has another state than was said.
    pub fn reopen(&mut self, index: Index) -> Result<bool, Fatal> {
        let mut next = Self::open(self.backend.clone(), self.options.clone())?;
        if next.applied.index != index {
            return Err(Fatal(format!(
                "the installed snapshot is at index {}, but its header says {index}",
                next.applied.index
            )));
        }
        next.store.inherit_counts(&self.store);
        next.lessor.inherit_counts(self.lessor.counts());
        if planted::on(Bug::SnapshotKeepsApplied) {
            next.applied.index = self.applied.index;
        }
        if planted::on(Bug::SnapshotForgetsLeases) {
            next.lessor.load([])?;
        }
        let auth_changed = next.auth != self.auth;
        *self = next;
        Ok(auth_changed)
    }

    /// The last entry of the log that is applied.
    pub fn applied(&self) -> LogStart {
        self.applied
    }

    /// Raft's configuration after that entry.
    pub fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Keys and their history.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The leases.
    pub fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// The membership.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// A copy of all members, in order of id.
    pub fn members(&self) -> Vec<Member> {
        self.cluster.members().cloned().collect()
    }

    /// The active alarms.
    pub fn alarms(&self) -> impl Iterator<Item = AlarmMember> {
        self.alarms.iter()
    }

    /// Users and roles.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// The v2 store.
    pub fn v2(&self) -> &V2Store {
        &self.v2
    }

    /// The features that the cluster uses.
    pub fn features(&self) -> impl Iterator<Item = Feature> {
        self.features.iter().copied()
    }

    /// Whether the cluster uses a feature.
    pub fn uses(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Stores the rows of a part that has changed.
    fn write(&mut self, rows: impl IntoIterator<Item = RowChange>) {
        for (table, key, value) in rows {
            self.store.set(table, key, value);
        }
    }
}

fn load_cluster(store: &Store, id: ClusterId) -> Result<Cluster, Fatal> {
    let mut rows: Vec<(Table, Bytes, Bytes)> = Vec::new();
    for table in [Table::Members, Table::Removed, Table::Meta] {
        rows.extend(store.scan(table)?.into_iter().map(|(key, value)| (table, key, value)));
    }
    Cluster::load(id, rows).map_err(|what| Fatal(format!("the backend's membership is damaged: {what}")))
}
