//! The keys that the proxy owns under etcd's leasing protocol, and their cached values.
//!
//! A key is owned while its leasing key exists with the proxy's lease. Other clients get the leasing key
//! removed before they write, so the cached value stays current and can serve linearizable reads. This module
//! only keeps the state; `leasing.rs` sends the requests.
//!
//! Invariant: a value is served only while the lease is certainly alive and no write through this proxy can
//! be changing it. A write to an owned key is conditional on the leasing key, so a write with an unknown
//! outcome cannot take effect after that leasing key is gone.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::{RangeResponse, ResponseHeader};
use cairn_client::proto::mvccpb::KeyValue;
use tokio::time::Instant;

use super::cache::is_before;

/// The maximum number of tracked keys.
const KEYS_MAX: usize = 65_536;
/// The limit on the total size of the cached values.
const BYTES_MAX: usize = 64 << 20;
/// How long the proxy does not try to own a key that was revoked or could not be owned. etcd uses the same
/// time.
const BACKOFF: Duration = Duration::from_secs(2);
/// A key that has not been read for this long is released.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The ownership state of all keys.
#[derive(Debug, Default)]
pub(crate) struct Owned {
    /// The session's lease, or 0.
    lease: i64,
    /// The previous lease. It may still be alive, but no reads rely on it.
    former: i64,
    valid_until: Option<Instant>,
    keys: BTreeMap<Bytes, Key>,
    /// The ranges of the writes in progress, with their tickets.
    ranges: Vec<(u64, Bytes, Bytes)>,
    /// Released keys whose leasing keys must be deleted, with the create revisions of those leasing keys.
    released: Vec<(Bytes, i64)>,
    bytes: usize,
    tickets: u64,
    pub(crate) hits: u64,
}

#[derive(Debug, Default)]
struct Key {
    /// The create revision of the leasing key; 0 while the key is not owned.
    created: i64,
    row: Option<Row>,
    writes: usize,
    /// The ticket of the current attempt to own the key, or 0.
    attempt: u64,
    /// Leasing keys that were created before this revision have been revoked or deleted.
    gone: i64,
    /// No attempt starts before this time.
    backoff_until: Option<Instant>,
}

#[derive(Debug)]
struct Row {
    header: ResponseHeader,
    kv: KeyValue,
    used: Instant,
}

impl Row {
    fn bytes(&self) -> usize {
        self.kv.key.len() + self.kv.value.len() + 256
    }
}

impl Owned {
    /// Starts a session whose lease is alive until `valid_until`.
    pub(crate) fn open(&mut self, lease: i64, valid_until: Instant) {
        (self.lease, self.valid_until) = (lease, Some(valid_until));
    }

    /// Records a renewal of the lease.
    pub(crate) fn record_renewal(&mut self, valid_until: Instant) {
        self.valid_until = Some(valid_until);
    }

    /// Ends the session and drops all ownership. Returns the session's lease.
    pub(crate) fn close(&mut self) -> Option<i64> {
        for key in self.keys.values_mut() {
            (key.created, key.row, key.attempt) = (0, None, 0);
        }
        self.keys.retain(|_, key| key.writes > 0);
        self.released.clear();
        (self.bytes, self.valid_until) = (0, None);
        let lease = Some(std::mem::take(&mut self.lease)).filter(|lease| *lease != 0);
        self.former = lease.unwrap_or(self.former);
        lease
    }

    /// Returns the session's lease, or 0.
    pub(crate) fn lease(&self) -> i64 {
        self.lease
    }

    /// Returns whether leasing keys with this lease belong to this proxy, which may then delete them
    /// directly.
    pub(crate) fn is_own(&self, lease: i64) -> bool {
        lease != 0 && (lease == self.lease || lease == self.former)
    }

    fn is_alive(&self, now: Instant) -> bool {
        self.valid_until.is_some_and(|until| now < until)
    }

    /// Returns the response to a read of an owned key. `newest` is any revision that the cluster is known to
    /// have reached.
    pub(crate) fn find(&mut self, key: &[u8], newest: i64, now: Instant) -> Option<RangeResponse> {
        if !self.is_alive(now) {
            return None;
        }
        let row = self.keys.get_mut(key).filter(|key| key.writes == 0)?.row.as_mut()?;
        row.used = now;
        self.hits += 1;
        let header = ResponseHeader { revision: row.header.revision.max(newest), ..row.header };
        Some(RangeResponse { header: Some(header), kvs: vec![row.kv.clone()], more: false, count: 1 })
    }

