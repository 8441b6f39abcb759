//! Leases and their expiry.
//!
//! The replicated part is a set of [`Lease`]s that only applied commands change (`grant`, `revoke`,
//! `checkpoint`). Expiry times are local to the leader and exist only between `promote` and `demote`. The
//! [`Lessor`] never deletes an expired lease itself; it only reports the lease, so that the leader proposes
//! its revocation. A deposed leader neither revokes nor renews (etcd #15247).
//!
//! Invariant: without a renewal, a lease's remaining time never grows. This also holds across leader changes,
//! up to the last applied checkpoint (etcd PR13508). An expired lease cannot be renewed.
//!
//! Regularly renewed leases are never checkpointed, because each renewal would then need a log entry.

mod counts;
mod grace;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::backend::{RowChange, Table};
use crate::error::{Error, Fatal};
use crate::time::Time;
use crate::types::{Index, LeaseId, Term};
use crate::work;

pub use counts::{LeaseCounts, TTL_BUCKETS};
pub(crate) use grace::GRACE_SECONDS;
pub use grace::Grace;

/// The maximum TTL that a client may request, in seconds.
pub const TTL_MAX: i64 = 9_000_000_000;

const FORMAT: u8 = 1;
const SECOND: Duration = Duration::from_secs(1);
/// Checkpoint times are rounded up to a multiple of this many nanoseconds.
const CHECKPOINT_GRID: u64 = 100_000_000;

/// The replicated part of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The lease ID: any non-zero number, including negative numbers.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// The remaining seconds at the last checkpoint; 0 if there was none since the last renewal.
    pub remaining_ttl: i64,
}

impl Lease {
    /// Returns the key of the lease's row in [`Table::Leases`].
    pub fn key(id: LeaseId) -> [u8; 8] {
        id.to_be_bytes()
    }

    /// Encodes the value of the lease's row.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.extend_from_slice(&self.ttl.to_be_bytes());
        out.extend_from_slice(&self.remaining_ttl.to_be_bytes());
        out
    }

    /// Returns the change that stores the lease's row.
    pub fn row(&self) -> RowChange {
        (Table::Leases, Bytes::copy_from_slice(&Self::key(self.id)), Some(self.encode().into()))
    }

    /// Returns the change that deletes a lease's row.
    pub fn row_deletion(id: LeaseId) -> RowChange {
        (Table::Leases, Bytes::copy_from_slice(&Self::key(id)), None)
    }

    /// Decodes a row written with [`Lease::key`] and [`Lease::encode`].
    ///
    /// # Errors
    /// The row is malformed or has an unknown format.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<Self, Fatal> {
        let number = |bytes: Option<&[u8]>| Some(i64::from_be_bytes(bytes?.try_into().ok()?));
        let lease = || {
            Some(Self {
                id: number(Some(key))?,
                ttl: number(value.get(1..9))?,
                remaining_ttl: number(value.get(9..))?,
            })
        };
        match (value.first(), lease()) {
            (Some(&FORMAT), Some(lease)) => Ok(lease),
            _ => Err(Fatal::corrupt(format!(
                "the lease row {key:02x?} is not of format {FORMAT}: the data was damaged or written by a \
                 newer version; restore this member from a peer"
            ))),
        }
    }

    /// Returns the remaining seconds that a new leader starts from.
    pub fn seconds_left(&self) -> i64 {
        if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl }
    }
}

/// The limits of a [`Lessor`]. The defaults follow etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LessorOptions {
    /// The maximum number of leases that one call of [`Lessor::due`] returns.
    pub due_max: usize,
    /// The maximum number of leases that [`Lessor::due`] returns per second.
    pub due_per_second_max: usize,
    /// The delay before a lease is reported again if its revocation was not applied.
    pub revoke_retry: Duration,
    /// The number of checkpoints during the TTL of a lease that is not renewed.
    pub checkpoints_per_ttl: u32,
    /// The maximum interval between checkpoints of such a lease.
    pub checkpoint_interval: Duration,
    /// The maximum number of leases that one call of [`Lessor::checkpoints_due`] returns.
    pub checkpoints_max: usize,
    /// The maximum number of lease clocks that one call starts after this member became leader.
    pub started_max: usize,
}

