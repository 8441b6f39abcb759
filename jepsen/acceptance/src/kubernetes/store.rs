//! The three members under the control plane. They run either Cairn or etcd, with the same flags.
//!
//! A `release` is a directory with the programs `etcd`, `etcdctl` and `etcdutl`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Process, Signal, http, programs};
use serde_json::Value;

use super::kubeadm::{Host, Kubeadm};
use super::wait::wait_for;
use crate::support::output;

/// The amount that a restore adds to the revision, as the manual recommends.
pub(super) const REVISION_BUMP: u64 = 1_000_000_000;

/// The members and their processes.
pub(super) struct Store {
    kubeadm: Kubeadm,
    release: PathBuf,
    /// Flags in addition to kubeadm's.
    flags: Vec<String>,
    /// The running members, by the index of their host.
    processes: BTreeMap<usize, Process>,
}

impl Store {
    /// Starts one member, then adds the others as learners and promotes them, as `kubeadm join` does.
    pub(super) fn grow(kubeadm: &Kubeadm, release: &Path) -> Self {
        let mut store = Self {
            kubeadm: kubeadm.clone(),
            release: release.into(),
            flags: Vec::new(),
            processes: BTreeMap::new(),
        };
        store.restart(0);
        let first = kubeadm.hosts[0].client_url();
        for (index, host) in kubeadm.hosts.iter().enumerate().skip(1) {
            let add = ["member", "add", &host.name, "--learner", "--peer-urls", &host.peer_url()];
            let added = wait_for("the addition of a learner", || store.query(&first, &add));
            let id = format!("{:x}", added["member"]["ID"].as_u64().expect("a member has an ID"));
            store.spawn(index);
            wait_for("the promotion of the learner", || store.query(&first, &["member", "promote", &id]));
            store.await_probes(index);
        }
        store
    }

    /// Checks that `release` can take over the data of each running member.
    pub(super) fn dry_run(&self, release: &Path) {
        for index in 0..self.kubeadm.hosts.len() {
            output(self.server(release, index).arg("--dry-run"));
        }
    }

    pub(super) fn start_all(&mut self, release: &Path) {
        self.release = release.into();
        let indexes = 0..self.kubeadm.hosts.len();
        indexes.clone().for_each(|index| self.spawn(index));
        indexes.for_each(|index| self.await_probes(index));
    }

    pub(super) fn stop_all(&mut self) {
        self.processes.values_mut().for_each(|process| process.signal(Signal::TERM));
        while let Some((_, mut process)) = self.processes.pop_first() {
            process.wait_exit().expect("the member stops");
        }
    }

    pub(super) fn pid(&self, index: usize) -> u32 {
        self.processes[&index].pid()
    }

    pub(super) fn data_dir(&self, index: usize) -> PathBuf {
        self.kubeadm.hosts[index].data_dir()
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.processes.remove(&index).expect("the member runs").kill();
    }

    pub(super) fn restart(&mut self, index: usize) {
        self.spawn(index);
        self.await_probes(index);
    }

    /// Restarts one member after another with additional flags.
    pub(super) fn restart_with(&mut self, flags: Vec<String>) {
        self.flags = flags;
        for index in 0..self.kubeadm.hosts.len() {
            self.kill(index);
            self.restart(index);
        }
    }

    /// Stops a member, and starts `release` with the same flags and directory. The client of `reverting` runs in between.
    /// Returns the log of the start.
    pub(super) fn swap(&mut self, index: usize, release: &Path, reverting: Option<&Path>) -> String {
        self.processes.remove(&index).expect("the member runs").terminate().expect("the member stops");
        if let Some(archive) = reverting {
            let data_dir = self.kubeadm.hosts[index].data_dir();
            output(programs::command(archive.join("etcdctl")).args(["revert", "--data-dir"]).arg(data_dir));
        }
        self.release = release.into();
        self.restart(index);
        self.processes[&index].log()
    }

    /// Returns the endpoints and the certificates as flags of a client.
    pub(super) fn client_flags(&self) -> Vec<OsString> {
        self.etcdctl(&self.kubeadm.endpoints()).get_args().map(Into::into).collect()
    }

