//! Runs the chart and the manifests of `server/packaging`, unchanged, under the real API server and controllers.
//!
//! A client writes to all pods throughout. After each step, every member must have every acknowledged write, so a
//! second cluster that has accepted one write fails the scenario.

pub(crate) mod bitnami;
pub(crate) mod operations;
mod set;
mod site;

use std::collections::BTreeSet;
use std::fs;

use serde_json::json;

use self::set::Set;
use self::site::Site;
use super::testbed::isolated;
use super::wait::wait_for;
use super::{HELM, KUBERNETES, locate};

const ALLOW_REPLACEMENT: &str = "annotate statefulset cairn cairn/replace-wiped=true";
const NO_QUORUM: &str = "this pod has no data, and no quorum";
const ARCHIVE_URL: &str = "file:///backups/archive";
/// The flags that make `cairn-2` the only member of a recovered or restored cluster.
const SOLE_MEMBER: &str = "--name cairn-2 --initial-advertise-peer-urls https://cairn-2.cairn:2380 \
                           --initial-cluster cairn-2=https://cairn-2.cairn:2380";
/// YAML, Kubernetes and `cairnctl` each give a meaning to some of these characters.
const PASSWORD: &str = "a: \"b\" #$(SCHEME)";

/// Runs the chart's whole life cycle with TLS and backups, and with the certificate of `root` as the login.
pub(crate) fn with_tls() {
    let [kubernetes, helm] = locate([KUBERNETES, HELM]);
    isolated("statefulset", |directory| {
        let mut set = Set::new(Site::new(directory, &kubernetes, &helm, None));
        set.create_certificates();
        set.testbed.kubectl(&format!("create secret generic archive --from-literal=key={}", "5a".repeat(32)));
        set.testbed.kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted");
        set.install(&json!({
            "auth": {
                "client": { "secureTransport": true, "enableAuthentication": true },
                "peer": { "secureTransport": true },
            },
            "disasterRecovery": { "enabled": true, "cronjob": { "schedule": "10s" } },
            "archive": { "url": ARCHIVE_URL, "existingSecret": "archive" },
        }));
        set.check("the first start", 3, &[0, 1, 2]);
        set.expect_authentication();
        set.ctl(1, &format!("backup verify {ARCHIVE_URL} --archive-key-file /archive/key"));
        change_the_compaction(&mut set);
        scale(&mut set);
        lose_one_volume(&mut set);
        return_with_old_volumes(&mut set);
        lose_the_quorum(&mut set);
        lose_all_volumes(&mut set);

        set.uninstall();
        set.testbed.kubectl("get persistentvolumeclaim cairn-backups");
        set.apply("tls", "ETCD_DATA_DIR=/data/restored");
        set.check("the manifests on the chart's volumes", 3, &[]);
        set.testbed.kubectl("delete -k .");
        set.await_pods(0);
        start_with_a_password(&mut set);
    });
}

