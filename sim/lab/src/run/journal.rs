//! Collects the output and the exits of a run's processes, and decides which exits are failures.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use cairn_machine::{Exit, Output, world};
use cairn_sim::time::SECOND;
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use futures::channel::oneshot;
use nix::libc;

use crate::failure::Failure;
use crate::fault::Host;
use crate::lab::Lab;
use crate::options::Restart;
use crate::record::{Event, NEW_LEADER, Note, Record, Stream, Subject, What};
use crate::step::{Method, Side, Step};
use crate::tally::Incident;

/// A run fails if one machine prints more.
const OUTPUT_MEBIBYTES_MAX: usize = 16;
/// Shells and some runtimes exit with this code after SIGTERM.
const TERMINATED_CODE: i32 = 128 + libc::SIGTERM;
const RESTART_DELAY: u64 = SECOND;
/// A record keeps this many requests, responses, writes and expiries. That bounds the size of the timeline.
const NOTES_MAX: usize = 10_000;

/// A handle to the record of a run in progress.
#[derive(Clone)]
pub(super) struct Journal(Rc<RefCell<State>>);

#[derive(Default)]
pub(super) struct State {
    pub(super) record: Record,
    /// The copies that have not ended by themselves, including those that a fault has killed.
    pub(super) unfinished: BTreeSet<Host>,
    /// The simulation's time at the start of the copies.
    pub(super) origin: Option<u64>,
    pub(super) has_sent_sigterm: bool,
    /// Whether a copy has exited with 0.
    pub(super) has_succeeded: bool,
    /// The faults that wait for a step. Each gets the copy that makes the step.
    pub(super) aims: Vec<(Step, oneshot::Sender<Host>)>,
    /// The number of faults whose start is certain, and which have not healed.
    pub(super) open_faults: usize,
    /// The copies that will start again, with the times.
    pub(super) restarts: VecDeque<(Host, u64)>,
    allowed_codes: Vec<u8>,
    restart: Option<Restart>,
    is_daemon: bool,
    printed_bytes: BTreeMap<Host, usize>,
    /// The tasks that wait for a change.
    wakers: Vec<Waker>,
}

impl Journal {
    pub(super) fn new(lab: &Lab) -> Self {
        let state = State {
            unfinished: lab.copies().into_iter().collect(),
            allowed_codes: lab.options.allow_exit.clone(),
            restart: lab.options.restart,
            is_daemon: lab.options.run_for.is_some(),
            ..State::default()
        };
        Self(Rc::new(RefCell::new(state)))
    }