impl Default for LessorOptions {
    fn default() -> Self {
        Self {
            due_max: 500,
            due_per_second_max: 1000,
            revoke_retry: Duration::from_secs(3),
            checkpoints_per_ttl: 30,
            checkpoint_interval: Duration::from_secs(300),
            checkpoints_max: 1000,
            started_max: 2000,
        }
    }
}

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The lease's restored TTL, in seconds.
    pub ttl: i64,
    /// A checkpoint is applied or in flight, and a later leader would count from it. The caller must propose
    /// a checkpoint of 0 and apply it before responding to the client.
    pub reset_checkpoint: bool,
}

#[derive(Debug)]
struct Entry {
    lease: Lease,
    /// The term of the last applied checkpoint. For a loaded lease, the latest term that it can be.
    checkpoint_term: Term,
    /// The leadership in which the lease's clock was started. The fields below are valid only in that
    /// leadership.
    started_in: u64,
    /// The expiry time.
    expiry: Time,
    /// The time at which the lease stops being renewable: its expiry, or the end of a grace period.
    deadline: Time,
    /// Whether this leader has neither granted nor renewed the lease.
    inherited: bool,
    /// The time at which `due` reports the lease: first the deadline, then each retry.
    due_at: Time,
    checkpoint_at: Option<Time>,
    /// The log index of the last checkpoint that was proposed.
    checkpoint_index: Index,
}

/// The cluster's leases and, on the leader, their expiry times.
#[derive(Debug)]
pub struct Lessor {
    min_ttl: i64,
    options: LessorOptions,
    primary: bool,
    /// Increases whenever this member gains or loses leadership.
    leadership: u64,
    promoted_at: Time,
    /// For how long this member was paused since its promotion. All times in this struct lag by that much.
    paused: Duration,
    /// The grace periods that were running at the promotion.
    graces: Vec<Grace>,
    /// The first lease whose clock may not have been started since the promotion.
    to_start: Option<LeaseId>,
    leases: BTreeMap<LeaseId, Entry>,
    due: BTreeSet<(Time, LeaseId)>,
    checkpoints: BTreeSet<(Time, LeaseId)>,
    /// The time and size of each result of `due` in the last second, for rate limiting.
    reported: VecDeque<(Time, usize)>,
    counts: LeaseCounts,
}

impl Lessor {
    /// Creates an empty lessor that is not primary. etcd's minimum TTL is 1.5 election timeouts, rounded up
    /// to a second.
    pub fn new(min_ttl_seconds: i64, options: LessorOptions) -> Self {
        Self {
            min_ttl: min_ttl_seconds,
            options,
            primary: false,
            leadership: 0,
            promoted_at: Time(0),
            paused: Duration::ZERO,
            graces: Vec::new(),
            to_start: None,
            leases: BTreeMap::new(),
            due: BTreeSet::new(),
            checkpoints: BTreeSet::new(),
            reported: VecDeque::new(),
            counts: LeaseCounts::default(),
        }
    }

    /// Replaces all leases with the stored rows, after a restart or a snapshot, and demotes the lessor. `term` is
    /// the term of the last applied entry.
    ///
    /// # Errors
    /// A row cannot be decoded.
    pub fn load(&mut self, rows: impl IntoIterator<Item = (Bytes, Bytes)>, term: Term) -> Result<(), Fatal> {
        self.demote();
        self.leases.clear();
        for (key, value) in rows {
            let lease = Lease::decode(&key, &value)?;
            self.leases.insert(lease.id, Entry { checkpoint_term: term, ..Entry::new(lease) });
        }
        Ok(())
    }

