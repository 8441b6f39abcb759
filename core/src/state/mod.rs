//! The replicated state: exactly the data that all members must agree on.
//!
//! [`Replicated`] owns the keys, leases, members, alarms, users, the v2 store and the applied log position.
//! [`Replicated::apply`] takes the next command and returns an [`Applied`] with the response, the changed
//! keys and the effects that a member must act on. It is independent of Raft, clients and the local member's
//! identity, so tests can apply commands directly.
//!
//! - `apply`: applies a command.
//! - `large`: commands that visit many rows, which another thread applies to a branch of the store.
//! - `access`, `credentials`: authorization, and the callers that stay valid in a transition.
//! - `migration`, `switch`: the target's side of a live migration.
//! - `alarms`, `version`: alarms, features, the cluster version and downgrades.
//! - `prefixes`: the commands about the limits of prefixes, and the holds of reverts.
//! - `lineage`: the identities of the history and of the members' directories.
//! - `position`: the applied position and Raft's configuration.
//! - `v2_table`: the v2 store's access to its table.
//! - `translated`, `transition`: commands from etcd's log, after a takeover and beside running members of etcd.
//! - `replayer`: applies the records of the continuous archive.
//! - `maintenance`: flushes, physical compaction and lease clocks, none of which affect a command's result.
//!
//! Each component returns its changed rows, and `Replicated::write` stores them. Only the MVCC store and the
//! v2 store write their own rows, because a command must read its own writes.
//!
//! **Invariant:** the state after a command, and any error, is a pure function of the command and the
//! previous state, so all members agree (etcd #18667). The only exception is time: a lease's clock starts
//! when its member applies the grant, but its revocation is a command.
//!
//! **Invariant:** code outside this module can change the state only through commands. All fields are
//! private.

mod access;
mod alarms;
mod apply;
mod credentials;
mod etcd_rules;
mod large;
mod lineage;
mod maintenance;
mod migration;
mod position;
mod prefixes;
mod replayer;
mod switch;
#[cfg(test)]
mod tests;
mod transition;
mod translated;
mod v2_table;
mod version;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::annals::Annals;
use crate::api::{AlarmMember, Member};
use crate::auth::Auth;
use crate::backend::{Backend, RowChange, Table};
use crate::cluster::Cluster;
use crate::error::Fatal;
use crate::feature::Feature;
use crate::identity::Lineage;
use crate::lease::{Lessor, LessorOptions};
use crate::mvcc::Store;
use crate::types::{ClusterId, Index};
use crate::v2::V2Store;
use crate::wal::LogStart;

pub use access::AuthUpdate;
pub use alarms::{alarm_key, decode_alarms};
pub use apply::{Applied, Effect, Step};
pub(crate) use etcd_rules::is_historic_read;
pub use large::{LargeCommand, LargeCommandDone};
pub use lineage::lineage_of;
pub use position::{
    Voters, applied_position, bootstrap_batch, cluster_batch, stored_cluster, stored_position,
};
pub use prefixes::{hold_row, stored_holds};
pub use replayer::Replayer;
pub(crate) use transition::META_ETCD_VERSION;
pub use transition::transition_rows;
pub use translated::Replay;
pub use version::parse_version;

use alarms::Alarms;
use credentials::Renewable;
use etcd_rules::EtcdRules;
use migration::Migration;
use switch::SwitchState;

/// The static settings of a [`Replicated`] state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateOptions {
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// The features that this version supports.
    pub features: BTreeSet<Feature>,
    /// The minimum TTL of a lease, in seconds.
    pub lease_ttl_min: i64,
    /// The limits of lease expiry and checkpointing.
    pub lessor: LessorOptions,
    /// The number of rows that a command may visit inline, with 4 KiB of values counting as one row. A
    /// command that visits more is a [`LargeCommand`].
    pub apply_rows_max: usize,
    /// The maximum number of leases whose keys are checked to authorize a lease listing.
    pub leases_checked_max: usize,
    /// Whether the [`Lineage`] is kept. Tests turn that off to imitate an older release.
    pub keeps_lineage: bool,
}