    pub(super) fn save(&self, snapshot: &Path) {
        output(self.etcdctl(&self.kubeadm.hosts[0].client_url()).args(["snapshot", "save"]).arg(snapshot));
    }

    /// Replaces the data of the stopped members with a snapshot, and starts them. Both steps use `release`.
    pub(super) fn restore(&mut self, release: &Path, snapshot: &Path, bump: u64) {
        for host in &self.kubeadm.hosts {
            fs::remove_dir_all(host.data_dir()).expect("the member has data");
            // Kubernetes' manual puts this flag before the command.
            let mut command = programs::command(release.join("etcdutl"));
            command.arg("--data-dir").arg(host.data_dir()).args(["snapshot", "restore"]).arg(snapshot);
            command.args(["--name", &host.name, "--initial-advertise-peer-urls", &host.peer_url()]);
            command.args(["--initial-cluster", &initial_cluster(&self.kubeadm.hosts)]);
            output(command.args(["--bump-revision", &bump.to_string(), "--mark-compacted"]));
        }
        self.start_all(release);
    }

    /// Ends a conversion with the client of the `archive`, whose server all members then run.
    pub(super) fn finish_conversion(&mut self, archive: &Path) {
        self.release = archive.into();
        output(self.etcdctl(&self.kubeadm.endpoints()).args(["convert", "finish"]));
    }

    pub(super) fn limit_prefix(&self, prefix: &str, limits: [&str; 3]) {
        wait_for("the limit of a prefix", || {
            let mut command = self.etcdctl(&self.kubeadm.endpoints());
            programs::run(command.args(["prefix", "limit", prefix]).args(limits))
                .expect("etcdctl starts")
                .into_result()
        });
    }

    /// Returns the limits and the use of the only limited prefix.
    pub(super) fn only_prefix(&self) -> Value {
        wait_for("the list of prefixes", || self.query(&self.kubeadm.endpoints(), &["prefix", "list"]))["rows"][0].take()
    }

    /// Returns each member's stored and plain size.
    pub(super) fn compression(&self) -> Vec<Value> {
        let statuses =
            wait_for("the sizes", || self.query(&self.kubeadm.endpoints(), &["compression", "status"]));
        statuses.as_array().expect("the output is a list").clone()
    }

    pub(super) fn plain_urls(&self) -> Vec<String> {
        self.kubeadm.hosts.iter().map(Host::plain_url).collect()
    }

    /// Returns the index of the leader's host.
    pub(super) fn leader(&self) -> usize {
        wait_for("a leader", || {
            let statuses = self.query_all("status")?;
            let leads = |entry: &&Value| entry["Status"]["leader"] == entry["Status"]["header"]["member_id"];
            let leader = statuses.iter().find(leads).ok_or("no member is the leader")?;
            let index = self.kubeadm.hosts.iter().position(|host| leader["Endpoint"] == host.client_url());
            Ok(index.expect("the endpoint is a member's"))
        })
    }

    pub(super) fn move_leader(&self, index: usize) {
        let (id, endpoints) = (self.member_id(index), self.kubeadm.endpoints());
        wait_for("the transfer of leadership", || {
            let finished = programs::run(self.etcdctl(&endpoints).args(["move-leader", &format!("{id:x}")]));
            finished.expect("etcdctl starts").into_result()
        });
    }

    fn member_id(&self, index: usize) -> u64 {
        let url = self.kubeadm.hosts[index].client_url();
        let status = wait_for("the member's ID", || self.query(&url, &["endpoint", "status"]));
        status[0]["Status"]["header"]["member_id"].as_u64().expect("a member has an ID")
    }

    pub(super) fn member_ids(&self) -> BTreeSet<u64> {
        let statuses = wait_for("the members' status", || self.query_all("status"));
        let id = |entry: &Value| entry["Status"]["header"]["member_id"].as_u64().expect("a member has an ID");
        statuses.iter().map(id).collect()
    }

