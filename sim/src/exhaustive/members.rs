//! The members of one run, each with its own clock and disk. Their messages and syncs wait in one queue.
//!
//! **Invariant:** the audit sees a member after each of its inputs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_checkers::Violation;
use cairn_core::api::{PutRequest, RangeRequest, Request};
use cairn_core::backend::Backend;
use cairn_core::backend::mem::MemBackend;
use cairn_core::identity::Identity;
use cairn_core::node::condition::Limit;
use cairn_core::node::{Input, NodeEvent, Role, bootstrap_batch, is_report};
use cairn_core::testing::{MemLog, Task, TestCluster, bootstrap};
use cairn_core::time::Time;
use cairn_core::types::MemberId;

use super::audit::Audit;
use super::disk::{Disk, Write};
use super::scenarios::{Action, ELECTION_TICKS, HEARTBEAT, Scenario};
use crate::checks::state::all_keys;
use crate::rule::Rule;

/// After this time, a member repeats its reads and its requests for repairs.
const RETRY_TIME: Duration = Duration::from_millis(500);

/// An input that is on its way to a member.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) channel: Channel,
    pub(super) input: Input,
}

/// A source of events that are in order unless a deviation reorders them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Channel {
    Link { from: usize, to: usize },
    Disk { member: usize, boot: u32 },
}

impl Channel {
    pub(super) fn recipient(self) -> usize {
        let (Self::Link { to: member, .. } | Self::Disk { member, .. }) = self;
        member
    }
}

pub(super) struct Members {
    pub(super) queue: VecDeque<Event>,
    cluster: TestCluster<Disk>,
    hosts: Vec<Host>,
    audit: Audit,
    puts: usize,
    has_identities: bool,
    is_verbose: bool,
}

#[derive(Default)]
struct Host {
    id: MemberId,
    clock: Time,
    boot: u32,
    /// An earlier copy of the log. A member that returns to it may refuse to run.
    image: Option<MemLog>,
    records: Records,
    /// The volume from before a wipe.
    unmounted: Option<(MemLog, Arc<dyn Backend>, Records)>,
}

/// What the server stores beside the log.
#[derive(Clone, Copy, Default)]
struct Records {
    identity: Identity,
    has_lost_data: bool,
}

impl Members {
    pub(super) fn new(scenario: &Scenario, is_verbose: bool) -> Result<Self, Violation> {
        let cluster = TestCluster::stopped(scenario.voters, scenario.configure);
        let hosts =
            cluster.membership.members().map(|member| Host { id: member.id, ..Host::default() }).collect();
        let (_, base) = bootstrap_batch(&cluster.membership);
        let audit = Audit::new(base.index);
        let has_identities = scenario.has_identities();
        let mut members =
            Self { queue: VecDeque::new(), cluster, hosts, audit, puts: 0, has_identities, is_verbose };
        for member in 0..scenario.voters {
            let (log, backend) = members.initial_files();
            members.start(member, log, backend)?;
        }
        Ok(members)
    }

    /// Returns whether an event still has a recipient. A message outlasts a crash, but a write does not.
    pub(super) fn is_open(&self, channel: Channel) -> bool {
        self.is_running(channel.recipient())
            && !matches!(channel, Channel::Disk { member, boot } if boot != self.hosts[member].boot)
    }

    pub(super) fn deliver(&mut self, event: Event) -> Result<(), Violation> {
        if let Channel::Disk { member, .. } = event.channel {
            self.sync(member);
        }
        self.input(event.channel.recipient(), event.input)
    }

    /// Makes a member's oldest write durable, without telling the member.
    pub(super) fn sync(&mut self, member: usize) {
        self.cluster.member(self.hosts[member].id).log.sync();
    }

    pub(super) fn perform(&mut self, action: Action) -> Result<(), Violation> {
        match action {
            Action::Put(member) => {
                self.puts += 1;
                let key = Bytes::from(self.puts.to_string());
                self.request(member, Request::Put(PutRequest { key, ..PutRequest::default() }))
            }
            Action::Read(member) => self.request(member, Request::Range(all_keys())),
            Action::AddVoter(member) => {
                let peer_urls = vec!["http://127.0.0.1:9999".to_owned()];
                self.request(member, Request::MemberAdd { peer_urls, is_learner: false, unix_seconds: 1 })
            }
            Action::Split(side) => {
                self.split(side);
                Ok(())
            }
            Action::Retry(member) => self.advance(member, RETRY_TIME),
            Action::Tick(member) => self.advance(member, HEARTBEAT),
            Action::TimeOut(member) => self.time_out(member),
            Action::Crash(member) => self.restart(member, |_| {}),
            Action::LoseEntry(member) => self.restart(member, lose_last_entry),
            Action::CorruptEntry(member) => {
                self.restart(member, |log| log.corrupt(log.recovered().last().index))
            }
            Action::CopyDisk(member) => {
                let host = &mut self.hosts[member];
                host.image = Some(self.cluster.member(host.id).log.durable.clone());
                Ok(())
            }
            Action::RollBack(member) => {
                let image = self.hosts[member].image.clone().expect("the script has copied the disk");
                let (_, backend) = self.initial_files();
                self.start(member, image, backend)
            }
            Action::Wipe(member) => {
                let host = &mut self.hosts[member];
                let driver = self.cluster.members.remove(&host.id).expect("the member runs");
                host.unmounted =
                    Some((driver.log.durable, driver.backend, std::mem::take(&mut host.records)));
                let (log, backend) = self.initial_files();
                self.start(member, log, backend)
            }
            Action::MountAgain(member) => {
                let host = &mut self.hosts[member];
                let (log, backend, records) = host.unmounted.take().expect("the script has wiped the member");
                host.records = records;
                self.start(member, log, backend)
            }
        }
    }

