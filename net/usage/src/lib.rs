//! Counts a member's requests by prefix, by client and by key, for `cairnctl top`.
//!
//! A [`Ticket`] holds the client and the keys of a request until its response. [`Usage::count`] then adds the ticket to four
//! tables of heavy hitters. At the end of each [`PERIOD`], the largest rows of the tables move to a history of one hour.
//! [`Holders`] finds the client that holds most of a resource at one moment.
//!
//! Invariants: memory does not depend on the number of keys or clients. Counting reads no clock and allocates nothing. No
//! function accepts a value. A row's counts are never too high, and the totals are exact.

mod counts;
mod history;
mod holders;
mod name;
pub mod prefix;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod ticket;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use self::counts::{Counts, Order};
use self::history::History;
pub use self::history::{PERIOD, Rates};
pub use self::holders::{Holders, Holding};
pub use self::name::{Client, Kind, Subject, printable};
pub use self::summary::{Dimension, Row, Summary, Vote};
use self::table::{Hashed, Table};
pub use self::ticket::{Action, Operation, Overhead, Returned, Ticket, Tickets};

/// The counts of one member.
#[derive(Debug)]
pub struct Usage {
    seed: u64,
    /// Nearly all requests are counted by the event loop, so this lock is rarely contended.
    current: Mutex<Tables>,
    /// Locked before `current`, so that a summary sees each period once.
    history: Mutex<History>,
}

/// The counts of the current period.
#[derive(Debug, Default)]
struct Tables {
    total: Counts,
    /// The total of [`Dimension::Writers`].
    written: Counts,
    by_dimension: [Table; 4],
}

impl Tables {
    fn total(&self, dimension: Dimension) -> Counts {
        if dimension == Dimension::Writers { self.written } else { self.total }
    }
}

impl Usage {
    /// Creates empty counts. A secret `seed` keeps clients from choosing keys that displace each other.
    pub fn new(seed: u64) -> Self {
        Self { seed, current: Mutex::default(), history: Mutex::default() }
    }

    /// Counts a finished request. `returned` gives the result of each operation, or `None` if the operation did not run.
    /// The client is charged with one request, and each key and prefix with one request per operation.
    pub fn count(
        &self,
        ticket: &Ticket,
        took: Duration,
        returned: impl Fn(&Operation<'_>) -> Option<Returned>,
    ) {
        let client = Hashed::new(self.seed, 0, ticket.public_client());
        let port = ticket.port();
        let mut micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let mut is_first = true;
        let mut has_written = false;
        let mut overhead = ticket.overhead;
        let Tables { total, written, by_dimension: [prefixes, clients, keys, writers] } =
            &mut *lock(&self.current);
        for operation in ticket.operations() {
            let Some(returned) = returned(&operation) else { continue };
            let mut counts = Counts::of(&operation, returned, std::mem::take(&mut micros));
            counts.add_overhead(std::mem::take(&mut overhead));
            let subject = ticket.public_subject(&operation);
            if subject.kind != Kind::Label && operation.action != Action::Notify {
                keys.add(self.hashed(subject), client, port, &counts);
            }
            let group = subject.prefix();
            let prefix = self.hashed(group);
            let add_to_prefix = |table: &mut Table, counts: &Counts| {
                // Many light prefixes may have a heavy parent.
                if !table.add(prefix, client, port, counts)
                    && let Some(parent) = group.parent()
                {
                    table.add(self.hashed(parent), client, port, counts);
                }
            };
            add_to_prefix(prefixes, &counts);
            if operation.action == Action::Write && !returned.has_failed {
                let write = Counts::written(operation.bytes);
                add_to_prefix(writers, &write);
                written.add(&write);
            }
            if !std::mem::take(&mut is_first) {
                counts.requests = 0;
                counts.failed = 0;
            }
            if has_written {
                counts.writes = 0;
            }
            has_written |= counts.writes > 0;
            clients.add(client, prefix, port, &counts);
            total.add(&counts);
        }
    }

    /// Ends the current period. `now` is the time since the counts were created.
    pub fn end_period(&self, now: Duration) {
        let mut history = lock(&self.history);
        let empty = Tables::default();
        let ended = std::mem::replace(&mut *lock(&self.current), empty);
        history.push(now, ended.total, |dimension| Summary {
            seconds: 0.0,
            total: ended.total(dimension),
            rows: ended.by_dimension[dimension as usize].rows(),
        });
    }

    /// Returns the rows of at least the last `window`, as far as the history reaches.
    pub fn summary(&self, dimension: Dimension, window: Duration, now: Duration) -> Summary {
        let history = lock(&self.history);
        let current = lock(&self.current);
        let total = current.total(dimension);
        // A plain copy delays the event loop less than building the rows would.
        let table = current.by_dimension[dimension as usize].clone();
        drop(current);
        let mut summary = history.summary(dimension, window, now);
        summary.merge(Summary { seconds: 0.0, total, rows: table.rows() });
        summary
    }

    /// Returns the rates of each period of the last hour, beginning with the current period.
    pub fn rates(&self, now: Duration) -> Vec<Rates> {
        let history = lock(&self.history);
        let current = lock(&self.current).total;
        history.rates(&current, now)
    }

    fn hashed<'a>(&self, subject: Subject<'a>) -> Hashed<'a> {
        Hashed::new(self.seed, subject.kind as u8, subject.bytes)
    }
}

/// Counts stay usable after a panic, which a connection's task survives.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
