//! Runs a small read that waits for the disk on a `fetch` thread, which also responds to the client.
//!
//! Many such threads wake up together and compete for the cores. If one of them owned the event loop while it was
//! preempted, all other clients would wait behind them.

use std::time::Instant;

use cairn_core::error::{Error, Fatal};
use cairn_core::node::ReadTask;
use cairn_net::fair::thresholds::MISS_TIME_MIN;
use cairn_net::handle::Outcome;
use cairn_net::meter::Meter;
use cairn_net::reply::Reply;
use cairn_net::stages::Stages;
use cairn_usage::Ticket;

use super::inbox::Machine as _;
use super::reads::whole_reply;
use super::timeline::BatchTimes;
use super::{Driver, Event, Waiter};

/// What a cold read leaves to the event loop.
#[derive(Debug)]
pub(crate) enum ColdOutcome {
    /// The client has its response, and only the statistics remain.
    Responded {
        ticket: Option<Ticket>,
        stages: Stages,
        is_awaited: bool,
    },
    /// The read has proved to be large.
    Large {
        id: u64,
        waiter: Waiter,
        task: Box<ReadTask>,
    },
    Failed {
        id: u64,
        waiter: Waiter,
        fatal: Fatal,
    },
}

impl Driver {
    pub(super) fn start_cold_read(&mut self, id: u64, task: ReadTask) {
        if !self.workers.reads.has_room_for_fetch() {
            return self.respond(id, Err(Error::TooManyRequests));
        }
        let Some(waiter) = self.waiters.remove(&id) else { return };
        let (source, meter, started) = (waiter.source.clone(), self.workers.meter.clone(), self.started);
        let are_others_active = self.batch().started_at < self.others_active_until;
        let pacer = are_others_active.then(|| self.workers.reads.pacer());
        self.workers.reads.fetch(source.as_ref(), move |deadline, events| {
            let begun = Instant::now();
            // An overloaded disk must not spend its time on reads whose clients have given up.
            let result = if begun < deadline { task.run_cold() } else { Ok(Some(Err(Error::Timeout))) };
            if let Some(source) = &waiter.source
                && begun.elapsed() >= MISS_TIME_MIN
            {
                source.record_miss();
                if let Some(pacer) = pacer.filter(|_| source.is_cold() && matches!(result, Ok(Some(_)))) {
                    pacer.await_turn(source);
                }
            }
            let event = |outcome| Event::ColdRead(Box::new(outcome));
            let unsent = match result {
                Ok(Some(result)) => {
                    events.defer(event(respond(waiter, result.map(whole_reply), &meter, started)))
                }
                Ok(None) => Some(event(ColdOutcome::Large { id, waiter, task: Box::new(task) })),
                Err(fatal) => Some(event(ColdOutcome::Failed { id, waiter, fatal })),
            };
            // A send error means that the node has stopped.
            let _ = unsent.map(|event| events.send_without_running(event));
        });
    }

    pub(super) fn finish_cold_read(&mut self, outcome: ColdOutcome) {
        match outcome {
            ColdOutcome::Responded { ticket, stages, is_awaited } => {
                self.timeline.count_read(stages);
                self.retire(ticket, stages, is_awaited);
            }
            ColdOutcome::Large { id, waiter, task } => {
                self.waiters.insert(id, waiter);
                self.start_large_read(id, *task);
            }
            ColdOutcome::Failed { id, waiter, fatal } => {
                self.waiters.insert(id, waiter);
                self.accept(Event::ReadFailed { id: Some(id), fatal });
            }
        }
    }
}

/// Responds to the client of a driver that has run since `started`.
fn respond(waiter: Waiter, result: Result<Reply, Error>, meter: &Meter, started: Instant) -> ColdOutcome {
    let Waiter { reply, times, ticket, .. } = waiter;
    let stages = times.read_stages(BatchTimes::now(started));
    if let Some(ticket) = &ticket {
        meter.count(ticket, &result, stages.total());
    }
    let is_awaited = reply.send(Outcome { result, stages });
    ColdOutcome::Responded { ticket, stages, is_awaited }
}