    /// Starts an attempt to own a key and returns its ticket, or `None` if the key cannot be owned now.
    pub(crate) fn attempt(&mut self, key: &Bytes, now: Instant) -> Option<u64> {
        let full = self.keys.len() >= KEYS_MAX || self.bytes >= BYTES_MAX;
        let written = |(_, start, end): &(u64, Bytes, Bytes)| is_in_range(key, start, end);
        if full || !self.is_alive(now) || self.ranges.iter().any(written) {
            return None;
        }
        let state = self.keys.entry(key.clone()).or_default();
        let busy = state.writes > 0 || state.attempt != 0 || state.created != 0;
        if busy || state.backoff_until.is_some_and(|until| now < until) {
            return None;
        }
        self.tickets += 1;
        state.attempt = self.tickets;
        Some(self.tickets)
    }

    /// Records a successful attempt: the leasing key was created at the header's revision, and the key had
    /// the value `kv`.
    pub(crate) fn record_acquisition(
        &mut self,
        key: &Bytes,
        ticket: u64,
        header: ResponseHeader,
        kv: KeyValue,
        now: Instant,
    ) {
        let state = self.keys.entry(key.clone()).or_default();
        if state.attempt == ticket && state.gone < header.revision {
            (state.attempt, state.created) = (0, header.revision);
            self.hold(key, Row { header, kv, used: now });
        } else {
            // A write has started in the meantime, or another client has revoked the leasing key.
            self.released.push((key.clone(), header.revision));
            self.record_failure(key, ticket, now);
        }
    }

    /// Records a failed attempt.
    pub(crate) fn record_failure(&mut self, key: &Bytes, ticket: u64, now: Instant) {
        if let Some(state) = self.keys.get_mut(key).filter(|state| state.attempt == ticket) {
            (state.attempt, state.backoff_until) = (0, Some(now + BACKOFF));
        }
    }

    fn hold(&mut self, key: &Bytes, row: Row) {
        self.bytes += row.bytes();
        let before = self.keys.get_mut(key).and_then(|state| state.row.replace(row));
        self.bytes -= before.map_or(0, |row| row.bytes());
    }

    /// Ends the ownership that started at revision `created`, if it is still the current ownership.
    pub(crate) fn lose(&mut self, key: &[u8], created: i64) {
        if let Some(state) = self.keys.get_mut(key).filter(|state| state.created == created) {
            state.created = 0;
            self.bytes -= state.row.take().map_or(0, |row| row.bytes());
        }
    }

    fn give_up(&mut self, key: &Bytes, created: i64) {
        self.lose(key, created);
        self.released.push((key.clone(), created));
    }

    /// Records the start of a write to a key. Reads of the key go to the members until the write ends.
    pub(crate) fn write(&mut self, key: &Bytes) {
        let state = self.keys.entry(key.clone()).or_default();
        state.writes += 1;
        state.attempt = 0;
    }

    /// Returns the create revision of the leasing key that a write may rely on, or 0.
    pub(crate) fn created(&self, key: &[u8]) -> i64 {
        self.keys.get(key).map_or(0, |state| state.created)
    }

    /// Records the value that a write to an owned key has produced.
    pub(crate) fn record_value(
        &mut self,
        key: &Bytes,
        created: i64,
        header: ResponseHeader,
        kv: Option<KeyValue>,
        now: Instant,
    ) {
        let Some(state) = self.keys.get(key).filter(|state| state.created == created) else { return };
        match kv {
            // Among concurrent writes, the highest revision wins.
            Some(kv) if kv.lease == 0 => {
                if state.row.as_ref().is_none_or(|row| row.header.revision < header.revision) {
                    self.hold(key, Row { header, kv, used: now });
                }
            }
            // The key was deleted, or has a lease whose expiry would delete it without a revocation.
            _ => self.give_up(key, created),
        }
    }

