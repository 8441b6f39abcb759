//! Checks liveness during faults. While a [scenario](half_failures) runs, a client at each voter writes, and renews a
//! lease every third of its TTL. At the members that [must serve](availability::must_serve), each write must succeed
//! within a bound and the lease must survive.
//!
//! This phase starts from a recovered cluster, without random loss or latency outliers. With those, no member is healthy
//! for long enough.

use cairn_checkers::Violation;
use cairn_core::api::{DeleteRangeRequest, Request, V2Request};
use cairn_core::rng::Rng;
use cairn_core::types::{MemberId, Term};

use super::{Simulation, availability};
use crate::coverage::Point;
use crate::fault::Weights;
use crate::judge::Excuse;
use crate::nemesis::half_failures::{self, Stage};
use crate::rule::Rule;
use crate::time::{MS, SECOND};

/// How often the clients look for replies.
const STEP: u64 = 10 * MS;
/// How long a scenario waits until damaged members are replaced and earlier requests have timed out.
const SETTLE_TIMEOUT: u64 = 8 * SECOND;
/// A member ends a long poll of the v2 API after this time.
const LONG_POLL_TIMEOUT: u64 = 10 * SECOND;
/// A leader remembers a report of a full disk for this long, if its withdrawal is lost or overtakes it.
pub(super) const REPORT_LIFETIME: u64 = 3 * SECOND;
/// The TTL of the leases in election timeouts, before it is rounded up to seconds.
const TTL_TIMEOUTS: u64 = 5;
/// Lease IDs start here, above those that workloads and other scenarios choose.
const LEASE_BASE: i64 = 4_000_000;
/// The election timeouts in which a healed link must replace its relay: one of probation, and one for the reports.
const RETURN_TIMEOUTS: u64 = 2;

/// The client at one voter.
struct Client {
    member: MemberId,
    /// The boot of the member's process, and the number of snapshots that it has installed.
    process: (u64, u64),
    /// The current write, or the next.
    write: Write,
    lease: i64,
    /// The lease was granted, and the member has had to serve ever since.
    is_lease_promised: bool,
    next_renewal: u64,
}

/// A write with its retries. A client retries after an error or a restart, and after a snapshot, which hides whether
/// the write was applied. It does not retry a write that is merely slow.
#[derive(Default)]
struct Write {
    start: u64,
    /// The operation numbers of the pending attempts.
    attempts: Vec<u64>,
    snapshots: u64,
}

/// The promise of the current stage.
struct Promise {
    start: u64,
    members: Vec<MemberId>,
    /// The highest term at the start.
    term: Term,
    needs_election: bool,
}

/// Runs scenario `number` of the seed, if the cluster and its configuration promise availability.
pub(super) fn run(sim: &mut Simulation, number: u64) -> Result<(), Violation> {
    let Some((leader, voters)) = settle(sim)? else { return Ok(()) };
    let rng = &mut Rng::derive(sim.world.seed, &[0xa7a1, number]);
    let (scenario, stages) = half_failures::draw(rng, &voters, leader);
    let (timeout, membership) = (sim.world.options.election_timeout(), sim.checks.membership_index);
    let mut clients: Vec<Client> = voters.iter().map(|member| Client::start(sim, rng, *member)).collect();
    sim.run_for(timeout)?;
    for client in &mut clients {
        // A full quota rejects the grant.
        client.is_lease_promised = sim.checks.model.leases.contains_key(&client.lease);
        client.write.start = sim.world.now + rng.below(timeout / 2);
    }

    let fault = sim.world.next_id();
    let warm_up = Stage { changes: Vec::new(), timeouts: 1 };
    let mut is_checked = false;
    for Stage { changes, timeouts } in [warm_up].into_iter().chain(stages) {
        for &change in &changes {
            half_failures::apply(&mut sim.world, &mut sim.cluster, &sim.checks.model, fault, change);
        }
        sim.cluster.redial(&mut sim.world);
        let promise = Promise::new(sim, &voters);
        // The promise is about these voters, and the operator may still be replacing one.
        while sim.world.now < promise.start + timeouts * timeout && sim.checks.membership_index == membership
        {
            for client in &mut clients {
                client.write(sim, rng, &promise)?;
                client.renew(sim, &promise)?;
            }
            is_checked |= !changes.is_empty() && !promise.members.is_empty();
            sim.run_for(STEP)?;
            // A restarted process has its peers' addresses only after its first iteration.
            sim.cluster.redial(&mut sim.world);
        }
    }
    if sim.checks.membership_index != membership {
        sim.world.coverage.excuse(Excuse::OtherVoters);
    }
    if is_checked {
        sim.world.coverage.hit(scenario);
        sim.world.coverage.add(Point::AvailabilityChecked, u64::from(number == 0));
        let kept = clients.iter().filter(|client| client.is_lease_promised).count();
        sim.world.coverage.add(Point::LeaseKept, kept as u64);
    }

    half_failures::end(&mut sim.world, &mut sim.cluster, fault);
    sim.run_for(RETURN_TIMEOUTS * timeout)?;
    match sim.cluster.members.statuses().values().find(|status| !status.relays.is_empty()) {
        Some(status) => Rule::Availability.fail(format!(
            "{:x} uses the relays {:x?} after the links healed",
            status.member_id, status.relays
        )),
        None => Ok(()),
    }
}

