//! The record of the faults that are active, and of those that have ended.

use std::cell::{Cell, RefCell};

use cairn_machine::world::now;
use cairn_sim::judge::Effect;

/// An effect on a machine. An audit postpones its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Active {
    pub(super) machine: usize,
    pub(super) effect: Effect,
    pub(super) until: u64,
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    active: RefCell<Vec<Active>>,
    /// These faults have the actual times of their ends.
    ended: RefCell<Vec<Active>>,
    /// When a firewall last dropped open connections.
    silenced_at: Cell<u64>,
}

impl Faults {
    pub(super) fn add(&self, machine: usize, effect: Effect, until: u64) {
        self.active.borrow_mut().push(Active { machine, effect, until });
    }

    pub(super) fn record_silence(&self) {
        self.silenced_at.set(now());
    }

    pub(super) fn active(&self) -> Vec<Active> {
        self.active.borrow().clone()
    }

    pub(super) fn has(&self, machine: usize, effect: Effect) -> bool {
        self.active.borrow().iter().any(|fault| fault.machine == machine && fault.effect == effect)
    }

    /// Returns whether a matching fault has been active at any time from `since` on.
    pub(super) fn any_since(&self, since: u64, matches: impl Fn(&Active) -> bool) -> bool {
        self.active.borrow().iter().any(&matches)
            || self.ended.borrow().iter().any(|fault| fault.until >= since && matches(fault))
    }

    /// Returns whether a machine has had one of these effects at any time from `since` on.
    pub(super) fn had(&self, machine: usize, effects: &[Effect], since: u64) -> bool {
        self.any_since(since, |fault| fault.machine == machine && effects.contains(&fault.effect))
    }

    /// Returns whether a fault may have kept running members from connecting, at any time from `since` on.
    pub(super) fn have_hindered(&self, since: u64) -> bool {
        let hinders =
            |fault: &Active| matches!(fault.effect, Effect::CutTo(_) | Effect::Paused | Effect::StuckDisk);
        self.silenced_at.get() >= since || self.any_since(since, hinders)
    }

    /// Returns whether a fault of the network may have kept messages from a machine, at any time from `since` on.
    pub(super) fn have_cut_off(&self, machine: usize, since: u64) -> bool {
        let cuts_off = |fault: &Active| [Effect::CutTo(machine), Effect::Throttled].contains(&fault.effect);
        self.silenced_at.get() >= since || self.any_since(since, cuts_off)
    }

    /// Ends the matching faults, and returns them.
    pub(super) fn end(&self, has_ended: impl Fn(&Active) -> bool) -> Vec<Active> {
        let ended = Vec::from_iter(self.active().into_iter().filter(has_ended));
        self.active.borrow_mut().retain(|fault| !ended.contains(fault));
        self.ended.borrow_mut().extend(ended.iter().map(|fault| Active { until: now(), ..*fault }));
        ended
    }
}
