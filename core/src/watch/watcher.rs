//! Watchers and their groups.
//!
//! Watchers with the same interest (range, filters and `prev_kv`) form a *group*. Matching a change and
//! building its events happens once per group, however many watchers it has. A group lists only its synced
//! watchers, so watchers of stalled streams cost nothing when a change is applied. A group's synced watchers
//! on one stream form a *subgroup*, which is notified with a single message.
//!
//! Invariant: a group exists as long as any watcher, synced or not, refers to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::interval::{FirstFrom, RangeIndex};
use crate::api::{WatchCreateRequest, WatchFilter};
use crate::types::{EventKind, KeyRange};

/// Identifies a subgroup within its group: the stream, and whether responses may be fragmented.
pub(super) type SubgroupKey = (u64, bool);

/// The events that a watcher wants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interest {
    pub(super) range: KeyRange,
    no_put: bool,
    no_delete: bool,
    pub(super) prev_kv: bool,
}

impl Interest {
    /// Interprets a request by etcd's conventions. An empty key means the first key, and a range end of one
    /// zero byte means no upper bound.
    pub(super) fn of(request: &WatchCreateRequest) -> Self {
        // Copied, because the request's bytes may be a slice of a large receive buffer.
        let key = if request.key.is_empty() { &[0][..] } else { &request.key };
        let range = KeyRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end));
        Self {
            range,
            no_put: request.filters.contains(&WatchFilter::NoPut),
            no_delete: request.filters.contains(&WatchFilter::NoDelete),
            prev_kv: request.prev_kv,
        }
    }

    /// Returns whether the filters accept this kind of event.
    pub(super) fn wants(&self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// One watcher. It is kept small, because a member may have millions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watcher {
    pub(super) group: u32,
    pub(super) synced: bool,
    pub(super) fragment: bool,
    /// Whether the watcher has received no individual event since the last progress tick. Events sent to its
    /// whole subgroup are tracked in [`Subgroup::notified`].
    pub(super) idle: bool,
    /// The start revision of the request.
    pub(super) start: i64,
    /// If unsynced, the first revision not yet sent. If synced, no revision below this may be sent any more,
    /// and every revision from here to the current revision has been sent.
    pub(super) next: i64,
}

impl Watcher {
    pub(super) fn subgroup(&self, stream: u64) -> SubgroupKey {
        (stream, self.fragment)
    }
}

/// The synced watchers of a group on one stream.
#[derive(Debug, Default)]
pub(super) struct Subgroup {
    ids: BTreeSet<i64>,
    listed: Option<Arc<[i64]>>,
    /// The revision by which all watchers of the subgroup have started.
    pub(super) next: i64,
    /// The revision of the last events sent to the whole subgroup.
    pub(super) notified: i64,
}

impl Subgroup {
    /// Returns the watch IDs in order.
    pub(super) fn ids(&mut self) -> Arc<[i64]> {
        self.listed.get_or_insert_with(|| self.ids.iter().copied().collect()).clone()
    }
}

#[derive(Debug)]
struct Group {
    /// A unique number. Unlike the group's slot, it is never reused.
    serial: u64,
    interest: Interest,
    members: usize,
    synced: BTreeMap<SubgroupKey, Subgroup>,
}

/// All groups, indexed by interest and by key.
#[derive(Debug)]
pub(super) struct Groups {
    slots: Vec<Option<Group>>,
    free: Vec<u32>,
    by_interest: BTreeMap<Interest, u32>,
    index: RangeIndex,
    last_serial: u64,
}

