//! The services that all parts of a simulation share: time, the event queue, random generators and the trace.
//!
//! **Invariant:** a run depends only on its options, and stops at the first violation.

mod event;
mod queue;
pub(crate) mod recording;
pub mod runtime;
mod trace;

use cairn_checkers::Violation;
use cairn_core::node::Input;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

pub(crate) use self::event::{Age, Event, FaultEvent, RunningJob, Straggler};
use self::queue::Queue;
use self::recording::Recording;
use self::runtime::Runtime;
pub(crate) use self::trace::{Tag, Trace};
use crate::coverage::Coverage;
use crate::options::Options;
use crate::rule::Rule;
use crate::time::MS;

/// A run with more events than this is assumed to be in a busy loop.
const EVENTS_MAX: u64 = 20_000_000;

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Stats {
    pub operations: u64,
    pub responses: u64,
    pub messages: u64,
    /// The messages other than probes and reports, while a check of costs counts them.
    pub basic_messages: Option<u64>,
    pub message_bytes: u64,
    pub crashes: u64,
    pub snapshots: u64,
    pub expired_leases: u64,
    pub compactions: u64,
    pub events: u64,
    pub elections: u64,
    pub membership_changes: u64,
    /// Watchers that were canceled because they lost their permission.
    pub revoked_watchers: u64,
}

impl Stats {
    /// Returns a deterministic estimate of the CPU time so far, in units of about one event.
    pub fn cost(&self) -> u64 {
        self.events + 10 * self.operations + 100 * self.crashes + self.message_bytes / 200
    }
}

/// The environment of a run. It knows nothing about members, clients or faults.
pub struct World {
    pub(crate) options: Options,
    pub(crate) runtime: Runtime,
    /// The seed of the generators of faults, clients, links and disks. A branch or a detour replaces it.
    pub(crate) seed: u64,
    /// The time of the current event.
    pub(crate) now: u64,
    pub(crate) queue: Queue,
    /// Draws the latencies of processes and disks.
    pub(crate) rng: Rng,
    /// Draws faults, the details of crashes and restarts, and the operator's choices. The nemesis replaces
    /// this generator while it injects a fault.
    pub(crate) fault_rng: Rng,
    /// True in the first phase of a run, false in the recovery phase.
    pub(crate) faults_enabled: bool,
    /// When the first phase ends. Each detour sets this time anew.
    pub(crate) faults_end: u64,
    pub(crate) trace: Trace,
    pub(crate) stats: Stats,
    pub(crate) coverage: Coverage,
    /// The first violation.
    pub(crate) violation: Option<Violation>,
    last_id: u64,
}

impl World {
    pub(crate) fn new(options: Options, runtime: Runtime, recording: Option<Recording>) -> Self {
        let seed = runtime.seed();
        Self {
            seed,
            now: runtime.now(),
            runtime,
            queue: Queue::default(),
            rng: Rng::derive(seed, &[1]),
            fault_rng: Rng::derive(seed, &[2]),
            faults_enabled: true,
            faults_end: options.fault_duration,
            trace: Trace::new(options.verbose, recording),
            stats: Stats::default(),
            coverage: Coverage::default(),
            violation: None,
            last_id: 0,
            options,
        }
    }

    pub(crate) fn schedule(&mut self, delay: u64, event: impl Into<Event>) {
        let event = event.into();
        self.trace.record(|recorded| {
            recorded.describe_event(|| format!("schedules in {:.3} ms: {event:?}", delay as f64 / MS as f64));
        });
        self.queue.push(self.now + delay, event);
    }

    /// Delivers an input to a process after the latency of a message between two of its threads.
    pub(crate) fn feed_later(&mut self, member: MemberId, boot: u64, input: Input) {
        let delay = self.options.feedback.draw(&mut self.rng);
        self.schedule(delay, Event::Feed { member, boot, input });
    }

    /// Advances the clock to the next event and returns the event. If no event is due by `end`, advances the
    /// clock to `end` instead. Returns `None` after a violation.
    pub(crate) fn next_event(&mut self, end: u64) -> Option<Event> {
        if self.has_failed() {
            return None;
        }
        let next = self.queue.pop_until(end);
        self.runtime.advance_to(next.as_ref().map_or(end, |(at, _)| *at));
        self.now = self.runtime.now();
        let (_, event) = next?;
        self.stats.events += 1;
        if self.stats.events > EVENTS_MAX {
            self.fail(Rule::Liveness.violated("too many events: the run is in a busy loop"));
            return None;
        }
        self.trace.record(|recorded| recorded.begin_event(self.now, &event));
        Some(event)
    }

    /// Replaces the seed and the world's generators with a function of the seed and `choice`.
    pub(crate) fn reseed(&mut self, choice: &[u64]) {
        self.seed = Rng::derive(self.seed, choice).next_u64();
        (self.rng, self.fault_rng) = (Rng::derive(self.seed, &[1]), Rng::derive(self.seed, &[2]));
    }

    /// Returns a number that is unique in this run. It identifies a network fault or a new member's address.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Adds a line to the readable trace. `text` is called only if the trace is printed or recorded.
    pub(crate) fn log(&self, text: impl FnOnce() -> String) {
        self.trace.line(self.now, text);
    }

    /// Records a violation, which ends the run. Later violations are ignored.
    pub(crate) fn fail(&mut self, violation: Violation) {
        if !self.has_failed() {
            self.log(|| format!("VIOLATION {violation}"));
            self.violation = Some(violation);
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.violation.is_some()
    }
}
