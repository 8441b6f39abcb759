//! Compares this member with the other voters, to decide whether its clients are better off elsewhere.
//!
//! The voters report their applied index and their fitness to all members. Times are counted in ticks, so a pause of this
//! process makes no peer look silent.
//!
//! Invariant: a member that reaches a quorum gives up a service only while a quorum of *other* voters does better. Overload,
//! an election or a stall of all disks therefore never makes more than a minority refer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::cluster::quorum;
use crate::node::condition::{Condition, Contact, Health, Limit, Pace, Refer, Referral, Standing};
use crate::node::peer_message::Vitals;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::types::{Index, MemberId};

/// A voter reports at this interval.
const REPORT_TICKS: usize = 2;
/// A report is valid for this many election timeouts. A snapshot on a slow link can delay the next report.
const REPORT_TIMEOUTS: usize = 5;

/// What this member knows about its place among the voters.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    contact: Contact,
    ticks: usize,
    /// Each voter's last report, with the tick of its arrival.
    reports: BTreeMap<MemberId, (usize, Vitals)>,
    /// The first tick at which each voter has reported since this member was last isolated, with its applied index. An
    /// older report says nothing about the writes that the member has missed.
    reconnections: BTreeMap<MemberId, (usize, Index)>,
    /// The peers that have connected, and have not refused a connection since.
    running: BTreeSet<MemberId>,
    reaches_quorum: bool,
    /// For how long this member has reached neither a quorum nor a leader that does.
    isolated_ticks: usize,
    /// The index that a quorum of the others had applied at each tick, from the first that this member has not applied.
    missed: VecDeque<Index>,
    /// The applied index, and the tick at which applying last made progress.
    advanced: (Index, usize),
    /// The member counts as behind until this tick, so that a fault that comes and goes does not make it flap.
    behind_until: usize,
    /// For how long a fetch has counted as hung.
    hung_ticks: usize,
    others_serve: bool,
    others_are_fit: bool,
}

impl Comparison {
    pub(crate) fn contact(&self, replica: &Replica) -> Contact {
        let contact = if self.has_quorum_again(replica) { Contact::InStep } else { self.contact };
        match contact {
            Contact::InStep if self.ticks < self.behind_until => Contact::Behind,
            contact => contact,
        }
    }

    /// Returns whether a leader has ended an outage since the last tick. Each new leader commits an entry, so the member
    /// stops referring at once, instead of waiting for a tick and for that leader's report.
    fn has_quorum_again(&self, replica: &Replica) -> bool {
        self.contact == Contact::NoQuorum && !replica.leader.is_none() && replica.applied() > self.advanced.0
    }

    /// Decides whether the member performs its duty to refer.
    pub(crate) fn referral(
        &self,
        replica: &Replica,
        peers: &Peers,
        condition: Condition,
    ) -> Option<Referral> {
        // Members whose disks hang together need time to report that to each other.
        let hangs_alone = self.others_serve && self.hung_ticks > REPORT_TICKS + 1;
        let condition = match condition.pace {
            Pace::FetchHangs if !hangs_alone => Condition { pace: Pace::ReadHangs, ..condition },
            _ => condition,
        };
        let referral = condition.referral()?;
        let limits = condition.duties().serve;
        let is_removed =
            matches!(condition.standing, Standing::Leaving | Standing::Removed | Standing::RemovedLearner);
        match (referral.refer, condition.contact) {
            // The member would refuse every request anyway.
            _ if limits.has(Limit::Repair) => (!peers.is_alone()).then_some(referral),
            // The member hangs alone, or it is cut off or removed, so that no report reaches it.
            (Refer::Everything, _) | (_, Contact::CutOff) => Some(referral),
            _ if is_removed => Some(referral),
            (_, Contact::NoQuorum) => Some(Referral::NO_QUORUM),
            // The whole cluster lacks space, and the client must learn that.
            (_, Contact::InStep | Contact::Behind)
                if limits.has(Limit::NoWrites) && replica.is_no_space_active() =>
            {
                None
            }
            (Refer::Quorum, _) => self.others_serve.then_some(referral),
            (Refer::Nothing | Refer::PassOnly, _) => self.others_are_fit.then_some(referral),
        }
    }

    pub(crate) fn record_report(&mut self, from: MemberId, vitals: Vitals) {
        self.reports.insert(from, (self.ticks, vitals));
        // A connection that survived an outage delivers its old reports first.
        if self.reconnections.get(&from).is_none_or(|(at, _)| *at == self.ticks) {
            self.reconnections.insert(from, (self.ticks, vitals.applied));
        }
    }

    /// Records that a peer's process has most likely exited.
    pub(crate) fn record_exit(&mut self, peer: MemberId) {
        self.running.remove(&peer);
        if self.contact != Contact::CutOff {
            self.reports.remove(&peer);
        }
    }

    /// Keeps the member behind for longer than it takes to detect the next fault.
    pub(crate) fn record_setback(&mut self, replica: &Replica) {
        self.behind_until = self.ticks + replica.config.election_ticks * 3 / 2;
    }