    /// Returns an unused positive ID, for a grant that does not specify one.
    pub fn choose_id(&self, first: u64) -> LeaseId {
        let mut id = i64::try_from(first >> 1).expect("63 bits are a positive number").max(1);
        while self.leases.contains_key(&id) {
            id = id.checked_add(1).unwrap_or(1);
        }
        id
    }

    /// Returns the TTL that this member grants for a request of `ttl` seconds. Proposing this value makes
    /// `grant` return the same result on members with different configurations.
    pub fn granted_ttl(&self, ttl: i64) -> i64 {
        ttl.max(self.min_ttl)
    }

    /// Applies a grant.
    ///
    /// # Errors
    /// The TTL is too large, or the ID is in use.
    pub fn grant(&mut self, id: LeaseId, ttl: i64, now: Time) -> Result<Lease, Error> {
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl > TTL_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists);
        }
        let lease = Lease { id, ttl: self.granted_ttl(ttl), remaining_ttl: 0 };
        self.leases.insert(id, Entry::new(lease));
        self.counts.grant(&lease);
        if self.primary {
            self.start_clock(id, lease.seconds_left(), now - self.paused, false);
        }
        Ok(lease)
    }

    /// Adds a lease copied from another cluster. Its clock does not start before the next
    /// [`Lessor::promote`].
    pub fn insert(&mut self, lease: Lease) {
        self.leases.insert(lease.id, Entry::new(lease));
    }

    /// Applies a revocation. The caller deletes the keys.
    ///
    /// # Errors
    /// The lease does not exist.
    pub fn revoke(&mut self, id: LeaseId) -> Result<(), Error> {
        self.unschedule(id);
        self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        self.counts.revoked += 1;
        Ok(())
    }

    /// Applies a checkpoint of `term` (0 seconds clear it) and returns the lease to store, or `None` if it does not exist. The
    /// leader keeps its own expiry time, which is more precise.
    pub fn checkpoint(&mut self, id: LeaseId, remaining: i64, term: Term) -> Option<Lease> {
        self.start(id);
        let entry = self.leases.get_mut(&id)?;
        // A remainder above the TTL would lengthen the lease.
        entry.lease.remaining_ttl = remaining.clamp(0, entry.lease.ttl);
        entry.checkpoint_term = term;
        Some(entry.lease)
    }

    /// Returns whether the lease exists.
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// Returns the lease's replicated part.
    pub fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.leases.get(&id).map(|entry| entry.lease)
    }

    /// Returns whether this member is responsible for expiry.
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// Makes this member primary. From `now`, every lease has its checkpointed remainder, or else its full
    /// TTL. If there are many leases, `due` starts their clocks in batches. Its rate limit also spreads out
    /// leases that expire at the same moment.
    pub fn promote(&mut self, now: Time, graces: &[Grace]) {
        self.demote();
        (self.graces, self.paused) = (graces.to_vec(), Duration::ZERO);
        (self.primary, self.promoted_at, self.to_start) = (true, now, Some(LeaseId::MIN));
        self.start_some();
    }

    /// Keeps a pause of this member from counting against the leases. A lease that had expired before it stays expired.
    pub fn skip_pause(&mut self, pause: Duration) {
        self.paused += pause;
    }

    /// Ends this member's responsibility for expiry.
    pub fn demote(&mut self) {
        self.primary = false;
        self.leadership += 1;
        self.to_start = None;
        self.due.clear();
        self.checkpoints.clear();
        self.reported.clear();
    }

    /// Renews a lease. Returns `None` if the lease is unknown, if it had expired at `requested` (even if it
    /// is not revoked yet), or if this member is not primary.
    ///
    /// The caller must have confirmed its leadership and applied the log up to `applied`. It must not have
    /// called [`Lessor::due`] with a time after `requested`.
    pub fn renew(&mut self, id: LeaseId, requested: Time, now: Time, applied: Index) -> Option<Renewal> {
        let lease = self.extend(id, requested, now)?;
        let reset_checkpoint = lease.remaining_ttl > 0 || self.leases.get(&id)?.checkpoint_index > applied;
        self.counts.renewed += 1;
        Some(Renewal { ttl: lease.ttl, reset_checkpoint })
    }

    /// Restarts a lease's TTL on this leader, under the conditions of [`Lessor::renew`]. A later leader may still
    /// count from an earlier checkpoint.
    pub fn extend(&mut self, id: LeaseId, requested: Time, now: Time) -> Option<Lease> {
        self.start(id);
        let (requested, now) = (requested - self.paused, now - self.paused);
        let entry = self.leases.get_mut(&id).filter(|_| self.primary)?;
        if entry.deadline <= requested {
            return None;
        }
        let lease = entry.lease;
        work::add(10);
        self.due.remove(&(entry.due_at, id));
        entry.expiry = now + seconds(lease.ttl);
        (entry.deadline, entry.due_at, entry.inherited) = (entry.expiry, entry.expiry, false);
        self.due.insert((entry.due_at, id));
        // Clients renew after a third of the TTL. An earlier checkpoint would only have to be reset, at the
        // cost of one log entry per renewal. etcd's Go client is up to half a second late, so the half is rounded up.
        let half = Duration::from_secs(lease.ttl.unsigned_abs().div_ceil(2));
        self.checkpoint_after(id, half.max(self.checkpoint_step(lease.ttl)), now);
        Some(lease)
    }

    /// Returns the granted and the remaining seconds. The remainder counts down only on the primary.
    pub fn time_to_live(&self, id: LeaseId, now: Time) -> Option<(i64, i64)> {
        let entry = self.leases.get(&id)?;
        let left = if self.primary {
            whole_seconds(self.expiry(entry).since(now - self.paused))
        } else {
            entry.lease.seconds_left()
        };
        Some((entry.lease.ttl, left))
    }

    /// Returns the counters for metrics.
    pub fn counts(&self) -> LeaseCounts {
        self.counts
    }

    /// Continues from the counters of the lessor that this one replaces.
    pub fn inherit_counts(&mut self, counts: LeaseCounts) {
        self.counts = counts;
    }

    /// Returns the number of leases.
    pub fn count(&self) -> usize {
        self.leases.len()
    }

    /// Returns all lease IDs, sorted by expiry on the primary and by ID elsewhere.
    pub fn leases(&self) -> Vec<LeaseId> {
        work::add(self.leases.len());
        if !self.primary {
            return self.leases.keys().copied().collect();
        }
        let mut leases: Vec<(Time, LeaseId)> =
            self.leases.iter().map(|(id, entry)| (self.expiry(entry), *id)).collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns the expired leases whose revocation should be proposed now, in order of expiry. A lease that
    /// still exists after `revoke_retry` is returned again.
    pub fn due(&mut self, now: Time) -> Vec<LeaseId> {
        self.start_some();
        let now = now - self.paused;
        let budget = self.options.due_max.min(self.rate_left(now));
        let mut ids = Vec::new();
        while ids.len() < budget
            && let Some(&(at, id)) = self.due.first()
            && at <= now
        {
            self.due.remove(&(at, id));
            let entry = self.leases.get_mut(&id).expect("a scheduled lease exists");
            entry.due_at = now + self.options.revoke_retry;
            self.due.insert((entry.due_at, id));
            ids.push(id);
        }
        if !ids.is_empty() {
            self.reported.push_back((now, ids.len()));
        }
        ids
    }

    /// Returns the leases, with their remaining seconds, to propose as a checkpoint in log entry `index`.
    pub fn checkpoints_due(&mut self, now: Time, index: Index) -> Vec<(LeaseId, i64)> {
        let (mut out, now) = (Vec::new(), now - self.paused);
        while out.len() < self.options.checkpoints_max
            && let Some(&(at, id)) = self.checkpoints.first()
            && at <= now
        {
            self.checkpoints.remove(&(at, id));
            let entry = self.leases.get_mut(&id).expect("a scheduled lease exists");
            entry.checkpoint_at = None;
            let left = entry.expiry.since(now);
            if entry.deadline > now {
                // Round up, so that a later leader does not revoke the lease earlier than this leader
                // promised.
                let left = whole_seconds(left + SECOND - Duration::from_nanos(1)).max(1);
                entry.checkpoint_index = index;
                out.push((id, left));
            }
            self.schedule_checkpoint(id, now);
        }
        out
    }

    /// Returns the next time at which `due` or `checkpoints_due` has work.
    pub fn next_deadline(&self) -> Option<Time> {
        if self.to_start.is_some() {
            return Some(Time(0));
        }
        let reported: usize = self.reported.iter().map(|&(_, count)| count).sum();
        let not_before = match self.reported.front() {
            Some(&(at, _)) if reported >= self.options.due_per_second_max => at + SECOND,
            _ => Time(0),
        };
        let due = self.due.first().map(|&(at, _)| at.max(not_before));
        let checkpoint = self.checkpoints.first().map(|&(at, _)| at);
        due.into_iter().chain(checkpoint).min().map(|at| at + self.paused)
    }

    /// Asserts the invariants that hold between calls.
    pub fn invariants(&self) {
        let mut started = 0;
        let mut checkpoints = 0;
        for (&id, entry) in &self.leases {
            assert_eq!(entry.lease.id, id);
            assert!((0..=entry.lease.ttl.max(0)).contains(&entry.lease.remaining_ttl));
            if !self.has_started(entry) {
                assert!(
                    !self.primary || self.to_start.is_some_and(|from| from <= id),
                    "a lease on the leader has no expiry time"
                );
                continue;
            }
            started += 1;
            checkpoints += usize::from(entry.checkpoint_at.is_some());
            assert!(self.due.contains(&(entry.due_at, id)));
            assert!(
                entry.due_at >= entry.deadline && entry.deadline >= entry.expiry,
                "a lease must not be due before its deadline or expiry"
            );
            assert!(entry.checkpoint_at.is_none_or(|at| self.checkpoints.contains(&(at, id))));
        }
        assert_eq!((self.due.len(), self.checkpoints.len()), (started, checkpoints));
    }

    fn rate_left(&mut self, now: Time) -> usize {
        while let Some(&(at, _)) = self.reported.front()
            && at + SECOND <= now
        {
            self.reported.pop_front();
        }
        let reported: usize = self.reported.iter().map(|&(_, count)| count).sum();
        self.options.due_per_second_max.saturating_sub(reported)
    }

    fn has_started(&self, entry: &Entry) -> bool {
        self.primary && entry.started_in == self.leadership
    }

    /// Returns a lease's expiry time on this leader, whether or not its clock has started.
    fn expiry(&self, entry: &Entry) -> Time {
        if self.has_started(entry) {
            entry.expiry
        } else {
            self.promoted_at + seconds(entry.lease.seconds_left())
        }
    }

    /// Starts the clock of a lease that `start_some` has not reached yet.
    fn start(&mut self, id: LeaseId) {
        if self.to_start.is_some()
            && let Some(entry) = self.leases.get(&id)
            && !self.has_started(entry)
        {
            let left = entry.lease.seconds_left();
            self.start_clock(id, left, self.promoted_at, true);
        }
    }

    /// Starts the next batch of lease clocks after a promotion.
    fn start_some(&mut self) {
        let Some(from) = self.to_start else { return };
        let mut ids: Vec<LeaseId> =
            self.leases.range(from..).map(|(id, _)| *id).take(self.options.started_max + 1).collect();
        let rest = if ids.len() > self.options.started_max { ids.pop() } else { None };
        for id in ids {
            self.start(id);
        }
        self.to_start = rest;
    }

    /// Starts a lease's clock for this leadership, to expire after `seconds`.
    fn start_clock(&mut self, id: LeaseId, seconds: i64, now: Time, inherited: bool) {
        work::add(10);
        let entry = self.leases.get_mut(&id).expect("only existing leases have an expiry time");
        let Entry { lease, checkpoint_term, .. } = *entry;
        *entry = Entry { started_in: self.leadership, inherited, checkpoint_term, ..Entry::new(lease) };
        entry.expiry = now + self::seconds(seconds);
        let graces = self.graces.iter().filter(|_| inherited && seconds > 0);
        entry.deadline =
            graces.filter_map(|grace| grace.end_for(&lease, checkpoint_term)).fold(entry.expiry, Time::max);
        entry.due_at = entry.deadline;
        self.due.insert((entry.due_at, id));
        self.schedule_checkpoint(id, now);
    }

    fn schedule_checkpoint(&mut self, id: LeaseId, now: Time) {
        let entry = self.leases.get(&id).expect("only existing leases have an expiry time");
        let mut step = self.checkpoint_step(entry.lease.ttl);
        if entry.inherited {
            // Start with the shortest interval and double it, so that even a short leadership counts against
            // the lease.
            step = step.min(now.since(self.promoted_at).max(self.checkpoint_step(0)));
        }
        self.checkpoint_after(id, step, now);
    }

    /// Returns the interval between two checkpoints of a lease. With very many leases the interval grows, so
    /// that checkpoints write at most `checkpoints_max` rows per second.
    fn checkpoint_step(&self, ttl: i64) -> Duration {
        let share = ttl.unsigned_abs() / u64::from(self.options.checkpoints_per_ttl.max(1));
        let load_step = self.leases.len() / self.options.checkpoints_max.max(1);
        let step = Duration::from_secs(share.max(load_step as u64).max(1));
        step.min(self.options.checkpoint_interval.max(Duration::from_secs(load_step as u64)))
    }

    /// Schedules a checkpoint about `wait` from now, at a moment when a whole number of seconds remains,
    /// because checkpoints store seconds. Leases that are due at almost the same time share a log entry.
    fn checkpoint_after(&mut self, id: LeaseId, wait: Duration, now: Time) {
        let entry = self.leases.get_mut(&id).expect("only existing leases have an expiry time");
        if let Some(at) = entry.checkpoint_at.take() {
            self.checkpoints.remove(&(at, id));
        }
        let mut left = (entry.expiry.since(now + wait) + SECOND / 2).as_secs();
        if entry.deadline > entry.expiry && entry.expiry.since(now) > SECOND {
            // The checkpoint of the last second records that the grace is used up.
            left = left.max(1);
        }
        if left > 0 {
            let at = (entry.expiry - Duration::from_secs(left)).0.next_multiple_of(CHECKPOINT_GRID);
            entry.checkpoint_at = Some(Time(at));
            self.checkpoints.insert((Time(at), id));
        }
    }

    fn unschedule(&mut self, id: LeaseId) {
        let leadership = self.leadership;
        if let Some(entry) = self.leases.get_mut(&id) {
            if entry.started_in != leadership {
                entry.checkpoint_at = None;
                return;
            }
            self.due.remove(&(entry.due_at, id));
            if let Some(at) = entry.checkpoint_at.take() {
                self.checkpoints.remove(&(at, id));
            }
        }
    }
}

impl Entry {
    fn new(lease: Lease) -> Self {
        Self {
            lease,
            checkpoint_term: Term::ZERO,
            started_in: 0,
            expiry: Time(0),
            deadline: Time(0),
            inherited: false,
            due_at: Time(0),
            checkpoint_at: None,
            checkpoint_index: Index::ZERO,
        }
    }
}

fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(seconds.max(0).unsigned_abs())
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}
