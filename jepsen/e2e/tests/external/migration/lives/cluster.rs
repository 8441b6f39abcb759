//! An etcd or Cairn cluster whose members stop, start, join and leave.
//!
//! `nodes` is the expected member list. Each membership change is repeated until every running member shows
//! it, so a lost response does not make that list uncertain.
//!
//! Unlike the harness's cluster, this one does not own its directory. The files of a failed life must outlast it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{output, restore_command};
use cairn_harness::{Member, Ports, free_port, http, initial_cluster};
use serde_json::Value;

use super::client::{Client, Rpc, retry};

/// The strict check would delay each membership change by five seconds.
const FLAGS: [&str; 4] =
    ["--election-timeout=500", "--pre-vote=true", "--strict-reconfig-check=false", "--bcrypt-cost=4"];

pub(super) struct Node {
    pub(super) member: Member,
    /// The member ID, or 0 until the cluster has reported it.
    pub(super) id: u64,
    pub(super) is_learner: bool,
    /// Present while the member is meant to run.
    client: Option<Client>,
}

impl Node {
    fn new(binary: &Path, directory: &Path) -> Self {
        let ports = Ports::free();
        let member = Member::new(binary, directory, &format!("m{}", ports.client), ports);
        Self { member, id: 0, is_learner: false, client: None }
    }

    pub(super) fn runs(&self) -> bool {
        self.client.is_some()
    }

    pub(super) fn has_started(&self) -> bool {
        self.member.pid().is_some()
    }

    pub(super) fn client(&self) -> &Client {
        self.client.as_ref().expect("the member runs")
    }

    pub(super) fn kill(&mut self) {
        self.member.kill();
        self.client = None;
    }

    pub(super) fn terminate(&mut self) {
        if self.client.take().is_some() {
            self.member.terminate().unwrap();
        }
    }

    /// Returns this member's view of the membership. The peer port serves it without a quorum or a login,
    /// even on a learner.
    fn known_members(&self) -> Result<Vec<Value>, String> {
        let body =
            http::get(&format!("{}/members", self.member.peer_url())).map_err(|error| error.to_string())?;
        serde_json::from_str(&body).map_err(|_| format!("{} responds with {body:?}", self.member.name))
    }
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) binary: PathBuf,
    pub(super) flags: Vec<String>,
    directory: PathBuf,
}

impl Cluster {
    /// Configures a cluster without starting it.
    pub(super) fn new(binary: PathBuf, directory: &Path, size: usize, flags: Vec<String>) -> Self {
        std::fs::create_dir_all(directory).unwrap();
        let nodes = (0..size).map(|_| Node::new(&binary, directory)).collect();
        Self { nodes, binary, flags, directory: directory.to_owned() }
    }

    /// Restores the data directories from a snapshot.
    pub(super) fn restore(&mut self, tool: &Path, snapshot: &[u8], flags: &[&str]) {
        let (file, all) = (self.directory.join("snapshot.db"), self.initial_cluster());
        std::fs::write(&file, snapshot).unwrap();
        for Node { member, .. } in &mut self.nodes {
            member.initial_cluster.clone_from(&all);
            output(restore_command(tool, &file, member).args(flags));
        }
    }

    /// Starts the members that are not running, and waits for all.
    pub(super) fn start(&mut self, indexes: &[usize]) {
        let all = self.initial_cluster();
        for index in indexes {
            if let Node { member, client: client @ None, .. } = &mut self.nodes[*index] {
                (member.binary, member.initial_cluster) = (self.binary.clone(), all.clone());
                member.flags = FLAGS.map(String::from).into_iter().chain(self.flags.clone()).collect();
                member.spawn().unwrap();
                *client = Some(Client::new(member.client_url()));
            }
        }
        self.settle();
    }

    /// Starts all members, except those that were added and have never run.
    pub(super) fn start_all(&mut self) {
        self.start(&self.select(|node| node.has_started() || !node.member.existing));
    }

