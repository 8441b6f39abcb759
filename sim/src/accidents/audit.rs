//! Judges the members' volumes by the writes that clients have seen. No check trusts a member's identities.
//!
//! - A volume never loses or reorders a key that it has applied, and no database mixes two histories.
//! - A volume keeps the acknowledged entries of its log. After a rollback, the others cannot tell such an entry from one that
//!   was never committed, until its member has applied it.
//! - No member is refused unless its own volume was replaced. Without an accident, no member reports another history.
//! - A refused member votes again only if the operator acts, or after its return. It returns without a log of the cluster only
//!   if all volumes have been replaced.
//! - Empty members found no cluster beside an intact volume with data, unless their flags name no other member.
//! - In the end, two members with conflicting data report each other.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::node::{BOOTSTRAP_TERM, NodeEvent, Status};
use cairn_core::start::Refusal;

use super::host::Host;

#[derive(Debug, Default)]
pub(super) struct Audit {
    pub(super) has_accidents: bool,
    pub(super) has_rollbacks: bool,
    /// Every key that a member has acknowledged.
    pub(super) acknowledged: BTreeSet<Bytes>,
    pub(super) reached: BTreeSet<&'static str>,
    /// The revision of each key that was proposed only once, and the key before it once that is known.
    places: BTreeMap<Bytes, (i64, Option<Bytes>)>,
}

impl Audit {
    /// Records a write that the member on `hosts[at]` has acknowledged.
    pub(super) fn record_write(&mut self, hosts: &mut [Host], at: usize, key: Bytes, revision: Option<i64>) {
        let entry = hosts[at].volume.as_ref().and_then(|volume| volume.puts().remove(&key));
        for host in hosts.iter_mut() {
            let log = host.volume.as_ref().map(|volume| volume.log.0.borrow());
            if log.zip(entry.as_ref()).is_some_and(|(log, entry)| log.entries.contains(entry)) {
                host.logged.insert(key.clone());
            }
        }
        self.acknowledged.insert(key.clone());
        self.places.extend(revision.map(|revision| (key, (revision, None))));
    }

    pub(super) fn check_volume(&mut self, host: &mut Host) -> Result<(), String> {
        let id = host.id;
        let Some(volume) = host.volume.as_ref().filter(|volume| !volume.is_lost) else { return Ok(()) };
        let keys = volume.keys();
        // A member without a database has no applied position that could contradict a rollback's branch.
        if host.has_lost_database && self.has_rollbacks && conflict(&keys, &host.applied) {
            host.applied.clear();
        }
        if conflict(&keys, &host.applied) || (keys.len() < host.applied.len() && !host.has_lost_database) {
            return Err(format!("the data of {id:x} was overwritten: {:?} became {keys:?}", host.applied));
        }
        for (position, key) in keys.iter().enumerate().skip(1) {
            let Some((revision, previous)) = self.places.get_mut(key) else { continue };
            let previous = previous.get_or_insert_with(|| keys[position - 1].clone());
            if *revision != position as i64 + 2 || *previous != keys[position - 1] {
                return Err(format!("{id:x} mixes two histories at {key:?}: {keys:?}"));
            }
        }
        let puts = volume.puts();
        host.logged.retain(|key| !keys.contains(key));
        if let Some(key) =
            host.logged.iter().find(|key| !puts.contains_key(*key)).filter(|_| !self.has_rollbacks)
        {
            return Err(format!("the log of {id:x} has lost the acknowledged key {key:?}"));
        }
        if keys.len() >= host.applied.len() {
            host.applied = keys;
            host.has_lost_database = false;
        }
        Ok(())
    }

    pub(super) fn check_refusal(&mut self, host: &Host, refusal: Refusal) -> Result<(), String> {
        let is_explained =
            host.is_harmed || (refusal == Refusal::ForcedWithoutDatabase && host.has_lost_database);
        if !is_explained {
            return Err(format!("the intact member {:x} is refused: {refusal:?}", host.id));
        }
        self.reached.insert(refusal.stored_name().unwrap_or("refusal that is not stored"));
        Ok(())
    }

