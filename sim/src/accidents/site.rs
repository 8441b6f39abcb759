//! The cluster of a run: its supervisor, its network and its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{PutRequest, Request, ResponseBody};
use cairn_core::identity::DirectoryId;
use cairn_core::node::{Config, Damage, Input, NodeEvent, Output, Status, force_new_cluster};
use cairn_core::rng::Rng;
use cairn_core::start::{Evidence, Peers, Plan, Record, Refusal, Refused, decide};
use cairn_core::testing::{Driver, Log as _, TestCluster};
use cairn_core::time::Time;
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::Metadata;

use super::audit::Audit;
use super::host::{Host, SharedLog, Volume};
use crate::random::pick;

const STEP: Duration = Duration::from_millis(50);
const DELAY_MAX_MS: u64 = 200;
/// No message outlives the process of its sender by a restart, as on a real connection.
const DOWNTIME_MIN: Duration = Duration::from_millis(3 * DELAY_MAX_MS);
/// The time in which a cluster without faults must have settled.
const HEALING_TIME: Duration = Duration::from_secs(12);

pub(super) struct Site {
    pub(super) rng: Rng,
    pub(super) cluster: TestCluster<SharedLog>,
    pub(super) hosts: Vec<Host>,
    pub(super) audit: Audit,
    /// All members run a release without identities.
    pub(super) has_older_releases: bool,
    /// The copies that run at other addresses. Their messages arrive, but all responses go to the originals.
    clones: BTreeMap<usize, (Volume, Option<Driver<SharedLog>>)>,
    delayed: Vec<(Time, (MemberId, MemberId, Bytes))>,
    /// The host, the key and the term of each put in progress.
    puts: BTreeMap<u64, (usize, Bytes, Term)>,
    keys: u64,
    boots: u64,
    catchup_entries: u64,
    has_faults: bool,
    verbose: bool,
}

impl Site {
    pub(super) fn new(mut rng: Rng, verbose: bool) -> Self {
        let mut cluster = TestCluster::stopped(pick(&mut rng, &[1, 3, 3, 3, 5]), |_| {});
        cluster.faults.allow_fatal_errors = true;
        Self {
            hosts: cluster.membership.members().map(|member| Host::new(member.id)).collect(),
            catchup_entries: pick(&mut rng, &[2, 10, 1000]),
            rng,
            cluster,
            audit: Audit::default(),
            has_older_releases: false,
            clones: BTreeMap::new(),
            delayed: Vec::new(),
            puts: BTreeMap::new(),
            keys: 0,
            boots: 0,
            has_faults: false,
            verbose,
        }
    }

    /// Starts the founders. A single founder then grows to three members, and keeps an image from the time before.
    pub(super) fn create(&mut self) -> Result<(), String> {
        if self.hosts.len() > 1 {
            return Ok(());
        }
        for port in [1, 2] {
            self.run_for(Duration::from_secs(4))?;
            if port == 1 {
                self.copy_volumes();
            }
            let peer_urls = vec![format!("http://127.0.0.1:{port}")];
            let request = Request::MemberAdd { peer_urls, is_learner: false, unix_seconds: 1 };
            let id = self.cluster.submit(self.hosts[0].id, request);
            self.run_for(Duration::from_secs(1))?;
            match self.cluster.take_reply(id) {
                Some(Ok(ResponseBody::MemberAdd { member, .. })) => self.hosts.push(Host::new(member.id)),
                reply => return Err(format!("a member cannot be added: {reply:?}")),
            }
        }
        self.run_for(Duration::from_secs(2))
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.cluster.now.since(Time(0))
    }

    pub(super) fn note(&self, text: impl Display) {
        if self.verbose {
            println!("{:8.3} {text}", self.elapsed().as_secs_f64());
        }
    }

    /// Returns whether a host's flags describe a new cluster.
    pub(super) fn may_found(&self, host: usize) -> bool {
        self.cluster.membership.member(self.hosts[host].id).is_some()
    }

    /// Returns between one host and all of them.
    pub(super) fn draw_hosts(&mut self) -> BTreeSet<usize> {
        let count = self.hosts.len() as u64;
        (0..=self.rng.below(count + 1)).map(|_| self.rng.below(count) as usize).collect()
    }

