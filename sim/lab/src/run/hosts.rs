//! The machines of the copies and the members, and the effects of faults on them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use cairn_core::rng::Rng;
use cairn_machine::{Conditions, Machine, Process, Traffic, Volume};
use futures::channel::mpsc::UnboundedReceiver;

use super::journal::Journal;
use crate::fault::{Fault, Host, Kind};
use crate::lab::{self, Lab};
use crate::record::What;
use crate::tally::Incident;

const VOLUME_BYTES: u64 = 8 << 30;

pub(super) struct Hosts<'a> {
    lab: &'a Lab,
    journal: Journal,
    machines: BTreeMap<Host, Machine>,
    processes: BTreeMap<Host, Process>,
    /// The machines whose process must start again.
    down: BTreeSet<Host>,
    active: Vec<Fault>,
}

/// Creates a machine whose randomness is independent of the other machines'.
pub(super) fn machine(seed: u64, address: Ipv4Addr) -> Machine {
    let rng = Rng::derive(seed, &[address.to_bits().into()]);
    Machine::new(address, Volume::new(VOLUME_BYTES), Conditions::default(), rng)
}

impl<'a> Hosts<'a> {
    pub(super) fn new(lab: &'a Lab, seed: u64, journal: Journal) -> Self {
        let machines = lab.hosts().into_iter().map(|host| (host, machine(seed, lab::address(host))));
        let machines: BTreeMap<Host, Machine> = machines.collect();
        // The members see the files too, so that the server can be a script that adds flags.
        for (host, machine) in &machines {
            machine.set_name(&host.file_stem());
            // A member that went on without a call could fail in a way that passes for the program's failure.
            if let Host::Copy(_) = host {
                machine.list_refusals();
            }
            machine.show_host_files(&lab.directory);
            // The report's files differ between a run and its replay.
            machine.hide_host_files(&lab.report_files);
        }
        Self { lab, journal, machines, processes: BTreeMap::new(), down: BTreeSet::new(), active: Vec::new() }
    }

    pub(super) fn start(&mut self, host: Host) {
        let (process, output) = self.machines[&host].spawn(self.lab.program(host));
        if let (Some(_), Host::Copy(_)) = (self.processes.insert(host, process), host) {
            self.journal.count(Incident::Restart);
        }
        self.journal.add(host, What::Started);
        madsim::task::spawn_local(self.journal.clone().follow(host, output));
    }

    /// Returns whether a machine's program runs, or will run again.
    pub(super) fn is_in_use(&self, host: Host) -> bool {
        self.down.contains(&host) || self.processes.get(&host).is_some_and(Process::is_running)
    }

    pub(super) fn tap(&self, host: Host) -> UnboundedReceiver<Traffic> {
        self.machines[&host].tap()
    }

    /// Returns what the copies have needed, although it is not simulated.
    pub(super) fn refusals(&self) -> BTreeSet<String> {
        self.machines.values().flat_map(Machine::refusals).collect()
    }

    pub(super) fn add_fault(&mut self, fault: Fault) {
        self.active.push(fault);
        self.apply();
    }

    pub(super) fn heal(&mut self, fault: Fault) {
        if let Some(position) = self.active.iter().position(|other| *other == fault) {
            self.active.remove(position);
        }
        self.apply();
    }

    pub(super) fn heal_all(&mut self) {
        self.active.clear();
        self.apply();
    }

    /// Starts a copy that has exited, as soon as no fault keeps it down.
    pub(super) fn restart(&mut self, copy: Host) {
        self.down.insert(copy);
        self.apply();
    }

    /// Brings all machines into the state that the active faults cause together. Faults may overlap in any way.
    fn apply(&mut self) {
        let active = self.active.clone();
        let has = |host: Host, kinds: &[Kind]| {
            active.iter().any(|fault| fault.host == Some(host) && kinds.contains(&fault.kind))
        };
        for host in self.lab.hosts() {
            let machine = &self.machines[&host];
            machine.set_paused(has(host, &[Kind::PauseCopy, Kind::PauseMember]));
            for (&peer, receiver) in self.machines.iter().filter(|(peer, _)| **peer != host) {
                let are_members = matches!((host, peer), (Host::Member(_), Host::Member(_)));
                let splits_members =
                    has(host, &[Kind::PartitionMember]) || has(peer, &[Kind::PartitionMember]);
                let cannot_send = has(host, &[Kind::PartitionCopy]);
                let cannot_receive = has(peer, &[Kind::PartitionCopy, Kind::DropReplies]);
                machine.set_cut(receiver, (are_members && splits_members) || cannot_send || cannot_receive);
            }
            if has(host, &[Kind::KillCopy, Kind::KillMember]) {
                if self.kill(host) {
                    self.down.insert(host);
                }
            } else if self.down.remove(&host) {
                self.start(host);
            }
        }
    }

    pub(super) fn terminate_copies(&self) {
        self.journal.with(|state| {
            state.has_sent_sigterm = true;
            state.aims.clear();
        });
        for copy in self.lab.copies().into_iter().filter(|copy| self.is_in_use(*copy)) {
            self.journal.add(copy, What::Sigterm);
            self.processes[&copy].terminate();
        }
    }

    /// Kills the remaining copies for good.
    pub(super) fn stop_copies(&mut self) {
        for copy in self.lab.copies() {
            self.kill(copy);
            self.down.remove(&copy);
        }
    }

    pub(super) fn power_off(&self) {
        self.machines.values().for_each(Machine::power_off);
    }

    /// Returns whether there was a process to kill.
    fn kill(&self, host: Host) -> bool {
        let running = self.processes.get(&host).filter(|process| process.is_running());
        running.map(Process::kill).is_some()
    }
}
