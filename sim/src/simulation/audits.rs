//! Stacks random lasting faults and operators' requests, and demands what the [judge](crate::judge) promises after each.
//!
//! The phase starts from a recovered cluster. The links lose no message at random, so the faults alone decide the outcome.

use cairn_checkers::{Violation, lease};
use cairn_core::api::{AlarmAction, AlarmKind, AlarmRequest, DeleteRangeRequest, Request};
use cairn_core::error::Error;
use cairn_core::node::Shortage;
use cairn_core::rng::Rng;
use cairn_core::types::{Index, MemberId};

use super::{Simulation, liveness};
use crate::cluster::DiskSpeed;
use crate::coverage::Point;
use crate::judge::{AbandonedLeases, Effect, Excuse, GRACE, HOSTS, Situation, Standing, service_bound};
use crate::nemesis::links;
use crate::operator::add_request;
use crate::random::pick;
use crate::rule::Rule;
use crate::time::{MS, SECOND};

const STEPS: u64 = 10;
const POLL_INTERVAL: u64 = 100 * MS;
/// Within this many election timeouts after a write, a leader knows which members keep up.
const EVIDENCE_TIMEOUTS: u64 = 3;
/// Lease IDs start here, above those of the workloads and the other phases.
const LEASE_BASE: i64 = 5_000_000;

struct Audit<'a> {
    sim: &'a mut Simulation,
    rng: Rng,
    /// The member on each host.
    voters: Vec<MemberId>,
    situation: Situation,
    leases: AbandonedLeases,
    /// The ID of the fault that cuts links.
    partition: u64,
    membership: Index,
}

pub(super) fn run(sim: &mut Simulation) -> Result<(), Violation> {
    let Some((_, voters)) = liveness::settle(sim)?.filter(|(_, voters)| voters.len() <= HOSTS) else {
        return Ok(());
    };
    sim.checks.space.begin_audits();
    let mut situation = Situation::default();
    situation.standings[..voters.len()].fill(Standing::Voter);
    let (rng, partition) = (Rng::derive(sim.world.seed, &[0xa0d1]), sim.world.next_id());
    let (leases, membership) = (AbandonedLeases::default(), sim.checks.membership_index);
    let mut audit = Audit { sim, rng, voters, situation, leases, partition, membership };
    for _ in 0..STEPS {
        if audit.has_same_members() {
            audit.step()?;
            audit.demand_promise()?;
        }
    }
    if !audit.has_same_members() {
        audit.sim.world.coverage.excuse(Excuse::OtherVoters);
    } else if audit.sim.world.options.limits.strict_reconfig {
        audit.change_membership()?;
    }
    audit.situation.effects.clear();
    audit.apply_effects();
    Ok(())
}

