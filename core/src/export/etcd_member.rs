//! What a member of etcd needs besides the data: the version of its cluster, Raft's state, and the members in a v2 store.

use serde_json::{Value, json};

use super::Snapshot;
use crate::bolt::rows;
use crate::error::Fatal;
use crate::state::{Voters, applied_position, parse_version};

/// The version of a cluster of etcd until all of its members have responded once.
const UNDECIDED_VERSION: &str = "3.0.0";

impl Snapshot {
    /// Adds what a member of etcd expects in a transition: the version of its cluster, and since 3.5 the term and Raft's
    /// configuration.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn for_member_of_etcd(mut self, voters: &Voters) -> Result<Self, Fatal> {
        let version = self.etcd_version.take().unwrap_or_else(|| UNDECIDED_VERSION.to_owned());
        let has_raft_state = parse_version(&version).is_ok_and(|version| version >= (3, 5));
        self.small.entry("cluster").or_default().insert(rows::CLUSTER_VERSION.to_vec(), version.into());
        if has_raft_state { self.with_raft_state(voters) } else { Ok(self) }
    }

    /// Adds the term and Raft's configuration, which etcd 3.4 ignores.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn with_raft_state(mut self, Voters { voters, learners }: &Voters) -> Result<Self, Fatal> {
        let configuration = json!({ "voters": voters, "learners": learners, "auto_leave": false });
        self.small.entry("meta").or_default().extend([
            (rows::TERM.to_vec(), applied_position(&self.view)?.term.0.to_be_bytes().to_vec()),
            (rows::CONFIGURATION.to_vec(), configuration.to_string().into()),
        ]);
        Ok(self)
    }

    /// Replaces the index up to which the database has applied the log.
    #[must_use]
    pub fn with_index(mut self, index: crate::types::Index) -> Self {
        self.small
            .entry("meta")
            .or_default()
            .insert(rows::CONSISTENT_INDEX.to_vec(), index.0.to_be_bytes().to_vec());
        self
    }

    /// Returns the JSON of the v2 store, from which etcd before 3.6 reads the members and the cluster's version.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn member_store(&self) -> Result<String, Fatal> {
        let bucket = |name: &str| self.small.get(name).into_iter().flatten();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut files = Vec::new();
        for (id, value) in bucket("members") {
            let (member, id) = (rows::decode_member(value).map_err(Fatal::corrupt)?, text(id));
            let raft = json!({ "peerURLs": member.peer_urls, "isLearner": member.is_learner });
            let attributes = json!({ "name": member.name, "clientURLs": member.client_urls });
            files.push((format!("0/members/{id}/raftAttributes"), raft.to_string()));
            files.push((format!("0/members/{id}/attributes"), attributes.to_string()));
        }
        for (id, _) in bucket("members_removed") {
            files.push((format!("0/removed_members/{}", text(id)), String::new()));
        }
        for (_, version) in bucket("cluster").filter(|(key, _)| *key == rows::CLUSTER_VERSION) {
            files.push(("0/version".to_owned(), text(version)));
        }
        // A node is a directory if it has a map of children.
        let mut root = empty_node("/");
        root["Children"]["1"] = empty_node("/1");
        root["Children"]["1"]["Children"] = json!({});
        for (path, value) in files {
            let (mut node, mut walked) = (&mut root, String::new());
            for name in path.split('/') {
                walked = format!("{walked}/{name}");
                node = &mut node["Children"][name];
                if node.is_null() {
                    *node = empty_node(&walked);
                }
            }
            node["Value"] = value.into();
        }
        let index = applied_position(&self.view)?.index;
        Ok(json!({ "Root": root, "CurrentIndex": index, "CurrentVersion": 2 }).to_string())
    }
}

/// etcd keeps the store in a snapshot file, so a node has all fields that a takeover reads.
fn empty_node(path: &str) -> Value {
    json!({ "Path": path, "CreatedIndex": 0, "ModifiedIndex": 0, "ExpireTime": "0001-01-01T00:00:00Z" })
}
