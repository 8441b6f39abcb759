//! Runs the manifests of `server/packaging/kubernetes`, unchanged, under the real API server and controllers.
//!
//! A client writes to all pods throughout. After each step, every member must have every acknowledged write, so a
//! second cluster that has accepted one write fails the scenario.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use serde_json::json;

use super::testbed::{Image, Images, Testbed, Worker, Workloads, get, isolated};
use super::wait::wait_for;
use super::{KUBERNETES, locate};
use crate::support::{output, until};

const ALLOW_REPLACEMENT: &str = "annotate statefulset cairn cairn/replace-wiped=true";
const NO_QUORUM: &str = "this pod has no data, and no quorum";

/// Runs the whole life cycle with TLS, and with the certificate of `root` as the login.
pub(crate) fn with_tls() {
    let [kubernetes] = locate([KUBERNETES]);
    isolated("statefulset", |directory| {
        let mut set = Set::new(directory, &kubernetes);
        set.create_certificates();
        set.testbed.kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted");
        set.testbed.kubectl("apply -k kubernetes/tls");
        set.check("the first start", 3, &[0, 1, 2]);
        set.enable_authentication();
        set.testbed.kubectl("rollout restart statefulset cairn");
        set.check("a rolling restart", 3, &[]);
        scale(&mut set);
        lose_one_volume(&mut set);
        return_with_old_volumes(&mut set);
        lose_the_quorum(&mut set);
    });
}

