//! The v2 store on its way through the member: reads, long polls, and the expiry of keys.
//!
//! The leader proposes to remove what has expired. It goes by the clock that its driver tells it
//! ([`Node::set_wall_clock`]); all members remove what the command's time says.
//!
//! **Invariant:** a long poll is answered by the first event at or after its index, whether that came before it
//! or after it, or is told to ask again.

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
use crate::v2::{self, Action, Command, Event, Found, UnixNanos, Waiters, Watch};

/// How long a poll waits until it has to ask again: so long one is kept whose client has gone.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Nodes that expire within this time are removed together.
const EXPIRY_BATCH: Duration = Duration::from_millis(100);
/// When an expiry is proposed again that was not applied.
const EXPIRY_RETRY: Duration = Duration::from_secs(3);
/// Nodes that one command removes.
const EXPIRED_MAX: u32 = 1000;

/// Those who wait for the store, and its clock.
#[derive(Debug, Default)]
pub(super) struct V2 {
    waiters: Waiters,
    /// The time of day at a moment.
    clock: Option<(Time, UnixNanos)>,
    /// No expiry is proposed before.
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
    /// The driver's clock shows this time of day. The driver tells it at wakeups, so that the node follows when
    /// the clock is set.
    pub fn set_wall_clock(&mut self, now: Time, unix: UnixNanos) {
        self.v2.clock = Some((now, unix));
    }

    /// The time of day of this moment, if it is known.
    pub(super) fn unix_now(&self) -> Option<UnixNanos> {
        self.v2.unix(self.now)
    }

    /// After a snapshot the store is another one: whoever waits must look again.
    pub(super) fn recheck_v2_waiters(&mut self) -> Result<(), Fatal> {
        for (id, watch) in self.v2.waiters.take_all() {
            match self.find_v2(&watch)? {
                V2Result::Nothing => drop(self.v2.waiters.add(id, watch)),
                result => self.finish_v2(id, result),
            }
        }
        Ok(())
    }

    /// A request for the v2 store, whose `pending` is ready to wait for its command.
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
                Err(fatal) => self.fail(fatal),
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
            Ok(Found::Event(event)) => V2Result::Event(event),
            Ok(Found::Nothing) => V2Result::Nothing,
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
            Err(fatal) => return self.fail(fatal),
        }
        if self.v2.waiters.add(id, watch) {
            let deadline = self.now + WAIT_TIMEOUT;
            self.requests.insert(id, Pending { wait: Wait::V2Event, deadline, ..pending });
        } else {
            self.reply(id, Err(Error::TooManyRequests));
        }
    }

    /// A poll has waited long enough.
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

    /// Reads a key at once; `None` for a directory, whose listing may take another thread.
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

    /// After a change: answers the polls that its events concern, and completes the answer to who asked for it.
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

    /// When the leader is to propose the next expiry.
    pub(super) fn next_v2_expiry(&self) -> Option<Time> {
        let may = self.is_leader() && !self.state.is_migrating();
        let at = self.state.v2().next_expiry().filter(|_| may)?;
        let (then, unix) = self.v2.clock?;
        // Counted from the time of day: each wakeup sets the clock anew, and must not put the expiry off.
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