/// One member's copy of the replicated state.
#[derive(Debug)]
pub struct Replicated {
    options: StateOptions,
    backend: Arc<dyn Backend>,
    store: Store,
    lessor: Lessor,
    cluster: Cluster,
    alarms: Alarms,
    holds: prefixes::Holds,
    /// The features that the cluster uses.
    features: BTreeSet<Feature>,
    /// The target version of the downgrade in progress.
    downgrade: Option<String>,
    /// The version of etcd's cluster in a transition.
    etcd_version: Option<String>,
    etcd_rules: EtcdRules,
    auth: Auth,
    /// Not replicated.
    renewable: Renewable,
    v2: V2Store,
    migration: Option<Migration>,
    switch: SwitchState,
    lineage: Lineage,
    annals: Annals,
    applied: LogStart,
    voters: Voters,
}

impl Replicated {
    /// Loads the state from a backend. The number of rows read does not depend on the number of keys.
    ///
    /// # Errors
    /// The backend cannot be read, a row is damaged, or the state uses a feature that this version does not
    /// support.
    pub fn open(backend: Arc<dyn Backend>, options: StateOptions) -> Result<Self, Fatal> {
        let store = Store::open(backend.clone())?;
        let (applied, voters) = position::load(&store)?;
        let mut lessor = Lessor::new(options.lease_ttl_min, options.lessor.clone());
        lessor.load(store.scan(Table::Leases)?, applied.term)?;
        let auth = Auth::load(store.scan(Table::Auth)?)
            .map_err(|what| Fatal::corrupt(format!("the backend's users and roles are damaged: {what}")))?;
        let mut state = Self {
            cluster: load_cluster(&store, options.cluster_id)?,
            alarms: Alarms::load(&store.scan(Table::Alarms)?)?,
            holds: crate::prefix_table::Kind::Hold.load(store.tables())?,
            features: version::load_features(&store)?,
            downgrade: version::load_downgrade(&store, applied.index)?,
            etcd_version: transition::load_etcd_version(&store)?,
            etcd_rules: EtcdRules::load(&store)?,
            v2: V2Store::load(&store)?,
            migration: Migration::load(&store)?,
            switch: SwitchState::load(&store)?,
            lineage: lineage::load(&store)?,
            annals: lineage::load_annals(&store)?,
            renewable: Renewable::default(),
            options,
            backend,
            store,
            lessor,
            auth,
            applied,
            voters,
        };
        state.correct_voters();
        Ok(state)
    }

    /// Reloads the state after a snapshot at `index` has replaced the backend. Returns whether the users,
    /// roles or permissions changed.
    ///
    /// # Errors
    /// As [`Replicated::open`], or the backend is not at `index`.
    pub fn reopen(&mut self, index: Index) -> Result<bool, Fatal> {
        let mut next = Self::open(self.backend.clone(), self.options.clone())?;
        if next.applied.index != index {
            return Err(Fatal::corrupt(format!(
                "the installed snapshot is at index {}, but its header says {index}",
                next.applied.index
            )));
        }
        next.store.inherit_from(&self.store);
        next.lessor.inherit_counts(self.lessor.counts());
        next.renewable = std::mem::take(&mut self.renewable);
        let auth_changed = next.auth != self.auth;
        *self = next;
        Ok(auth_changed)
    }

    /// Returns the position of the last applied entry.
    pub fn applied(&self) -> LogStart {
        self.applied
    }

    /// Returns Raft's configuration at the applied position.
    pub fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Returns the keys and their history.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the leases.
    pub fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// Returns the membership.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns a copy of all members, sorted by ID.
    pub fn members(&self) -> Vec<Member> {
        self.cluster.members().cloned().collect()
    }

    /// Returns the active alarms.
    pub fn alarms(&self) -> impl Iterator<Item = AlarmMember> {
        self.alarms.iter()
    }

    /// Returns the users and roles.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns the v2 store.
    pub fn v2(&self) -> &V2Store {
        &self.v2
    }

    /// Returns the features that the cluster uses.
    pub fn features(&self) -> impl Iterator<Item = Feature> {
        self.features.iter().copied()
    }

    /// Returns whether the cluster uses a feature.
    pub fn uses(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Stores a component's changed rows.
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
    Cluster::load(id, rows)
        .map_err(|what| Fatal::corrupt(format!("the backend's membership is damaged: {what}")))
}
