//! A cluster of etcd or of Cairn whose members stop, start, join and leave.
//!
//! `nodes` is what the list of members has to be. Each change of the members is repeated until every running member shows
//! it, so a lost response does not make that list uncertain.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::process::{Member, MemberSpec, Ports, http_get};
use serde_json::Value;

use super::client::{Client, Rpc, retry};

/// The strict check would delay each change of the members by five seconds.
const FLAGS: [&str; 4] =
    ["--election-timeout=500", "--pre-vote=true", "--strict-reconfig-check=false", "--bcrypt-cost=4"];

pub(super) struct Node {
    pub(super) name: String,
    pub(super) ports: Ports,
    /// 0 until the cluster has told it.
    pub(super) id: u64,
    pub(super) is_learner: bool,
    /// Whether the member has ever run.
    pub(super) started: bool,
    joined: bool,
    process: Option<(Member, Client)>,
}

impl Node {
    fn new() -> Self {
        let ports = Ports::free();
        let name = format!("m{}", ports.client);
        Self { name, ports, id: 0, is_learner: false, started: false, joined: false, process: None }
    }

    pub(super) fn runs(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn client(&self) -> &Client {
        &self.process.as_ref().expect("the member runs").1
    }

    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    pub(super) fn terminate(&mut self) {
        if let Some((member, client)) = self.process.take() {
            drop(client);
            member.terminate();
        }
    }

    /// The members as this one knows them. Its peer port tells them without a quorum or a login, on a learner too.
    fn known_members(&self) -> Result<Vec<Value>, String> {
        let response = http_get(self.ports.peer, "/members").unwrap_or_default();
        let body = response.split_once("\r\n\r\n").unwrap_or_default().1;
        serde_json::from_str(body).map_err(|_| format!("{} answers {response:?}", self.name))
    }
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) binary: PathBuf,
    pub(super) flags: Vec<String>,
    folder: PathBuf,
}

impl Cluster {
    /// A cluster that does not run yet.
    pub(super) fn new(binary: PathBuf, folder: &Path, size: usize, flags: Vec<String>) -> Self {
        std::fs::create_dir_all(folder).unwrap();
        Self { nodes: (0..size).map(|_| Node::new()).collect(), binary, flags, folder: folder.to_owned() }
    }

    /// Makes the data directories from a snapshot.
    pub(super) fn restore(&self, tool: &Path, snapshot: &[u8], flags: &[&str]) {
        let file = self.folder.join("snapshot.db");
        std::fs::write(&file, snapshot).unwrap();
        for node in &self.nodes {
            run(Command::new(tool)
                .args(["snapshot", "restore"])
                .arg(&file)
                .args(["--name", &node.name, "--initial-cluster", &self.initial_cluster()])
                .args(["--initial-advertise-peer-urls", &node.ports.peer_url(), "--data-dir"])
                .arg(self.folder.join(format!("{}.data", node.name)))
                .args(flags));
        }
    }

    /// Starts a member unless it runs, and does not wait.
    pub(super) fn spawn(&mut self, index: usize) {
        let initial_cluster = self.initial_cluster();
        let flags = FLAGS.map(String::from).into_iter().chain(self.flags.clone()).collect();
        let node = &mut self.nodes[index];
        let spec = MemberSpec {
            name: node.name.clone(),
            ports: node.ports,
            initial_cluster,
            existing: node.joined,
            flags,
        };
        node.started = true;
        node.process.get_or_insert_with(|| {
            (Member::spawn(&self.binary, &self.folder, spec), Client::new(node.ports.client_url()))
        });
    }

    pub(super) fn start(&mut self, indexes: &[usize]) {
        indexes.iter().for_each(|index| self.spawn(*index));
        self.settle();
    }

    /// Starts all members, except one that was added and has never run.
    pub(super) fn start_all(&mut self) {
        self.start(&self.select(|node| node.started || !node.joined));
    }

