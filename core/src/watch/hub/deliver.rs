//! Delivers applied changes to synced watchers.
//!
//! Events are batched until any other hub method is called, so changes that are applied together are sent
//! together, as one response per watcher with whole revisions. All watchers of a subgroup share one message,
//! unless one of them has not started yet.
//!
//! Invariant: no events are pending when any other method reads watchers or streams.

use std::collections::BTreeMap;

use super::super::catch_up::{Batch, Events};
use super::super::previous::{Draft, Gaps};
use super::super::{Change, HistoryReader, JOINED_BYTES_MAX, Positions};
use super::WatchHub;
use crate::error::Fatal;

/// Pending events are delivered when they reach this size.
const PENDING_BYTES_MAX: usize = 64 << 10;

/// Undelivered events of whole revisions, by group.
#[derive(Debug, Default)]
pub(super) struct PendingEvents {
    by_group: BTreeMap<u32, Vec<Draft>>,
    bytes: usize,
}

impl WatchHub {
    /// Returns a revision below which [`WatchHub::poll`] has returned all events for all watchers of a stream. Returns
    /// `None` while events are pending, or the rest of a fragmented response or the end of a watcher is queued.
    pub fn position(&self, stream: u64) -> Option<i64> {
        let state = self.streams.get(&stream)?;
        let has_queued_end = state.queued_responses().any(|response| response.canceled);
        if !self.pending.by_group.is_empty() || state.is_amid_fragments || has_queued_end {
            return None;
        }
        let first_events = state.queued_responses().filter_map(|response| response.events.first());
        let behind = state.unsynced.first().into_iter().chain(state.held.first());
        let unsynced = behind.map(|&(next, _)| next).fold(self.revision + 1, i64::min);
        Some(first_events.map(|event| event.kv.mod_revision).fold(unsynced, i64::min))
    }

    /// Returns the [`WatchHub::position`] of every stream, without visiting those that have all events.
    pub fn positions(&self) -> Option<Positions> {
        let behind = self.unsynced.iter().chain(&self.held).chain(&self.ready).chain(self.backlog.streams());
        let behind = behind.map(|&stream| (stream, self.position(stream))).collect();
        self.pending.by_group.is_empty().then_some(Positions { current: self.revision + 1, behind })
    }

    /// Notifies the hub of all changes of one applied main revision. Revisions and changes must arrive in
    /// order.
    ///
    /// # Errors
    /// The store could not be read for `prev_kv`.
    pub fn notify(&mut self, changes: &[Change], store: &dyn HistoryReader) -> Result<(), Fatal> {
        let Some(main) = changes.first().map(|change| change.revision.main) else { return Ok(()) };
        assert!(
            changes.iter().all(|change| change.revision.main == main),
            "all changes must belong to one revision"
        );
        let mut matched: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for (i, change) in (0..).zip(changes) {
            self.groups
                .matching(&change.kv.key, change.kind, |group| matched.entry(group).or_default().push(i));
        }
        let (mut source, mut built, mut bytes) = (Events::default(), Vec::new(), 0);
        self.lengths.record(changes, self.options.catch_up_rows_max);
        for (&group, hits) in &matched {
            let (prev_kv, first) = (self.groups.interest(group).prev_kv, built.len());
            let mut gaps = Gaps::new(&self.lengths, self.backlog.is_behind(group));
            for &i in hits {
                let draft = source.draft(changes, i, prev_kv, &mut gaps, store)?;
                bytes += draft.size();
                built.push(draft);
            }
            if let Some(gap) = built[first..].iter().rev().find_map(|draft| draft.gap.as_ref()) {
                self.backlog.record(group, &gap.value, store);
            }
        }
        if self.pending.bytes + bytes > JOINED_BYTES_MAX {
            // The header of the earlier events must not have this revision yet.
            self.deliver();
        }
        self.revision = self.revision.max(main);
        self.pending.bytes += bytes;
        let mut built = built.into_iter();
        for (group, hits) in matched {
            self.pending.by_group.entry(group).or_default().extend(built.by_ref().take(hits.len()));
        }
        if self.pending.bytes >= PENDING_BYTES_MAX {
            self.deliver();
        }
        self.resume_started();
        Ok(())
    }

    /// Resumes the progress requests whose future watchers have started.
    pub(super) fn resume_started(&mut self) {
        while let Some(&(start, stream)) = self.waiting_for.first()
            && start <= self.revision + 1
        {
            self.waiting_for.remove(&(start, stream));
            self.refresh(stream);
        }
    }

    /// Sends the pending events to the synced watchers. Watchers without credit become unsynced.
    pub(super) fn deliver(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        for (group, events) in pending.by_group {
            self.deliver_to(group, &mut Batch::new(events, self.revision + 1));
        }
    }

    pub(super) fn deliver_to(&mut self, group: u32, batch: &mut Batch) {
        let (whole, revision) = (batch.whole[0].clone(), self.revision);
        let Some(first) = whole.events.first().map(|event| event.kv.mod_revision) else { return };
        let bytes_max = self.options.fragment_bytes_max;
        let mut behind = Vec::new();
        for (&(stream, fragment), subgroup) in self.groups.subgroups(group) {
            let state = self.streams.get_mut(&stream).expect("a synced watcher has a stream");
            let parts = batch.parts(fragment, bytes_max);
            let ids = subgroup.ids();
            if let [part] = parts
                && subgroup.next <= first
            {
                subgroup.notified = revision;
                let room = state.responses_allowed(&self.options, &self.in_flight, part.bytes).min(ids.len());
                if room > 0 {
                    let notified = if room == ids.len() { ids.clone() } else { ids[..room].into() };
                    state.push_part(notified, revision, part, false, &mut self.in_flight);
                }
                behind.extend(ids[room..].iter().map(|&id| (stream, id, first)));
            } else {
                for &id in ids.iter() {
                    let has_room = state.has_room(&self.options, &self.in_flight);
                    let watcher = state.watchers.get_mut(&id).expect("a synced watcher is on its stream");
                    let from = watcher.next;
                    if from > revision {
                        continue;
                    }
                    let own = (from > first).then(|| {
                        let own = whole.since(from);
                        if fragment { own.split(bytes_max) } else { vec![own] }
                    });
                    let parts = own.as_deref().unwrap_or(parts);
                    if parts.iter().all(|part| part.events.is_empty()) {
                        continue;
                    }
                    if has_room {
                        watcher.next = revision + 1;
                        state.push_events(id, revision, parts, &mut self.in_flight);
                    } else {
                        behind.push((stream, id, from.max(first)));
                    }
                }
            }
            if whole.incomplete.is_some() {
                self.backlog.join(stream);
            }
            if !state.ready && state.prepare_pop() {
                state.ready = true;
                self.ready.push_back(stream);
            }
        }
        for (stream, id, position) in behind {
            self.mark_unsynced(stream, id, position);
        }
    }
}