    /// Replaces most images, so that a rollback may restore volumes of different ages.
    pub(super) fn copy_volumes(&mut self) {
        for host in &mut self.hosts {
            if host.image.is_none() || self.rng.chance(1, 2) {
                host.image = host.volume.as_ref().map(Volume::copy);
            }
        }
    }

    pub(super) fn crash(&mut self, host: usize) {
        self.cluster.members.remove(&self.hosts[host].id);
        self.hosts[host].start_at = self.hosts[host].start_at.max(self.cluster.now + DOWNTIME_MIN);
    }

    pub(super) fn hold_down(&mut self, host: usize) {
        self.crash(host);
        self.hosts[host].start_at = self.hosts[host].start_at + Duration::from_millis(self.rng.below(12_000));
    }

    /// Lets a member that is held down start soon.
    pub(super) fn release(&mut self, host: usize) {
        self.hosts[host].start_at = self.hosts[host].start_at.min(self.cluster.now + DOWNTIME_MIN);
    }

    pub(super) fn has_clone(&self, host: usize) -> bool {
        self.clones.contains_key(&host)
    }

    pub(super) fn start_clone(&mut self, host: usize) {
        if let Some(volume) = self.hosts[host].volume.as_ref().map(Volume::copy) {
            let driver = self.start_node(host, &volume, false).ok();
            self.clones.insert(host, (volume, driver));
        }
    }

    pub(super) fn take_clone(&mut self, host: usize) -> Option<Volume> {
        self.clones.remove(&host).map(|(volume, _)| volume)
    }

    /// Runs for some seconds, with a crash or a partition.
    pub(super) fn run_with_faults(&mut self) -> Result<(), String> {
        self.has_faults = true;
        let count = self.hosts.len() as u64;
        let [one, other] = [(); 2].map(|()| self.rng.below(count) as usize);
        let link = (self.hosts[one].id, self.hosts[other].id);
        self.cluster.faults.isolated.clear();
        self.cluster.faults.cut.clear();
        match self.rng.below(6) {
            0 => self.cluster.faults.isolated = [link.0].into(),
            1 => self.cluster.faults.cut = [link, (link.1, link.0)].into(),
            2 | 3 => self.draw_hosts().into_iter().for_each(|host| self.crash(host)),
            4 => self.hold_down(one),
            // The operator takes a refusal for a nuisance, and empties the directory.
            _ if self.hosts[one].record.is_some() => {
                self.crash(one);
                self.hosts[one].replace_volume(None);
            }
            _ => {}
        }
        let duration = Duration::from_millis(500 + self.rng.below(5000));
        self.run_for(duration)
    }

