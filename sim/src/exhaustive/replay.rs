//! Runs one schedule of a scenario.
//!
//! Without a deviation, messages and syncs complete in the order in which they began, no clock advances, and a step of the
//! script ends when nothing is on its way. After the script, the faults end, and the cluster must settle.

use std::ops::Range;

use cairn_checkers::Violation;
use cairn_core::node::{EtcdMessage, Input, RaftMessage};

use super::members::{Channel, Event, Members};
use super::scenarios::{Action, HEARTBEAT, Scenario};
use super::schedule::{Choices, Schedule};
use crate::rule::Rule;

/// The time for a request's timeout and for many elections.
const SETTLE_TICKS_MAX: usize = 200;
/// More events without a pause mean that the members answer each other forever.
const EVENTS_MAX: usize = 10_000;

/// An alternative to the next event. `until` is a step of the script, and means the end of that step.
#[derive(Clone, Copy, Debug)]
enum Deviation {
    /// The message never arrives.
    Lose,
    /// Later messages overtake the message.
    Hold { until: usize },
    /// The message arrives, and so does a late copy.
    Repeat { until: usize },
    /// The link or the disk stands still, and then continues in order.
    Stall { until: usize },
    /// The write becomes durable, but the member crashes before it learns of that.
    CrashAfterSync,
    /// A crash or a timeout comes first.
    Before(Action),
}

/// Runs a schedule, and returns the deviations that can extend it.
///
/// # Errors
/// The first violation, or a deviation that this run does not have.
pub fn replay(scenario: &Scenario, schedule: &Schedule, is_verbose: bool) -> Result<Range<u32>, Violation> {
    let mut run = Run {
        scenario,
        members: Members::new(scenario, is_verbose)?,
        choices: Choices::new(schedule),
        ends: None,
        held: Vec::new(),
        stalls: Vec::new(),
        is_verbose,
    };
    run.prepare()?;
    run.follow_script()?;
    if scenario.allows_elections() {
        run.settle()?;
        run.members.check_states()?;
    }
    run.choices.extensions().ok_or_else(|| Rule::Assertion.violated("the scenario has no such schedule"))
}

struct Run<'a> {
    scenario: &'a Scenario,
    members: Members,
    choices: Choices<'a>,
    /// During the script: the steps whose ends are still to come.
    ends: Option<Range<usize>>,
    /// The events that wait for the end of a step, in order.
    held: Vec<(usize, Event)>,
    stalls: Vec<(usize, Channel)>,
    is_verbose: bool,
}