    pub(super) fn with<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.0.borrow_mut())
    }

    /// Returns the time since the start of the copies.
    pub(super) fn now(&self) -> u64 {
        self.with(|state| state.origin.map_or(0, |origin| world::now() - origin))
    }

    pub(super) fn add(&self, host: Host, what: What) {
        let at = self.now();
        self.with(|state| state.record.events.push(Event { at, host, what }));
    }

    pub(super) fn note(&self, subject: Subject, at: u64, text: String) {
        self.with(|State { record, .. }| {
            record.notes.push_back(Note { at, subject, text });
            if record.notes.len() > NOTES_MAX {
                record.notes.pop_front();
                record.dropped_notes += 1;
            }
        });
    }

    pub(super) fn count(&self, incident: Incident) {
        self.with(|state| state.record.tally.count(incident));
    }

    /// Counts a request or a response, and starts the faults that are aimed at it.
    pub(super) fn add_step(&self, copy: Host, method: Method, side: Side) {
        if self.with(|state| state.has_sent_sigterm) {
            return;
        }
        let aims: Vec<_> = self.with(|state| {
            let number = state.record.tally.steps.entry((method, side)).or_default();
            *number += 1;
            let step = Step { side, method, number: *number };
            state.aims.extract_if(.., |(aim, _)| *aim == step).collect()
        });
        for (_, start) in aims {
            self.change(|state| state.open_faults += 1);
            let _ = start.send(copy);
        }
    }

    pub(super) fn fail(&self, failure: Failure) {
        self.change(|state| state.record.fail(failure));
    }

    /// Like [`Journal::with`], for a change that a task may be waiting for.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = self.with(change);
        self.with(|state| std::mem::take(&mut state.wakers)).into_iter().for_each(Waker::wake);
        result
    }

    /// Waits until a [`Journal::change`] makes a condition true.
    pub(super) fn until(&self, holds: impl Fn(&State) -> bool) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            self.with(|state| {
                if holds(state) {
                    return Poll::Ready(());
                }
                if !state.wakers.iter().any(|waker| waker.will_wake(context.waker())) {
                    state.wakers.push(context.waker().clone());
                }
                Poll::Pending
            })
        })
    }

    /// Records a process until it ends.
    pub(super) async fn follow(self, host: Host, mut output: UnboundedReceiver<Output>) {
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        while let Some(event) = output.next().await {
            match event {
                Output::Stdout(bytes) => self.add_output(host, Stream::Stdout, &mut stdout, &bytes),
                Output::Stderr(bytes) => self.add_output(host, Stream::Stderr, &mut stderr, &bytes),
                Output::Restarted => {}
                Output::Exited(exit) => {
                    let is_cut_off = matches!(exit, Exit::Killed | Exit::Terminated);
                    let last_line = if is_cut_off { What::Unfinished } else { What::Printed };
                    for (stream, line) in [(Stream::Stdout, stdout), (Stream::Stderr, stderr)] {
                        if !line.is_empty() {
                            self.add(host, last_line(stream, line));
                        }
                    }
                    return self.add_exit(host, exit);
                }
            }
        }
    }

    /// Records the complete lines, and leaves the rest in `line`.
    fn add_output(&self, host: Host, stream: Stream, line: &mut Vec<u8>, bytes: &[u8]) {
        let printed = self.with(|state| {
            let printed = state.printed_bytes.entry(host).or_default();
            *printed += bytes.len();
            *printed
        });
        if printed > OUTPUT_MEBIBYTES_MAX << 20 {
            return self.fail(Failure::TooMuchOutput { host, mebibytes: OUTPUT_MEBIBYTES_MAX });
        }
        for byte in bytes {
            match byte {
                b'\n' => self.add_line(host, stream, std::mem::take(line)),
                _ => line.push(*byte),
            }
        }
    }

    fn add_line(&self, host: Host, stream: Stream, line: Vec<u8>) {
        let is_running_member = matches!(host, Host::Member(_)) && self.now() > 0;
        if is_running_member && String::from_utf8_lossy(&line).contains(NEW_LEADER) {
            self.count(Incident::Election);
        }
        self.add(host, What::Printed(stream, line));
    }

    fn add_exit(&self, host: Host, exit: Exit) {
        self.add(host, What::Ended(exit.clone()));
        // Only the lab kills.
        if exit == Exit::Killed {
            return;
        }
        let now = self.now();
        self.change(|state| {
            state.has_succeeded |= matches!((host, &exit), (Host::Copy(_), Exit::Code(0)));
            match state.judge(host, exit.clone()) {
                None if state.restarts_after(&exit) => {
                    return state.restarts.push_back((host, now + RESTART_DELAY));
                }
                None => {}
                Some(failure) => state.record.fail(failure),
            }
            state.unfinished.remove(&host);
        });
    }
}

impl State {
    pub(super) fn has_ended(&self) -> bool {
        self.unfinished.is_empty() || self.record.failure.is_some()
    }

    /// Decides about an exit that is no failure.
    fn restarts_after(&self, exit: &Exit) -> bool {
        // Without a fault, a daemon that gives up does not work, and a restart would hide that.
        let is_supervised = self.is_daemon && !self.record.faults.is_empty();
        match self.restart.unwrap_or(if is_supervised { Restart::OnFailure } else { Restart::Never }) {
            _ if self.has_sent_sigterm => false,
            Restart::Never => false,
            Restart::OnFailure => *exit != Exit::Code(0),
            Restart::Always => true,
        }
    }

    fn judge(&self, host: Host, exit: Exit) -> Option<Failure> {
        if let Some(failure) = Failure::of_simulator(&host.to_string(), &exit) {
            return Some(failure);
        }
        let is_allowed = |code: i32| code == 0 || self.allowed_codes.contains(&(code as u8));
        match (host, exit) {
            (Host::Member(_), exit) => Some(Failure::MemberExited { member: host, exit }),
            (_, Exit::Code(code)) if is_allowed(code) => None,
            (_, Exit::Terminated | Exit::Code(TERMINATED_CODE)) if self.has_sent_sigterm => None,
            (_, exit) => Some(Failure::Exited { copy: host, exit }),
        }
    }
}
