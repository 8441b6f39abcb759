//! What a run prints, counts and concludes.

use std::cell::{Cell, RefCell, RefMut};
use std::fmt::Display;

use cairn_checkers::Violation;
use cairn_machine::world::now;
use cairn_sim::time::SECOND;
use futures::channel::oneshot;

use crate::judge::Excuse;
use crate::report::Report;

/// What a run prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Verbosity {
    /// Only the result.
    Nothing,
    /// Faults, commands, starts, exits and excuses.
    Events,
    /// The servers' logs.
    Logs,
    /// Requests and responses.
    Requests,
    /// System calls.
    Calls,
}

pub(super) struct Journal {
    verbosity: Verbosity,
    report: RefCell<Report>,
    /// Dropping this sender ends the run.
    alive: Cell<Option<oneshot::Sender<()>>>,
}

impl Journal {
    pub(super) fn new(verbosity: Verbosity, alive: oneshot::Sender<()>) -> Self {
        Self { verbosity, report: RefCell::default(), alive: Cell::new(Some(alive)) }
    }

    pub(super) fn report(&self) -> RefMut<'_, Report> {
        self.report.borrow_mut()
    }

    pub(super) fn prints(&self, level: Verbosity) -> bool {
        level <= self.verbosity
    }

    pub(super) fn print(&self, level: Verbosity, text: impl Display) {
        if self.prints(level) {
            println!("{:10.6} {text}", now() as f64 / SECOND as f64);
        }
    }

    pub(super) fn note(&self, text: impl Display) {
        self.print(Verbosity::Events, text);
    }

    /// Counts the use of an excuse.
    pub(super) fn excuse(&self, excuse: Excuse) {
        self.note(format_args!("excuse: {excuse:?}"));
        *self.report().excuses.entry(excuse).or_default() += 1;
    }

    /// Counts the use of an excuse if it applies, and returns whether it does.
    pub(super) fn excuses(&self, applies: bool, excuse: Excuse) -> bool {
        if applies {
            self.excuse(excuse);
        }
        applies
    }

    /// Ends the run with a violation. The caller continues until it waits.
    pub(super) fn fail(&self, rule: &str, what: impl Display) {
        if self.alive.take().is_some() {
            // The workloads pad their values with dots.
            self.report().violation = Some(Violation::new(rule, what.to_string().replace("....", ""), &[]));
        }
    }
}