    pub(super) fn kill_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
    }

    pub(super) fn select(&self, wanted: impl Fn(&Node) -> bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| wanted(&self.nodes[*index])).collect()
    }

    /// The running voters, which serve every kind of request.
    pub(super) fn serving(&self) -> Vec<usize> {
        self.select(|node| node.runs() && !node.is_learner)
    }

    pub(super) fn client(&self) -> &Client {
        self.nodes[self.serving()[0]].client()
    }

    /// Waits until the running members serve clients, know the members and have a leader.
    pub(super) fn settle(&mut self) {
        self.wait("the members serve", |cluster| {
            cluster.nodes.iter().filter(|node| node.runs()).try_for_each(|node| {
                let response = http_get(node.ports.client, "/version").unwrap_or_default();
                if response.contains("200 OK") { Ok(()) } else { Err(format!("{} does not", node.name)) }
            })
        });
        self.wait("the members are known", Self::agree);
        self.leader();
    }

    /// Waits until the running voters name one of them as their leader.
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
        let node = Node { is_learner, joined: true, ..Node::new() };
        let request = pb::MemberAddRequest { peer_ur_ls: vec![node.ports.peer_url()], is_learner };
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
        // It runs until the end of this function: its vote may be needed.
        let removed = self.nodes.remove(index);
        self.change(self.serving()[0], pb::MemberRemoveRequest { id: removed.id });
    }

    /// Restarts a member with another peer URL.
    pub(super) fn update(&mut self, index: usize) {
        let ports = Ports { peer: Ports::free().peer, ..self.nodes[index].ports };
        let leader = self.leader();
        let request =
            pb::MemberUpdateRequest { id: self.nodes[index].id, peer_ur_ls: vec![ports.peer_url()] };
        self.nodes[leader].client().must(request);
        self.nodes[index].kill();
        self.nodes[index].ports = ports;
        self.start(&[index]);
    }

    /// Checks the list of members that one of them gives to clients.
    pub(super) fn assert_members(&self, index: usize) {
        let member = |node: &Node| pb::Member {
            id: node.id,
            name: if node.started { node.name.clone() } else { String::new() },
            peer_ur_ls: vec![node.ports.peer_url()],
            client_ur_ls: node.started.then(|| node.ports.client_url()).into_iter().collect(),
            is_learner: node.is_learner,
        };
        let mut expected: Vec<_> = self.nodes.iter().map(member).collect();
        expected.sort_by_key(|member| member.id);
        let listed = self.nodes[index].client().must(pb::MemberListRequest { linearizable: true }).members;
        assert_eq!(listed, expected, "the members that {} lists", self.nodes[index].name);
    }

    /// Sends the request for a change that `nodes` has already.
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

    /// Whether each running member knows exactly `nodes`. Learns the ids of new members.
    fn agree(&mut self) -> Result<(), String> {
        for index in self.select(Node::runs) {
            let known = self.nodes[index].known_members()?;
            let is_known = |node: &mut Node| {
                known.iter().find(|member| member["peerURLs"][0] == node.ports.peer_url()).is_some_and(
                    |member| {
                        if node.id == 0 {
                            node.id = member["id"].as_u64().unwrap();
                        }
                        member["id"] == node.id
                            && member["isLearner"].as_bool().unwrap_or(false) == node.is_learner
                            && (!node.runs() || member["clientURLs"][0] == node.ports.client_url())
                    },
                )
            };
            if known.len() != self.nodes.len() || !self.nodes.iter_mut().all(is_known) {
                let (name, expected) = (&self.nodes[index].name, self.initial_cluster());
                return Err(format!("{name} knows {}, expected {expected}", Value::from(known)));
            }
        }
        Ok(())
    }

    /// Like [`retry`], but fails at once when a member has exited.
    fn wait<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        retry(what, || {
            for (member, _) in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
                assert!(member.exit_status().is_none(), "a member has exited\n{}", member.log_tail());
            }
            attempt(self)
        })
    }

    fn initial_cluster(&self) -> String {
        let entries = self.nodes.iter().map(|node| format!("{}={}", node.name, node.ports.peer_url()));
        entries.collect::<Vec<_>>().join(",")
    }
}

/// Runs a command that must succeed; returns its output.
pub(super) fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?} failed:\n{text}");
    text
}
