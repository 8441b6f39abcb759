//! Counts the large responses that could not wait for memory: the results of writes, and watch events.
//!
//! These responses exist already, and many connections may share their bytes, so they delay no other response.
//! Instead, stalled connections may hold the size of the budget in total, and those beyond it are closed.
//!
//! Invariant: a connection whose client keeps reading is never closed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{STALL_CHECK_INTERVAL, STALLED_AFTER, close_unread};
use crate::fair::{Source, Unsent};
use crate::panics::lock;

/// Above this many budgets, a connection counts as stalled after [`STALLED_AFTER_URGENT`].
const URGENT_BUDGETS: usize = 4;
const STALLED_AFTER_URGENT: Duration = Duration::from_secs(1);
/// One stream has at most this many chunks in the HTTP/2 library. A single paused stream is kept, whatever its size.
const STREAM_CHUNKS_MAX: usize = 3;

/// The unread responses of all connections.
#[derive(Debug)]
pub(super) struct Ledger {
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    accounts: BTreeMap<u64, Account>,
    bytes: usize,
    closed: u64,
    /// Whether a task is looking for stalled connections.
    is_watched: bool,
}

#[derive(Debug)]
struct Account {
    source: Source,
    bytes: usize,
    chunks: usize,
}

/// Counts bytes as unread by a connection's client until it is dropped.
#[derive(Debug)]
pub struct Unread {
    ledger: Arc<Ledger>,
    connection: u64,
    bytes: usize,
    unsent: Unsent,
}

impl Ledger {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, state: Mutex::default() })
    }

    pub(super) fn add(self: &Arc<Self>, source: &Source, bytes: usize) -> Unread {
        let mut state = lock(&self.state);
        let new = || Account { source: source.clone(), bytes: 0, chunks: 0 };
        let account = state.accounts.entry(source.number()).or_insert_with(new);
        account.bytes += bytes;
        account.chunks += 1;
        state.bytes += bytes;
        if state.bytes > self.bytes_max && !std::mem::replace(&mut state.is_watched, true) {
            let ledger = self.clone();
            tokio::spawn(async move {
                while ledger.close_stalled() {
                    tokio::time::sleep(STALL_CHECK_INTERVAL).await;
                }
            });
        }
        Unread { ledger: self.clone(), connection: source.number(), bytes, unsent: source.mark_unsent() }
    }

    /// Returns the unread bytes, and the number of closed connections.
    pub(super) fn usage(&self) -> (usize, u64) {
        let state = lock(&self.state);
        (state.bytes, state.closed)
    }

    /// Closes the stalled connections that hold the most. Returns whether the budget was still exceeded.
    fn close_stalled(&self) -> bool {
        let mut state = lock(&self.state);
        let is_urgent = state.bytes / URGENT_BUDGETS > self.bytes_max;
        let stalled_min = if is_urgent { STALLED_AFTER_URGENT } else { STALLED_AFTER };
        let is_stalled = |source: &Source| !source.is_closed() && source.stalled_for() >= Some(stalled_min);
        let mut stalled: Vec<_> =
            state.accounts.values().filter(|account| is_stalled(&account.source)).collect();
        stalled.sort_by_key(|account| account.bytes);
        let (mut bytes, mut chunks, mut excess) = (0, 0, Vec::new());
        for account in stalled {
            (bytes, chunks) = (bytes + account.bytes, chunks + account.chunks);
            if bytes > self.bytes_max && chunks > STREAM_CHUNKS_MAX {
                excess.push((account.source.clone(), account.bytes));
            }
        }
        state.closed += excess.len() as u64;
        let is_exceeded = state.bytes > self.bytes_max;
        state.is_watched = is_exceeded;
        drop(state);
        excess.iter().for_each(|(source, bytes)| close_unread(source, *bytes));
        is_exceeded
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.unsent.note_progress();
        let mut state = lock(&self.ledger.state);
        state.bytes -= self.bytes;
        let account = state.accounts.get_mut(&self.connection).expect("an account outlives its chunks");
        account.bytes -= self.bytes;
        account.chunks -= 1;
        if account.chunks == 0 {
            state.accounts.remove(&self.connection);
        }
    }
}
