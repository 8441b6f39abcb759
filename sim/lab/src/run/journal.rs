//! Collects the output and the exits of a run's processes, and decides which exits are failures.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use cairn_machine::{Exit, Output, world};
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use nix::libc;

use crate::failure::Failure;
use crate::fault::Host;
use crate::record::{Event, Record, Stream, What};

/// A run fails if one machine prints more.
const OUTPUT_MEBIBYTES_MAX: usize = 16;
/// Shells and some runtimes exit with this code after SIGTERM.
const TERMINATED_CODE: i32 = 128 + libc::SIGTERM;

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
    allowed_codes: Vec<u8>,
    printed_bytes: BTreeMap<Host, usize>,
    /// The task that waits for the end.
    waker: Option<Waker>,
}

impl Journal {
    pub(super) fn new(copies: Vec<Host>, allowed_codes: Vec<u8>) -> Self {
        let state = State { unfinished: copies.into_iter().collect(), allowed_codes, ..State::default() };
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

    pub(super) fn fail(&self, failure: Failure) {
        self.with(|state| state.record.fail(failure));
        self.wake();
    }

    /// Waits until all copies have ended or the run has failed.
    pub(super) fn end(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.with(|state| {
                if state.has_ended() {
                    return Poll::Ready(());
                }
                state.waker = Some(context.waker().clone());
                Poll::Pending
            })
        })
    }

    fn wake(&self) {
        if let Some(waker) = self.with(|state| state.waker.take()) {
            waker.wake();
        }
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
                b'\n' => self.add(host, What::Printed(stream, std::mem::take(line))),
                _ => line.push(*byte),
            }
        }
    }

    fn add_exit(&self, host: Host, exit: Exit) {
        self.add(host, What::Ended(exit.clone()));
        // Only the lab kills.
        if exit == Exit::Killed {
            return;
        }
        self.with(|state| {
            state.unfinished.remove(&host);
            state.has_succeeded |= matches!((host, &exit), (Host::Copy(_), Exit::Code(0)));
            if let Some(failure) = state.judge(host, exit) {
                state.record.fail(failure);
            }
        });
        self.wake();
    }
}

impl State {
    pub(super) fn has_ended(&self) -> bool {
        self.unfinished.is_empty() || self.record.failure.is_some()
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
