//! Tests a Kubernetes control plane on three members, with kubeadm's certificates, command lines and probes.
//!
//! The API server, the controller manager and the scheduler are real. There is no kubelet: the scenarios start
//! the processes themselves, and pods are bound to a node but never run. The programs come from the directories
//! that [`KUBERNETES`], [`ARCHIVE`] and [`ETCD`] name. The checks use only exit codes and JSON.
//!
//! The scenarios in [`life_cycle`] and [`stateful_set`] instead run the image, on the nodes of a [`testbed`].

mod api;
mod control_plane;
mod informer;
mod kubeadm;
pub(crate) mod life_cycle;
mod probes;
pub(crate) mod soak;
pub(crate) mod stateful_set;
mod store;
pub(crate) mod swap;
mod testbed;
pub(crate) mod undo;
mod wait;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_harness::{Binary, programs};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::api::{Api, WIDGETS};
use self::control_plane::ControlPlane;
use self::informer::Informer;
use self::kubeadm::Kubeadm;
use self::store::{REVISION_BUMP, Store};
use self::wait::wait_for;
use crate::support::etcd_version;

/// A directory of programs: the variable that names it, a description, and the programs.
struct Programs(&'static str, &'static str, &'static [&'static str]);

const KUBERNETES: Programs = Programs(
    "CAIRN_KUBERNETES_DIR",
    "Kubernetes 1.34",
    &["kubeadm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler"],
);
const HELM: Programs = Programs("CAIRN_HELM_DIR", "Helm 4", &["helm"]);
const ARCHIVE: Programs =
    Programs("CAIRN_ARCHIVE_DIR", "Cairn's unpacked archive", &["etcd", "etcdctl", "etcdutl"]);
const ETCD: Programs = Programs("CAIRN_ETCD_DIR", "etcd 3.5 or later", &["etcd", "etcdctl", "etcdutl"]);

const SHORT_INTERVALS: &[&str] = &["--etcd-compaction-interval=10s", "--event-ttl=15s"];
/// Each half of the rounds outlasts the 20 seconds after which growth or a slow watcher is a finding.
const DIAGNOSIS_ROUNDS: usize = 30;
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(2);

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";
const EVENTS: &str = "/api/v1/namespaces/default/events";

/// Runs a new cluster through leader loss, compaction, lease expiry, backup and restore.
pub(crate) fn operate() {
    let [kubernetes, archive] = locate([KUBERNETES, ARCHIVE]);
    assert!(is_cairn(&archive), "{} has etcd instead of Cairn", ARCHIVE.0);
    let mut site = Site::start(&kubernetes, &archive, SHORT_INTERVALS);
    let event = json!({ "metadata": { "name": "expiring" }, "involvedObject": { "namespace": "default" } });
    site.api.create(EVENTS, &event);
    let old_revision = site.api.list(PODS).revision;

    site.lose_leaders();
    let old_pods = format!("{PODS}?resourceVersion={old_revision}&resourceVersionMatch=Exact");
    wait_for("the compaction of old revisions", || site.api.expect_status(&old_pods, 410));
    wait_for("the event to expire", || site.api.expect_status(&format!("{EVENTS}/expiring"), 404));
    println!("old revisions are compacted, and events expire");

    site.back_up_and_restore(&archive);
    site.finish();
}

/// Runs `doctor` again and again on a young cluster, whose control plane is first busy and then idle. No run may warn.
pub(crate) fn diagnose() {
    let [kubernetes, archive] = locate([KUBERNETES, ARCHIVE]);
    let mut site = Site::start(&kubernetes, &archive, &[]);
    let mut doctor = programs::command(programs::cairnctl().expect("cairnctl is built"));
    doctor.args(site.store.client_flags()).arg("doctor");
    for round in 0..DIAGNOSIS_ROUNDS {
        if round < DIAGNOSIS_ROUNDS / 2 {
            (0..20).for_each(|number| site.api.create_widget(&format!("busy-{round}-{number}")));
            site.check_works(&format!("scaled-{round}"), 2 + 8 * (round % 2));
        }
        let finished = programs::run(&mut doctor).expect("cairnctl starts");
        assert!(finished.success() && finished.stdout.starts_with("Healthy: 3 of 3"), "{}", finished.text());
        std::thread::sleep(DIAGNOSIS_INTERVAL);
    }
    println!("{DIAGNOSIS_ROUNDS} runs of doctor had no warning");
    site.finish();
}

/// Moves a cluster from etcd to Cairn in place, and back to etcd with a snapshot. The API server keeps running.
pub(crate) fn migrate() {
    let [kubernetes, archive, etcd] = locate([KUBERNETES, ARCHIVE, ETCD]);
    assert!(is_cairn(&archive), "{} has etcd instead of Cairn", ARCHIVE.0);
    assert!(!is_cairn(&etcd), "{} has Cairn instead of etcd", ETCD.0);
    let mut site = Site::start(&kubernetes, &etcd, SHORT_INTERVALS);
    let (widgets, members) = (site.api.list(WIDGETS).versions, site.store.member_ids());

    site.store.dry_run(&archive);
    site.store.stop_all();
    site.store.start_all(&archive);
    site.store.finish_conversion(&archive);
    assert_eq!(site.store.member_ids(), members);
    assert_eq!(site.api.list(WIDGETS).versions, widgets);
    site.check_works("moved", 5);
    println!("Cairn has taken over from etcd {}", etcd_version(&etcd.join("etcd")));

    site.lose_leaders();
    site.back_up_and_restore(&etcd);
    site.finish();
}