    /// Advances one member's clock. However far the clock jumps, Raft gets one tick.
    pub(super) fn advance(&mut self, member: usize, time: Duration) -> Result<(), Violation> {
        self.hosts[member].clock = self.hosts[member].clock + time;
        self.input(member, Input::Wakeup)
    }

    /// Returns whether each request has a response, and all members have applied the whole log of their leader.
    pub(super) fn is_settled(&self) -> bool {
        let nodes = || self.cluster.members.values().map(|driver| &driver.node);
        let Some(leader) = nodes().find(|node| node.progress().role == Role::Leader) else { return false };
        let end = (leader.progress().term, leader.summary().last);
        !self.audit.awaits_response()
            && nodes()
                .all(|node| !node.is_repairing() && (node.progress().term, node.progress().applied) == end)
            && nodes().all(|node| !node.duties().serve.has(Limit::Repair))
    }

    /// Checks that each member of a settled cluster has exactly the committed puts.
    pub(super) fn check_states(&mut self) -> Result<(), Violation> {
        self.audit.demand_all_puts();
        let read = Request::Range(RangeRequest { serializable: true, ..all_keys() });
        (0..self.hosts.len()).try_for_each(|member| self.request(member, read.clone()))
    }

    fn is_running(&self, member: usize) -> bool {
        self.cluster.members.contains_key(&self.hosts[member].id)
    }

    fn is_cut(&self, from: MemberId, to: MemberId) -> bool {
        self.cluster.faults.cut.contains(&(from, to))
    }

    fn split(&mut self, side: &[usize]) {
        let cut = &mut self.cluster.faults.cut;
        cut.clear();
        for outside in (0..self.hosts.len()).filter(|member| !side.contains(member)) {
            for inside in side {
                let (one, other) = (self.hosts[*inside].id, self.hosts[outside].id);
                cut.extend([(one, other), (other, one)]);
            }
        }
    }

    /// Runs one member's clock until that member campaigns or steps down, or for the longest election timeout.
    fn time_out(&mut self, member: usize) -> Result<(), Violation> {
        let id = self.hosts[member].id;
        // A follower that trusts its leader ignores a campaign, so the timeout alone would change nothing.
        for peer in 0..self.hosts.len() {
            let peer_id = self.hosts[peer].id;
            if peer != member && self.is_running(peer) && !self.is_cut(id, peer_id) {
                let leader = self.cluster.member(peer_id).node.status().leader;
                if ![MemberId::NONE, id, peer_id].contains(&leader) {
                    self.input(peer, Input::PeerLost { peer: leader })?;
                }
            }
        }
        let role =
            |members: &Self| members.cluster.members.get(&id).map(|driver| driver.node.progress().role);
        let before = role(self);
        for _ in 0..2 * ELECTION_TICKS {
            if role(self) == before {
                self.advance(member, HEARTBEAT)?;
            }
        }
        Ok(())
    }

    fn initial_files(&self) -> (MemLog, Arc<dyn Backend>) {
        let backend = Arc::new(MemBackend::new());
        (bootstrap(&self.cluster.membership, &*backend).into(), backend)
    }

    fn restart(&mut self, member: usize, damage: fn(&mut MemLog)) -> Result<(), Violation> {
        let id = self.hosts[member].id;
        let Some(mut driver) = self.cluster.members.remove(&id) else { return Ok(()) };
        damage(&mut driver.log.durable);
        self.start(member, driver.log.durable, driver.backend)?;
        for peer in 0..self.hosts.len() {
            if peer != member && !self.is_cut(id, self.hosts[peer].id) {
                self.input(peer, Input::PeerConnected { peer: id })?;
            }
        }
        Ok(())
    }

