//! The cluster of one run, with its certificates and with an administrator's client for each member.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send_once};
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_e2e::certificates::{Ca, Spec};
use cairn_harness::client::{Client, member_id, prefix_range, put_op, retry};
use cairn_harness::{Binary, Deadline, Error, Member, Result, TIMEOUT, http, initial_cluster, random_text};
use serde_json::json;
use tokio::task::JoinSet;

use crate::control;
use crate::testbed::{Testbed, sandbox};

/// The index of the member that falls sick.
pub(super) const SICK: usize = 0;
/// The number of keys that the application uses.
pub(super) const KEYS: usize = 1000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The password of all users.
pub(super) const PASSWORD: &str = "secret";

/// How the members are protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Security {
    Plain,
    /// The client and peer ports have mutual TLS, and applications log in with a password.
    Tls,
}

/// Runs `body` with an empty testbed and a directory in memory, and then copies all logs to `logs`.
pub(super) async fn isolate<T: Send + 'static>(
    server: Binary,
    logs: PathBuf,
    body: impl AsyncFnOnce(&mut Testbed, &Path) -> Result<T> + Send + 'static,
) -> Result<T> {
    sandbox::run(async move |memory| {
        let scenario = async move |testbed: &mut Testbed| {
            let outcome = body(testbed, &memory).await;
            std::fs::create_dir_all(&logs)?;
            control::copy_logs(testbed.cluster(), &logs)?;
            Ok(outcome)
        };
        Testbed::run(&server, 0, &["--bcrypt-cost=4", "--pre-vote"], scenario).await?
    })
    .await
}

pub(crate) struct Site<'a> {
    pub(super) security: Security,
    pub(super) testbed: &'a mut Testbed,
    /// Has the certificate of the user `root`.
    pub(super) dialer: Dialer,
    pub(super) clients: Vec<Client>,
    /// The sick member's ID.
    pub(super) id: u64,
}

impl<'a> Site<'a> {
    /// Starts the members that the testbed has configured.
    pub(super) async fn start(testbed: &'a mut Testbed, security: Security) -> Result<Self> {
        let (directory, members) = (testbed.cluster().directory(), &testbed.cluster().members);
        let ca = Ca::new("ca");
        let trusted = ca.write_own(directory, "ca").cert;
        let mut spec = Spec { has_authority_key_id: true, ..Spec::new("root") };
        spec.hosts.extend(members.iter().map(|member| member.address.to_string()));
        let root = ca.issue(directory, "root", &spec, "");
        // The JSON gateway refuses a certificate with a common name.
        ca.issue(directory, "nameless", &Spec::new(""), "");
        ca.issue(directory, "client", &Spec::new("client"), "");
        let all = initial_cluster(members);
        for index in 0..members.len() {
            let member = testbed.member(index);
            member.initial_cluster.clone_from(&all);
            member.flags.push(format!("--listen-metrics-urls={}", metrics_url(member)));
            if security == Security::Tls {
                member.use_mutual_tls(&trusted, &root.cert, &root.key);
            }
            testbed.start(index)?;
        }
        let options = TlsOptions {
            cert_file: Some(root.cert),
            key_file: Some(root.key),
            trusted_ca_file: Some(trusted),
            ..TlsOptions::default()
        };
        let dialer = Dialer::from(Connector::open(&options).map_err(Error::new)?);
        let mut clients = Vec::new();
        for url in testbed.cluster().client_urls() {
            clients.push(Client::connect(&dialer, &url, REQUEST_TIMEOUT).await?);
        }
        let id = member_id(&retry("status", || clients[SICK].status()).await?.header);
        Ok(Self { security, testbed, dialer, clients, id })
    }

    pub(super) fn sick(&mut self) -> &mut Member {
        self.testbed.member(SICK)
    }

    /// Returns the client of a healthy member, or of the only member.
    pub(super) fn peer(&self) -> &Client {
        self.clients.get(SICK + 1).unwrap_or(&self.clients[SICK])
    }

    /// Adds the users `root` and `application`, and enables authentication.
    pub(super) async fn enable_authentication(&self) -> Result<()> {
        let mut calls = Vec::new();
        for name in ["root", "application"] {
            calls.push(("role/add", json!({"name": name})));
            calls.push(("user/add", json!({"name": name, "password": PASSWORD})));
            calls.push(("user/grant", json!({"user": name, "role": name})));
        }
        let all_keys = json!({"permType": "READWRITE", "key": "AA==", "range_end": "AA=="});
        calls.push(("role/grant", json!({"name": "application", "perm": all_keys})));
        calls.push(("enable", json!({})));
        for (path, body) in calls {
            let url = format!("{}/v3/auth/{path}", self.peer().url);
            let request = Request::new("POST", &url).body("application/json", body.to_string());
            let reply = send_once(&self.dialer, &request).await.map_err(Error::new)?;
            if reply.status() != 200 {
                return Err(Error::new(format!("{url}: status {}", reply.status())));
            }
        }
        self.catch_up().await
    }