/// Returns the directories that the variables name. Panics with a list of everything that is missing.
fn locate<const N: usize>(wanted: [Programs; N]) -> [PathBuf; N] {
    let mut missing = Vec::new();
    let directories = wanted.map(|Programs(variable, about, names)| {
        let Some(directory) = std::env::var_os(variable).and_then(|path| std::path::absolute(path).ok())
        else {
            missing.push(format!("set {variable} to the directory of {about}, with {}", names.join(", ")));
            return PathBuf::new();
        };
        let absent = names.iter().filter(|name| !directory.join(name).is_file());
        missing.extend(absent.map(|name| format!("{variable}: {} has no {name}", directory.display())));
        directory
    });
    assert!(missing.is_empty(), "{}", missing.join("\n"));
    directories
}

fn is_cairn(release: &Path) -> bool {
    Binary::at(release.join("etcd")).expect("the server runs").cairn
}

/// A control plane with its store, a deployment, and custom resources that an informer follows.
struct Site {
    informer: Informer,
    api: Api,
    control_plane: ControlPlane,
    store: Store,
    directory: PathBuf,
}

impl Site {
    /// Starts the control plane on the server in the directory `release`.
    fn start(kubernetes: &Path, release: &Path, api_flags: &[&str]) -> Self {
        let directory = TempDir::with_prefix("cairn-kubernetes-").expect("a temporary directory").keep();
        println!("after a failure, the logs remain in {}", directory.display());
        let kubeadm = Kubeadm::init(kubernetes, &directory, &etcd_version(&release.join("etcd")));
        let store = Store::grow(&kubeadm, release);
        let api = Api::connect(&kubeadm);
        let control_plane = ControlPlane::start(&kubeadm, &api, api_flags);

        let capacity = json!({ "cpu": "8", "memory": "8Gi", "pods": "100" });
        api.create(
            "/api/v1/nodes",
            &json!({ "metadata": { "name": "node" }, "status": { "capacity": capacity } }),
        );
        api.create(DEPLOYMENTS, &deployment());
        api.define_widgets();
        let informer = Informer::start(&kubeadm, &api);
        let mut site = Self { informer, api, control_plane, store, directory };
        site.check_works("first", 3);
        println!("the control plane runs on three members");
        site
    }

    /// Checks that a write reaches the informer, that the controllers and the scheduler act on a change of the
    /// deployment, and that the members agree.
    fn check_works(&mut self, widget: &str, replicas: usize) {
        self.api.create_widget(widget);
        self.informer.await_state(&self.api, &self.api.list(WIDGETS).versions);
        self.api.patch(&format!("{DEPLOYMENTS}/web"), &json!({ "spec": { "replicas": replicas } }));
        wait_for(&format!("{replicas} scheduled pods"), || {
            self.control_plane.restart_exited();
            let scheduled =
                self.api.list(&format!("{PODS}?labelSelector=app%3Dweb&fieldSelector=spec.nodeName%3Dnode"));
            let count = scheduled.versions.len();
            if count == replicas { Ok(()) } else { Err(format!("there are {count}")) }
        });
        self.store.await_equal_hashes();
    }

    /// Kills the leader three times between writes. The watch must deliver each write once and in order, and the
    /// controllers must keep their leases.
    fn lose_leaders(&mut self) {
        self.informer.take_history();
        let mut written = Vec::new();
        for round in 0..3 {
            let leader = self.store.leader();
            for number in 0..10 {
                if number == 5 {
                    self.store.kill(leader);
                }
                let name = format!("round-{round}-{number}");
                self.api.create_widget(&name);
                written.push(format!("ADDED {name}"));
            }
            self.store.restart(leader);
        }
        self.informer.await_state(&self.api, &self.api.list(WIDGETS).versions);
        assert_eq!(self.informer.take_history(), written);
        self.control_plane.assert_running();
        self.check_works("after-failover", 4);
        println!("the watch delivered {} writes across three leader kills", written.len());
    }

    /// Saves a snapshot, changes objects, and restores the snapshot with the programs in `release`. The running
    /// API server and its clients must forget the changes.
    fn back_up_and_restore(&mut self, release: &Path) {
        let snapshot = self.directory.join("snapshot.db");
        let saved = self.api.list(WIDGETS);
        self.store.save(&snapshot);
        self.check_works("lost", 8);
        self.informer.take_history();

        self.store.stop_all();
        self.store.restore(release, &snapshot, REVISION_BUMP);
        let restored = self.api.list(WIDGETS);
        assert_eq!(restored.versions, saved.versions);
        assert!(restored.revision >= saved.revision + REVISION_BUMP, "revision {}", restored.revision);
        // No event reports that an object has vanished, so only a new list can correct the informer.
        self.informer.await_state(&self.api, &saved.versions);
        // A controller whose cache still had eight pods would delete pods instead of creating them.
        self.check_works("restored", 6);
        println!("the watchers and controllers have recovered from a restore");
    }

    /// Stops all processes and removes the files.
    fn finish(self) {
        let directory = self.directory.clone();
        drop(self);
        fs::remove_dir_all(directory).expect("the directory is not in use");
    }
}

/// Returns a deployment whose pods tolerate a node without a kubelet, and are deleted without one.
fn deployment() -> Value {
    let labels = json!({ "app": "web" });
    let pod = json!({
        "containers": [{ "name": "web", "image": "none" }],
        "tolerations": [{ "operator": "Exists" }],
        "terminationGracePeriodSeconds": 0,
    });
    json!({
        "metadata": { "name": "web" },
        "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } },
    })
}
