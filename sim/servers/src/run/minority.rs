//! Injects faults into a minority of a whole cluster, under an application that must not notice them.
//!
//! Every member stays reachable for clients and proxies, or refuses their connections. A frozen process and a machine
//! that stays without power cannot do either, and are left out.

use std::rc::Rc;

use cairn_machine::Process;
use cairn_machine::world::{now, sleep};
use cairn_sim::fault::Fault;
use cairn_sim::judge::{Effect, HOSTS};
use cairn_sim::time::MS;

use super::Run;
use crate::judge::Excuse;

/// `None` stands for any kind of damage.
const FAULTS: [Option<Fault>; 12] = [
    Some(Fault::Crash),
    Some(Fault::SyncFails),
    Some(Fault::IsolateOne),
    Some(Fault::HalfOpen),
    Some(Fault::OneWay),
    Some(Fault::NonTransitive),
    Some(Fault::SlowDisk),
    Some(Fault::StuckDisk),
    Some(Fault::StuckDisk),
    Some(Fault::FullDisk),
    None,
    None,
];

impl Run {
    /// Runs the application before, during and after one fault at each member of a minority.
    pub(super) async fn afflict_minority(self: &Rc<Self>, round: u64) {
        let election = self.plan.election_timeout;
        let minority = (self.situation().voters().len() - 1) / 2;
        if minority == 0 {
            return;
        }
        let mut victims = Vec::from_iter((0..minority).map(|_| self.draw_victim()));
        victims.dedup();

        let duration = self.dice.pick(&[1, 6, 6, 11]) * election + self.dice.below(election);
        let application = self.start_application(round, duration + 5 * election, None).await;
        sleep(election).await;
        self.burst();
        self.burst_application(&application);
        sleep(self.dice.below(4 * self.plan.latency_max + 4 * MS)).await;
        application.record_fault(now());
        self.era().leases.borrow_mut().disturb();
        victims.into_iter().for_each(|host| self.afflict(host));
        self.apply_faults();
        self.journal.report().audits.under_faults += 1;
        sleep(duration).await;
        self.end_faults(|_| true);
        self.finish_application(&application).await;
    }

    fn afflict(self: &Rc<Self>, host: usize) {
        let damages = Vec::from_iter(Fault::ALL.into_iter().filter(|fault| fault.damages()));
        let fault = self.dice.pick(&FAULTS).unwrap_or_else(|| self.dice.pick(&damages));
        self.journal.note(format_args!("fault of a minority: {fault:?} at m{host}"));
        let cut = |is_cut: &dyn Fn(usize, usize) -> bool| {
            self.cut(|from, to| from < HOSTS && to < HOSTS && is_cut(from, to), u64::MAX);
        };
        match fault {
            Fault::Crash if self.dice.one_in(2) => self.crash(host),
            Fault::Crash => {
                self.process(host).inspect(Process::kill);
                self.faults.add(host, Effect::Down, u64::MAX);
            }
            Fault::SyncFails => _ = self.inject(fault, host),
            Fault::IsolateOne => cut(&|from, to| from == host || to == host),
            Fault::HalfOpen => cut(&|_, to| to == host),
            Fault::OneWay => cut(&|from, _| from == host),
            Fault::NonTransitive => {
                let other = self.draw_victim();
                cut(&|from, to| [(host, other), (other, host)].contains(&(from, to)));
            }
            Fault::SlowDisk => self.slow_disk(host, u64::MAX),
            Fault::StuckDisk => self.hang_disk(host, u64::MAX),
            Fault::FullDisk => self.fill_disk(host),
            // Clients are cut off from the wiped founder of a grown cluster, as if it were frozen.
            Fault::Wipe if self.host(host).founders.as_ref().is_some_and(|(hosts, _)| hosts.len() == 1) => {
                self.journal.excuse(Excuse::WipedQuorum);
            }
            // A member finds most damage only when it starts.
            _ if self.damage(host, fault) && self.dice.one_in(4) => {}
            _ => self.crash(host),
        }
    }
}
