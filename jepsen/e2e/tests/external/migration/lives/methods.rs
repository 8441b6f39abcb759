//! The three migration methods.
//!
//! Each ends with the same check: every member is compared with etcd, one member is replaced, and every
//! member is compared again.

use std::path::Path;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::comparison::State;
use cairn_e2e::ctl::{Tool, output};
use cairn_e2e::servers::Side;
use cairn_harness::programs;

use super::cluster::Cluster;
use super::{Journal, pick, state};
use crate::migration::site::{ROOT, WHOLE_CLUSTER};

pub(super) struct Methods<'a> {
    pub(super) directory: &'a Path,
    pub(super) rng: Rng,
    pub(super) journal: &'a Journal,
}

impl Methods<'_> {
    pub(super) fn restore(&mut self, snapshot: &[u8], expected: &State) {
        let mut cluster = self.new_cluster("restore");
        cluster.restore(&Tool::Cairnctl.binary(), snapshot, &[]);
        cluster.start_all();
        self.check(&mut cluster, None, expected);
    }

    pub(super) fn migrate(&mut self, source: &Cluster, expected: &State) {
        let mut cluster = self.new_cluster("live");
        cluster.start_all();
        let [from, to] = [source, &cluster]
            .map(|side| side.nodes[pick(&mut self.rng, &side.serving())].member.client_url());
        output(
            programs::command(Tool::Cairnctl.binary())
                .args(["migrate", "--switch", "--from", &from, "--to", &to, "--user", ROOT])
                .args(["--dial-timeout=30s", "--command-timeout=30s"]),
        );
        self.check(&mut cluster, None, expected);
    }

    /// Starts Cairn on the directories of a stopped etcd. The member `deposed` is made leader, because its
    /// log is the most irregular.
    pub(super) fn take_over(&mut self, cluster: &mut Cluster, deposed: Option<u64>, expected: &State) {
        cluster.binary = Side::Cairn.binary();
        cluster.flags.push(WHOLE_CLUSTER.to_owned());
        cluster.start_all();
        let leader = cluster.select(|node| Some(node.id) == deposed).pop();
        self.check(cluster, leader, expected);
    }

    fn new_cluster(&mut self, name: &str) -> Cluster {
        Cluster::new(
            Side::Cairn.binary(),
            &self.directory.join(name),
            pick(&mut self.rng, &[1, 1, 3]),
            Vec::new(),
        )
    }

    fn check(&mut self, cluster: &mut Cluster, leader: Option<usize>, expected: &State) {
        for index in cluster.serving() {
            compare(cluster, index, expected);
        }
        if self.rng.chance(1, 3) {
            self.journal.record("Cairn: kill of all members", "");
            cluster.kill_all();
            cluster.start_all();
        }
        cluster.move_leader(leader.unwrap_or(pick(&mut self.rng, &cluster.serving())));
        self.replace_member(cluster);
        let mut hashes = Vec::new();
        for index in cluster.serving() {
            // Only the leader serves lease requests from its own state.
            cluster.move_leader(index);
            hashes.push(compare(cluster, index, expected));
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "the members' hashes differ: {hashes:?}");
        cluster.client().must(pb::PutRequest { key: "moved".into(), ..Default::default() });
        for node in &cluster.nodes {
            let found = node.client().must(pb::RangeRequest { key: "moved".into(), ..Default::default() });
            assert_eq!(
                found.kvs[0].create_revision,
                expected.revision + 1,
                "the next revision at {}",
                node.member.name
            );
        }
    }

    /// Replaces one member. Afterwards all members run and vote, including a learner inherited from etcd.
    fn replace_member(&mut self, cluster: &mut Cluster) {
        let old = pick(&mut self.rng, &cluster.serving());
        if let Some(learner) = cluster.select(|node| node.is_learner).pop() {
            self.journal.record("Cairn: promotion of etcd's learner", &cluster.nodes[learner].member.name);
            cluster.promote(learner);
        }
        let new = cluster.add(true);
        let names = format!("{} by {}", cluster.nodes[old].member.name, cluster.nodes[new].member.name);
        self.journal.record("Cairn: replacement of a member", names);
        cluster.promote(new);
        cluster.remove(old);
    }
}

/// Compares one member with the expected state, and returns its hash.
fn compare(cluster: &Cluster, index: usize, expected: &State) -> i64 {
    let state = state::read(cluster.nodes[index].client());
    State::compare(("expected", expected), (&cluster.nodes[index].member.name, &state)).unwrap();
    cluster.assert_members(index);
    state.hash
}