impl Groups {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            by_interest: BTreeMap::new(),
            index: RangeIndex::new(seed),
            last_serial: 0,
        }
    }

    /// Adds a watcher to the group for an interest, creating the group if necessary, and returns the group's
    /// ID.
    pub(super) fn join(&mut self, interest: Interest) -> u32 {
        if let Some(&id) = self.by_interest.get(&interest) {
            self.slot(id).members += 1;
            return id;
        }
        self.last_serial += 1;
        let serial = self.last_serial;
        let group = Group { serial, interest: interest.clone(), members: 1, synced: BTreeMap::new() };
        let id = if let Some(id) = self.free.pop() {
            self.slots[id as usize] = Some(group);
            id
        } else {
            self.slots.push(Some(group));
            u32::try_from(self.slots.len() - 1).expect("fewer than 2^32 groups fit in memory")
        };
        self.index.insert(&interest.range, id);
        self.by_interest.insert(interest, id);
        id
    }

    /// Removes a watcher from its group.
    pub(super) fn leave(&mut self, id: u32, subgroup: SubgroupKey, watch_id: i64) {
        self.unlist(id, subgroup, watch_id);
        let group = self.slot(id);
        group.members -= 1;
        if group.members == 0
            && let Some(group) = self.slots[id as usize].take()
        {
            self.free.push(id);
            self.index.remove(&group.interest.range, id);
            self.by_interest.remove(&group.interest);
        }
    }

    /// Lists a watcher as synced, so that it is notified of changes at or after revision `next`.
    pub(super) fn list(&mut self, id: u32, subgroup: SubgroupKey, watch_id: i64, next: i64) {
        let subgroup = self.slot(id).synced.entry(subgroup).or_default();
        subgroup.next = subgroup.next.max(next);
        subgroup.ids.insert(watch_id);
        subgroup.listed = None;
    }

    /// Removes a watcher from the list of synced watchers.
    pub(super) fn unlist(&mut self, id: u32, key: SubgroupKey, watch_id: i64) {
        let group = self.slot(id);
        if let Some(subgroup) = group.synced.get_mut(&key)
            && subgroup.ids.remove(&watch_id)
        {
            subgroup.listed = None;
            if subgroup.ids.is_empty() {
                group.synced.remove(&key);
            }
        }
    }

    pub(super) fn interest(&self, id: u32) -> &Interest {
        &self.slots[id as usize].as_ref().expect("a watcher's group exists").interest
    }

    /// Returns the group's unique serial number.
    pub(super) fn serial(&self, id: u32) -> u64 {
        self.slots[id as usize].as_ref().expect("a watcher's group exists").serial
    }

    /// Returns the group's subgroups in stream order.
    pub(super) fn subgroups(&mut self, id: u32) -> impl Iterator<Item = (&SubgroupKey, &mut Subgroup)> {
        self.slot(id).synced.iter_mut()
    }

    /// Returns whether a watcher is listed as synced.
    pub(super) fn is_listed(&self, id: u32, subgroup: SubgroupKey, watch_id: i64) -> bool {
        self.subgroup(id, subgroup).is_some_and(|subgroup| subgroup.ids.contains(&watch_id))
    }

    /// Returns the revision of the last events sent to a whole subgroup, or 0 if the subgroup does not exist.
    pub(super) fn notified(&self, id: u32, subgroup: SubgroupKey) -> i64 {
        self.subgroup(id, subgroup).map_or(0, |subgroup| subgroup.notified)
    }

    /// Calls `hit` with every group that has synced watchers and wants this change.
    pub(super) fn matching(&self, key: &[u8], kind: EventKind, mut hit: impl FnMut(u32)) {
        self.index.stab(key, &mut |id| {
            let group = self.slots[id as usize].as_ref().expect("an indexed group exists");
            if !group.synced.is_empty() && group.interest.wants(kind) {
                hit(id);
            }
        });
    }

    /// Returns the groups that have synced watchers of any of many keys.
    pub(super) fn matching_any(&self, keys: &FirstFrom<'_>) -> Vec<u32> {
        let mut hits = Vec::new();
        self.index.stab_any(keys, &mut |id| {
            let group = self.slots[id as usize].as_ref().expect("an indexed group exists");
            hits.extend((!group.synced.is_empty()).then_some(id));
        });
        hits
    }

    /// Returns the number of groups.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_interest.len()
    }

    fn subgroup(&self, id: u32, key: SubgroupKey) -> Option<&Subgroup> {
        self.slots[id as usize].as_ref().expect("a watcher's group exists").synced.get(&key)
    }

    fn slot(&mut self, id: u32) -> &mut Group {
        self.slots[id as usize].as_mut().expect("a watcher's group exists")
    }
}
