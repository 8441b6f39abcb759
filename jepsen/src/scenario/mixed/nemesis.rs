//! The fault phase. Each round starts up to three overlapping faults, heals them and waits until every member
//! serves again. Members are replaced meanwhile, independently of the rounds.

use std::time::{Duration, Instant};

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::client::member_id;
use cairn_harness::figures::{Figures, ms, percentile};
use cairn_harness::{Error, Result, TIMEOUT};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::replacement::Replacement;
use super::schedule::Schedule;
use super::transition::Transition;
use crate::report;
use crate::testbed::Testbed;
use crate::workload::{self, Workloads};

/// The pause between two observations of the members, and the time that a member has to respond to one.
const INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a replacement's step.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two replacements.
const REPLACEMENT_PAUSE: Duration = Duration::from_secs(30);
/// A membership change needs peers that have been connected for five seconds, which the rounds may never
/// allow. A replacement of this age delays the next round.
const REPLACEMENT_AGE_MAX: Duration = Duration::from_secs(40);
/// How long a transition may take beyond its duration to cover every combination.
const COVERAGE_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Nemesis<'a> {
    testbed: &'a mut Testbed,
    workloads: &'a Workloads,
    schedule: Schedule,
    /// The peer URL of the last known leader.
    leader: Option<String>,
    replacement: Option<Replacement>,
    next_replacement: Instant,
    replaced: u64,
    /// How long the cluster took to recover from each round.
    recoveries: Vec<Duration>,
    transition: Option<Transition>,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(
        testbed: &'a mut Testbed,
        workloads: &'a Workloads,
        seed: u64,
        transition: Option<Transition>,
    ) -> Self {
        let (mut schedule, next_replacement) = (Schedule::new(seed), Instant::now());
        if transition.is_some() {
            schedule.keep_kills_and_partitions();
        }
        Self {
            testbed,
            workloads,
            schedule,
            leader: None,
            replacement: None,
            next_replacement,
            replaced: 0,
            recoveries: Vec::new(),
            transition,
        }
    }

    /// Injects faults for `duration`, and leaves a healthy cluster.
    pub(super) async fn run(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        let left = || end.saturating_duration_since(Instant::now());
        while !left().is_zero() {
            if let Some(transition) = &mut self.transition {
                transition.cairn_leads = self.schedule.rng.chance(1, 2);
            }
            let calm = self.schedule.duration(1_500, 4_000);
            self.wait(calm).await?;
            if self.replacement.is_none() && Instant::now() >= self.next_replacement {
                self.begin_replacement()?;
            }
            for _ in 0..=self.schedule.rng.below(3) {
                let fault = self.schedule.fault(self.size(), self.leader_index());
                self.testbed.inject(&fault)?;
                let hold = self.schedule.duration(200, 6_000);
                self.wait(hold.min(left())).await?;
            }
            self.testbed.heal()?;
            self.recover().await?;
            if self.replacement.as_ref().is_some_and(|replacement| replacement.age() > REPLACEMENT_AGE_MAX) {
                self.finish_replacement().await?;
            }
        }
        self.finish_replacement().await?;
        report::holds("every member recovers", self.recoveries.len() as u64, "rounds of faults");
        self.cover_transition(end + COVERAGE_TIMEOUT).await
    }

    fn begin_replacement(&mut self) -> Result<()> {
        let Some(transition) = &self.transition else {
            let old = self.schedule.target(self.size(), self.leader_index());
            self.replacement = Some(Replacement::new(self.testbed, old, self.schedule.rng.chance(1, 2))?);
            return Ok(());
        };
        let (candidates, to_cairn) = transition.next_replacement(&self.testbed.cluster().members);
        let replacement =
            Replacement::new(self.testbed, candidates[self.schedule.index(candidates.len())], true)?;
        if to_cairn {
            transition.convert(self.testbed.member(replacement.new_index(self.testbed)));
        }
        self.replacement = Some(replacement);
        Ok(())
    }

    /// Moves the leadership and replaces members, without faults, until a short run too has covered every combination.
    async fn cover_transition(&mut self, deadline: Instant) -> Result<()> {
        while let Some(transition) = &mut self.transition {
            let cluster = self.testbed.cluster();
            transition.check(cluster.directory())?;
            if transition.is_covered(cluster.directory()) {
                report::holds(
                    "each program leads the other and sends it a snapshot",
                    self.replaced,
                    "replacements",
                );
                break;
            } else if Instant::now() >= deadline {
                return Err(Error::new("the run has not covered every combination of etcd and Cairn"));
            } else if transition.has_seen_both_leaders(&cluster.members) {
                self.begin_replacement()?;
                self.finish_replacement().await?;
            } else {
                transition.cairn_leads = !transition.cairn_leads;
                self.wait(4 * INTERVAL).await?;
            }
        }
        Ok(())
    }

    /// In a transition, moves the leadership to the program whose turn it is. A joining member should get its snapshot from
    /// the other program. `statuses` has the responding members by their index.
    async fn steer_leadership(&mut self, statuses: &[(usize, pb::StatusResponse)]) {
        let leader = self.leader_index().filter(|leader| statuses.iter().any(|(index, _)| index == leader));
        let (Some(transition), Some(leader)) = (&mut self.transition, leader) else { return };
        let members = &self.testbed.cluster().members;
        statuses.iter().for_each(|(index, status)| {
            transition.record_member(member_id(&status.header), &members[*index])
        });
        let cairn_leads = match &self.replacement {
            Some(replacement) => !transition.is_cairn(&members[replacement.new_index(self.testbed)]),
            None => {
                transition.record_leader(members, leader);
                transition.cairn_leads
            }
        };
        let is_wanted = |index: usize| transition.is_cairn(&members[index]) == cairn_leads;
        if let Some((_, target)) =
            statuses.iter().find(|(index, status)| is_wanted(*index) && !status.is_learner)
            && !is_wanted(leader)
        {
            let client = self.testbed.endpoints().swap_remove(leader).client;
            let _ = timeout(2 * INTERVAL, client.move_leader(member_id(&target.header))).await;
        }
    }

    /// Returns the members of etcd in a transition.
    pub(super) fn etcd_members(&self) -> Vec<u64> {
        self.transition.as_ref().map(Transition::etcd_members).unwrap_or_default()
    }

    pub(super) fn figures(&mut self) -> Figures {
        let mut figures = Figures::default();
        figures.add("faults", self.schedule.summary());
        figures.add("members replaced", self.replaced);
        let [median, longest] = [50, 100].map(|percent| ms(percentile(&mut self.recoveries, percent)));
        figures.add("recovery of all members: median, longest", format!("{median}, {longest}"));
        self.transition
            .iter()
            .for_each(|it| it.add_figures(self.testbed.cluster().directory(), &mut figures));
        figures
    }

    async fn wait(&mut self, duration: Duration) -> Result<()> {
        let begin = Instant::now();
        while begin.elapsed() < duration {
            self.tick().await?;
        }
        Ok(())
    }

    /// Waits until every member has served a linearizable read.
    async fn recover(&mut self) -> Result<()> {
        let begin = Instant::now();
        let urls: Vec<String> =
            self.testbed.cluster().members.iter().map(|member| member.peer_url()).collect();
        for (url, endpoint) in urls.iter().zip(self.testbed.endpoints()) {
            while self.index_of(url).is_some() && !self.is_excused(url) {
                match timeout(2 * INTERVAL, endpoint.client.read(workload::PREFIX)).await {
                    Ok(cairn_harness::client::Outcome::Ok(_)) => break,
                    last if begin.elapsed() > TIMEOUT => {
                        return Err(Error::new(format!(
                            "{url} has not recovered {TIMEOUT:?} after the faults: {last:?}"
                        )));
                    }
                    _ => self.tick().await?,
                }
            }
        }
        self.recoveries.push(begin.elapsed());
        Ok(())
    }

    async fn finish_replacement(&mut self) -> Result<()> {
        let begin = Instant::now();
        while let Some(replacement) = &self.replacement {
            if begin.elapsed() > TIMEOUT {
                return Err(Error::new(format!(
                    "a replacement is incomplete {TIMEOUT:?} after the faults: {replacement:?}"
                )));
            }
            self.tick().await?;
        }
        Ok(())
    }

    /// Checks that no member has crashed, records the leader and advances the replacement.
    async fn tick(&mut self) -> Result<()> {
        sleep(INTERVAL).await;
        for index in 0..self.size() {
            let url = self.testbed.member(index).peer_url();
            if self.testbed.has_exited(index) && !self.is_excused(&url) {
                let member = self.testbed.member(index);
                let status = member.process().exit_status();
                return Err(Error::new(format!("{} has exited on its own: {status:?}", member.name)));
            }
        }
        let responsive = self.observe().await;
        let Some(replacement) = self.replacement.as_mut().filter(|_| !responsive.is_empty()) else {
            return Ok(());
        };
        let contact = self.testbed.endpoints().swap_remove(responsive[self.schedule.index(responsive.len())]);
        if timeout(STEP_TIMEOUT, replacement.advance(self.testbed, &contact.client))
            .await
            .unwrap_or(Ok(false))?
        {
            (self.replacement, self.next_replacement) = (None, Instant::now() + REPLACEMENT_PAUSE);
            self.replaced += 1;
        }
        // Clients also use a member that is joining or leaving, as long as it has a process.
        let started = self.testbed.cluster().members.iter().zip(self.testbed.endpoints());
        self.workloads.set_endpoints(
            started.filter_map(|(member, endpoint)| member.pid().and(Some(endpoint))).collect(),
        );
        Ok(())
    }

    /// Records the leader with the highest term, and returns the indexes of the members that respond.
    async fn observe(&mut self) -> Vec<usize> {
        let mut requests = JoinSet::new();
        for (index, endpoint) in self.testbed.endpoints().into_iter().enumerate() {
            requests.spawn(async move {
                Some((index, timeout(INTERVAL, endpoint.client.status()).await.ok()?.ok()?))
            });
        }
        let statuses: Vec<_> = requests.join_all().await.into_iter().flatten().collect();
        let leaders = statuses.iter().filter(|(_, status)| status.leader == member_id(&status.header));
        if let Some((index, status)) = leaders.max_by_key(|(_, status)| status.raft_term) {
            let member = self.testbed.member(*index);
            report::leader(&member.client_url(), &member.name, status.raft_term);
            self.leader = Some(member.peer_url());
        }
        self.steer_leadership(&statuses).await;
        statuses.into_iter().map(|(index, _)| index).collect()
    }

    fn size(&self) -> usize {
        self.testbed.cluster().members.len()
    }

    fn index_of(&self, peer_url: &str) -> Option<usize> {
        self.testbed.cluster().members.iter().position(|member| member.peer_url() == peer_url)
    }

    fn leader_index(&self) -> Option<usize> {
        self.index_of(self.leader.as_ref()?)
    }

    fn is_excused(&self, peer_url: &str) -> bool {
        self.replacement.as_ref().is_some_and(|replacement| replacement.excuses(peer_url))
    }
}
