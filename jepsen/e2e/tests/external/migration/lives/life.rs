//! The random history of an etcd cluster before its migration. Neither Cairn's server nor its client runs
//! here.
//!
//! Invariant: between two steps a quorum is running, and at most one member lags.

use std::path::PathBuf;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::comparison::State;
use cairn_e2e::ctl::output;
use cairn_harness::{free_port, loopback_url, programs};
use pb::alarm_request::AlarmAction;

use super::client::retry;
use super::cluster::{Cluster, Node};
use super::requests::Requests;
use super::{Journal, pick, state};
use crate::migration::release::Release;

const MEMBERS_MAX: usize = 4;

pub(super) struct Life<'a> {
    pub(super) cluster: Cluster,
    /// The ID of the last leader that was left with uncommitted entries.
    pub(super) deposed: Option<u64>,
    release: &'a Release,
    directory: PathBuf,
    rng: Rng,
    journal: &'a Journal,
}

impl<'a> Life<'a> {
    pub(super) fn begin(
        release: &'a Release,
        directory: PathBuf,
        mut rng: Rng,
        journal: &'a Journal,
    ) -> Self {
        // These two flags determine how far the snapshot files and the database lag behind the log.
        let flags = vec![
            format!("--snapshot-count={}", pick(&mut rng, &[5, 15, 10_000])),
            format!("--backend-batch-interval={}", pick(&mut rng, &["100ms", "10s"])),
        ];
        let size = pick(&mut rng, &[1, 3]);
        journal.record(&release.version, format!("{size} members, {flags:?}"));
        let mut cluster = Cluster::new(release.server.clone(), &directory, size, flags);
        cluster.start_all();
        Self { cluster, deposed: None, release, directory, rng, journal }
    }

    pub(super) fn live(&mut self, steps: usize) {
        for _ in 0..steps {
            self.traffic();
            while !self.try_step() {}
        }
        if self.rng.chance(2, 3) {
            self.traffic();
        }
    }