    /// Records the end of a write. If its outcome is unknown, `relied` is the create revision of its leasing
    /// key; otherwise 0.
    pub(crate) fn finish_write(&mut self, key: &Bytes, relied: i64) {
        if relied != 0 {
            self.give_up(key, relied);
        }
        if let Some(state) = self.keys.get_mut(key) {
            state.writes = state.writes.saturating_sub(1);
            if state.writes == 0 && state.created == 0 && state.attempt == 0 && state.backoff_until.is_none()
            {
                self.keys.remove(key);
            }
        }
    }

    /// Records the start of a range write, which releases all keys in the range. Returns the write's ticket.
    pub(crate) fn write_range(&mut self, start: &Bytes, end: &Bytes) -> u64 {
        let mut owned = Vec::new();
        for (key, state) in self.keys.iter_mut().filter(|(key, _)| is_in_range(key, start, end)) {
            state.attempt = 0;
            if state.created != 0 {
                owned.push((key.clone(), state.created));
            }
        }
        owned.iter().for_each(|(key, created)| self.give_up(key, *created));
        self.tickets += 1;
        self.ranges.push((self.tickets, start.clone(), end.clone()));
        self.tickets
    }

    /// Records the end of a range write.
    pub(crate) fn range_written(&mut self, ticket: u64) {
        self.ranges.retain(|(other, ..)| *other != ticket);
    }

    /// Records that another client revoked the leasing key at revision `at`.
    pub(crate) fn record_revocation(&mut self, key: &Bytes, created: i64, at: i64, now: Instant) {
        let state = self.keys.entry(key.clone()).or_default();
        state.gone = state.gone.max(at);
        state.backoff_until = Some(now + BACKOFF);
        self.give_up(key, created);
    }

    /// Records that the leasing key was deleted at revision `at`.
    pub(crate) fn record_deletion(&mut self, key: &[u8], at: i64) {
        let Some(state) = self.keys.get_mut(key) else { return };
        state.gone = state.gone.max(at);
        let created = state.created;
        if created < at {
            self.lose(key, created);
        }
    }

    /// Releases idle keys, and removes entries that hold no state.
    pub(crate) fn remove_idle(&mut self, now: Instant) {
        let idle = |state: &Key| {
            state.writes == 0 && state.row.as_ref().is_some_and(|row| row.used + IDLE_TIMEOUT < now)
        };
        let idle: Vec<_> = self.keys.iter().filter(|(_, state)| idle(state)).collect();
        let idle: Vec<(Bytes, i64)> =
            idle.into_iter().map(|(key, state)| (key.clone(), state.created)).collect();
        idle.iter().for_each(|(key, created)| self.give_up(key, *created));
        self.keys.retain(|_, state| {
            let busy = state.writes > 0 || state.attempt != 0 || state.created != 0;
            busy || state.backoff_until.is_some_and(|until| now < until)
        });
    }

    /// Schedules the deletion of one of this proxy's leasing keys that backs no ownership.
    pub(crate) fn release(&mut self, key: Bytes, created: i64) {
        self.released.push((key, created));
    }

    /// Takes the keys whose leasing keys must be deleted.
    pub(crate) fn take_released(&mut self) -> Vec<(Bytes, i64)> {
        std::mem::take(&mut self.released)
    }
}