    /// Runs once per tick. `is_working` says that a worker thread is applying a large command.
    pub(crate) fn tick(&mut self, replica: &Replica, peers: &Peers, condition: Condition, is_working: bool) {
        let pace = condition.pace;
        self.ticks += 1;
        self.hung_ticks = if pace == Pace::FetchHangs { self.hung_ticks + 1 } else { 0 };
        if self.contact == Contact::CutOff {
            // The links heal one by one, and the member must not take its clients back in between.
            self.reports.values_mut().for_each(|(at, _)| *at = self.ticks);
        }
        let valid_ticks = REPORT_TIMEOUTS * replica.config.election_ticks;
        self.reports.retain(|_, (at, _)| self.ticks - *at <= valid_ticks);
        self.running.extend(peers.connected());
        let has_quorum_again = self.has_quorum_again(replica);
        if is_working || self.advanced.0 != replica.applied() {
            self.advanced = (replica.applied(), self.ticks);
        }
        let voters = replica.voters();
        if voters.is_empty() {
            // A member without a state has nothing to compare.
            return;
        }
        let quorum = quorum(voters.len());
        let others: Vec<MemberId> = voters.into_iter().filter(|id| *id != replica.id()).collect();
        let reports: Vec<Vitals> =
            others.iter().filter_map(|id| self.vitals_of(replica, peers, *id)).collect();
        self.others_serve = reports.iter().filter(|vitals| vitals.serves).count() >= quorum;
        self.others_are_fit = reports.iter().filter(|vitals| vitals.is_fit).count() >= quorum;
        let lag = match (self.contact, self.measure_lag(replica, reports, quorum)) {
            (_, lag) if has_quorum_again => lag,
            // Measuring a lag takes an election timeout, so an outage lasts until the member has caught up.
            (Contact::CutOff | Contact::NoQuorum, Contact::InStep) if !self.has_caught_up(replica, peers) => {
                self.contact
            }
            (_, lag) => lag,
        };
        self.contact = self.measure_isolation(replica, peers, &others, quorum).unwrap_or(lag);
        let hangs_alone =
            matches!(pace, Pace::LogHangs | Pace::ReadHangs | Pace::FetchHangs) && self.others_are_fit;
        if hangs_alone || !matches!(self.contact, Contact::InStep | Contact::NoQuorum) {
            self.record_setback(replica);
        }
    }

    /// Returns this member's report if one is due. `is_disk_waiting` says that the disk is well on its way to hanging.
    pub(crate) fn report(
        &self,
        replica: &Replica,
        condition: Condition,
        is_disk_waiting: bool,
    ) -> Option<Vitals> {
        let duties = condition.duties();
        let is_due = self.ticks.is_multiple_of(REPORT_TICKS) && replica.is_voter();
        is_due.then(|| Vitals {
            applied: replica.applied(),
            serves: duties.refer <= Refer::PassOnly,
            is_fit: duties.refer == Refer::Nothing && duties.health == Health::Healthy && !is_disk_waiting,
            reaches_quorum: self.reaches_quorum,
        })
    }

    /// Returns a voter's report. etcd sends none, and is taken to apply whatever is committed.
    fn vitals_of(&self, replica: &Replica, peers: &Peers, voter: MemberId) -> Option<Vitals> {
        if peers.runs_cairn(voter) {
            return self.reports.get(&voter).map(|(_, vitals)| *vitals);
        }
        peers.is_connected(replica, voter).then(|| Vitals {
            applied: replica.consensus.committed(),
            serves: true,
            is_fit: replica.consensus.is_outpaced(),
            reaches_quorum: true,
        })
    }

    fn has_caught_up(&self, replica: &Replica, peers: &Peers) -> bool {
        if replica.is_leader() {
            return true;
        }
        // Under load, a member is always a little behind the latest report, so the first one counts.
        if peers.runs_cairn(replica.leader) {
            return self
                .reconnections
                .get(&replica.leader)
                .is_some_and(|(_, missed)| *missed <= replica.applied());
        }
        // etcd sends no reports, so progress counts.
        let is_applying = self.advanced.1 == self.ticks;
        let leader = self.vitals_of(replica, peers, replica.leader);
        leader.is_some_and(|leader| is_applying || leader.applied <= replica.applied())
    }

    fn measure_lag(&mut self, replica: &Replica, mut reports: Vec<Vitals>, quorum: usize) -> Contact {
        let config = &replica.config;
        reports.sort_by_key(|vitals| std::cmp::Reverse(vitals.applied));
        let has_timed_out = |ticks: usize| config.heartbeat * ticks as u32 > config.request_timeout();
        if has_timed_out(self.missed.len()) {
            self.missed.pop_front();
        }
        match reports.get(quorum - 1) {
            Some(vitals) => self.missed.push_back(vitals.applied),
            None => self.missed.clear(),
        }
        self.missed.retain(|index| *index > replica.applied());
        let is_stuck = self.ticks - self.advanced.1 >= config.election_ticks;
        if self.missed.len() <= config.election_ticks {
            Contact::InStep
        } else if is_stuck || has_timed_out(self.missed.len()) {
            Contact::FarBehind
        } else {
            Contact::Behind
        }
    }

    fn measure_isolation(
        &mut self,
        replica: &Replica,
        peers: &Peers,
        others: &[MemberId],
        quorum: usize,
    ) -> Option<Contact> {
        let (reached, unreached): (Vec<MemberId>, Vec<MemberId>) =
            others.iter().partition(|id| peers.reaches(replica, **id));
        self.reaches_quorum = reached.len() + usize::from(replica.is_voter()) >= quorum;
        let has_leader = replica.follows()
            && peers.reaches(replica, replica.leader)
            && self.vitals_of(replica, peers, replica.leader).is_none_or(|vitals| vitals.reaches_quorum);
        self.isolated_ticks = if self.reaches_quorum || has_leader { 0 } else { self.isolated_ticks + 1 };
        if self.isolated_ticks < replica.config.election_ticks {
            return None;
        }
        self.reconnections.clear();
        let silent = unreached.iter().filter(|id| self.running.contains(id)).count();
        Some(match self.contact {
            // The first verdict stands, because connections come and go during an outage.
            Contact::CutOff | Contact::NoQuorum => self.contact,
            _ if silent >= quorum => Contact::CutOff,
            _ => Contact::NoQuorum,
        })
    }
}
