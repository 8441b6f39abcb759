//! Commands that a takeover translated from etcd's log, and the side effects that etcd gives them.
//!
//! These commands have the ID [`CommandId::ETCD`], and no client waits for them. The members of a cluster
//! take over at different positions in the same log, so some import an entry's effect while others apply the
//! entry. Both must reach the same state, so etcd's side effects are reproduced for these entries:
//!
//! - Each membership change advances the v2 index, because etcd stores its members in the v2 tree.
//! - Each change to users and roles invalidates all tokens.
//!
//! etcd's cluster version is ignored. The first Cairn leader sets this cluster's version.
//!
//! [`CommandId::ETCD`]: crate::command::CommandId::ETCD

use super::{Effect, Replicated};
use crate::api::ResponseBody;
use crate::backend::Table;
use crate::cluster::Cluster;
use crate::command::{MemberChange, Op};
use crate::error::Fatal;
use crate::feature::Feature;
use crate::mvcc::Outcome;
use crate::time::Time;
use crate::v2::import::MemoryRows;
use crate::v2::{Event, V2Store};

/// Returns the amount by which etcd advances the v2 index for a command that is not a v2 command.
fn v2_index_increment(cluster: &Cluster, op: &Op) -> u64 {
    match op {
        // etcd deletes the member and records its ID as removed.
        Op::Member(MemberChange::Remove(_)) => 2,
        Op::Member(_) | Op::Cluster(_) => 1,
        Op::Publish { member, .. } => u64::from(cluster.member(*member).is_some()),
        _ => 0,
    }
}

impl Replicated {
    /// Returns whether every etcd release applies a command that Cairn's own rules may reject. A takeover
    /// does not import entries on which the releases disagree.
    pub(super) fn etcd_accepts(&self, op: &Op) -> Result<bool, Fatal> {
        Ok(match op {
            // Alarms do not cover the v2 store.
            Op::V2(_) => true,
            // etcd checks the caller once per attached key, so any caller may revoke a lease without keys.
            Op::LeaseRevoke { id } => {
                self.alarms.refuse(op).is_none() && self.store.view().lease_keys(*id, Some(0))?.is_some()
            }
            _ => false,
        })
    }

    pub(super) fn apply_translated(
        &mut self,
        op: Op,
        now: Time,
        events: &mut Vec<Event>,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Fatal> {
        let counted = if self.uses(Feature::V2) { v2_index_increment(&self.cluster, &op) } else { 0 };
        let revokes_tokens = matches!(op, Op::Auth(_));
        let done = || Outcome { result: Ok(ResponseBody::Done), changes: Vec::new() };
        let outcome = match op {
            Op::Cluster(_) => done(),
            // Emit no effect: this run of the member must still publish its own name and URLs.
            Op::Publish { member, name, client_urls } => {
                let rows = self.cluster.publish(member, &name, &client_urls);
                self.write(rows);
                done()
            }
            op => self.apply_op(op, now, events, effects)?,
        };
        if outcome.result.is_ok() && counted > 0 {
            self.v2.advance_index(&mut self.store, counted);
        }
        if outcome.result.is_ok() && revokes_tokens {
            let rows = self.auth.revoke_tokens();
            self.write(rows.into_iter().map(|(key, value)| (Table::Auth, key, value)));
        }
        Ok(outcome)
    }
}

/// Replays etcd's log onto the membership and the v2 store. etcd's snapshot holds both at an older position
/// than its database.
#[derive(Debug)]
pub struct Replay {
    /// The members.
    pub cluster: Cluster,
    v2: Option<(V2Store, MemoryRows)>,
}

impl Replay {
    /// Starts from a snapshot. `v2` is `None` for etcd 3.6 and later, which have no v2 keys and do not need
    /// the v2 index.
    ///
    /// # Errors
    /// The rows are damaged.
    pub fn new(cluster: Cluster, v2: Option<MemoryRows>) -> Result<Self, Fatal> {
        let v2 = v2.map(|rows| V2Store::load(&rows).map(|store| (store, rows))).transpose()?;
        Ok(Self { cluster, v2 })
    }

    /// Applies the next command. Commands for other parts of the state have no effect.
    ///
    /// # Errors
    /// The rows are damaged.
    pub fn apply(&mut self, op: &Op) -> Result<(), Fatal> {
        let counted = v2_index_increment(&self.cluster, op);
        let done = match op {
            Op::Member(change) => self.cluster.apply(change).is_ok(),
            Op::Publish { member, name, client_urls } => {
                self.cluster.publish(*member, name, client_urls);
                true
            }
            _ => true,
        };
        if let Some((store, rows)) = &mut self.v2 {
            if let Op::V2(op) = op {
                // A failed request changes only a counter.
                let _ = store.apply(rows, &op.command, op.now)?;
            } else if done && counted > 0 {
                store.advance_index(rows, counted);
            }
        }
        Ok(())
    }

    /// Returns the rows of the v2 store.
    pub fn v2(&self) -> Option<&MemoryRows> {
        self.v2.as_ref().map(|(_, rows)| rows)
    }
}