/// Applies the manifest without TLS over a StatefulSet with a fixed membership, and then uses a password.
pub(crate) fn plain() {
    let [kubernetes] = locate([KUBERNETES]);
    isolated("statefulset-plain", |directory| {
        let mut set = Set::new(directory, &kubernetes);
        fs::write(directory.join("static.yaml"), include_str!("../scripts/static_statefulset.yaml"))
            .expect("a new file");
        set.testbed.kubectl("apply -f static.yaml");
        set.check("a start with a fixed membership", 3, &[0, 1, 2]);
        set.testbed.kubectl("create secret generic cairn-login --from-literal=ETCDCTL_USER=root:secret");
        set.testbed.kubectl("create configmap cairn-cluster");
        set.testbed.kubectl("apply -k kubernetes/base");
        set.check("the adoption", 3, &[]);
        set.enable_authentication();
        set.testbed.kubectl(ALLOW_REPLACEMENT);
        set.wipe(2..3);
        set.resume(2..3);
        set.check("a lost volume", 3, &[2]);

        set.testbed.kubectl("delete rolebinding cairn");
        set.fail(0..3);
        set.resume(0..3);
        set.check("a restart without access to Kubernetes", 3, &[]);
        set.testbed.kubectl("delete -k kubernetes/base --ignore-not-found");
        set.await_pods(0);
        set.wipe(0..1);
        set.testbed.kubectl("apply -k kubernetes/base");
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
    set.wipe(1..2);
    set.expect_waiting(1..2, "has already been bootstrapped");
    set.ctl(0, &format!("member remove {}", set.ids[1]));
    set.check("a lost volume that the operator confirms", 3, &[1]);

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
    let url = "https://cairn-2.cairn:2380";
    set.ctl(2, &format!(
        "recover /data/export.db --data-dir /data/recovered --name cairn-2 --initial-advertise-peer-urls {url} \
         --initial-cluster cairn-2={url}"
    ));
    set.scale(0);
    set.await_pods(0);
    let settings = json!({ "name": "cairn-settings", "behavior": "merge", "literals": ["ETCD_DATA_DIR=/data/recovered"] });
    let overlay = json!({ "resources": ["kubernetes/tls"], "configMapGenerator": [settings] });
    fs::write(set.directory.join("kustomization.yaml"), overlay.to_string()).expect("a new file");
    set.testbed.kubectl("delete configmap cairn-cluster");
    set.testbed.kubectl("create configmap cairn-cluster");
    set.fail(2..3);
    set.testbed.kubectl("apply -k .");
    set.expect_waiting(0..2, "no pod has recorded");
    set.resume(2..3);
    set.check("the recovery from two lost volumes", 3, &[0, 1, 2]);

    set.wipe(0..3);
    set.expect_waiting(0..3, NO_QUORUM);
    set.testbed.kubectl("delete configmap cairn-cluster");
    set.acknowledged.clear();
    set.check("a new cluster that the operator allows after the loss of all volumes", 3, &[0, 1, 2]);
}

struct Set {
    writer: Option<Worker>,
    pods: Workloads,
    testbed: Testbed,
    directory: PathBuf,
    writes: Receiver<String>,
    acknowledged: BTreeSet<String>,
    /// The last member ID of each pod.
    ids: [String; 5],
}

impl Set {
    fn new(directory: &Path, kubernetes: &Path) -> Self {
        let (image, store) = (Image::under_test(directory), "registry.test/cairn/etcd:3.7.1-cairn.1");
        let mut images = Images::from([store, "cairn"].map(|name| (name.into(), image.clone())));
        images.insert("cairn:old".into(), image.predecessor(directory));
        let manifests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/packaging/kubernetes");
        output(Command::new("cp").arg("-r").arg(manifests).arg(directory));
        let testbed = Testbed::init(directory, kubernetes, images, store);
        let pods = testbed.run_workloads();
        let ((sender, writes), targets, mut number) = (channel(), pods.clone(), 0);
        let writer = Some(Worker::start(move || {
            number += 1;
            let key = format!("key-{number}");
            if targets
                .exec(&name(number % 5), &format!("cairnctl --command-timeout=2s put {key} value"))
                .is_ok()
            {
                let _ = sender.send(key);
            }
        }));
        Self {
            writer,
            pods,
            testbed,
            directory: directory.into(),
            writes,
            acknowledged: BTreeSet::new(),
            ids: Default::default(),
        }
    }

    /// Waits until `size` current pods are ready and are the only members. Exactly the pods `renewed` must have new
    /// IDs, and each pod must have all acknowledged writes.
    fn check(&mut self, step: &str, size: usize, renewed: &[usize]) {
        wait_for("the rollout", || {
            let set = get("/apis/apps/v1/namespaces/default/statefulsets/cairn")?;
            let status = &set["status"];
            let is_done = status["observedGeneration"] == set["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|count| status[count] == size);
            if is_done { Ok(()) } else { Err(status.to_string()) }
        });
        self.await_pods(size);
        let list = wait_for(&format!("{size} voters"), || {
            let list = self.pods.exec(&name(0), "cairnctl member list")?;
            let is_done = list.lines().count() == size && list.lines().all(|line| line.ends_with("false"));
            if is_done { Ok(list) } else { Err(list) }
        });
        let key = format!("key-after-{}", self.acknowledged.len());
        self.ctl(size - 1, &format!("put {key} value"));
        self.acknowledged.extend(self.writes.try_iter().chain([key]));
        for pod in 0..size {
            let id = list.lines().find_map(|line| line.split_once(&format!(", started, {},", name(pod))));
            let id = id.unwrap_or_else(|| panic!("pod {pod} is no member:\n{list}")).0;
            assert_eq!(
                self.ids[pod] != id,
                renewed.contains(&pod),
                "whether pod {pod} has a new ID after {step}"
            );
            self.ids[pod] = id.into();
            let keys = self.ctl(pod, "get key- --prefix --keys-only").lines().map(String::from).collect();
            let lost: Vec<_> = self.acknowledged.difference(&keys).collect();
            assert!(lost.is_empty(), "after {step}, pod {pod} lacks {lost:?}");
        }
        println!("{step}: {size} voters have all {} writes", self.acknowledged.len());
    }

    /// Resumes pods with empty volumes. Each must decide twice to wait for `reason`, and must store nothing.
    fn expect_waiting(&self, pods: Range<usize>, reason: &str) {
        let offsets: Vec<_> = pods.clone().map(|pod| (pod, self.log(pod).len())).collect();
        self.resume(pods);
        for (pod, offset) in offsets {
            wait_for(&format!("pod {pod} to log {reason:?}"), || {
                let log = self.log(pod).split_off(offset);
                let files = fs::read_dir(self.volume(pod)).into_iter().flatten().count();
                assert_eq!(files, 0, "pod {pod} has stored files:\n{log}");
                if log.matches(reason).count() >= 2 { Ok(()) } else { Err(log) }
            });
        }
    }

    fn await_pods(&self, count: usize) {
        wait_for(&format!("{count} ready pods"), || {
            let readiness = self.pods.readiness();
            if readiness == vec![true; count] { Ok(()) } else { Err(format!("{readiness:?}")) }
        });
    }

    fn scale(&self, replicas: usize) {
        self.testbed.kubectl(&format!("scale statefulset cairn --replicas={replicas}"));
    }

    fn fail(&self, pods: Range<usize>) {
        pods.for_each(|pod| self.pods.fail(&name(pod)));
    }

    fn resume(&self, pods: Range<usize>) {
        pods.for_each(|pod| self.pods.resume(&name(pod)));
    }

    /// Resumes a pod, and returns as soon as it logs `text`.
    fn resume_until(&self, pod: usize, text: &str) {
        let offset = self.log(pod).len();
        self.resume(pod..pod + 1);
        until(text, || self.log(pod)[offset..].contains(text).then_some(()));
    }

    /// Fails pods, and empties their volumes.
    fn wipe(&self, pods: Range<usize>) {
        self.fail(pods.clone());
        pods.for_each(|pod| fs::remove_dir_all(self.volume(pod)).expect("the volume exists"));
    }

    fn volume(&self, pod: usize) -> PathBuf {
        self.directory.join(format!("volumes/data-{}", name(pod)))
    }

    fn log(&self, pod: usize) -> String {
        fs::read_to_string(self.directory.join(format!("{}.cairn.log", name(pod)))).expect("the pod has run")
    }

    /// Repeats a command of `cairnctl` in a pod until it succeeds.
    fn ctl(&self, pod: usize, line: &str) -> String {
        wait_for(line, || self.pods.exec(&name(pod), &format!("cairnctl {line}")))
    }

    fn enable_authentication(&self) {
        for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
            self.ctl(0, line);
        }
    }

    /// Creates the secrets, with the names that the manual requires.
    fn create_certificates(&self) {
        let issue = |file: &str, name: &str, more: &str| {
            let line = format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {file}.key \
                 -out {file}.crt {more}"
            );
            output(Command::new("openssl").args(line.split_whitespace()).current_dir(&self.directory));
        };
        issue("ca", "ca", "");
        let hosts = "-addext subjectAltName=DNS:cairn-0.cairn,DNS:cairn-1.cairn,DNS:cairn-2.cairn,DNS:*.cairn,\
                     DNS:*.cairn.default.svc.cluster.local,IP:127.0.0.1";
        for (secret, name, hosts) in [("cairn-member", "cairn-member", hosts), ("cairn-root", "root", "")] {
            issue(
                "tls",
                name,
                &format!("-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE {hosts}"),
            );
            self.testbed
                .kubectl(&format!("create secret generic {secret} --from-file=ca.crt,tls.crt,tls.key"));
        }
    }
}

fn name(pod: usize) -> String {
    format!("cairn-{pod}")
}