/// Applies the manifests without TLS over a StatefulSet with a fixed membership, uses a password, and moves to the chart.
pub(crate) fn plain() {
    let [kubernetes, helm] = locate([KUBERNETES, HELM]);
    isolated("statefulset-plain", |directory| {
        let mut set = Set::new(Site::new(directory, &kubernetes, &helm, None));
        fs::write(directory.join("static.yaml"), include_str!("../../scripts/static_statefulset.yaml"))
            .expect("a new file");
        set.testbed.kubectl("apply -f static.yaml");
        set.check("a start with a fixed membership", 3, &[0, 1, 2]);
        set.testbed.kubectl("create secret generic cairn-login --from-literal=ETCDCTL_USER=root:secret");
        set.testbed.kubectl("create configmap cairn-cluster");
        set.testbed.kubectl("apply -k kubernetes/base");
        set.check("the adoption", 3, &[]);
        for line in ["user add root:secret", "auth enable"] {
            set.ctl(0, line);
        }
        set.testbed.kubectl(ALLOW_REPLACEMENT);
        set.wipe(2..3);
        set.resume(2..3);
        set.check("a lost volume", 3, &[2]);

        // The chart enables authentication in a running cluster that has the user already.
        set.ctl(0, "auth disable");
        set.testbed.kubectl("delete secret cairn-login");
        set.testbed.kubectl("create secret generic login --from-literal=root=secret");
        let values =
            json!({ "auth": { "rbac": { "existingSecret": "login", "existingSecretPasswordKey": "root" } } });
        set.helm("install cairn chart --take-ownership --force-conflicts", &values)
            .expect("Helm adopts the objects");
        set.check("the move to the chart", 3, &[]);
        set.expect_authentication();
        let tls =
            json!({ "auth": { "client": { "secureTransport": true }, "peer": { "secureTransport": true } } });
        let error = set.helm("upgrade cairn chart --reuse-values", &tls).expect_err("the URLs must stay");
        assert!(error.contains("secureTransport cannot change"), "{error}");

        set.testbed.kubectl("delete rolebinding cairn");
        set.fail(0..3);
        set.resume(0..3);
        set.check("a restart without access to Kubernetes", 3, &[]);
        set.uninstall();
        set.wipe(0..1);
        set.install(&values);
        set.testbed.kubectl(ALLOW_REPLACEMENT);
        set.resume(0..1);
        set.check("a new installation on two of the volumes", 3, &[0]);
        set.scale(2);
        set.check("scaling down", 2, &[]);
        set.ctl(0, &format!("--endpoints=cairn-0.cairn:2379,cairn-1.cairn:2379 move-leader {}", set.ids[1]));
        set.scale(1);
        set.check("the departure of the leader of two members", 1, &[]);

        set.fail(0..1);
        set.testbed.kubectl(r#"patch configmap cairn-cluster --patch={"data":{"id":"1"}}"#);
        set.resume_until(0, "waiting: the volume belongs to cluster");
    });
}

/// A changed value must restart the pods, and must reach the server.
fn change_the_compaction(set: &mut Set) {
    set.ctl(0, "get key- --rev=1");
    set.upgrade(&json!({ "autoCompactionRetention": "5s" }));
    set.check("a rolling restart", 3, &[]);
    wait_for("a compaction", || match set.pods.exec("cairn-0", "cairnctl get key- --rev=1") {
        Err(error) if error.contains("has been compacted") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn scale(set: &mut Set) {
    set.scale(5);
    set.check("scaling up", 5, &[3, 4]);
    // One pod ends without its hook, and the remaining pod is no quorum.
    set.fail(4..5);
    set.scale(1);
    set.check("scaling down to one pod", 1, &[]);
    set.scale(4);
    set.check("scaling up with retained volumes", 4, &[1, 2, 3]);
    assert!(set.volume(1).join("cairn/removed/member/snap/db").exists(), "the removed member's data is gone");
    // No hook removes the last member.
    set.scale(0);
    set.await_pods(0);
    set.scale(3);
    set.check("scaling to zero, and back to fewer pods", 3, &[]);
}

fn lose_one_volume(set: &mut Set) {
    for pod in 0..3 {
        set.wipe(pod..pod + 1);
        set.resume(pod..pod + 1);
        set.check("a lost volume that needs no operator", 3, &[]);
    }

    set.testbed.kubectl(ALLOW_REPLACEMENT);
    set.fail(0..3);
    set.wipe(0..1);
    set.expect_waiting(0..1, NO_QUORUM);
    set.resume(1..3);
    set.check("a lost first volume while the peers are down", 3, &[0]);

    for step in [" removed\n", " added as a learner\n"] {
        set.wipe(2..3);
        set.resume_until(2, step);
        set.fail(2..3);
        set.resume(2..3);
        set.check(&format!("a replacement that is killed after {:?}", step.trim()), 3, &[2]);
    }
}

/// Pods 3 and 4 were removed while they were down, and every member that they knew has been replaced since.
fn return_with_old_volumes(set: &mut Set) {
    set.fail(0..5);
    set.scale(5);
    set.resume_until(3, "starting member");
    set.resume_until(4, "starting member");
    set.resume(0..3);
    set.check("a start of removed members before the cluster", 5, &[3, 4]);
    set.scale(3);
    set.check("scaling down", 3, &[]);
}

fn lose_the_quorum(set: &mut Set) {
    // The survivor must have every write.
    set.writer = None;
    set.check("the last write", 3, &[]);
    set.fail(0..3);
    set.wipe(0..2);
    set.expect_waiting(0..2, NO_QUORUM);
    set.resume(2..3);
    set.expect_waiting(0..2, NO_QUORUM);

    // These are the manual's steps.
    set.ctl(2, "snapshot export /data/export.db --data-dir /data/cairn");
    set.ctl(2, &format!("recover /data/export.db --data-dir /data/recovered {SOLE_MEMBER}"));
    switch_to(set, "/data/recovered");
    set.check("the recovery from two lost volumes", 3, &[0, 1, 2]);
}

fn lose_all_volumes(set: &mut Set) {
    // The first new backup may have begun before the last write.
    for _ in 0..2 {
        let known = backups(set);
        wait_for("a new backup", || {
            if backups(set).is_subset(&known) { Err(format!("{known:?}")) } else { Ok(()) }
        });
    }
    set.wipe(0..3);
    set.expect_waiting(0..3, NO_QUORUM);
    set.ctl(2, &format!("backup restore /backups/cairn --data-dir /data/restored --initial-cluster-token new {SOLE_MEMBER}"));
    switch_to(set, "/data/restored");
    set.check("the restore of a scheduled backup", 3, &[0, 1, 2]);

    set.wipe(0..3);
    set.expect_waiting(0..3, NO_QUORUM);
    set.testbed.kubectl("delete configmap cairn-cluster");
    set.acknowledged.clear();
    set.check("a new cluster that the operator allows after the loss of all volumes", 3, &[0, 1, 2]);
    set.expect_authentication();
}

/// Returns the names of the finished backups.
fn backups(set: &Set) -> BTreeSet<String> {
    let entries =
        fs::read_dir(set.directory.join("volumes/cairn-backups/cairn")).expect("the directory exists");
    let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("backup-") && name.ends_with(".db")).collect()
}

/// Follows the manual to start a new cluster from a directory of `cairn-2`.
fn switch_to(set: &Set, data_dir: &str) {
    set.scale(0);
    set.await_pods(0);
    set.testbed.kubectl("delete configmap cairn-cluster");
    set.testbed.kubectl("create configmap cairn-cluster");
    set.fail(2..3);
    set.upgrade(
        &json!({ "replicaCount": 3, "extraEnvVars": [{ "name": "ETCD_DATA_DIR", "value": data_dir }] }),
    );
    set.expect_waiting(0..2, "no pod has recorded");
    set.resume(2..3);
}

/// Founds a cluster with TLS whose clients need no certificate. A pod with a wrong password must not become ready.
fn start_with_a_password(set: &mut Set) {
    set.wipe(0..1);
    set.resume(0..1);
    set.testbed.kubectl("delete configmap cairn-cluster");
    set.acknowledged.clear();
    set.install(&json!({
        "replicaCount": 1,
        "auth": {
            "rbac": { "rootPassword": PASSWORD },
            "client": { "secureTransport": true },
            "peer": { "secureTransport": true, "existingSecret": "cairn-member" },
        },
    }));
    set.check("a first start with a password", 1, &[0]);
    set.expect_authentication();

    set.upgrade(&json!({ "auth": { "rbac": { "rootPassword": "wrong" } } }));
    set.fail(0..1);
    let log = || fs::read_to_string(set.directory.join("cairn-0.sync.log")).expect("the pod has run");
    let offset = log().len();
    set.resume(0..1);
    wait_for("the probe to refuse the password", || {
        let log = log().split_off(offset);
        if log.contains("Error: etcdserver: authentication failed") { Ok(()) } else { Err(log) }
    });
    assert_eq!(set.pods.readiness("cairn"), [false]);
}