impl Run<'_> {
    fn prepare(&mut self) -> Result<(), Violation> {
        // A member binds its directory in a tick.
        let bindings =
            (0..self.scenario.voters).filter(|_| self.scenario.has_identities()).map(Action::Retry);
        for action in
            [Action::TimeOut(0)].into_iter().chain(bindings).chain(self.scenario.preparation.iter().copied())
        {
            self.perform(action)?;
            self.drain()?;
        }
        Ok(())
    }

    fn follow_script(&mut self) -> Result<(), Violation> {
        let steps = self.scenario.script.len();
        let faults = |member| [Action::Crash(member), Action::TimeOut(member), Action::Retry(member)];
        let members = (0..self.scenario.voters).filter(|_| self.scenario.allows_elections());
        let faults = Vec::from_iter(members.flat_map(faults));
        for (step, actions) in self.scenario.script.iter().enumerate() {
            self.print(|| format!("step {step}"));
            self.ends = Some(step..steps);
            actions.iter().try_for_each(|action| self.perform(*action))?;
            self.drain()?;
            while let Some(fault) = self.choices.choose(&faults) {
                self.print(|| "DEVIATION".to_owned());
                self.perform(fault)?;
                self.drain()?;
            }
            self.ends = Some(step + 1..steps);
            self.release(step)?;
        }
        self.ends = None;
        Ok(())
    }

    /// Delivers the events that have waited for the end of a step.
    fn release(&mut self, step: usize) -> Result<(), Violation> {
        self.print(|| format!("end of step {step}"));
        self.stalls.retain(|(until, _)| *until != step);
        let due = self.held.extract_if(.., |(until, _)| *until == step);
        self.members.queue.extend(due.map(|(_, event)| event));
        self.drain()
    }

    fn settle(&mut self) -> Result<(), Violation> {
        self.perform(Action::Split(&[]))?;
        for _ in 0..SETTLE_TICKS_MAX {
            if self.members.is_settled() {
                return Ok(());
            }
            for member in 0..self.scenario.voters {
                self.members.advance(member, HEARTBEAT)?;
                self.drain()?;
            }
        }
        Rule::Liveness.fail(format!("the cluster has not settled after {SETTLE_TICKS_MAX} ticks"))
    }

    fn drain(&mut self) -> Result<(), Violation> {
        for _ in 0..EVENTS_MAX {
            let Some(event) = self.members.queue.pop_front() else { return Ok(()) };
            if let Some((until, _)) = self.stalls.iter().find(|(_, channel)| *channel == event.channel) {
                self.held.push((*until, event));
            } else if self.members.is_open(event.channel) {
                self.handle(event)?;
            }
        }
        Rule::Liveness.fail("the messages never end")
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        let Some(deviation) = self.choices.choose(&self.deviations(event.channel)) else {
            self.print(|| format!("    {}", describe(&event)));
            return self.members.deliver(event);
        };
        self.print(|| format!("DEVIATION {deviation:?}: {}", describe(&event)));
        let member = event.channel.recipient();
        match deviation {
            Deviation::Lose => {}
            Deviation::Hold { until } => self.held.push((until, event)),
            Deviation::Repeat { until } => {
                self.held.push((until, event.clone()));
                self.members.deliver(event)?;
            }
            Deviation::Stall { until } => {
                self.stalls.push((until, event.channel));
                self.held.push((until, event));
            }
            Deviation::CrashAfterSync => {
                self.members.sync(member);
                self.perform(Action::Crash(member))?;
            }
            Deviation::Before(action) => {
                self.members.queue.push_front(event);
                self.perform(action)?;
            }
        }
        Ok(())
    }

    /// Returns the alternatives to an event.
    fn deviations(&self, channel: Channel) -> Vec<Deviation> {
        let Some(ends) = self.ends.clone() else { return Vec::new() };
        let is_message = matches!(channel, Channel::Link { .. });
        let mut all = Vec::from_iter(ends.clone().map(|until| Deviation::Stall { until }));
        if is_message {
            all.push(Deviation::Lose);
            all.extend(ends.flat_map(|until| [Deviation::Hold { until }, Deviation::Repeat { until }]));
        }
        if self.scenario.allows_elections() {
            let member = channel.recipient();
            all.extend([Action::Crash(member), Action::TimeOut(member)].map(Deviation::Before));
            all.extend((!is_message).then_some(Deviation::CrashAfterSync));
        }
        all
    }

    fn perform(&mut self, action: Action) -> Result<(), Violation> {
        self.print(|| format!("  {action:?}"));
        self.members.perform(action)
    }

    fn print(&self, line: impl FnOnce() -> String) {
        if self.is_verbose {
            println!("{}", line());
        }
    }
}

fn describe(Event { channel, input }: &Event) -> String {
    match (channel, input) {
        (Channel::Link { from, to }, Input::Peer { message, .. }) => {
            match EtcdMessage::from_output(message) {
                Some(EtcdMessage::Raft(RaftMessage {
                    kind, term, index, entries, commit, reject, ..
                })) => format!(
                    "{from} to {to}: Raft's type {kind}, term {term}, index {index}, {} entries, commit {commit}, reject {reject}",
                    entries.len()
                ),
                Some(other) => format!("{from} to {to}: {other:?}"),
                None => format!("{from} to {to}: {message:?}"),
            }
        }
        _ => format!("disk of {}: {input:?}", channel.recipient()),
    }
}
