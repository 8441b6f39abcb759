//! What happens to a release from outside: an upgrade of the chart, a drain, a frozen pod, a client in another
//! namespace, and the deletion of that namespace.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::set::Set;
use super::site::Site;
use crate::kubernetes::testbed::{get, isolated};
use crate::kubernetes::wait::wait_for;
use crate::kubernetes::{ETCD, HELM, KUBERNETES, locate};
use crate::support::output;

/// The commit of the last release.
const RELEASE: &str = "59689d24";

pub(crate) fn run() {
    let [kubernetes, helm, etcd] = locate([KUBERNETES, HELM, ETCD]);
    isolated("statefulset-operations", |directory| {
        let mut set = Set::new(Site::new(directory, &kubernetes, &helm, Some(&etcd)));
        upgrade_from_the_last_release(&mut set);
        drain(&mut set);
        freeze(&mut set);
        start_from_a_snapshot(&mut set);
        follow_the_members_from_another_namespace(&mut set);
        delete_a_namespace(&set);

        // With one pod down, the quorum needs the others.
        set.fail(0..1);
        set.testbed.kubectl("delete statefulset cairn --cascade=foreground --wait=false");
        set.await_pods(0);
        println!("a deletion in the foreground has ended the pods");
    });
}

/// That chart lacked most of today's values. Its pods check the upgraded ones at the names that those advertise.
fn upgrade_from_the_last_release(set: &mut Set) {
    let mut archive = Command::new("git");
    archive.args(["archive", "--prefix=old/", "-o"]).arg(set.directory.join("old.tar"));
    archive.args([RELEASE, "server/packaging/chart", "docs/alerts.yaml"]);
    output(archive.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..")));
    output(Command::new("tar").args(["-xf", "old.tar"]).current_dir(&set.directory));
    let values = json!({
        "image": { "tag": "old" },
        "auth": {
            "rbac": { "rootPassword": "secret" },
            "client": { "secureTransport": true },
            "peer": { "secureTransport": true },
        },
    });
    for (round, domain) in ["cairn", "cairn.default.svc.cluster.local"].into_iter().enumerate() {
        if round > 0 {
            set.uninstall();
            set.testbed.kubectl("delete secret cairn-member");
        }
        set.create_certificate(
            "cairn-member",
            "cairn-member",
            &format!("DNS:*.cairn,DNS:*.{domain},IP:127.0.0.1"),
        );
        set.helm("install cairn old/server/packaging/chart", &values).expect("the installation succeeds");
        set.check("the last release's chart", 3, if round == 0 { &[0, 1, 2] } else { &[] });
        set.upgrade(&json!({ "image": { "tag": "" } }));
        set.check(&format!("the upgrade with a certificate for *.{domain}"), 3, &[]);
        let status = set.ctl(0, "endpoint status --cluster");
        assert_eq!(status.matches(&format!(".{domain}:2379")).count(), 3, "{status}");
    }
    set.expect_authentication();
    set.testbed.kubectl("get service/cairn-client networkpolicy/cairn");
}

/// All pods are on one node, so the budget must let them go one at a time.
fn drain(set: &mut Set) {
    set.create(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "spare" } }));
    std::thread::scope(|scope| {
        let site = &set.site;
        let drain = scope.spawn(|| site.testbed.kubectl("drain node1 --timeout=170s"));
        wait_for("the drain", || {
            let readiness = site.pods.readiness("cairn");
            assert!(readiness.iter().filter(|is_ready| **is_ready).count() >= 2, "{readiness:?}");
            if drain.is_finished() { Ok(()) } else { Err(format!("{readiness:?}")) }
        });
    });
    set.check("a drain", 3, &[]);
    let nodes = set.testbed.kubectl("get pods -o jsonpath={.items[*].spec.nodeName}");
    assert_eq!(nodes, "spare spare spare");
}

/// Both processes of the server stop, so only the liveness probe's own grace period can end them.
fn freeze(set: &mut Set) {
    let is_server = |process: &Path| {
        let read = |file| fs::read_to_string(process.join(file)).unwrap_or_default();
        read("comm") == "cairn\n" && read("environ").split('\0').any(|entry| entry == "ETCD_NAME=cairn-1")
    };
    let processes = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    let frozen: Vec<_> = processes.filter(|process| is_server(&process.path())).collect();
    assert_eq!(frozen.len(), 2, "the server and its init");
    for process in &frozen {
        let pid = process.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a process"), Signal::STOP).expect("the process exists");
    }
    wait_for("the end of the frozen server", || {
        if frozen.iter().any(|process| is_server(&process.path())) { Err("it exists".into()) } else { Ok(()) }
    });
    set.check("a frozen pod", 3, &[]);
}

/// A new release without TLS and users gets all keys. The snapshot must not come back with a lost volume.
fn start_from_a_snapshot(set: &mut Set) {
    set.writer = None;
    set.check("the last write", 3, &[]);
    set.ctl(0, "auth disable");
    set.ctl(0, "snapshot save /data/first.db");
    set.uninstall();
    set.create(&json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "name": "snapshots" },
        "spec": { "accessModes": ["ReadWriteMany"], "resources": { "requests": { "storage": "1Gi" } } },
    }));
    let snapshots = set.directory.join("volumes/snapshots");
    fs::create_dir(&snapshots).expect("a new directory");
    fs::rename(set.volume(0).join("first.db"), snapshots.join("first.db")).expect("the snapshot exists");
    set.wipe(0..3);
    set.resume(0..3);
    set.testbed.kubectl("delete configmap cairn-cluster");
    set.install(&json!({
        "auth": { "rbac": { "create": false } },
        "startFromSnapshot": { "enabled": true, "existingClaim": "snapshots", "snapshotFilename": "first.db" },
    }));
    set.check("a start from a snapshot", 3, &[0, 1, 2]);
    set.wipe(0..1);
    set.resume(0..1);
    set.check("a lost first volume after a start from a snapshot", 3, &[]);
}

/// etcd's proxy is a Go client with automatic sync. Its own namespace has a release of the same name.
fn follow_the_members_from_another_namespace(set: &mut Set) {
    let values = json!({ "auth": { "rbac": { "create": false } } });
    set.helm("install cairn chart --namespace=app --create-namespace", &values).expect("a second release");
    set.await_rollout("app", "cairn", 3);
    let proxy = "etcd grpc-proxy start --listen-addr=127.0.0.1:2379 --endpoints-auto-sync-interval=1s --debug \
                 --endpoints=cairn-0.cairn.default.svc.cluster.local:2379";
    set.start_client("app", proxy, None);
    wait_for("a sync", || {
        let log = fs::read_to_string(set.directory.join("app_client.client.log")).unwrap_or_default();
        if log.contains("cairn-2.cairn") { Ok(()) } else { Err(log) }
    });
    // Only the synced endpoints are left.
    set.fail(0..1);
    for number in 0..6 {
        let key = format!("key-synced-{number}");
        wait_for("a put", || set.pods.exec("app_client", &format!("etcdctl put {key} value")));
        set.acknowledged.insert(key);
    }
    set.resume(0..1);
    set.check("a client with automatic sync in another namespace", 3, &[]);
}

/// Kubernetes deletes the pods first, and keeps their StatefulSet. With one pod down, the quorum needs the others.
fn delete_a_namespace(set: &Set) {
    set.pods.fail("app_cairn-0");
    set.testbed.kubectl("delete namespace app --wait=false");
    wait_for("the end of the namespace", || match get("/api/v1/namespaces/app") {
        Err(error) if error.contains("status 404") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    println!("the deletion of a namespace has ended");
}
