//! `member replace`, interrupted after each step and restarted with the same arguments. A quorum of voters
//! must be running at all times.

use cairn_core::api::PutRequest;
use cairn_core::cluster::replace::{Step, next_step};
use cairn_core::node::Status;

use super::*;
use crate::options::Limits;
use crate::rule::Rule;
use crate::time::{MS, SECOND};

const TIMEOUT: u64 = 120 * SECOND;

#[test]
fn a_replacement_completes_after_an_interruption_at_any_step() {
    for old_is_down in [false, true] {
        for seed in 0..5 {
            let steps = replace(seed, 3, None, old_is_down);
            assert!(steps >= 3, "a replacement adds, promotes and removes");
            for step in 1..=steps {
                replace(seed, 3, Some(step), old_is_down);
            }
        }
    }
}

#[test]
fn a_large_cluster_adds_the_replacement_while_the_old_member_is_down() {
    for members in [4, 5] {
        assert_eq!(replace(0, members, None, true), 3, "none of add, promote and remove is rejected");
    }
}

/// Replaces one of the members, and returns the number of steps. The command is killed during step
/// `interrupt_at`, and a second command takes over.
fn replace(seed: u64, members: usize, interrupt_at: Option<u64>, old_is_down: bool) -> u64 {
    let options = Options {
        members,
        membership_changes: true,
        clients: 0,
        v2_clients: 0,
        watchers: 0,
        damage: false,
        rare_states: false,
        backlogs: false,
        upgrade: false,
        transition: false,
        quota_bytes: None,
        learners_max: 1,
        fault_interval: u64::MAX / 4,
        limits: Limits::server_defaults(),
        ..Options::draw(seed, 0)
    };
    simulate(options, |sim| {
        // This also stops the clients and the random membership changes.
        sim.world.faults_enabled = false;
        let old = sim.cluster.members.ids()[0];
        Replacement { sim, old }.run(interrupt_at, old_is_down).map_err(|mut violation| {
            violation.what += &format!(" (old member down: {old_is_down}, interrupted at {interrupt_at:?})");
            violation
        })
    })
}

struct Replacement<'a> {
    sim: &'a mut Simulation,
    old: MemberId,
}

impl Replacement<'_> {
    fn run(mut self, interrupt_at: Option<u64>, old_is_down: bool) -> Result<u64, Violation> {
        self.wait(10 * SECOND)?;
        if old_is_down {
            self.sim.cluster.members.get_mut(&self.old).unwrap().removed = true;
            self.sim.cluster.crash(&mut self.sim.world, self.old);
            self.wait(5 * SECOND)?;
        }
        let urls = vec!["http://10.2.0.1:2380".to_owned()];
        let (mut steps, mut add_was_rejected) = (0, false);
        while self.sim.world.now < TIMEOUT {
            let request = match next_step(&self.status().members, self.old, &urls, add_was_rejected) {
                Step::Done => return self.check_replaced().map(|()| steps),
                Step::Add => {
                    Request::MemberAdd { peer_urls: urls.clone(), is_learner: true, unix_seconds: 1 + steps }
                }
                Step::Promote(id) => Request::MemberPromote { id },
                Step::Remove => Request::MemberRemove { id: self.old },
            };
            let is_add = matches!(request, Request::MemberAdd { .. });
            self.send(request);
            steps += 1;
            // After an interruption, the next command starts at once and has not seen the reply.
            let is_interrupted = interrupt_at == Some(steps);
            self.wait(if is_interrupted { MS } else { 3 * SECOND })?;
            // The learner's snapshot may draw a latency above that wait.
            if is_add && interrupt_at.is_none() {
                self.wait(self.sim.world.options.transfer.outlier_max)?;
            }
            let is_listed = self.status().members.iter().any(|member| member.peer_urls == urls);
            add_was_rejected = !is_interrupted && is_add && old_is_down && !is_listed;
        }
        Rule::Liveness.fail(format!("the replacement is not done after {steps} steps"))
    }

    /// Sends a request to a member that stays in the cluster.
    fn send(&mut self, request: Request) {
        let id = self.sim.cluster.members.running().into_iter().find(|id| *id != self.old);
        self.sim.send_as_operator(id.expect("a member is running"), request);
    }

    /// Returns the newest status of the members that stay in the cluster.
    fn status(&self) -> Status {
        let others =
            self.sim.cluster.members.statuses().into_values().filter(|status| status.member_id != self.old);
        others.max_by_key(|status| status.applied).expect("a member is running")
    }

    fn voters(&self) -> Vec<MemberId> {
        self.status().members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }

    /// Runs the cluster, and checks its quorum every 20 ms.
    fn wait(&mut self, duration: u64) -> Result<(), Violation> {
        let end = self.sim.world.now + duration;
        while self.sim.world.now < end {
            self.sim.run_until((self.sim.world.now + 20 * MS).min(end))?;
            let voters = self.voters();
            let running = voters.iter().filter(|id| self.sim.cluster.members.process(**id).is_some()).count();
            if running <= voters.len() / 2 {
                return Rule::Liveness.fail(format!("only {running} of {} voters are running", voters.len()));
            }
        }
        Ok(())
    }

    /// Checks that the cluster has its size again and accepts writes.
    fn check_replaced(&mut self) -> Result<(), Violation> {
        let voters = self.voters().len();
        if voters != self.sim.world.options.members {
            return Rule::Liveness.fail(format!("the cluster has {voters} voters"));
        }
        self.send(Request::Put(PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() }));
        self.wait(5 * SECOND)?;
        if self.sim.checks.model.revision > 1 {
            Ok(())
        } else {
            Rule::Liveness.fail("the cluster accepts no write")
        }
    }
}
