//! The StatefulSet `cairn` on a testbed: its faults, its writer and the check after each step.

use std::collections::BTreeSet;
use std::fs;
use std::ops::{Deref, Range};
use std::path::PathBuf;
use std::sync::mpsc::Receiver;

use serde_json::{Value, json};

use super::site::Site;
use crate::kubernetes::testbed::Worker;
use crate::kubernetes::wait::wait_for;
use crate::support::{output, until};

pub(super) struct Set {
    pub(super) writer: Option<Worker>,
    pub(super) site: Site,
    writes: Receiver<String>,
    pub(super) acknowledged: BTreeSet<String>,
    /// The last member ID of each pod.
    pub(super) ids: [String; 5],
}

impl Deref for Set {
    type Target = Site;

    fn deref(&self) -> &Site {
        &self.site
    }
}

impl Set {
    pub(super) fn new(site: Site) -> Self {
        let (writer, writes) = site.start_writer(|number, key| {
            (name(number % 5), format!("cairnctl --command-timeout=2s put {key} value"))
        });
        Self { writer: Some(writer), site, writes, acknowledged: BTreeSet::new(), ids: Default::default() }
    }

    /// Waits until `size` current pods are ready and are the only members. Exactly the pods `renewed` must have new
    /// IDs, and each pod must have all acknowledged writes.
    pub(super) fn check(&mut self, step: &str, size: usize, renewed: &[usize]) {
        self.await_rollout("default", "cairn", size);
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
    pub(super) fn expect_waiting(&self, pods: Range<usize>, reason: &str) {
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

    pub(super) fn await_pods(&self, count: usize) {
        self.await_ready("cairn", count);
    }

    pub(super) fn scale(&self, replicas: usize) {
        self.upgrade(&json!({ "replicaCount": replicas }));
    }

    pub(super) fn install(&self, values: &Value) {
        self.helm("install cairn chart", values).expect("the installation succeeds");
    }

    /// Changes the given values, and keeps the others.
    pub(super) fn upgrade(&self, values: &Value) {
        self.helm("upgrade cairn chart --reuse-values", values).expect("the upgrade succeeds");
    }

    pub(super) fn uninstall(&self) {
        output(&mut self.testbed.client_command(&self.helm, "uninstall cairn"));
        self.await_pods(0);
    }

    /// Applies the manifests `base` or `tls` with one further setting, as the manual does.
    pub(super) fn apply(&self, variant: &str, setting: &str) {
        let settings = json!({ "name": "cairn-settings", "behavior": "merge", "literals": [setting] });
        let overlay =
            json!({ "resources": [format!("kubernetes/{variant}")], "configMapGenerator": [settings] });
        fs::write(self.directory.join("kustomization.yaml"), overlay.to_string()).expect("a new file");
        self.testbed.kubectl("apply -k .");
    }

    pub(super) fn fail(&self, pods: Range<usize>) {
        pods.for_each(|pod| self.pods.fail(&name(pod)));
    }

    pub(super) fn resume(&self, pods: Range<usize>) {
        pods.for_each(|pod| self.pods.resume(&name(pod)));
    }

    /// Resumes a pod, and returns as soon as it logs `text`.
    pub(super) fn resume_until(&self, pod: usize, text: &str) {
        let offset = self.log(pod).len();
        self.resume(pod..pod + 1);
        until(text, || self.log(pod)[offset..].contains(text).then_some(()));
    }

    /// Fails pods, and empties their volumes.
    pub(super) fn wipe(&self, pods: Range<usize>) {
        self.fail(pods.clone());
        pods.for_each(|pod| fs::remove_dir_all(self.volume(pod)).expect("the volume exists"));
    }

    pub(super) fn volume(&self, pod: usize) -> PathBuf {
        self.directory.join(format!("volumes/data-{}", name(pod)))
    }

    fn log(&self, pod: usize) -> String {
        fs::read_to_string(self.directory.join(format!("{}.cairn.log", name(pod)))).expect("the pod has run")
    }

    /// Repeats a command of `cairnctl` in a pod until it succeeds.
    pub(super) fn ctl(&self, pod: usize, line: &str) -> String {
        wait_for(line, || self.pods.exec(&name(pod), &format!("cairnctl {line}")))
    }

    /// Does not wait for authentication, because the chart's pods are ready only once it is enabled.
    pub(super) fn expect_authentication(&self) {
        let status = self.ctl(0, "auth status");
        assert!(status.starts_with("Authentication Status: true"), "{status}");
    }

    /// Creates the secrets, with the names that the manual requires.
    pub(super) fn create_certificates(&self) {
        let hosts = "DNS:cairn-0.cairn,DNS:cairn-1.cairn,DNS:cairn-2.cairn,DNS:*.cairn,\
                     DNS:*.cairn.default.svc.cluster.local,IP:127.0.0.1";
        self.create_certificate("cairn-member", "cairn-member", hosts);
        self.create_certificate("cairn-root", "root", "");
    }
}

fn name(pod: usize) -> String {
    format!("cairn-{pod}")
}
