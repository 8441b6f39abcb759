//! An etcd cluster with a shadow.

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, Member, Ports, http, poll};
use serde_json::Value;

use crate::migration::lives::client::Client;
use crate::migration::release::Release;
use crate::migration::site::ROOT;

/// Enables authentication with the user [`ROOT`].
pub(super) fn enable_auth(url: &str) {
    for line in [&format!("user add {ROOT}"), "user grant-role root root", "auth enable"] {
        ctl(url, line);
    }
}

pub(super) struct Site {
    /// Declared first, so that it exits before the cluster's directory is deleted.
    pub(super) shadow: Member,
    pub(super) etcd: Cluster,
}

impl Site {
    /// Starts etcd, and configures the shadow.
    pub(super) fn start(release: &Release, size: usize, flags: &[&str]) -> Self {
        // On a busy host, a member of etcd can regard a connected peer as inactive, and then refuses to add members.
        let flags =
            [&["--bcrypt-cost=4", "--snapshot-count=100", "--strict-reconfig-check=false"], flags].concat();
        Self::of(Cluster::start(&release.server, size, &flags).unwrap())
    }

    /// Configures a shadow for a cluster.
    pub(super) fn of(etcd: Cluster) -> Self {
        let mut shadow = etcd.new_member("shadow", Ports::free());
        shadow.binary = Side::Cairn.binary();
        let login = etcd.directory().join("login");
        std::fs::write(&login, ROOT).unwrap();
        shadow.flags =
            vec!["--shadow-check-interval=100ms".into(), format!("--shadow-login-file={}", login.display())];
        Self { shadow, etcd }
    }

    /// Adds the shadow as a learner and starts it. Returns its ID.
    pub(super) fn join(&mut self) -> u64 {
        let id = self.add_member(self.shadow.peer_url(), true);
        self.shadow.spawn().unwrap();
        id
    }

    /// Adds a member, waits until every member of etcd knows it, and returns its ID.
    pub(super) fn add_member(&self, url: String, is_learner: bool) -> u64 {
        // A request that was repeated after a timeout fails, so only the result counts.
        let added = self.client(0).call(pb::MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner });
        let id = |index| {
            eventually(&format!("the member is listed after {added:?}"), || {
                let members = self.client(index).must(pb::MemberListRequest::default()).members;
                members.into_iter().find(|member| member.peer_ur_ls == [url.clone()]).map(|member| member.id)
            })
        };
        (0..self.etcd.members.len()).map(id).max().unwrap()
    }

    /// Returns a client of the member at `index` of [`Self::urls`].
    pub(super) fn client(&self, index: usize) -> Client {
        Client::new(self.urls().swap_remove(index))
    }

    /// Promotes the shadow, and waits until it serves clients.
    pub(super) fn promote(&self, id: u64) {
        wait_until("the shadow is promoted", || {
            // Only the leader accepts the request with authentication.
            (0..self.etcd.members.len())
                .for_each(|index| drop(self.client(index).attempt(pb::MemberPromoteRequest { id })));
            self.status()["isPromoted"] == true
        });
    }

    /// Returns the client URLs of etcd's members, and then that of Cairn's.
    pub(super) fn urls(&self) -> Vec<String> {
        self.etcd.members.iter().chain([&self.shadow]).map(Member::client_url).collect()
    }

    /// Makes the voter at `index` the leader.
    pub(super) fn move_leader(&self, index: usize) {
        wait_until("the leadership has moved", || {
            let status = self.client(index).must(pb::StatusRequest {});
            let target_id = status.header.unwrap().member_id;
            // Only the leader accepts the request.
            (0..self.urls().len())
                .for_each(|from| drop(self.client(from).attempt(pb::MoveLeaderRequest { target_id })));
            status.leader == target_id
        });
    }

    /// Returns the lines in which etcd's members or the shadow report a difference.
    pub(super) fn complaints(&self) -> String {
        let words = ["mismatch", "must match", "must be less", "alarm", "shadow differs", "panic"];
        let logs: String = self.etcd.members.iter().chain([&self.shadow]).map(Member::full_log).collect();
        logs.lines()
            .filter(|line| words.iter().any(|word| line.contains(word)))
            .take(20)
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Returns null while the shadow does not respond.
    pub(super) fn status(&self) -> Value {
        http::get(&format!("{}/shadow", self.shadow.client_url()))
            .map_or(Value::Null, |text| text.parse().unwrap())
    }

    /// Waits until both comparisons have passed twice more, so that the second began after this call.
    pub(super) fn await_verified(&self) -> Value {
        let passed =
            |status: &Value| ["keys", "state"].map(|kind| status[kind]["passed"].as_u64().unwrap_or(0));
        let before = passed(&self.status());
        let status = poll("the shadow has verified etcd's state", || {
            let status = self.status();
            let has_passed = passed(&status).iter().zip(before).all(|(now, before)| *now >= before + 2);
            (has_passed || status["stopped"].is_string()).then_some(status)
        });
        let status = status.ok().filter(|status| status["stopped"].is_null());
        status.unwrap_or_else(|| panic!("{}\n{}", self.status(), self.complaints()))
    }
}
