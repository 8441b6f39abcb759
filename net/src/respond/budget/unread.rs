//! Counts the large responses that could not wait for memory: the results of writes, and watch events.
//!
//! These responses exist already, so they delay no other response. Instead, stalled connections may hold the size of the
//! budget in total, and those beyond it are closed. Bytes that several connections share count once.
//!
//! A paused watcher falls behind, but the responses that the transport has taken cannot be withdrawn. Each connection
//! therefore has an allowance for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_usage::Holders;

use super::{STALL_CHECK_INTERVAL, STALLED_AFTER, close_unread};
use crate::fair::{Source, Unsent};
use crate::panics::lock;

/// A stream has a body and, at a proxy, a queue. A single paused stream is kept, whatever its size.
const STREAM_HOLDERS_MAX: usize = 2;
/// The watch events of a connection count only above this size. The transport takes two responses of a stream, and gRPC
/// clients accept 4 MiB each by default.
const WATCH_ALLOWANCE_BYTES: usize = 8 << 20;

/// Bytes that wait for a client. The two addresses serve only as identities.
#[derive(Clone, Copy, Debug)]
pub struct Held {
    /// The address of the body or queue that has the bytes.
    pub holder: usize,
    /// The address of the bytes.
    pub buffer: usize,
    /// The size.
    pub bytes: usize,
    /// Whether the bytes belong to a watch stream.
    pub is_watch: bool,
}

/// The unread responses of all connections.
#[derive(Debug)]
pub(super) struct Ledger {
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<u64, (Source, Held)>,
    next_entry: u64,
    /// The sum of the entries, whether they share their bytes or not.
    bytes: usize,
    closed: u64,
    /// Whether a task is looking for stalled connections.
    is_watched: bool,
}

/// Counts bytes as unread by a connection's client until it is dropped.
#[derive(Debug)]
pub struct Unread {
    ledger: Arc<Ledger>,
    entry: u64,
    unsent: Unsent,
}

impl Ledger {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, state: Mutex::default() })
    }

    pub(super) fn add(self: &Arc<Self>, source: &Source, held: Held) -> Unread {
        let mut state = lock(&self.state);
        let entry = state.next_entry;
        state.next_entry += 1;
        state.entries.insert(entry, (source.clone(), held));
        state.bytes += held.bytes;
        if state.bytes > self.bytes_max && !std::mem::replace(&mut state.is_watched, true) {
            let ledger = self.clone();
            tokio::spawn(async move {
                while ledger.close_stalled(STALLED_AFTER) {
                    tokio::time::sleep(STALL_CHECK_INTERVAL).await;
                }
            });
        }
        Unread { ledger: self.clone(), entry, unsent: source.mark_unsent() }
    }

    /// Returns the unread bytes, and the number of closed connections.
    pub(super) fn usage(&self) -> (usize, u64) {
        let state = lock(&self.state);
        let buffers: BTreeMap<_, _> =
            state.entries.values().map(|(_, held)| (held.buffer, held.bytes)).collect();
        (buffers.values().sum(), state.closed)
    }

    /// Adds each unread buffer to one of the connections that share it.
    pub(super) fn add_to(&self, holders: &mut Holders) {
        let mut buffers = BTreeSet::new();
        for (source, held) in
            lock(&self.state).entries.values().filter(|(_, held)| buffers.insert(held.buffer))
        {
            holders.add(source.client(), None, held.bytes as u64);
        }
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.usage().0 > self.bytes_max / 2
    }

    /// Closes the stalled connections that hold the most. Returns whether another check is needed.
    fn close_stalled(&self, stalled_min: Duration) -> bool {
        let mut state = lock(&self.state);
        let is_exceeded = state.bytes > self.bytes_max;
        state.is_watched = is_exceeded;
        let is_stalled = |source: &Source| !source.is_closed() && source.stalled_for() >= Some(stalled_min);
        let mut stalled: Vec<_> =
            state.entries.values().filter(|(source, _)| is_stalled(source)).cloned().collect();
        drop(state);
        let mut watch_bytes = BTreeMap::<u64, usize>::new();
        for (source, held) in stalled.iter().filter(|(_, held)| held.is_watch) {
            *watch_bytes.entry(source.number()).or_default() += held.bytes;
        }
        stalled
            .retain(|(source, held)| !held.is_watch || watch_bytes[&source.number()] > WATCH_ALLOWANCE_BYTES);
        stalled.sort_by_key(|(source, _)| source.number());
        let total = |entries: &[(Source, Held)]| entries.iter().map(|(_, held)| held.bytes).sum::<usize>();
        let mut connections: Vec<_> = stalled.chunk_by(|a, b| a.0.number() == b.0.number()).collect();
        connections.sort_by_cached_key(|entries| total(entries));
        let (mut bytes, mut buffers, mut holders) = (0, BTreeSet::new(), BTreeSet::new());
        for entries in connections {
            for (_, held) in entries {
                bytes += if buffers.insert(held.buffer) { held.bytes } else { 0 };
                holders.insert(held.holder);
            }
            if bytes > self.bytes_max && holders.len() > STREAM_HOLDERS_MAX {
                lock(&self.state).closed += 1;
                close_unread(&entries[0].0, total(entries));
            }
        }
        is_exceeded
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.unsent.note_progress();
        let mut state = lock(&self.ledger.state);
        let (_, held) = state.entries.remove(&self.entry).expect("only this guard removes its entry");
        state.bytes -= held.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds ten entries of 3 MB to a budget of 10 MB. `entry` returns the connection, holder and buffer of each.
    fn closed(is_watch: bool, entry: fn(usize) -> [usize; 3]) -> usize {
        let (ledger, sources) = (Ledger::new(10_000_000), [(); 10].map(|()| Source::new(None)));
        let add = |[source, holder, buffer]: [usize; 3]| {
            ledger.add(&sources[source], Held { holder, buffer, bytes: 3_000_000, is_watch })
        };
        let _unread: Vec<_> = (0..10).map(entry).map(add).collect();
        ledger.close_stalled(Duration::ZERO);
        sources.iter().filter(|source| source.is_closed()).count()
    }

    #[tokio::test]
    async fn only_memory_beyond_the_budget_closes_connections() {
        assert_eq!(closed(false, |n| [n, n, n]), 7, "separate responses");
        assert_eq!(closed(false, |n| [n, n, 0]), 0, "one shared event");
        assert_eq!(closed(false, |n| [0, n % 2, n]), 0, "one paused stream");
        assert_eq!(closed(false, |n| [0, n, n]), 1, "many streams of one connection");
    }

    #[tokio::test]
    async fn watch_events_count_only_above_the_allowance_of_their_connection() {
        assert_eq!(closed(true, |n| [n / 2, n / 2, n]), 0, "a paused stream on each connection");
        assert_eq!(closed(true, |n| [n.min(4), n, n]), 1, "many streams of one connection");
    }
}