fn is_in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    key >= start && is_before(key, end, start)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: i64 = 7;

    fn at(revision: i64) -> ResponseHeader {
        ResponseHeader { revision, ..ResponseHeader::default() }
    }

    fn row(value: &'static str) -> KeyValue {
        KeyValue { key: "k".into(), value: value.into(), ..KeyValue::default() }
    }

    /// Returns a state that has owned `k` since revision 5.
    fn owner(now: Instant) -> (Owned, Bytes) {
        let (mut owned, key) = (Owned::default(), Bytes::from("k"));
        owned.open(LEASE, now + Duration::from_secs(5));
        let ticket = owned.attempt(&key, now).expect("the key can be owned");
        owned.record_acquisition(&key, ticket, at(5), row("1"), now);
        (owned, key)
    }

    fn read(owned: &mut Owned, now: Instant) -> Option<(Bytes, i64)> {
        let found = owned.find(b"k", 3, now)?;
        Some((found.kvs[0].value.clone(), found.header?.revision))
    }

    #[test]
    fn an_owned_key_is_served_while_the_lease_is_alive() {
        let now = Instant::now();
        let (mut owned, key) = owner(now);
        assert_eq!(read(&mut owned, now), Some(("1".into(), 5)));
        assert_eq!(owned.attempt(&key, now), None, "the key is already owned");
        let later = now + Duration::from_secs(5);
        assert_eq!(read(&mut owned, later), None);
        owned.record_renewal(later + Duration::from_secs(5));
        assert_eq!(read(&mut owned, later), Some(("1".into(), 5)));
        assert_eq!(owned.close(), Some(LEASE));
        assert_eq!((read(&mut owned, later), owned.bytes), (None, 0));
        assert!(owned.is_own(LEASE) && !owned.is_own(0) && !owned.is_own(8));
    }

    #[test]
    fn the_newest_of_concurrent_writes_is_served_after_all_have_ended() {
        let now = Instant::now();
        let (mut owned, key) = owner(now);
        owned.write(&key);
        owned.write(&key);
        owned.record_value(&key, 5, at(8), Some(row("3")), now);
        owned.finish_write(&key, 0);
        assert_eq!(read(&mut owned, now), None, "a write is still in progress");
        owned.record_value(&key, 5, at(7), Some(row("2")), now);
        owned.finish_write(&key, 0);
        assert_eq!(read(&mut owned, now), Some(("3".into(), 8)));
    }

    #[test]
    fn a_write_of_unknown_outcome_ends_the_ownership() {
        let now = Instant::now();
        let (mut owned, key) = owner(now);
        owned.write(&key);
        owned.finish_write(&key, 5);
        assert_eq!((read(&mut owned, now), owned.take_released()), (None, vec![(key, 5)]));
    }

    #[test]
    fn a_deleted_or_leased_key_is_released() {
        let now = Instant::now();
        for left in [None, Some(KeyValue { lease: 9, ..row("2") })] {
            let (mut owned, key) = owner(now);
            owned.write(&key);
            owned.record_value(&key, 5, at(6), left, now);
            owned.finish_write(&key, 0);
            assert_eq!((read(&mut owned, now), owned.take_released()), (None, vec![(key, 5)]));
        }
    }

    #[test]
    fn a_late_acquisition_does_not_restore_ownership() {
        let now = Instant::now();
        let begin = || {
            let mut owned = Owned::default();
            owned.open(LEASE, now + Duration::from_secs(5));
            let ticket = owned.attempt(&"k".into(), now).expect("the key can be owned");
            (owned, ticket)
        };
        let late = |mut owned: Owned, ticket| {
            owned.take_released();
            owned.record_acquisition(&"k".into(), ticket, at(5), row("1"), now);
            assert_eq!((read(&mut owned, now), owned.take_released()), (None, vec![("k".into(), 5)]));
        };
        let (mut owned, ticket) = begin();
        owned.record_revocation(&"k".into(), 5, 6, now);
        late(owned, ticket);
        let (mut owned, ticket) = begin();
        owned.record_deletion(b"k", 6);
        late(owned, ticket);
        let (mut owned, ticket) = begin();
        owned.write(&"k".into());
        owned.finish_write(&"k".into(), 0);
        late(owned, ticket);
        let (mut owned, ticket) = begin();
        let range = owned.write_range(&"a".into(), &"z".into());
        assert_eq!(owned.attempt(&"b".into(), now), None, "the range is being written");
        owned.range_written(range);
        late(owned, ticket);
        // A deletion from before the ownership does not end it.
        let (mut owned, _) = owner(now);
        owned.record_deletion(b"k", 4);
        assert!(read(&mut owned, now).is_some());
    }

    #[test]
    fn revoked_keys_back_off_and_idle_keys_are_released() {
        let now = Instant::now();
        let (mut owned, key) = owner(now);
        owned.record_revocation(&key, 5, 6, now);
        assert_eq!((read(&mut owned, now), owned.take_released()), (None, vec![(key.clone(), 5)]));
        assert_eq!(owned.attempt(&key, now), None);
        assert!(owned.attempt(&key, now + BACKOFF).is_some());
        let (mut owned, key) = owner(now);
        owned.remove_idle(now + IDLE_TIMEOUT);
        assert_eq!(owned.take_released(), []);
        owned.remove_idle(now + 2 * IDLE_TIMEOUT);
        assert_eq!((owned.take_released(), owned.keys.len(), owned.bytes), (vec![(key, 5)], 0, 0));
    }
}