    fn start(&mut self, member: usize, log: MemLog, backend: Arc<dyn Backend>) -> Result<(), Violation> {
        self.hosts[member].boot += 1;
        let id = self.enter(member);
        self.audit.record_start(id, &log);
        let records = self.hosts[member].records;
        let started = self.cluster.try_start_with(id, log.recovered(), Disk::new(log), backend, |config| {
            config.identity = records.identity;
            config.has_lost_data = records.has_lost_data;
        });
        if let Err(fatal) = started {
            return Rule::UnexpectedStop.fail(format!("member {member} does not start: {fatal}"));
        }
        self.collect(member)?;
        // The driver has already reported the writes of the start as durable.
        while !self.cluster.member(id).log.unsynced.is_empty() {
            self.sync(member);
        }
        self.cluster.stall(id, Task::Append);
        for other in (0..self.hosts.len()).filter(|other| *other != member) {
            self.introduce(id, other)?;
            self.introduce(self.hosts[other].id, member)?;
        }
        Ok(())
    }

    fn introduce(&mut self, peer: MemberId, to: usize) -> Result<(), Violation> {
        if !self.has_identities {
            return Ok(());
        }
        self.input(to, Input::PeerIntroduced { peer })
    }

    fn request(&mut self, member: usize, request: Request) -> Result<(), Violation> {
        if !self.is_running(member) {
            return Ok(());
        }
        let id = self.enter(member);
        let number = self.cluster.submit(id, request.clone());
        self.audit.record_request(number, id, &request);
        self.collect(member)
    }

    fn input(&mut self, member: usize, input: Input) -> Result<(), Violation> {
        if !self.is_running(member) {
            return Ok(());
        }
        let id = self.enter(member);
        self.cluster.input(id, input);
        self.collect(member)
    }

    /// Prepares the cluster for an input of one member, and returns that member's ID.
    fn enter(&mut self, member: usize) -> MemberId {
        let host = &self.hosts[member];
        self.cluster.now = host.clock;
        self.cluster.faults.allow_fatal_errors = host.image.is_some();
        host.id
    }

    /// Checks and queues the outputs that an input of `active` has caused.
    fn collect(&mut self, active: usize) -> Result<(), Violation> {
        // A snapshot arrives at once, so its recipient may have outputs too.
        for (member, host) in self.hosts.iter().enumerate() {
            let Some(driver) = self.cluster.members.get_mut(&host.id) else { continue };
            if member != active && driver.log.submitted.is_empty() {
                continue;
            }
            let progress = driver.node.progress();
            for write in driver.log.submitted.drain(..) {
                if let Write::Append(append) = &write {
                    self.audit.check_append(host.id, &progress, append)?;
                }
                driver.log.unsynced.push_back(write);
            }
            self.audit.check_progress(host.id, &progress)?;
            let channel = Channel::Disk { member, boot: host.boot };
            self.queue.extend(driver.delayed.drain(..).map(|input| Event { channel, input }));
        }
        let number = |id| self.hosts.iter().position(|host| host.id == id);
        while let Some((sender, recipient, message)) = self.cluster.messages.pop_front() {
            if let Some((from, to)) = number(sender).zip(number(recipient))
                && !self.is_cut(sender, recipient)
                // These messages decide no vote and no commit, and would multiply the schedules.
                && !is_report(&message)
            {
                let input = Input::Peer { from: sender, message };
                self.queue.push_back(Event { channel: Channel::Link { from, to }, input });
            }
        }
        if self.is_verbose {
            self.print_outputs();
        }
        self.store_records();
        // The responses come last, because they are compared with the commits of the same input.
        while let Some((id, result)) = self.cluster.replies.pop_first() {
            self.audit.check_response(id, result)?;
        }
        Ok(())
    }

    fn store_records(&mut self) {
        for (id, event) in self.cluster.events.drain(..).filter(|_| self.has_identities) {
            let host = self.hosts.iter_mut().find(|host| host.id == id).expect("each member has a host");
            match event {
                NodeEvent::Identified(identity) => host.records.identity = identity,
                NodeEvent::Withdrawn(_) => host.records.has_lost_data = true,
                NodeEvent::Returned => host.records.has_lost_data = false,
                _ => {}
            }
        }
    }

    fn print_outputs(&self) {
        for (id, event) in &self.cluster.events {
            println!("        {id:x}: {event:x?}");
        }
        for (id, result) in &self.cluster.replies {
            let revision = result.as_ref().map(|response| response.header.revision);
            println!("        request {id} ends with revision {revision:?}");
        }
    }
}

/// Leaves a log as [`cairn_core::node::open_log`] rebuilds it after the loss of its last entry.
fn lose_last_entry(log: &mut MemLog) {
    let lost = log.entries.pop().expect("the script has written an entry");
    log.promised = Some(lost.position());
    log.hard_state.commit = log.hard_state.commit.min(lost.index - 1);
    log.hard_state.term = log.hard_state.term.next();
    log.hard_state.vote = MemberId::NONE;
}
