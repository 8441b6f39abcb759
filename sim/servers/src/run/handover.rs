//! Fills, hangs or loses the disk of a plain client's only endpoint, and adds a second fault while a peer takes over.

use std::rc::Rc;

use cairn_core::api::{RangeRequest, Request};
use cairn_guest::Route;
use cairn_machine::world::{now, sleep};
use cairn_machine::{FileOperation, Process};
use cairn_sim::judge::{Effect, HOSTS};
use cairn_sim::time::MS;

use super::Run;
use crate::plan::{Release, Setting};

impl Run {
    /// Runs the application before, during and after the faults.
    pub(super) async fn afflict_sole_endpoint(self: &Rc<Self>, round: u64) {
        let election = self.plan.election_timeout;
        if self.situation().voters().len() < 3 {
            return;
        }
        let victim = self.draw_victim();
        self.machines.iter().for_each(|machine| machine.conditions(|it| it.blocking_pollers.clear()));
        // The loss of a database includes a restart, which no plain stream survives.
        let is_lost = self.dice.one_in(4);
        if is_lost {
            self.hold_in_repair(victim).await;
        }
        let application = self.start_application(round, 16 * election, Some(victim)).await;
        let end = now() + 11 * election;
        if self.plan.has(Setting::Auth) {
            self.spawn(async move |run| run.intrude(victim, end).await);
        }
        sleep(election).await;
        self.journal.note(format_args!("fault of the sole endpoint m{victim}"));
        if !is_lost {
            application.record_fault(now());
            if self.dice.one_in(3) { self.fill_disk(victim) } else { self.hang_disk(victim, u64::MAX) }
        }
        self.era().leases.borrow_mut().disturb();
        self.apply_faults();
        self.journal.report().audits.under_faults += 1;

        sleep(election + self.dice.below(4 * election)).await;
        self.burst_application(&application);
        sleep(self.dice.below(6 * self.plan.latency_max + 4 * MS)).await;
        application.record_fault(now());
        self.cause_second_fault(victim);
        sleep(end.saturating_sub(now())).await;
        self.end_faults(|_| true);
        self.finish_application(&application).await;
        (0..HOSTS).for_each(|host| self.check_pollers(host));
    }

    /// A hung disk would stop all connections of a thread that uses both files and sockets.
    fn check_pollers(&self, host: usize) {
        let names = self.machines[host].conditions(|conditions| conditions.blocking_pollers.clone());
        // The archive's threads have no sockets besides those to their bucket.
        if let Some(name) = names.iter().find(|name| !name.starts_with("archive"))
            && self.host(host).release == Release::Current
        {
            self.journal.fail("blocked runtime", format_args!("the thread {name} of m{host} uses a file"));
        }
    }

    /// Restarts a member without its database, and blocks the syncs that would complete its repair.
    async fn hold_in_repair(&self, host: usize) {
        self.lose_database(host);
        self.cut(|from, to| from < HOSTS && to < HOSTS && (from == host || to == host), u64::MAX);
        self.apply_faults();
        let is_live = async || self.http(self.client_url(host), "GET", "/livez").await;
        self.demand("start without a database", 0, is_live).await;
        self.machines[host].conditions(|conditions| conditions.hanging.extend(FileOperation::SYNCS));
        self.faults.add(host, Effect::StuckDisk, u64::MAX);
        self.end_faults(|fault| matches!(fault.effect, Effect::CutTo(_)));
    }

    /// Breaks the sick member's connections to its peers, or hits a peer that the quorum can spare.
    fn cause_second_fault(&self, sick: usize) {
        let peers = Vec::from_iter(self.situation().voters().into_iter().filter(|host| *host != sick));
        let peer = self.dice.pick(&peers);
        let kind = if peers.len() >= 4 { self.dice.below(3) } else { 0 };
        match kind {
            0 => {
                self.journal.note(format_args!("m{sick} loses its peer connections"));
                peers.iter().for_each(|peer| self.machines[sick].reset_connections(&self.machines[*peer]));
            }
            1 => self.hang_disk(peer, u64::MAX),
            _ => {
                self.process(peer).inspect(Process::kill);
                self.faults.add(peer, Effect::Down, u64::MAX);
            }
        }
        self.era().leases.borrow_mut().disturb();
        self.apply_faults();
    }

    /// Reads without a login, which must fail at whichever member serves the read.
    async fn intrude(&self, host: usize, end: u64) {
        let anonymous = Route { logs_in: false, ..self.route(&[host]) };
        let get = Request::Range(RangeRequest { key: "none".into(), ..RangeRequest::default() });
        while now() < end {
            if self.request(anonymous.clone(), get.clone()).await.is_ok() {
                self.journal.fail("authentication", format_args!("m{host} serves a client without a login"));
            }
            sleep(self.plan.election_timeout).await;
        }
    }
}
