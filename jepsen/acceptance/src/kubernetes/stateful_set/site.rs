//! A testbed with the chart, Helm and the images.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use cairn_harness::programs;
use serde_json::{Value, json};

use crate::kubernetes::testbed::{Image, Images, Testbed, Worker, Workloads, get};
use crate::kubernetes::wait::wait_for;
use crate::support::output;

/// The image with etcd's programs.
pub(super) const ETCD_IMAGE: &str = "registry.test/etcd:real";

pub(super) struct Site {
    pub(super) pods: Workloads,
    pub(super) testbed: Testbed,
    pub(super) directory: PathBuf,
    pub(super) helm: PathBuf,
}

impl Site {
    /// Starts Kubernetes. With the directory `etcd`, pods can run [`ETCD_IMAGE`].
    pub(super) fn new(directory: &Path, kubernetes: &Path, helm: &Path, etcd: Option<&Path>) -> Self {
        let (image, store) = (Image::under_test(directory), "registry.test/cairn/etcd:3.7.1-cairn.1");
        let names = [store, "cairn", concat!("cairn:", env!("CARGO_PKG_VERSION"))];
        let mut images = Images::from(names.map(|name| (name.into(), image.clone())));
        images.insert("cairn:old".into(), image.predecessor(directory));
        images
            .extend(etcd.map(|etcd| (ETCD_IMAGE.into(), Image::of_programs(&directory.join("etcd"), etcd))));
        let packaging = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/packaging");
        output(Command::new("cp").args(["-r", "chart", "kubernetes"]).arg(directory).current_dir(packaging));
        let testbed = Testbed::init(directory, kubernetes, images, store);
        Self { pods: testbed.run_workloads(), testbed, directory: directory.into(), helm: helm.join("helm") }
    }

    /// Keeps writing keys with the pod and the command that `put` returns for a number and a key. The channel gets
    /// the acknowledged keys.
    pub(super) fn start_writer(
        &self,
        put: impl Fn(usize, &str) -> (String, String) + Send + 'static,
    ) -> (Worker, Receiver<String>) {
        let ((sender, writes), pods, mut number) = (channel(), self.pods.clone(), 0);
        let writer = Worker::start(move || {
            number += 1;
            let key = format!("key-{number}");
            let (pod, line) = put(number, &key);
            if pods.exec(&pod, &line).is_ok() {
                let _ = sender.send(key);
            }
        });
        (writer, writes)
    }

    /// Runs a command of Helm that takes values.
    pub(super) fn helm(&self, line: &str, values: &Value) -> Result<String, String> {
        fs::write(self.directory.join("values.json"), values.to_string()).expect("a new file");
        let mut command = self.testbed.client_command(&self.helm, line);
        programs::run(command.arg("--values=values.json")).expect("helm starts").into_result()
    }

    pub(super) fn create(&self, object: &Value) {
        fs::write(self.directory.join("object.json"), object.to_string()).expect("a new file");
        self.testbed.kubectl("apply -f object.json");
    }

    /// Starts the pod `client` with etcd's programs, and with a secret at `/tls` if that has a name.
    pub(super) fn start_client(&self, namespace: &str, command: &str, secret: Option<&str>) {
        let container = json!({
            "name": "client",
            "image": ETCD_IMAGE,
            "command": Vec::from_iter(command.split(' ')),
            "volumeMounts": secret.map(|_| json!([{ "name": "tls", "mountPath": "/tls" }])),
        });
        let volumes = secret.map(|name| json!([{ "name": "tls", "secret": { "secretName": name } }]));
        self.create(&json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": "client", "namespace": namespace },
            "spec": { "containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1 },
        }));
    }

    /// Waits until a StatefulSet has `size` pods, which are current and ready.
    pub(super) fn await_rollout(&self, namespace: &str, name: &str, size: usize) {
        wait_for("the rollout", || {
            let set = get(&format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}"))?;
            let status = &set["status"];
            let is_done = status["observedGeneration"] == set["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|count| status[count] == size);
            if is_done { Ok(()) } else { Err(status.to_string()) }
        });
        if namespace == "default" {
            self.await_ready(name, size);
        }
    }

    /// Waits until the stand-in runs `count` pods of a StatefulSet, which are ready. Their status in Kubernetes lags.
    pub(super) fn await_ready(&self, set: &str, count: usize) {
        wait_for(&format!("{count} ready pods"), || {
            let readiness = self.pods.readiness(set);
            if readiness == vec![true; count] { Ok(()) } else { Err(format!("{readiness:?}")) }
        });
    }

    /// Creates a secret with `tls.crt`, `tls.key` and `ca.crt`. All certificates have the same CA.
    pub(super) fn create_certificate(&self, secret: &str, name: &str, hosts: &str) {
        let issue = |file: &str, name: &str, more: &str| {
            let line = format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {file}.key \
                 -out {file}.crt {more}"
            );
            output(Command::new("openssl").args(line.split_whitespace()).current_dir(&self.directory));
        };
        if !self.directory.join("ca.crt").exists() {
            issue("ca", "ca", "");
        }
        let hosts = if hosts.is_empty() { String::new() } else { format!("-addext subjectAltName={hosts}") };
        issue("tls", name, &format!("-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE {hosts}"));
        self.testbed.kubectl(&format!("create secret generic {secret} --from-file=ca.crt,tls.crt,tls.key"));
    }
}