    /// Returns the cluster's state, and checks that all running voters agree on it.
    pub(super) fn state(&mut self) -> State {
        // A no-op write settles the outcome of every entry whose request timed out.
        self.cluster.client().must(pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() });
        let state = state::read(self.cluster.client());
        self.cluster.assert_members(self.cluster.serving()[0]);
        for index in self.cluster.serving().into_iter().skip(1) {
            let node = &self.cluster.nodes[index];
            State::compare(("expected", &state), (&node.member.name, &state::read(node.client()))).unwrap();
        }
        state
    }

    pub(super) fn disarm(&self) {
        let client = self.cluster.client();
        for pb::AlarmMember { member_id, alarm } in client.must(pb::AlarmRequest::default()).alarms {
            client.must(pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm });
        }
    }

    /// Stops all members for the takeover, often with unequal logs. Returns the final state.
    pub(super) fn end(&mut self) -> State {
        let voter = pick(&mut self.rng, &self.cluster.serving());
        match self.rng.below(3) {
            0 if self.can_spare() => self.lag(voter),
            1 if self.can_spare() => self.depose(voter),
            _ => {}
        }
        let state = self.state();
        self.stop();
        // A takeover never modifies etcd's files, so hard links suffice as a backup.
        output(
            programs::command("cp")
                .arg("-al")
                .args([&self.directory, &self.directory.with_extension("stopped")]),
        );
        state
    }

    /// Follows the advice of a takeover that refused an entry: etcd restarts, changes a key and stops
    /// cleanly.
    pub(super) fn apply_log(&mut self) -> State {
        self.journal.record("end: restarted on the advice of a refused takeover", "");
        self.cluster.kill_all();
        std::fs::remove_dir_all(&self.directory).unwrap();
        std::fs::rename(self.directory.with_extension("stopped"), &self.directory).unwrap();
        self.cluster.binary = self.release.server.clone();
        self.cluster.flags.retain(|flag| flag != crate::migration::site::WHOLE_CLUSTER);
        self.cluster.start_all();
        // A learner's state cannot be read, so there would be no way to know when it has applied the change.
        for learner in self.cluster.select(|node| node.is_learner && node.has_started()) {
            self.cluster.promote(learner);
        }
        self.cluster.client().must(pb::PutRequest { key: "any".into(), ..Default::default() });
        let state = self.state();
        self.cluster.nodes.iter_mut().for_each(Node::terminate);
        state
    }

    fn stop(&mut self) {
        if self.rng.chance(1, 10) {
            self.journal.record("end: restored and never started", "");
            return self.restore(&[]);
        }
        if let Some(index) = self.lagging() {
            self.record("end: a member lags", index);
        }
        if self.rng.chance(1, 3) {
            self.journal.record("end: stopped", "");
            self.cluster.nodes.iter_mut().for_each(Node::terminate);
        } else {
            self.journal.record("end: killed", "");
            self.cluster.kill_all();
        }
    }

    /// Picks a random step and takes it. Returns false if the cluster's state does not allow that step.
    fn try_step(&mut self) -> bool {
        let (size, serving, lagging) = (self.cluster.nodes.len(), self.cluster.serving(), self.lagging());
        let learner = self.cluster.select(|node| node.is_learner).pop();
        let (voter, any) = (pick(&mut self.rng, &serving), self.rng.below(size as u64) as usize);
        let can_spare = self.can_spare();
        match (self.rng.below(36), learner, lagging) {
            (0..=2, ..) => self.requests().compact(),
            (3..=5, ..) => self.requests().switch_auth(),
            (6, ..) => self.requests().send("defragmentation", pb::DefragmentRequest {}),
            (7, ..) => self.expire_lease(),
            (8, ..) => self.write_under_alarm(voter),
            (9 | 10, ..) => self.refused_change(voter),
            (11..=13, None, _) if size < MEMBERS_MAX => self.add_learner(),
            (11..=13, Some(learner), _) => {
                self.record("member promote", learner);
                self.cluster.promote(learner);
            }
            (14..=16, Some(_), _) => {
                let request =
                    pb::MemberAddRequest { peer_ur_ls: vec![loopback_url(free_port())], is_learner: true };
                self.requests().send("member add as a second learner", request);
            }
            (17 | 18, _, None) if size < MEMBERS_MAX => {
                let added = self.cluster.add(false);
                self.record("member add as a voter", added);
                self.cluster.start(&[added]);
            }
            (19 | 20, ..) if !serving.contains(&any) || (serving.len() > 1 && lagging.is_none()) => {
                self.record("member remove", any);
                self.cluster.remove(any);
            }
            (21, _, None) => {
                self.record("member update", voter);
                self.cluster.update(voter);
            }
            (22 | 23, ..) => {
                self.record("kill of one member", voter);
                self.cluster.nodes[voter].kill();
                self.cluster.start(&[voter]);
            }
            (24, ..) => self.restart_all(),
            (25..=28, ..) if can_spare => self.lag(voter),
            (25..=28, _, Some(lagging)) => self.catch_up(lagging),
            (29..=32, ..) if can_spare => self.depose(voter),
            (33 | 34, ..) => {
                let bump = self.rng.chance(1, 2) && self.release.can_bump;
                self.journal.record(if bump { "restore with a bump" } else { "restore without a bump" }, "");
                self.restore(if bump { &["--bump-revision=1000000", "--mark-compacted"] } else { &[] });
                self.cluster.start_all();
            }
            (35, None, _) if size > 1 => self.force_new_cluster(voter),
            _ => return false,
        }
        true
    }

    fn traffic(&mut self) {
        let mut requests = self.requests();
        for _ in 0..requests.rng.below(14) {
            match requests.rng.below(8) {
                0 | 1 => requests.change_users(),
                kind => requests.write(kind != 2),
            }
        }
    }

    fn expire_lease(&mut self) {
        const ID: i64 = 99;
        let mut requests = self.requests();
        let put = requests.put(ID);
        requests.send("lease that expires", pb::LeaseGrantRequest { id: ID, ttl: 1 });
        requests.send("put with a lease", put);
        retry("the lease expires", || {
            let leases = requests.client.must(pb::LeaseLeasesRequest {}).leases;
            if leases.iter().any(|lease| lease.id == ID) { Err(format!("{leases:?}")) } else { Ok(()) }
        });
    }

    fn write_under_alarm(&mut self, index: usize) {
        let (action, alarm) = (AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
        let request = pb::AlarmRequest { action, alarm, member_id: self.cluster.nodes[index].id };
        self.requests().send("NOSPACE alarm", request);
        self.traffic();
        self.disarm();
    }

    fn refused_change(&mut self, voter: usize) {
        let node = &self.cluster.nodes[voter];
        let (id, peer_ur_ls) = (node.id, vec![node.member.peer_url()]);
        let other = self.cluster.nodes.iter().map(|node| node.id).find(|other| *other != id).unwrap_or(1);
        let requests = self.requests();
        match requests.rng.below(4) {
            0 => {
                requests.send("member add as a voter", pb::MemberAddRequest { peer_ur_ls, is_learner: false })
            }
            1 => requests.send("member update", pb::MemberUpdateRequest { id: other, peer_ur_ls }),
            2 => requests.send("member promote", pb::MemberPromoteRequest { id }),
            _ => requests.send("member remove", pb::MemberRemoveRequest { id: 1 }),
        }
    }

    fn add_learner(&mut self) {
        let added = self.cluster.add(true);
        self.record("member add as a learner", added);
        if self.rng.chance(2, 3) {
            self.cluster.start(&[added]);
        }
    }

    fn restart_all(&mut self) {
        self.journal.record("kill of all members", "");
        let running = self.cluster.select(Node::runs);
        self.cluster.kill_all();
        self.cluster.start(&running);
    }

    fn lag(&mut self, index: usize) {
        self.record("lagging member", index);
        self.cluster.nodes[index].kill();
        self.cluster.settle();
        self.traffic();
    }

    fn catch_up(&mut self, lagging: usize) {
        if self.rng.chance(2, 3) {
            // A restarted etcd has no entries from before its last snapshot, so it has to send its database.
            self.restart_all();
        }
        self.record("lagging member returns", lagging);
        self.cluster.start(&[lagging]);
    }

    /// Leaves a leader with entries that are never committed, while the other members elect a new leader.
    fn depose(&mut self, leader: usize) {
        self.record("lagging leader with uncommitted entries", leader);
        let puts = (0..60).map(|_| self.requests().put(0)).collect();
        self.cluster.move_leader(leader);
        let id = self.cluster.nodes[leader].id;
        let others = self.cluster.select(|node| node.runs() && node.id != id);
        // Log in now, because that is impossible once the quorum is lost.
        self.cluster.nodes[leader].client().must(pb::AuthUserListRequest {});
        others.iter().for_each(|other| self.cluster.nodes[*other].kill());
        self.cluster.nodes[leader].client().abandon(puts);
        self.cluster.nodes[leader].kill();
        self.cluster.start(&others);
        self.deposed = Some(id);
        self.traffic();
        if self.rng.chance(1, 2) {
            self.catch_up(leader);
        }
    }

    fn force_new_cluster(&mut self, survivor: usize) {
        self.record("forced new cluster", survivor);
        // etcd keeps the entries that its log marks as committed, and persists that mark only with the next
        // entry.
        self.cluster.nodes[survivor].client().must(pb::AuthUserListRequest {});
        self.cluster.nodes = vec![self.cluster.nodes.swap_remove(survivor)];
        self.cluster.nodes[0].terminate();
        self.cluster.flags.push("--force-new-cluster".to_owned());
        self.cluster.start_all();
        self.cluster.flags.pop();
    }

    /// Replaces the cluster with one that etcd's own tool restores from a snapshot. Does not start it.
    fn restore(&mut self, flags: &[&str]) {
        let snapshot = self.cluster.client().must(pb::SnapshotRequest {});
        let size = pick(&mut self.rng, &[1, 1, 3]);
        self.cluster =
            Cluster::new(self.release.server.clone(), &self.directory, size, self.cluster.flags.clone());
        self.cluster.restore(&self.release.restore_tool, &snapshot, flags);
    }

    fn can_spare(&self) -> bool {
        self.cluster.serving().len() >= 3 && self.lagging().is_none()
    }

    fn lagging(&self) -> Option<usize> {
        self.cluster.select(|node| node.has_started() && !node.runs()).pop()
    }

    fn requests(&mut self) -> Requests<'_> {
        let client = self.cluster.nodes[pick(&mut self.rng, &self.cluster.serving())].client();
        Requests { client, release: self.release, rng: &mut self.rng, journal: self.journal }
    }

    fn record(&self, kind: &str, index: usize) {
        self.journal.record(kind, &self.cluster.nodes[index].member.name);
    }
}