    pub(super) fn check_event(&mut self, host: &Host, event: &NodeEvent) -> Result<(), String> {
        match event {
            NodeEvent::Refused(refused) | NodeEvent::Withdrawn(refused) => {
                return self.check_refusal(host, refused.refusal);
            }
            NodeEvent::OtherHistory { .. } | NodeEvent::StrangerIgnored { .. } if !self.has_accidents => {
                return Err(format!("{:x} reports {event:?} without an accident", host.id));
            }
            NodeEvent::SnapshotInstalled { .. } => _ = self.reached.insert("snapshot"),
            NodeEvent::DatabaseRepaired { .. } => _ = self.reached.insert("repair"),
            _ => {}
        }
        Ok(())
    }

    /// Checks a member that has won an election among several initial members.
    pub(super) fn check_leader(&mut self, hosts: &[Host], at: usize) -> Result<(), String> {
        let volume = hosts[at].volume.as_ref().expect("a process has a volume");
        let log = volume.log.0.borrow().recovered();
        let is_first =
            log.log_start.term <= BOOTSTRAP_TERM && log.entries.iter().all(|it| it.term == log.last().term);
        let survivor = hosts.iter().find(|host| !host.is_harmed && !host.applied.is_empty());
        match survivor
            .filter(|_| is_first && volume.keys().is_empty() && hosts[at].is_harmed && !self.has_rollbacks)
        {
            Some(survivor) => {
                Err(format!("{:x} founds an empty cluster beside {:x}", hosts[at].id, survivor.id))
            }
            None => Ok(()),
        }
    }

    pub(super) fn check_return(&mut self, hosts: &[Host], at: usize) -> Result<(), String> {
        let log = hosts[at].volume.as_ref().expect("a process has a volume").log.0.borrow().recovered();
        let is_empty = log.promised.unwrap_or(log.last()).term <= BOOTSTRAP_TERM;
        if is_empty
            && let Some(survivor) = hosts.iter().find(|host| !host.is_harmed && !host.applied.is_empty())
        {
            return Err(format!(
                "{:x} takes part without data, although {:x} has its own",
                hosts[at].id, survivor.id
            ));
        }
        // A wiped member has no log to compare, so only a quorum can vouch for its position.
        if let Some(promised) =
            log.promised.filter(|_| !self.has_accidents && log.last().term <= BOOTSTRAP_TERM)
        {
            let logs = hosts
                .iter()
                .filter_map(|host| host.volume.as_ref())
                .map(|volume| volume.log.0.borrow().recovered());
            if logs.filter(|log| !log.last().is_behind(promised)).count() <= hosts.len() / 2 {
                return Err(format!("{:x} returns at {promised:?}, which no quorum has", hosts[at].id));
            }
        }
        self.reached.insert(if is_empty { "new cluster of empty members" } else { "return" });
        Ok(())
    }

    /// Checks the members that have run for a while without faults.
    pub(super) fn check_reports(&mut self, members: &[(&Host, Status)]) -> Result<(), String> {
        for (host, status) in members {
            for (other, other_status) in members {
                // A removed peer learns that from the transport.
                let is_removed = status.removed_members.contains(&other.id)
                    || other_status.removed_members.contains(&host.id);
                let meets = status.members.iter().any(|member| member.id == other.id) && !is_removed;
                if !meets
                    || host.has_lost_database
                    || other.has_lost_database
                    || !conflict(&host.applied, &other.applied)
                {
                    continue;
                }
                if !status.foreign_peers.contains(&other.id) || !other_status.foreign_peers.contains(&host.id)
                {
                    return Err(format!(
                        "{:x} and {:x} have conflicting data, and do not both report it",
                        host.id, other.id
                    ));
                }
                let is_branch = status.identity.history == other_status.identity.history;
                self.reached.insert(if is_branch { "two branches of one history" } else { "two histories" });
            }
        }
        Ok(())
    }
}

/// Returns whether neither sequence begins with the other.
fn conflict(one: &[Bytes], other: &[Bytes]) -> bool {
    one.iter().zip(other).any(|(left, right)| left != right)
}
