//! The node's handling of the v2 API: reads, long polls and key expiry.
//!
//! The leader proposes the removal of expired keys, based on the wall clock that its driver supplies
//! (`set_wall_clock`). All members remove keys according to the time in the command.
//!
//! **Invariant:** a long poll returns the first matching event at or after its index, whether the event
//! happened before or after the poll arrived. Otherwise it times out and is repeated.

use std::time::Duration;

use super::replica::Replica;
use crate::api::{ResponseBody, V2Op, V2Request, V2Response, V2Result};
use crate::backend::overlay::OverlayView;
use crate::command::Op;
use crate::error::Fatal;
use crate::time::Time;
use crate::types::Index;
use crate::v2::{self, Action, Command, Event, HistorySearch, UnixNanos, Waiters, Watch};

/// The time after which a long poll must be repeated. This limits how long the poll of a disconnected client
/// is kept.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Nodes that expire within this time are removed together.
const EXPIRY_BATCH: Duration = Duration::from_millis(100);
/// The delay before an expiry that was not applied is proposed again.
const EXPIRY_RETRY: Duration = Duration::from_secs(3);
/// The maximum number of nodes that one command removes.
const EXPIRED_MAX: u32 = 1000;

/// The pending long polls and the wall clock.
#[derive(Debug, Default)]
pub(crate) struct V2 {
    waiters: Waiters,
    /// A monotonic time and the corresponding wall-clock time.
    clock: Option<(Time, UnixNanos)>,
    /// The earliest time for the next expiry proposal.
    not_before: Time,
}

/// The outcome of a new long poll.
#[derive(Debug)]
pub(crate) enum Poll {
    Done(V2Result),
    WaitsUntil(Time),
    TooMany,
}

impl V2 {
    pub(crate) fn set_clock(&mut self, now: Time, unix: UnixNanos) {
        self.clock = Some((now, unix));
    }

    /// Returns the wall-clock time, if it is known.
    pub(crate) fn unix(&self, now: Time) -> Option<UnixNanos> {
        let (then, unix) = self.clock?;
        Some(unix.saturating_add(nanos(now.since(then))))
    }

    pub(crate) fn stats(&self, replica: &Replica) -> V2Result {
        V2Result::Stats { changes: replica.state.v2().stats(), watchers: self.waiters.len() as u64 }
    }

    /// Starts a long poll, unless the history has its event.
    pub(crate) fn poll(&mut self, replica: &Replica, id: u64, watch: &Watch) -> Result<Poll, Fatal> {
        let since = if watch.since == 0 { replica.state.v2().index() + 1 } else { watch.since };
        let watch = Watch { since, ..watch.clone() };
        let found = find(replica, &watch)?;
        Ok(if found != V2Result::Nothing {
            Poll::Done(found)
        } else if self.waiters.add(id, watch) {
            Poll::WaitsUntil(replica.now + WAIT_TIMEOUT)
        } else {
            Poll::TooMany
        })
    }

    /// Ends a long poll that has timed out.
    pub(crate) fn forget(&mut self, id: u64) {
        self.waiters.remove(id);
    }

    /// Searches the history again after a snapshot has replaced the store. Returns the long polls that are complete.
    pub(crate) fn recheck(&mut self, replica: &Replica) -> Result<Vec<(u64, V2Result)>, Fatal> {
        let mut done = Vec::new();
        for (id, watch) in self.waiters.take_all() {
            match find(replica, &watch)? {
                V2Result::Nothing => drop(self.waiters.add(id, watch)),
                result => done.push((id, result)),
            }
        }
        Ok(done)
    }

    /// Handles an applied change with its earlier events. Returns the long polls that are complete.
    pub(crate) fn handle_applied(&mut self, events: &[Event], result: &V2Result) -> Vec<(u64, V2Result)> {
        let last = match result {
            V2Result::Event(event) => Some(&**event),
            _ => None,
        };
        // An expiry is the only change that may find nothing to do.
        if last.map_or(*result == V2Result::Nothing, |event| event.action == Action::Expire) {
            self.not_before = Time(0);
        }
        let mut done = Vec::new();
        for event in events.iter().chain(last) {
            let ids = self.waiters.notify(event).into_iter();
            done.extend(ids.map(|id| (id, V2Result::Event(Box::new(event.clone())))));
        }
        done
    }

    /// Returns the time at which the leader should propose the next expiry.
    pub(crate) fn next_expiry(&self, replica: &Replica) -> Option<Time> {
        let at = replica.state.v2().next_expiry().filter(|_| replica.is_leader())?;
        let (then, unix) = self.clock?;
        // Compute this from the wall clock, so that resetting the clock at each wakeup does not postpone the
        // expiry.
        let left = at.saturating_add(nanos(EXPIRY_BATCH)).saturating_sub(unix);
        let left = Duration::from_nanos(u64::try_from(left).unwrap_or(0));
        Some((then + left).max(self.not_before))
    }

    /// Returns the command that removes the expired keys, once it is due.
    pub(crate) fn take_expiry(&mut self, replica: &Replica) -> Option<Op> {
        self.next_expiry(replica).filter(|at| *at <= replica.now)?;
        let now = self.unix(replica.now)?;
        self.not_before = replica.now + EXPIRY_RETRY;
        Some(Op::V2(V2Op { command: Command::Expire { max: EXPIRED_MAX }, now }))
    }
}

/// Searches the history for the first event that matches.
pub(crate) fn find(replica: &Replica, watch: &Watch) -> Result<V2Result, Fatal> {
    if watch.since == 0 {
        return Ok(V2Result::Nothing);
    }
    Ok(match replica.state.v2().find(replica.state.store(), watch)? {
        Ok(HistorySearch::Event(event)) => V2Result::Event(event),
        Ok(HistorySearch::Nothing) => V2Result::Nothing,
        Err(error) => V2Result::Error(error),
    })
}

pub(crate) fn response(replica: &Replica, result: V2Result) -> ResponseBody {
    let raft_index = replica.consensus.committed();
    ResponseBody::V2(V2Response { result, index: replica.state.v2().index(), raft_index })
}

/// Reads a key inline. Returns `None` for a directory, whose listing runs on another thread.
pub(crate) fn try_get(replica: &Replica, request: &V2Request) -> Result<Option<ResponseBody>, Fatal> {
    let V2Request::Get { path, now, .. } = request else { unreachable!("{request:?} does not read keys") };
    let found = v2::get_key(replica.state.store(), path, *now)?;
    Ok(found.map(|found| {
        response(
            replica,
            match found {
                Ok(event) => V2Result::Event(Box::new(event)),
                Err(error) => V2Result::Error(error),
            },
        )
    }))
}

/// Reads a directory from a view, on any thread.
pub(crate) fn run_get(
    rows: &OverlayView,
    request: &V2Request,
    raft_index: Index,
) -> Result<ResponseBody, Fatal> {
    let V2Request::Get { path, recursive, now, .. } = request else {
        unreachable!("{request:?} does not run over a view")
    };
    let result = match v2::get(rows, path, *recursive, *now)? {
        Ok(event) => V2Result::Event(Box::new(event)),
        Err(error) => V2Result::Error(error),
    };
    Ok(ResponseBody::V2(V2Response { result, index: v2::index(rows)?, raft_index }))
}

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}
