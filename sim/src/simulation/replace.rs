//! The replacement of a member, interrupted after a step and started again with the same arguments. At no moment may
//! the cluster have fewer running voters than a quorum.

use cairn_core::api::{PutRequest, Request};
use cairn_core::cluster::replace::{Step, next_step};
use cairn_core::node::Status;
use cairn_core::types::MemberId;

use crate::options::limits::Limits;
use crate::options::{MS, Options, SECOND};
use crate::simulation::Cluster;
use crate::world::runtime::Runtime;

/// How long the whole may take.
const END: u64 = 120 * SECOND;

/// Replaces a member of three; the operator ends after `steps` steps, in the middle of the last one, and another
/// begins. Returns how many steps all took together.
///
/// # Errors
/// What went wrong.
pub fn replace(seed: u64, steps: u64, old_is_down: bool) -> Result<u64, String> {
    let options = Options {
        members: 3,
        membership: true,
        clients: 0,
        v2_clients: 0,
        watchers: 0,
        damage: false,
        rare_states: false,
        upgrade: false,
        quota_bytes: None,
        learners_max: 1,
        fault_interval: u64::MAX / 4,
        limits: Limits::usual(),
        ..Options::draw(seed, 0)
    };
    Runtime::run(seed, |runtime| Operator::new(Cluster::new(options, runtime), old_is_down).run(steps))
}

struct Operator {
    cluster: Cluster,
    old: MemberId,
    old_is_down: bool,
    urls: Vec<String>,
}

impl Operator {
    fn new(mut cluster: Cluster, old_is_down: bool) -> Self {
        // No other operator and no client is active.
        cluster.chaotic = false;
        let old = *cluster.members.keys().next().expect("there are three");
        Self { cluster, old, old_is_down, urls: vec!["http://10.2.0.1:2380".to_owned()] }
    }

    fn run(mut self, steps: u64) -> Result<u64, String> {
        self.wait(10 * SECOND)?;
        if self.old_is_down {
            if let Some(old) = self.cluster.members.get_mut(&self.old) {
                old.removed = true;
            }
            self.cluster.crash(self.old);
            self.wait(5 * SECOND)?;
        }
        let (mut taken, mut refused) = (0, false);
        while self.cluster.now < END {
            let Some(newest) = self.newest() else { return Err("nobody runs".to_owned()) };
            let request = match next_step(&newest.members, self.old, &self.urls, refused) {
                Step::Done => return self.finish(taken),
                Step::Add => Request::MemberAdd {
                    peer_urls: self.urls.clone(),
                    is_learner: true,
                    unix_seconds: 1 + taken,
                },
                Step::Promote(id) => Request::MemberPromote { id },
                Step::Remove => Request::MemberRemove { id: self.old },
            };
            let added = matches!(request, Request::MemberAdd { .. });
            let asked = self.cluster.running().into_iter().find(|id| *id != self.old).ok_or("nobody runs")?;
            self.cluster.ask(asked, request, None);
            taken += 1;
            if taken == steps {
                // The next operator comes at once, and has not seen an answer.
                refused = false;
                self.wait(MS)?;
                continue;
            }
            self.wait(3 * SECOND)?;
            let listed = |status: &Status| status.members.iter().any(|member| member.peer_urls == self.urls);
            refused = added && self.old_is_down && !self.newest().is_some_and(|newest| listed(&newest));
        }
        Err(format!("it is not done after {taken} steps"))
    }

    /// The state of a member that stays, as far as the cluster has come.
    fn newest(&self) -> Option<Status> {
        let others = self.cluster.statuses().into_values().filter(|status| status.member_id != self.old);
        others.max_by_key(|status| status.applied)
    }

    /// Lets the cluster run, and looks at its quorum all the time.
    fn wait(&mut self, time: u64) -> Result<(), String> {
        let end = self.cluster.now + time;
        while self.cluster.now < end {
            self.cluster.run_to((self.cluster.now + 20 * MS).min(end));
            if let Some(violation) = &self.cluster.violation {
                return Err(violation.clone());
            }
            let Some(newest) = self.newest() else { continue };
            let voters: Vec<MemberId> =
                newest.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
            let running = self.cluster.running();
            let alive = voters.iter().filter(|id| running.contains(id)).count();
            if alive <= voters.len() / 2 {
                return Err(format!("{alive} of {} voters run: the quorum is lost", voters.len()));
            }
        }
        Ok(())
    }

    /// The cluster has its size again, and takes writes.
    fn finish(mut self, taken: u64) -> Result<u64, String> {
        let before = self.newest().ok_or("nobody runs")?;
        let voters = before.members.iter().filter(|member| !member.is_learner).count();
        if voters != 3 {
            return Err(format!("{voters} voters are left"));
        }
        let asked = self.cluster.running().into_iter().find(|id| *id != self.old).ok_or("nobody runs")?;
        let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
        self.cluster.ask(asked, Request::Put(put), None);
        self.wait(5 * SECOND)?;
        match self.cluster.model.revision {
            revision if revision > 1 => Ok(taken),
            _ => Err("the cluster takes no write".to_owned()),
        }
    }
}