    /// Waits until all members report the same hash. The controllers keep writing their leases, so the members hash up
    /// to the newest revision that one of them has reported.
    pub(super) fn await_equal_hashes(&self) {
        wait_for("equal hashes", || {
            let revision = |entry: &Value| entry["Status"]["header"]["revision"].as_u64();
            let newest =
                self.query_all("status")?.iter().filter_map(revision).max().expect("a status has a revision");
            let entries = self.query_all(&format!("hashkv --rev={newest}"))?;
            let hash = |entry: &Value| entry["HashKV"]["hash"].as_u64().expect("the response has a hash");
            let hashes: BTreeSet<u64> = entries.iter().map(hash).collect();
            if hashes.len() == 1 { Ok(()) } else { Err(format!("{entries:?}")) }
        });
    }

    fn server(&self, release: &Path, index: usize) -> Command {
        let mut command = programs::command(release.join("etcd"));
        let mut flags = self.kubeadm.hosts[index].flags("etcd");
        let listen = flags.iter_mut().find(|flag| flag.starts_with("--listen-client-urls="));
        *listen.expect("kubeadm sets the flag") += &format!(",{}", self.kubeadm.hosts[index].plain_url());
        if index > 0 {
            // These flags are the difference between the manifests of `kubeadm init` and `kubeadm join`.
            flags.retain(|flag| !flag.starts_with("--initial-cluster="));
            flags.push(format!("--initial-cluster={}", initial_cluster(&self.kubeadm.hosts[..=index])));
            flags.push("--initial-cluster-state=existing".to_owned());
        }
        command.args(flags).args(&self.flags);
        command
    }

    fn spawn(&mut self, index: usize) {
        let process =
            self.kubeadm.spawn(&mut self.server(&self.release, index), &self.kubeadm.hosts[index].name);
        self.processes.insert(index, process);
    }

    /// Waits until the probes of kubeadm's manifest succeed.
    fn await_probes(&mut self, index: usize) {
        let process = self.processes.get_mut(&index).expect("the member was started");
        for path in ["livez", "readyz"] {
            let url = format!("{}/{path}", self.kubeadm.hosts[index].metrics_url());
            wait_for(&url, || {
                process.check_running().expect("the member runs");
                http::get(&url).map_err(|error| error.to_string())
            });
        }
    }

    fn etcdctl(&self, endpoints: &str) -> Command {
        self.etcdctl_of(&self.release, endpoints)
    }

    fn etcdctl_of(&self, release: &Path, endpoints: &str) -> Command {
        let mut command = programs::command(release.join("etcdctl"));
        for (flag, file) in [
            ("--cacert", "ca.crt"),
            ("--cert", "healthcheck-client.crt"),
            ("--key", "healthcheck-client.key"),
        ] {
            command.arg(flag).arg(self.kubeadm.hosts[0].file("pki/etcd").join(file));
        }
        command.args(["--endpoints", endpoints]);
        command
    }

    /// Runs `etcdctl` and returns its JSON output.
    fn query(&self, endpoints: &str, words: &[&str]) -> Result<Value, String> {
        let finished = programs::run(self.etcdctl(endpoints).args(words).args(["--write-out", "json"]));
        let printed = finished.expect("etcdctl starts").into_result()?;
        Ok(serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{words:?}: {error}: {printed}")))
    }

    /// Runs a subcommand of `etcdctl endpoint`, and returns one entry for each member.
    fn query_all(&self, subcommand: &str) -> Result<Vec<Value>, String> {
        let entries = self.query(
            &self.kubeadm.endpoints(),
            &Vec::from_iter(["endpoint"].into_iter().chain(subcommand.split(' '))),
        )?;
        let entries = entries.as_array().expect("the output is a list").clone();
        assert_eq!(entries.len(), self.kubeadm.hosts.len());
        Ok(entries)
    }
}

fn initial_cluster(hosts: &[Host]) -> String {
    hosts.iter().map(|host| format!("{}={}", host.name, host.peer_url())).collect::<Vec<_>>().join(",")
}
