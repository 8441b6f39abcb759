//! Entries of etcd's log that a takeover has translated: what etcd does with them besides their command.
//!
//! They bear [`CommandId::ETCD`], for which no client waits. Members of a cluster take over at different places in the
//! same log. Those that import the effect of an entry and those that apply it must come to the same state, so etcd's
//! side effects on what Cairn keeps are repeated for these entries:
//!
//! - each change of the membership counts in the index of the v2 store, whose tree holds etcd's members;
//! - each change of users and roles ends all tokens.
//!
//! A version of etcd says nothing about this cluster's: the first leader sets that.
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

/// How many changes of etcd's v2 store a command is that is not itself one of that store.
fn v2_index_increment(cluster: &Cluster, op: &Op) -> u64 {
    match op {
        // The member goes, and its id is noted.
        Op::Member(MemberChange::Remove(_)) => 2,
        Op::Member(_) | Op::ClusterVersion(_) => 1,
        Op::Publish { member, .. } => u64::from(cluster.member(*member).is_some()),
        _ => 0,
    }
}

impl Replicated {
    /// Whether every etcd release applies a command that Cairn's own rules may refuse. A takeover does not import
    /// entries on which the releases disagree.
    pub(super) fn etcd_accepts(&self, op: &Op) -> Result<bool, Fatal> {
        Ok(match op {
            // Alarms do not cover the v2 store.
            Op::V2(_) => true,
            // The caller is checked once per attached key.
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
            Op::ClusterVersion(_) => done(),
            // This start of the member has yet to say what its own name and URLs are.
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

/// The cluster and the v2 store as of a place in etcd's log: in its snapshot they are older than in its database.
#[derive(Debug)]
pub struct Replay {
    /// The members.
    pub cluster: Cluster,
    v2: Option<(V2Store, MemoryRows)>,
}

impl Replay {
    /// Begins at a snapshot. Etcd 3.6 and later have no keys in the v2 store, and no use for its index.
    ///
    /// # Errors
    /// The rows are damaged.
    pub fn new(cluster: Cluster, v2: Option<MemoryRows>) -> Result<Self, Fatal> {
        let v2 = v2.map(|rows| Ok((V2Store::load(&rows)?, rows))).transpose()?;
        Ok(Self { cluster, v2 })
    }

    /// Applies the next command; those for other parts of the state do nothing.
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
                // What a client did wrong changes nothing but a count.
                let _ = store.apply(rows, &op.command, op.now)?;
            } else if done && counted > 0 {
                store.advance_index(rows, counted);
            }
        }
        Ok(())
    }

    /// The rows of the v2 store.
    pub fn into_v2(self) -> Option<MemoryRows> {
        self.v2.map(|(_, rows)| rows)
    }
}