    pub(super) fn kill_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
    }

    pub(super) fn select(&self, wanted: impl Fn(&Node) -> bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| wanted(&self.nodes[*index])).collect()
    }

    /// Returns the running voters, which serve every kind of request.
    pub(super) fn serving(&self) -> Vec<usize> {
        self.select(|node| node.runs() && !node.is_learner)
    }

    pub(super) fn client(&self) -> &Client {
        self.nodes[self.serving()[0]].client()
    }

    /// Waits until the running members serve clients, agree on the membership and have a leader.
    pub(super) fn settle(&mut self) {
        self.wait("the members serve", |cluster| {
            cluster.nodes.iter().filter(|node| node.runs()).try_for_each(|node| {
                http::get(&format!("{}/version", node.member.client_url()))
                    .map(drop)
                    .map_err(|error| error.to_string())
            })
        });
        self.wait("the members are known", Self::agree);
        self.leader();
    }

    /// Waits until the running voters agree on a running leader, and returns its index.
    pub(super) fn leader(&mut self) -> usize {
        self.wait("a leader is elected", |cluster| {
            let mut named = BTreeSet::new();
            for index in cluster.serving() {
                let status = cluster.nodes[index].client().attempt(pb::StatusRequest {});
                named.insert(status.map_err(|status| status.to_string())?.leader);
            }
            let leader = cluster.select(|node| node.runs() && named == BTreeSet::from([node.id])).pop();
            leader.ok_or(format!("the members name {named:?}"))
        })
    }

    pub(super) fn move_leader(&mut self, target: usize) {
        retry("the leader moves", || match self.leader() {
            leader if leader == target => Ok(()),
            leader => {
                let request = pb::MoveLeaderRequest { target_id: self.nodes[target].id };
                self.nodes[leader].client().attempt(request).map(drop).map_err(|status| status.to_string())
            }
        });
    }

    /// Adds a member and does not start it.
    pub(super) fn add(&mut self, is_learner: bool) -> usize {
        let mut node = Node::new(&self.binary, &self.directory);
        (node.is_learner, node.member.existing) = (is_learner, true);
        let request = pb::MemberAddRequest { peer_ur_ls: vec![node.member.peer_url()], is_learner };
        let leader = self.leader();
        self.nodes.push(node);
        self.change(leader, request);
        self.nodes.len() - 1
    }

    pub(super) fn promote(&mut self, index: usize) {
        self.start(&[index]);
        let leader = self.leader();
        self.nodes[index].is_learner = false;
        self.change(leader, pb::MemberPromoteRequest { id: self.nodes[index].id });
    }

    pub(super) fn remove(&mut self, index: usize) {
        if self.leader() == index {
            self.move_leader(self.serving().into_iter().find(|other| *other != index).unwrap());
        }
        // The member keeps running until this function returns, because its vote may be needed.
        let removed = self.nodes.remove(index);
        self.change(self.serving()[0], pb::MemberRemoveRequest { id: removed.id });
    }

    /// Restarts a member with another peer URL.
    pub(super) fn update(&mut self, index: usize) {
        let ports = Ports { peer: free_port(), ..self.nodes[index].member.ports };
        let leader = self.leader();
        let request =
            pb::MemberUpdateRequest { id: self.nodes[index].id, peer_ur_ls: vec![ports.peer_url()] };
        self.nodes[leader].client().must(request);
        self.nodes[index].kill();
        self.nodes[index].member.ports = ports;
        self.start(&[index]);
    }

    /// Checks the member list that one member returns to clients.
    pub(super) fn assert_members(&self, index: usize) {
        let member = |node: &Node| pb::Member {
            id: node.id,
            name: if node.has_started() { node.member.name.clone() } else { String::new() },
            peer_ur_ls: vec![node.member.peer_url()],
            client_ur_ls: node.has_started().then(|| node.member.client_url()).into_iter().collect(),
            is_learner: node.is_learner,
        };
        let mut expected: Vec<_> = self.nodes.iter().map(member).collect();
        expected.sort_by_key(|member| member.id);
        let listed = self.nodes[index].client().must(pb::MemberListRequest { linearizable: true }).members;
        assert_eq!(listed, expected, "the members that {} lists", self.nodes[index].member.name);
    }

    /// Requests a membership change that `nodes` already reflects, and waits until it has taken effect.
    fn change(&mut self, index: usize, request: impl Rpc) {
        let mut result = Err(String::new());
        self.wait(&format!("{request:?}"), |cluster| {
            if result.is_err() {
                let response = cluster.nodes[index].client().attempt(request.clone());
                result = response.map(drop).map_err(|status| status.to_string());
            }
            cluster.agree().map_err(|error| format!("{error}; the response was {result:?}"))
        });
    }

    /// Checks that each running member knows exactly `nodes`, and records the IDs of new members.
    fn agree(&mut self) -> Result<(), String> {
        for index in self.select(Node::runs) {
            let known = self.nodes[index].known_members()?;
            let is_known = |node: &mut Node| {
                known.iter().find(|member| member["peerURLs"][0] == node.member.peer_url()).is_some_and(
                    |member| {
                        if node.id == 0 {
                            node.id = member["id"].as_u64().unwrap();
                        }
                        member["id"] == node.id
                            && member["isLearner"].as_bool().unwrap_or(false) == node.is_learner
                            && (!node.runs() || member["clientURLs"][0] == node.member.client_url())
                    },
                )
            };
            if known.len() != self.nodes.len() || !self.nodes.iter_mut().all(is_known) {
                let (name, expected) = (&self.nodes[index].member.name, self.initial_cluster());
                return Err(format!("{name} knows {}, expected {expected}", Value::from(known)));
            }
        }
        Ok(())
    }

    /// Like [`retry`], but fails at once when a member has exited.
    fn wait<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        retry(what, || {
            for node in self.nodes.iter_mut().filter(|node| node.runs()) {
                node.member.process().check_running().unwrap();
            }
            attempt(self)
        })
    }

    fn initial_cluster(&self) -> String {
        initial_cluster(self.nodes.iter().map(|node| &node.member))
    }
}