/// Waits for [stable voters](stable_voters), if the configuration promises availability.
pub(super) fn settle(sim: &mut Simulation) -> Result<Option<(MemberId, Vec<MemberId>)>, Violation> {
    let options = &sim.world.options;
    if options.members < 3 || options.faults == Weights::none() || !availability::is_promised(options) {
        sim.world.coverage.excuse(Excuse::NoRelay);
        return Ok(None);
    }
    sim.run_for(REPORT_LIFETIME.saturating_sub(sim.world.now.saturating_sub(sim.world.faults_end)))?;
    let deadline = sim.world.now + SETTLE_TIMEOUT;
    while stable_voters(sim).is_none() && sim.world.now < deadline {
        sim.run_for(100 * MS)?;
    }
    // A long poll of the v2 API rightly outlasts that deadline. Nothing else gets more time.
    let polls_end = deadline + LONG_POLL_TIMEOUT;
    while stable_voters(sim).is_none()
        && stable_voters_beside(sim, is_long_poll).is_some()
        && sim.world.now < polls_end
    {
        sim.run_for(100 * MS)?;
    }
    let settled = stable_voters(sim);
    if settled.is_none() {
        excuse_unsettled(sim)?;
    }
    Ok(settled)
}

/// Only the operator's membership changes can keep a recovered cluster from having three settled voters.
pub(super) fn excuse_unsettled(sim: &mut Simulation) -> Result<(), Violation> {
    if sim.world.options.members < 3 {
        sim.world.coverage.excuse(Excuse::NoRelay);
    } else if sim.world.stats.membership_changes > 0 {
        sim.world.coverage.excuse(Excuse::OtherVoters);
    } else {
        return Rule::Liveness.fail("the members do not settle after the faults have ended");
    }
    Ok(())
}

/// Returns the leader and the voters, if there are at least three and all members run undamaged and can relay.
/// No earlier request may be pending, because it could fill a small limit of requests.
fn stable_voters(sim: &Simulation) -> Option<(MemberId, Vec<MemberId>)> {
    stable_voters_beside(sim, |_| false)
}

fn is_long_poll(request: &Request) -> bool {
    matches!(request, Request::V2(V2Request::Wait(_)))
}

/// Like [`stable_voters`], but the requests that `may_wait` accepts may be pending.
fn stable_voters_beside(
    sim: &Simulation,
    may_wait: fn(&Request) -> bool,
) -> Option<(MemberId, Vec<MemberId>)> {
    let members = &sim.cluster.members;
    let status = members.process(members.leader()?)?.node.status();
    let is_ready = |id| {
        members.process(id).is_some_and(|process| {
            sim.world.options.can_relay
                && !members[&id].is_etcd
                && process.calls.pending.values().all(|op| may_wait(&op.request))
                && process.calls.unchecked.is_empty()
        }) && members[&id].is_healthy()
    };
    let voters: Vec<MemberId> =
        status.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
    let is_stable = voters.len() >= 3 && status.members.iter().all(|member| is_ready(member.id));
    is_stable.then_some((status.member_id, voters))
}

fn highest_term(sim: &Simulation) -> Term {
    let processes = sim.cluster.members.current().filter_map(|member| member.process.as_ref());
    processes.map(|process| process.node.progress().term).max().unwrap_or(Term::ZERO)
}