    /// Writes the application's keys.
    pub(super) async fn populate(&self, value_bytes: usize) -> Result<()> {
        let value = random_text(value_bytes);
        let puts: Vec<_> = (0..KEYS).map(|number| put_op(&format!("key/{number}"), &value)).collect();
        for batch in puts.chunks(100) {
            let request = pb::TxnRequest { success: batch.to_vec(), ..Default::default() };
            retry("write the keys", || self.peer().txn(request.clone())).await?;
        }
        self.catch_up().await
    }

    /// Waits until each member has applied all acknowledged writes.
    pub(super) async fn catch_up(&self) -> Result<()> {
        for client in &self.clients {
            retry("catch up", || client.read("ballast")).await?;
        }
        Ok(())
    }

    /// Brings the application's keys into the sick member's memory, where they stay until its next flush, 10 s later.
    pub(super) async fn cache_keys(&self) -> Result<()> {
        let client = self.clients[SICK].with_timeout(TIMEOUT);
        // A defragmentation flushes, and the cache admits a leaf on its second read.
        client.defragment().await.or_fail("defragment")?;
        for _ in 0..2 {
            retry("read the keys", || client.range(prefix_range("key/"))).await?;
        }
        Ok(())
    }

    /// Writes `count` values that the application does not watch.
    pub(super) async fn write_ballast(&self, count: usize, bytes: usize) -> Result<()> {
        // A timeout that is too short for the data would only add repetitions to the load.
        let megabytes = (count * bytes / 1_000_000) as u32;
        let peer = self.peer().with_timeout(REQUEST_TIMEOUT * megabytes.max(1));
        let mut writes = JoinSet::new();
        for _ in 0..count {
            let (client, value) = (peer.clone(), random_text(bytes));
            writes.spawn(
                async move { retry("write ballast", || client.put("ballast", &value)).await.map(drop) },
            );
        }
        writes.join_all().await.into_iter().collect()
    }

    /// Makes a member the leader.
    pub(super) async fn elect(&self, index: usize) -> Result<()> {
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let status = retry("status", || self.clients[index].status()).await?;
            let id = member_id(&status.header);
            if status.leader == id {
                return Ok(());
            }
            for client in &self.clients {
                // Only the leader accepts the request.
                client.move_leader(id).await;
            }
            deadline.pause_async("the leadership to move").await?;
        }
    }

    /// Stops a member with SIGTERM, starts it and waits until it serves.
    pub(super) async fn restart(&mut self, index: usize) -> Result<()> {
        control::terminate(self.testbed.member(index)).await?;
        self.testbed.start(index)?;
        self.wait_serving(index).await
    }

    pub(super) async fn wait_serving(&mut self, index: usize) -> Result<()> {
        let member = self.testbed.member(index);
        let url = metrics_url(member);
        member.process().wait_healthy_async(&url, TIMEOUT).await.map(drop)
    }

    /// Removes the sick member, and starts an empty learner of `binary` at its URLs.
    pub(super) async fn replace(&mut self, binary: &Path) -> Result<()> {
        self.peer().with_timeout(TIMEOUT).member_remove(self.id).await.or_fail("remove the member")?;
        self.sick().process().wait_exit_async(TIMEOUT).await?;
        // The addition is sent once, so it must wait for a leader.
        self.write_ballast(1, 1).await?;
        let url = self.sick().peer_url();
        let added =
            self.peer().with_timeout(TIMEOUT).member_add(&url, true).await.or_fail("add a learner")?;
        self.id = added.member.unwrap_or_default().id;
        for client in &self.clients[SICK + 1..] {
            retry("apply the addition", || client.read("ballast")).await?;
        }
        let member = self.sick();
        std::fs::remove_dir_all(&member.data_dir)?;
        member.existing = true;
        member.binary = binary.to_owned();
        self.testbed.start(SICK)
    }

    pub(super) async fn promote(&self) -> Result<()> {
        // A follower cannot forward the identity of a certificate.
        self.elect(SICK + 1).await?;
        retry("promote the learner", || self.peer().member_promote(self.id)).await.map(drop)
    }

    /// Returns the sick member's modes, and `receiving_snapshot` during a transfer. A silent member has none.
    pub(super) async fn modes(&mut self) -> BTreeSet<String> {
        let url = format!("{}/metrics", metrics_url(self.sick()));
        let page = http::get_async(&url, REQUEST_TIMEOUT).await.unwrap_or_default();
        let modes = page.lines().filter_map(|line| match line.strip_suffix("\"} 1")?.split_once('{')? {
            ("cairn_server_mode", label) => label.strip_prefix("mode=\""),
            ("etcd_network_snapshot_receive_inflights_total", _) => Some("receiving_snapshot"),
            _ => None,
        });
        modes.map(str::to_owned).collect()
    }
}

pub(super) fn metrics_url(member: &Member) -> String {
    format!("http://{}:2381", member.address)
}