    /// Ends all faults, and lets the members settle.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.note("the faults end");
        self.has_faults = false;
        self.clones.clear();
        self.cluster.faults.isolated.clear();
        self.cluster.faults.cut.clear();
        (0..self.hosts.len()).for_each(|host| self.release(host));
        self.run_for(HEALING_TIME)
    }

    pub(super) fn check_identities(&self) -> Result<(), String> {
        let identities: Vec<_> = self.statuses().into_iter().map(|(_, status)| status.identity).collect();
        let histories: BTreeSet<_> = identities.iter().map(|identity| identity.history).collect();
        let directories: BTreeSet<_> = identities.iter().filter_map(|identity| identity.directory).collect();
        if histories.len() != 1 || histories.contains(&None) || directories.len() != self.hosts.len() {
            return Err(format!("the members have the identities {identities:x?}"));
        }
        Ok(())
    }

    pub(super) fn check_end(&mut self) -> Result<(), String> {
        let mut audit = std::mem::take(&mut self.audit);
        let members = self.statuses();
        let checked = audit.check_reports(&members);
        // A forced member has left the cluster, and a rollback may have split the intact members.
        let is_intact = |(host, status): &&(&Host, Status)| {
            !host.is_harmed
                && !host.has_lost_database
                && !host.was_forced
                && status.removed_members.is_empty()
        };
        let intact: Vec<_> = members.iter().filter(is_intact).collect();
        let must_serve = intact.len() > self.hosts.len() / 2 && !audit.has_rollbacks;
        let serves = intact.iter().all(|(_, status)| status.published && !status.leader.is_none());
        let waits =
            members.iter().any(|(host, status)| host.record.is_some() && status.foreign_peers.is_empty());
        self.audit = audit;
        if must_serve && waits {
            return Err("a member does not return to a quorum of intact members".to_owned());
        }
        if must_serve && !serves {
            return Err("a quorum of intact members does not serve".to_owned());
        }
        checked
    }

    /// Returns the members that have run for several election timeouts.
    pub(super) fn statuses(&self) -> Vec<(&Host, Status)> {
        let settled =
            self.hosts.iter().filter(|host| self.cluster.now.since(host.start_at) >= HEALING_TIME / 2);
        settled.filter_map(|host| Some((host, self.cluster.members.get(&host.id)?.node.status()))).collect()
    }

    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), String> {
        let end = self.cluster.now + duration;
        while self.cluster.now < end {
            self.cluster.now = self.cluster.now + STEP;
            self.supervise()?;
            self.put();
            for id in self.cluster.ids() {
                self.cluster.input(id, Input::Wakeup);
            }
            self.run_clones();
            self.deliver();
            self.handle_events()?;
            self.handle_replies();
            self.check_absences()?;
            if self.rng.chance(1, 8) || self.cluster.now >= end {
                self.hosts.iter_mut().try_for_each(|host| self.audit.check_volume(host))?;
            }
        }
        Ok(())
    }

    /// A member that is known to have lost data follows no leader before its return.
    fn check_absences(&self) -> Result<(), String> {
        for host in self.hosts.iter().filter(|host| host.record.is_some()) {
            if self.cluster.members.get(&host.id).is_some_and(|member| member.node.summary().has_leader) {
                return Err(format!("{:x} takes part in Raft before its return", host.id));
            }
        }
        Ok(())
    }

    /// Starts each member that is due, as the server does.
    fn supervise(&mut self) -> Result<(), String> {
        for host in 0..self.hosts.len() {
            if self.cluster.members.contains_key(&self.hosts[host].id)
                || self.hosts[host].start_at > self.cluster.now
            {
                continue;
            }
            let is_forced = std::mem::take(&mut self.hosts[host].is_forced);
            let Host { id, record, .. } = self.hosts[host];
            let mut evidence = Evidence { record, is_forced, ..Evidence::of(self.hosts[host].files()) };
            if decide(&evidence) == Ok(Plan::AskPeers) {
                evidence.peers = self.ask_peers(host);
            }
            let decision = decide(&evidence);
            self.note(format_args!("{id:x} starts: {decision:?}"));
            match decision {
                Ok(plan) => self.start(host, plan)?,
                // A new member may start before a peer is reachable.
                Err(Refusal::NoPeer) => self.crash(host),
                Err(refusal) => {
                    self.audit.check_refusal(&self.hosts[host], refusal)?;
                    if record.is_some() && !matches!(evidence.peers, Peers::KnowRun(_)) {
                        self.audit.reached.insert("refusal without a witness");
                    }
                    self.refuse(host, refusal);
                }
            }
        }
        Ok(())
    }

    /// Returns what the member lists of the reachable peers say. The flags of a single founder name no peer.
    fn ask_peers(&mut self, host: usize) -> Peers {
        let ids = self.ids(host);
        let isolated = &self.cluster.faults.isolated;
        let is_reachable = |id| !isolated.contains(id) && !isolated.contains(&ids.member_id);
        let peers = self.cluster.members.iter().filter(|(id, _)| is_reachable(*id));
        let lists: Vec<_> = peers.map(|(_, peer)| peer.node.status().members).collect();
        let own: Vec<_> = lists.iter().flatten().filter(|member| member.id == ids.member_id).collect();
        let has_run = own.iter().any(|member| !member.client_urls.is_empty());
        match self.may_found(host) {
            _ if has_run && self.hosts[host].is_existing => Peers::Miss(ids),
            _ if self.hosts[host].is_existing => Peers::Silent,
            // A request may time out.
            true if has_run && self.cluster.membership.members().len() > 1 && self.rng.chance(1, 2) => {
                Peers::KnowRun(ids)
            }
            true if self.cluster.membership.members().len() == 1 => Peers::Alone,
            true => Peers::NoObjection,
            false if has_run => Peers::Miss(ids),
            false if own.is_empty() => Peers::Silent,
            false => Peers::Await(ids),
        }
    }

    fn start(&mut self, host: usize, plan: Plan) -> Result<(), String> {
        let ids = self.ids(host);
        let has_lost_data = matches!(plan, Plan::Return | Plan::CreateAndReturn | Plan::JoinAndReturn);
        if self.hosts[host].record.is_some() && plan != Plan::Force && !has_lost_data {
            return Err(format!(
                "{:x} starts although it was refused, and the operator has done nothing",
                ids.member_id
            ));
        }
        let mut volume = match plan {
            Plan::Create | Plan::CreateAndReturn => Volume::create(&self.cluster.membership),
            Plan::Join | Plan::JoinAndReturn => Volume::join(),
            _ => self.hosts[host].volume.take().expect("every other plan has a log"),
        };
        if plan == Plan::Force {
            let mut log = volume.log.0.borrow().recovered();
            // A member that has never joined cannot be forced.
            let Ok(append) = force_new_cluster(ids, self.rng.next_u64(), &mut log, volume.backend.clone())
            else {
                self.hosts[host].volume = Some(volume);
                self.crash(host);
                return Ok(());
            };
            volume.log.append(&append)?;
            volume.is_founder = false;
            self.hosts[host].is_harmed = false;
            self.hosts[host].was_forced = true;
            self.audit.reached.insert("forced start");
        }
        let is_new_loss = has_lost_data && plan != Plan::Return;
        if is_new_loss {
            volume.identity.directory = Some(DirectoryId(self.rng.next_u64()));
        }
        let driver = self.start_node(host, &volume, has_lost_data)?;
        self.hosts[host].volume = Some(volume);
        if is_new_loss {
            self.store_refusal(host, Refusal::Wiped, Some(Index::MAX));
        } else if !has_lost_data {
            self.hosts[host].record = None;
        }
        self.hosts[host].start_at = self.cluster.now;
        self.cluster.members.insert(ids.member_id, driver);
        for peer in (0..self.hosts.len()).filter(|peer| *peer != host) {
            self.announce(host, peer);
            self.announce(peer, host);
        }
        Ok(())
    }

    fn start_node(
        &mut self,
        host: usize,
        volume: &Volume,
        has_lost_data: bool,
    ) -> Result<Driver<SharedLog>, String> {
        let ids = self.ids(host);
        self.boots += 1;
        let lost = Damage::Lost {
            members: self.cluster.membership.members().cloned().collect(),
            removed: BTreeSet::new(),
        };
        let config = Config {
            name: format!("m{host}"),
            client_urls: vec![format!("http://client-{host}")],
            snapshot_count: self.catchup_entries,
            catchup_entries: self.catchup_entries,
            flush_age_max: Duration::from_millis(400),
            strict_reconfig: false,
            has_identities: !self.has_older_releases,
            identity: volume.identity,
            has_lost_data,
            founder_wait: volume.is_founder.then_some(Duration::from_secs(1)),
            damage: volume.is_lost.then_some(lost),
            ..Config::new(ids.member_id, ids.cluster_id, self.boots, self.rng.next_u64())
        };
        let recovered = volume.log.0.borrow().recovered();
        Ok(Driver::start(config, recovered, volume.log.clone(), volume.backend.clone(), self.cluster.now)?)
    }

    fn announce(&mut self, from: usize, to: usize) {
        let [peer, receiver] = [from, to].map(|host| self.hosts[host].id);
        if [peer, receiver].iter().all(|id| self.cluster.members.contains_key(id)) && !self.has_older_releases
        {
            self.cluster.input(receiver, Input::PeerIntroduced { peer });
        }
    }

    fn ids(&self, host: usize) -> Metadata {
        Metadata { cluster_id: self.cluster.membership.id(), member_id: self.hosts[host].id }
    }

    fn refuse(&mut self, host: usize, refusal: Refusal) {
        if refusal.stored_name().is_some() && self.hosts[host].record.is_none() {
            self.store_refusal(host, refusal, None);
        }
        self.crash(host);
    }

    fn store_refusal(&mut self, host: usize, refusal: Refusal, lacked: Option<Index>) {
        let log = self.hosts[host].volume.as_ref().map(|volume| volume.identity.directory);
        self.hosts[host].record = Some(Record { refusal, ids: Some(self.ids(host)), log, lacked });
    }

    fn handle_events(&mut self) -> Result<(), String> {
        for (id, event) in std::mem::take(&mut self.cluster.events) {
            self.note(format_args!("{id:x} {event:?}"));
            let host = self.hosts.iter().position(|host| host.id == id).expect("each member has a host");
            self.audit.check_event(&self.hosts[host], &event)?;
            let volume = self.hosts[host].volume.as_mut().expect("a process has a volume");
            match event {
                NodeEvent::Identified(identity) => volume.identity = identity,
                NodeEvent::MemberAdded { .. } => volume.is_founder = false,
                NodeEvent::SnapshotInstalled { .. } => volume.is_lost = false,
                NodeEvent::Withdrawn(Refused { refusal, lacked, .. }) => {
                    self.store_refusal(host, refusal, lacked)
                }
                NodeEvent::BecameLeader { .. } if self.cluster.membership.members().len() > 1 => {
                    self.audit.check_leader(&self.hosts, host)?;
                }
                NodeEvent::Returned => {
                    self.audit.check_return(&self.hosts, host)?;
                    self.hosts[host].record = None;
                }
                NodeEvent::Refused(refused) => self.refuse(host, refused.refusal),
                _ => {}
            }
        }
        // A refusal has delayed the next start, so any other exit has left a time in the past.
        let has_exited = |host: &&Host| {
            host.volume.is_some()
                && host.start_at <= self.cluster.now
                && !self.cluster.members.contains_key(&host.id)
        };
        self.hosts
            .iter()
            .find(has_exited)
            .map_or(Ok(()), |host| Err(format!("{:x} exits without a refusal", host.id)))
    }

    /// Sends a put to any member that has opened its client ports.
    fn put(&mut self) {
        let host = self.rng.below(self.hosts.len() as u64) as usize;
        let Some(member) = self.cluster.members.get(&self.hosts[host].id) else { return };
        let rate = if self.has_faults { 3 } else { 20 };
        if self.rng.chance(1, rate) && member.node.status().published {
            self.keys += 1;
            let key = Bytes::from(self.keys.to_string());
            let term = member.node.progress().term;
            let put = PutRequest { key: key.clone(), ..PutRequest::default() };
            let request = self.cluster.submit(self.hosts[host].id, Request::Put(put));
            self.puts.insert(request, (host, key, term));
        }
    }

    fn handle_replies(&mut self) {
        let replies = &mut self.cluster.replies;
        for (request, (host, key, term)) in
            self.puts.extract_if(.., |request, _| replies.contains_key(request)).collect::<Vec<_>>()
        {
            if let Some(Ok(response)) = replies.remove(&request) {
                // After a change of the leader, the log of a deposed leader may have the put in another place.
                let revision = (response.header.raft_term == term).then_some(response.header.revision);
                self.audit.record_write(&mut self.hosts, host, key, revision);
            }
        }
    }

    fn run_clones(&mut self) {
        for (host, (_, clone)) in &mut self.clones {
            let Some(driver) = clone else { continue };
            driver.node.handle(self.cluster.now, Input::Wakeup);
            while let Some(output) = driver.poll(self.cluster.now) {
                if let Output::Send { to, message } = output {
                    self.cluster.messages.push_back((self.hosts[*host].id, to, message));
                }
            }
        }
    }

    /// Delivers the messages that are due. Under faults, some are lost, and some arrive late or twice.
    fn deliver(&mut self) {
        let now = self.cluster.now;
        for (_, message) in self.delayed.extract_if(.., |(due, _)| *due <= now).collect::<Vec<_>>() {
            self.cluster.messages.push_front(message);
            self.cluster.deliver_next();
        }
        while let Some(message) = self.cluster.messages.front().cloned() {
            if self.has_faults && self.rng.chance(1, 10) {
                self.delayed.push((now + Duration::from_millis(self.rng.below(DELAY_MAX_MS)), message));
            }
            if self.has_faults && self.rng.chance(1, 10) {
                self.cluster.messages.pop_front();
            } else {
                self.cluster.deliver_next();
            }
        }
    }
}
