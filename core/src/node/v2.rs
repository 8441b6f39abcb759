//! The node's handling of the v2 API: reads, long polls and key expiry.
//!
//! The leader proposes the removal of expired keys, based on the wall clock that its driver supplies
//! ([`Node::set_wall_clock`]). All members remove keys according to the time in the command.
//!
//! **Invariant:** a long poll returns the first matching event at or after its index, whether the event
//! happened before or after the poll arrived. Otherwise it times out and is repeated.

use std::time::Duration;

use super::Node;
use super::request::{Pending, Wait};
use crate::api::{ResponseBody, V2Op, V2Request, V2Response, V2Result};
use crate::backend::overlay::OverlayView;
use crate::command::Op;
use crate::error::{Error, Fatal};
use crate::planted::{self, Bug};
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
pub(super) struct V2 {
    waiters: Waiters,
    /// A monotonic time and the corresponding wall-clock time.
    clock: Option<(Time, UnixNanos)>,
    /// The earliest time for the next expiry proposal.
    not_before: Time,
}

impl V2 {
    fn unix(&self, now: Time) -> Option<UnixNanos> {
        let (then, unix) = self.clock?;
        Some(unix.saturating_add(nanos(now.since(then))))
    }
}

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

impl Node {
    /// Sets the wall-clock time. The driver calls this at wakeups, so that the node follows clock
    /// adjustments.
    pub fn set_wall_clock(&mut self, now: Time, unix: UnixNanos) {
        self.v2.clock = Some((now, unix));
    }

    /// Returns the current wall-clock time, if it is known.
    pub(super) fn unix_now(&self) -> Option<UnixNanos> {
        self.v2.unix(self.now)
    }

    /// Searches the history again for every long poll, after a snapshot has replaced the store.
    pub(super) fn recheck_v2_waiters(&mut self) -> Result<(), Fatal> {
        for (id, watch) in self.v2.waiters.take_all() {
            match self.find_v2(&watch)? {
                V2Result::Nothing => drop(self.v2.waiters.add(id, watch)),
                result => self.finish_v2(id, result),
            }
        }
        Ok(())
    }

    /// Handles a v2 request. `pending` is initialized to wait for a command.
    pub(super) fn handle_v2(&mut self, id: u64, pending: Pending, request: &V2Request) {
        match request {
            V2Request::Change(_) => self.write(id, pending),
            V2Request::Get { quorum, .. } => {
                if *quorum && !planted::on(Bug::V2ReadsLocally) {
                    self.read(id, Pending { wait: Wait::Read, ..pending });
                } else {
                    self.run_read(id, &pending.caller, pending.request);
                }
            }
            V2Request::Find(watch) => match self.find_v2(watch) {
                Ok(result) => self.respond_v2(id, result),
                Err(fatal) => self.fail_read(id, fatal),
            },
            V2Request::Wait(watch) => self.wait_v2(id, pending, watch),
            V2Request::Stats => {
                let watchers = self.v2.waiters.len() as u64;
                self.respond_v2(id, V2Result::Stats { changes: self.state.v2().stats(), watchers });
            }
        }
    }

    fn find_v2(&self, watch: &Watch) -> Result<V2Result, Fatal> {
        if watch.since == 0 {
            return Ok(V2Result::Nothing);
        }
        Ok(match self.state.v2().find(self.state.store(), watch)? {
            Ok(HistorySearch::Event(event)) => V2Result::Event(event),
            Ok(HistorySearch::Nothing) => V2Result::Nothing,
            Err(error) => V2Result::Error(error),
        })
    }

    fn wait_v2(&mut self, id: u64, pending: Pending, watch: &Watch) {
        let since = if watch.since == 0 { self.state.v2().index() + 1 } else { watch.since };
        let watch = Watch { since, ..watch.clone() };
        match self.find_v2(&watch) {
            Ok(V2Result::Nothing) => {}
            Ok(_) if planted::on(Bug::V2WaitsForNext) => {}
            Ok(result) => return self.respond_v2(id, result),
            Err(fatal) => return self.fail_read(id, fatal),
        }
        if self.v2.waiters.add(id, watch) {
            let deadline = self.now + WAIT_TIMEOUT;
            self.requests.insert(id, Pending { wait: Wait::V2Event, deadline, ..pending });
        } else {
            self.reply(id, Err(Error::TooManyRequests));
        }
    }

    /// Ends a long poll that has timed out.
    pub(super) fn end_v2_wait(&mut self, id: u64) {
        self.v2.waiters.remove(id);
        self.respond_v2(id, V2Result::Nothing);
    }

    fn response_v2(&self, result: V2Result) -> ResponseBody {
        let raft_index = self.consensus.committed();
        ResponseBody::V2(V2Response { result, index: self.state.v2().index(), raft_index })
    }

    fn respond_v2(&mut self, id: u64, result: V2Result) {
        let body = self.response_v2(result);
        self.respond(id, body);
    }

    fn finish_v2(&mut self, id: u64, result: V2Result) {
        let body = self.response_v2(result);
        self.finish(id, Ok(body));
    }

    /// Reads a key inline. Returns `None` for a directory, whose listing runs on another thread.
    pub(super) fn try_get_v2(&self, request: &V2Request) -> Result<Option<ResponseBody>, Fatal> {
        let V2Request::Get { path, now, .. } = request else {
            unreachable!("{request:?} does not read keys")
        };
        let found = v2::get_key(self.state.store(), path, *now)?;
        Ok(found.map(|found| {
            self.response_v2(match found {
                Ok(event) => V2Result::Event(Box::new(event)),
                Err(error) => V2Result::Error(error),
            })
        }))
    }

    /// Completes the long polls that match an applied change's events, and fills in the commit index of the
    /// change's response.
    pub(super) fn handle_v2_applied(&mut self, events: &[Event], response: &mut V2Response) {
        let last = match &response.result {
            V2Result::Event(event) => Some(&**event),
            _ => None,
        };
        for event in events.iter().chain(last) {
            for id in self.v2.waiters.notify(event) {
                self.finish_v2(id, V2Result::Event(Box::new(event.clone())));
            }
        }
        // An expiry is the only change that may find nothing to do.
        if last.map_or(response.result == V2Result::Nothing, |event| event.action == Action::Expire) {
            self.v2.not_before = Time(0);
        }
        response.raft_index = self.consensus.committed();
    }

    /// Returns the time at which the leader should propose the next expiry.
    pub(super) fn next_v2_expiry(&self) -> Option<Time> {
        let may = self.is_leader() && !self.state.is_migrating();
        let at = self.state.v2().next_expiry().filter(|_| may)?;
        let (then, unix) = self.v2.clock?;
        // Compute this from the wall clock, so that resetting the clock at each wakeup does not postpone the
        // expiry.
        let left = at.saturating_add(nanos(EXPIRY_BATCH)).saturating_sub(unix);
        let left = Duration::from_nanos(u64::try_from(left).unwrap_or(0));
        Some((then + left).max(self.v2.not_before))
    }

    pub(super) fn expire_v2(&mut self) {
        if self.next_v2_expiry().is_some_and(|at| at <= self.now)
            && let Some(now) = self.unix_now()
        {
            self.v2.not_before = self.now + EXPIRY_RETRY;
            self.propose_internal(Op::V2(V2Op { command: Command::Expire { max: EXPIRED_MAX }, now }));
        }
    }
}

/// Reads a directory from a view, on any thread.
pub(super) fn run_get(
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
