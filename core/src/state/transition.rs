//! The side effects that etcd gives the entries of a transition, and the version of etcd's cluster.
//!
//! The rules follow from a command's ID ([`CommandId::of_etcd`]), so they also hold for an entry that commits after the
//! transition.
//!
//! **Invariant:** a member that imported etcd's snapshot has the same state as one that applied etcd's log. In particular,
//! all credentials of an earlier auth revision are outdated, because the snapshot does not say when a password changed.
//!
//! [`CommandId::of_etcd`]: crate::command::CommandId::of_etcd

use bytes::Bytes;

use super::{Effect, Replicated, parse_version};
use crate::api::{AuthOp, ResponseBody};
use crate::backend::{RowChange, Table};
use crate::cluster::Cluster;
use crate::command::{ClusterChange, Op};
use crate::error::Fatal;
use crate::feature::Feature;
use crate::mvcc::{Outcome, Store};
use crate::time::Time;
use crate::v2::Event;

pub(crate) const META_ETCD_VERSION: &[u8] = b"etcd_version";

/// Returns the rows that put a new database into a transition, with the version of etcd's cluster if that is known.
pub fn transition_rows(etcd_version: Option<&str>) -> Vec<RowChange> {
    let feature =
        (Table::Features, Bytes::from_static(Feature::Transition.name().as_bytes()), Some(Bytes::new()));
    let mut rows: Vec<RowChange> = etcd_version.map(version_row).into_iter().chain([feature]).collect();
    rows.sort();
    rows
}

fn version_row(version: &str) -> RowChange {
    (Table::Meta, Bytes::from_static(META_ETCD_VERSION), Some(Bytes::copy_from_slice(version.as_bytes())))
}

pub(super) fn load_etcd_version(store: &Store) -> Result<Option<String>, Fatal> {
    Ok(store.get(Table::Meta, META_ETCD_VERSION)?.map(|row| String::from_utf8_lossy(&row).into_owned()))
}

impl Replicated {
    /// Returns whether members of etcd may belong to the cluster.
    pub fn is_in_transition(&self) -> bool {
        self.uses(Feature::Transition) && !self.uses(Feature::Converted)
    }

    /// Returns the version of etcd's cluster, once etcd has decided it.
    pub(crate) fn etcd_version(&self) -> Option<&str> {
        self.etcd_version.as_deref()
    }

    /// Returns the minor number of the version of etcd's cluster. It is 0 until etcd has decided the version.
    pub(crate) fn etcd_minor(&self) -> u64 {
        self.etcd_version
            .as_deref()
            .and_then(|version| parse_version(version).ok())
            .map_or(0, |(_, minor)| minor)
    }

    /// Returns whether only the client's member evaluates the reads of a transaction. If such a read fails or lacks a
    /// permission, the other members still apply the writes.
    pub(crate) fn etcd_skips_reads(&self) -> bool {
        self.etcd_minor() < 7
    }

    pub(super) fn apply_as_etcd(
        &mut self,
        op: Op,
        now: Time,
        events: &mut Vec<Event>,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Fatal> {
        let result = match op {
            Op::Cluster(ClusterChange::Version(version)) => {
                self.write([version_row(&version)]);
                self.etcd_version = Some(version);
                Ok(ResponseBody::Done)
            }
            // Since 3.5, a token ends in the index of the preceding entry.
            Op::Auth(op @ AuthOp::IssueToken { .. }) => {
                self.apply_auth(&op, self.applied.index - u64::from(self.etcd_minor() >= 5), None, effects)
            }
            Op::Auth(op) => self
                .apply_auth(&op, self.applied.index, self.etcd_rules.release(), effects)
                .inspect(|_| self.outdate_credentials()),
            Op::Member(change) => self.apply_member(change, Cluster::apply_as_etcd, effects),
            Op::Alarm { .. } => return self.apply_alarm_as_etcd(op, now, effects),
            op => return self.apply_op(op, now, events, effects),
        };
        Ok(Outcome { result, changes: Vec::new() })
    }
}
