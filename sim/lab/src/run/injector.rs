//! Starts and heals the faults of a run, and restarts the copies that have given up.

use cairn_machine::world;
use cairn_sim::time::MS;
use futures::channel::oneshot;

use super::Run;
use super::journal::State;
use crate::fault::{Fault, Host, Kind};
use crate::step::Side;

/// A copy gets this time to hand a response to its code. A further request cannot leave the machine that soon.
const REACTION: u64 = MS;

impl Run<'_> {
    /// Announces a fault at once, and returns the task that injects it.
    pub(super) fn inject(&self, planned: Fault) -> impl Future<Output = ()> {
        let (sender, start) = oneshot::channel();
        self.journal.with(|state| match planned.step {
            Some(step) => state.aims.push((step, sender)),
            None => state.open_faults += 1,
        });
        async move {
            let mut fault = Fault { step: None, ..planned };
            if let Some(step) = planned.step {
                let Ok(copy) = start.await else { return };
                fault.at += self.journal.now() + if step.side == Side::After { REACTION } else { 0 };
                fault.host = fault.host.or((fault.kind != Kind::Compact).then_some(copy));
            }
            // Even a sleep of no time would let an aimed request leave.
            if fault.at > self.journal.now() {
                world::sleep(fault.at - self.journal.now()).await;
            }
            self.perform_fault(planned, fault).await;
            self.journal.change(|state| state.open_faults -= 1);
        }
    }

    async fn perform_fault(&self, planned: Fault, fault: Fault) {
        let record = |state: &mut State| {
            state.record.injected.push(planned);
            state.record.faults.push(fault);
            *state.record.tally.faults.entry(fault.kind).or_default() += 1;
        };
        match fault.host {
            None => self.operator.compact(|| self.journal.with(record)).await,
            Some(_) if fault.kind == Kind::PartitionMember && self.lab.options.members == 1 => {}
            Some(host) if self.hosts.borrow().is_in_use(host) => {
                self.journal.with(record);
                self.hosts.borrow_mut().add_fault(fault);
                world::sleep(fault.duration).await;
                self.hosts.borrow_mut().heal(fault);
            }
            Some(_) => {}
        }
    }

    /// Starts each copy again that the journal has scheduled for it. This task never ends.
    pub(super) async fn supervise(&self) {
        loop {
            self.journal.until(|state| !state.restarts.is_empty()).await;
            let next: Option<(Host, u64)> = self.journal.with(|state| state.restarts.pop_front());
            let Some((copy, at)) = next else { continue };
            world::sleep(at.saturating_sub(self.journal.now())).await;
            if self.journal.with(|state| state.has_sent_sigterm) {
                self.journal.change(|state| state.unfinished.remove(&copy));
            } else {
                self.hosts.borrow_mut().restart(copy);
            }
        }
    }
}
