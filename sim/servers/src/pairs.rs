//! The pairs of a mode and an event that runs have reached.

use std::collections::BTreeSet;

use cairn_sim::fault::Fault;

use crate::plan::{Event, Mode, Recovery, Setting, State};
use crate::programs::Programs;

pub(crate) type Pairs = BTreeSet<(Mode, Event)>;

/// Returns why an event never happens in a mode. Runs skip the event in that mode.
pub(crate) fn exclusion(mode: Mode, event: Event) -> Option<&'static str> {
    let Mode::State(state) = mode else { return None };
    Some(match (state, event) {
        (State::SingleVoter | State::Wiped, Event::Fault(Fault::Wipe)) => {
            "the guarantees exclude a quorum of wiped members"
        }
        (State::SingleVoter, Event::Fault(Fault::MoveLeader)) => "there is no other voter",
        (State::Transition, Event::Recovery(way)) if way != Recovery::Restore => {
            "the manual offers only a restore"
        }
        _ => return None,
    })
}

/// Returns the pairs that are not excluded, and whose programs are given.
pub(crate) fn possible(programs: &Programs) -> Pairs {
    let states = State::ALL.iter().filter(|state| match state {
        State::PreviousRelease => programs.previous.is_some(),
        State::Transition => programs.etcd.is_some(),
        _ => true,
    });
    let modes = Setting::ALL.iter().copied().map(Mode::Setting).chain(states.copied().map(Mode::State));
    let pairs = modes.flat_map(|mode| Event::all().map(move |event| (mode, event)));
    pairs.filter(|(mode, event)| exclusion(*mode, *event).is_none()).collect()
}