fn ttl_seconds(sim: &Simulation) -> u64 {
    (TTL_TIMEOUTS * sim.world.options.election_timeout()).div_ceil(SECOND)
}

impl Promise {
    fn new(sim: &Simulation, voters: &[MemberId]) -> Self {
        let term = highest_term(sim);
        let members = availability::must_serve(&sim.cluster, voters);
        let needs_election = !availability::has_working_leader(&sim.cluster, voters, term);
        Self { start: sim.world.now, members, term, needs_election }
    }

    /// Returns the time by which a write must succeed. Only the start of a stage allows for an election.
    fn deadline(&self, sim: &Simulation, write: &Write) -> u64 {
        let (options, terms) = (&sim.world.options, highest_term(sim).0.saturating_sub(self.term.0));
        // An election begins when the leader steps down, some time before the term changes.
        let has_election = self.needs_election || terms > 0 || sim.cluster.members.leader().is_none();
        let election = if has_election { availability::election_bound(options, terms) } else { 0 };
        write.start.max(self.start + election) + availability::write_bound(options, write.snapshots)
    }
}

impl Client {
    fn start(sim: &mut Simulation, rng: &mut Rng, member: MemberId) -> Self {
        let (lease, ttl) = (LEASE_BASE + sim.world.next_id() as i64, ttl_seconds(sim));
        sim.send_as_operator(member, Request::LeaseGrant { id: lease, ttl: ttl as i64 });
        let next_renewal = sim.world.now + rng.below(ttl * SECOND / 3);
        let process = Self::process_of(sim, member);
        Self { member, process, write: Write::default(), lease, is_lease_promised: false, next_renewal }
    }

    fn process_of(sim: &Simulation, member: MemberId) -> (u64, u64) {
        let process = sim.cluster.members.process(member);
        process.map_or((0, 0), |process| (process.boot, process.observed.snapshots_installed))
    }

    fn write(&mut self, sim: &mut Simulation, rng: &mut Rng, promise: &Promise) -> Result<(), Violation> {
        let (now, is_promised) = (sim.world.now, promise.members.contains(&self.member));
        let before = std::mem::replace(&mut self.process, Self::process_of(sim, self.member));
        if now < self.write.start {
            return Ok(());
        }
        if self.process.0 != before.0 {
            self.write.attempts.clear();
        }
        let mut has_succeeded = false;
        self.write.attempts.retain(|number| {
            let reply = sim.requests.take_operator_reply(*number);
            has_succeeded |= matches!(reply, Some(Ok(_)));
            reply.is_none()
        });
        if has_succeeded {
            sim.world.coverage.add(Point::WriteInTime, u64::from(is_promised));
            self.write =
                Write { start: now + rng.below(sim.world.options.election_timeout()), ..Write::default() };
            return Ok(());
        }
        let has_snapshot = self.process.0 == before.0 && self.process.1 != before.1;
        self.write.snapshots += u64::from(has_snapshot);
        if is_promised && now > promise.deadline(sim, &self.write) {
            let (member, waited) = (self.member, (now - self.write.start.max(promise.start)) / MS);
            return Rule::Availability
                .fail(format!("a write at {member:x} has not succeeded for {waited} ms"));
        }
        if self.write.attempts.is_empty() || has_snapshot {
            // A deletion goes through the log, and needs no space.
            let delete = DeleteRangeRequest { key: "absent".into(), ..DeleteRangeRequest::default() };
            self.write.attempts.push(sim.send_as_operator(self.member, Request::DeleteRange(delete)));
        }
        Ok(())
    }

    fn renew(&mut self, sim: &mut Simulation, promise: &Promise) -> Result<(), Violation> {
        let (member, id) = (self.member, self.lease);
        self.is_lease_promised &= promise.members.contains(&member);
        if self.is_lease_promised && !sim.checks.model.leases.contains_key(&id) {
            return Rule::Availability
                .fail(format!("lease {id} has expired, although it is renewed at {member:x}"));
        }
        if self.is_lease_promised && sim.world.now >= self.next_renewal {
            self.next_renewal += ttl_seconds(sim) * SECOND / 3;
            sim.send_as_operator(member, Request::LeaseKeepAlive { id });
        }
        Ok(())
    }
}