impl Audit<'_> {
    /// The promises are about the first voters, and the operator may still be replacing one.
    fn has_same_members(&self) -> bool {
        self.sim.checks.membership_index == self.membership
    }

    fn step(&mut self) -> Result<(), Violation> {
        let host = self.rng.below(self.voters.len() as u64) as usize;
        let (member, now) = (self.voters[host], self.sim.world.now);
        // The faults end soon after they have ended the promise.
        let kind = if self.situation.promise().is_none() { 0 } else { self.rng.below(10) };
        let effects = &mut self.situation.effects;
        match kind {
            0 if effects.is_empty() => {}
            0 => {
                let (healed, _) = pick(&mut self.rng, effects);
                effects.retain(|(host, _)| *host != healed);
            }
            1 => effects.push((host, Effect::Down)),
            2 => effects.push((host, Effect::Paused)),
            3 => effects.push((host, Effect::StuckDisk)),
            4 => effects.push((host, Effect::FullDisk)),
            5 => effects.extend((0..HOSTS).map(|to| (host, Effect::CutTo(to)))),
            6 => self.crash(member),
            7 => {
                self.voters.clone().into_iter().for_each(|id| self.crash(id));
                self.leases.begin_outage(now);
                // No message in flight reaches a new process.
                self.sim.run_for(3 * POLL_INTERVAL)?;
                self.leases.end_outage(self.sim.world.now);
            }
            8 => {
                let leader = self.sim.cluster.members.leader().unwrap_or(member);
                self.sim.send_as_operator(leader, Request::MoveLeader { target: member });
            }
            _ => {
                let (action, alarm) = (AlarmAction::Activate, Some(AlarmKind::NoSpace));
                self.sim.send_as_operator(
                    member,
                    Request::Alarm(AlarmRequest { action, member_id: member, alarm }),
                );
            }
        }
        self.apply_effects();
        Ok(())
    }

    fn crash(&mut self, id: MemberId) {
        if self.sim.cluster.members.process(id).is_some() {
            self.sim.cluster.crash(&mut self.sim.world, id);
            self.sim.cluster.members.entry(id).and_modify(|member| member.is_held_down = true);
            self.leases.disturb();
            self.leases.record_exit();
        }
    }

    fn is_isolated(&self, host: usize) -> bool {
        self.situation.has(host, Effect::CutTo(host))
    }

    /// Brings all processes, disks and links in line with the situation.
    fn apply_effects(&mut self) {
        self.sim.world.log(|| format!("AUDIT {:?} of {:x?}", self.situation.effects, self.voters));
        self.sim.cluster.network.heal(&mut self.sim.world, self.partition);
        for (host, id) in self.voters.clone().into_iter().enumerate() {
            if self.situation.has(host, Effect::Down) {
                self.crash(id);
            }
            if self.is_isolated(host) {
                links::isolate(&mut self.sim.cluster, id, self.partition);
            }
            let Simulation { world, cluster, checks, .. } = self.sim;
            let has = |effect| self.situation.has(host, effect);
            cluster.members.entry(id).and_modify(|member| member.is_held_down = has(Effect::Down));
            cluster.start(world, &checks.model, id);
            if has(Effect::Paused) {
                cluster.pause(id)
            } else {
                cluster.resume(world, id)
            }
            cluster.report_shortage(
                world,
                id,
                if has(Effect::FullDisk) { Shortage::Reserve } else { Shortage::None },
            );
            if has(Effect::StuckDisk) {
                cluster.slowdowns.slow_disk(id, DiskSpeed::StuckUntil(world.now + 3600 * SECOND));
            } else if cluster.slowdowns.has_slow_disk(id) {
                cluster.slowdowns.restore(id);
                world.queue.expedite(world.now + MS, |event| event.disk_owner() == Some(id));
            }
        }
        self.sim.cluster.redial(&mut self.sim.world);
    }

    /// Lets time pass, and checks the leases that end.
    fn pass(&mut self, duration: u64) -> Result<(), Violation> {
        for _ in 0..duration.div_ceil(POLL_INTERVAL) {
            self.sim.run_for(POLL_INTERVAL)?;
            for id in
                Vec::from_iter(self.leases.ids().filter(|id| !self.sim.checks.model.leases.contains_key(id)))
            {
                self.leases
                    .check_end(id, self.sim.world.now)
                    .map_err(|what| Violation::new(lease::RULE, what, &[]))?;
            }
        }
        Ok(())
    }

    fn demand(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Simulation) -> bool,
    ) -> Result<(), Violation> {
        let deadline = self.sim.world.now + service_bound(self.sim.world.options.election_timeout());
        while !holds(self.sim) && self.has_same_members() {
            if self.sim.world.now > deadline {
                return Rule::Availability.fail(format!("no {what} with {:?}", self.situation.effects));
            }
            self.pass(POLL_INTERVAL)?;
        }
        Ok(())
    }

    /// Demands a write at one of the hosts. A deletion goes through the log, and needs no space.
    fn demand_write(&mut self, hosts: &[usize]) -> Result<(), Violation> {
        let delete = Request::DeleteRange(DeleteRangeRequest { key: "absent".into(), ..Default::default() });
        let members = Vec::from_iter(hosts.iter().map(|host| self.voters[*host]));
        let (mut attempts, mut next_attempt) = (Vec::new(), 0);
        self.demand(&format!("write at {members:x?}"), |sim| {
            if attempts.iter().any(|number| matches!(sim.requests.take_operator_reply(*number), Some(Ok(_))))
            {
                return true;
            }
            if sim.world.now >= next_attempt {
                next_attempt = sim.world.now + SECOND;
                attempts.extend(members.iter().map(|id| sim.send_as_operator(*id, delete.clone())));
            }
            false
        })
    }

    fn sound_hosts(&self) -> Vec<usize> {
        (0..self.voters.len())
            .filter(|host| self.situation.is_sound(*host) && !self.is_isolated(*host))
            .collect()
    }

    fn demand_promise(&mut self) -> Result<(), Violation> {
        let hold = POLL_INTERVAL + self.rng.below(3 * self.sim.world.options.election_timeout());
        let Some(promise) = self.situation.promise() else {
            self.sim.world.coverage.excuse(Excuse::NoQuorum);
            return self.pass(hold);
        };
        self.sim.world.coverage.hit(Point::Audited);
        let sound = self.sound_hosts();
        self.demand_write(&sound)?;
        promise.hosts.iter().try_for_each(|host| self.demand_write(&[*host]))?;
        if self.situation.lacks_space() {
            self.demand_lasting_alarm()?;
        } else if promise.has_space {
            self.demand("end of NOSPACE", |sim| !sim.checks.model.has_disk_alarm())?;
        }
        let (id, start) = (LEASE_BASE + self.sim.world.next_id() as i64, self.sim.world.now);
        let grant = Request::LeaseGrant { id, ttl: (GRACE / SECOND) as i64 };
        self.sim.send_as_operator(self.voters[pick(&mut self.rng, &sound)], grant);
        self.pass(hold)?;
        if self.sim.checks.model.leases.contains_key(&id) {
            self.leases.add(id, start, GRACE - GRACE / 1_000_000 * self.sim.world.options.drift);
        }
        Ok(())
    }

    /// Demands the alarm of full disks, which must then stay for longer than a leader waits before it disarms.
    fn demand_lasting_alarm(&mut self) -> Result<(), Violation> {
        let evidence_time = EVIDENCE_TIMEOUTS * self.sim.world.options.election_timeout();
        if self.sim.checks.model.has_disk_alarm() {
            // An earlier alarm may end before the leader notices the new fault.
            self.pass(evidence_time)?;
        }
        self.demand("NOSPACE", |sim| sim.checks.model.has_disk_alarm())?;
        for _ in 0..(evidence_time + 2 * SECOND) / POLL_INTERVAL {
            self.pass(POLL_INTERVAL)?;
            if !self.sim.checks.model.has_disk_alarm() && self.has_same_members() {
                return Rule::FullDisk.fail(format!("NOSPACE ends with {:?}", self.situation.effects));
            }
        }
        Ok(())
    }

    /// Requests a random change. If the cluster accepts that change, the promise of service must survive it.
    /// Without a fault of another member, the cluster must not count as unhealthy.
    fn change_membership(&mut self) -> Result<(), Violation> {
        let timeout = self.sim.world.options.election_timeout();
        self.pass(liveness::REPORT_LIFETIME + EVIDENCE_TIMEOUTS * timeout)?;
        if self.situation.promise().is_none() || !self.has_same_members() {
            return Ok(());
        }
        let (sound, mut after) = (self.sound_hosts(), self.situation.clone());
        let host = self.rng.below(HOSTS.min(self.voters.len() + 1) as u64) as usize;
        let (standing, request) = match self.voters.get(host) {
            Some(&id) => (Standing::Outside, Request::MemberRemove { id }),
            None => (Standing::Promoting, add_request(3, self.sim.world.next_id(), false)),
        };
        after.standings[host] = standing;
        let number = self.sim.send_as_operator(self.voters[pick(&mut self.rng, &sound)], request.clone());
        self.pass(timeout)?;
        let is_wrong = match self.sim.requests.take_operator_reply(number) {
            Some(Ok(_)) => after.promise().is_none(),
            Some(Err(Error::Unhealthy)) => {
                self.has_same_members() && after.effects.iter().all(|(other, _)| *other == host)
            }
            _ => false,
        };
        if is_wrong {
            Rule::Availability.fail(format!("{request:x?} has the wrong outcome with {:?}", after.effects))
        } else {
            Ok(())
        }
    }
}
