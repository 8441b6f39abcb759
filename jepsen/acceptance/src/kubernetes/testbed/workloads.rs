//! Runs the pods that are not static, and replaces their scheduler and volume provisioner.
//!
//! Each start of a pod has a new address. Outside the namespace `default`, a pod or a claim is called `NAMESPACE_NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cairn_harness::programs;
use serde_json::{Value, json};

use super::api::{get, items, send, text};
use super::container::Container;
use super::image::Images;
use super::node::Node;
use super::pod::Pod;
use super::worker::Worker;
use super::{dns, network};

#[derive(Clone)]
pub(crate) struct Workloads {
    kubelet: Arc<Mutex<Kubelet>>,
    _worker: Arc<Worker>,
}

struct Kubelet {
    directory: PathBuf,
    api_address: String,
    images: Arc<Images>,
    pods: BTreeMap<String, Pod>,
    /// The pods whose node is down.
    failed: BTreeSet<String>,
}

impl Workloads {
    pub(super) fn start(directory: &Path, node: &Node, images: &Arc<Images>) -> Self {
        let kubelet = Arc::new(Mutex::new(Kubelet {
            directory: directory.into(),
            api_address: node.address.clone(),
            images: images.clone(),
            pods: BTreeMap::new(),
            failed: BTreeSet::new(),
        }));
        let (shared, log) = (kubelet.clone(), directory.join("workloads.log"));
        let worker = Worker::start(move || {
            if let Ok(Err(error)) = shared.lock().map(|mut kubelet| kubelet.step()) {
                let _ = fs::write(&log, error);
            }
        });
        Self { kubelet, _worker: Arc::new(worker) }
    }

    /// Kills a pod without its hook, and keeps it down until [`Self::resume`].
    pub(crate) fn fail(&self, pod: &str) {
        let mut kubelet = self.kubelet();
        kubelet.failed.insert(pod.into());
        kubelet.remove(pod);
    }

    pub(crate) fn resume(&self, pod: &str) {
        self.kubelet().failed.remove(pod);
    }

    /// Returns for each running pod of a StatefulSet whether it is ready.
    pub(crate) fn readiness(&self, set: &str) -> Vec<bool> {
        let is_in_set = |pod: &str| pod.rsplit_once('-').is_some_and(|(prefix, _)| prefix == set);
        self.kubelet()
            .pods
            .iter()
            .filter(|(name, _)| is_in_set(name))
            .map(|(_, pod)| pod.is_ready())
            .collect()
    }

    /// Runs a command as `kubectl exec` does.
    pub(crate) fn exec(&self, pod: &str, line: &str) -> Result<String, String> {
        let container =
            self.kubelet().pods.get(pod).map(|pod| pod.main.clone()).ok_or("the pod does not run")?;
        programs::run(&mut container.command(line.split(' '))).expect("nsenter starts").into_result()
    }

    fn kubelet(&self) -> MutexGuard<'_, Kubelet> {
        self.kubelet.lock().expect("no worker has failed")
    }
}

impl Kubelet {
    fn step(&mut self) -> Result<(), String> {
        let pods = get("/api/v1/pods?fieldSelector=metadata.namespace!%3Dkube-system")?;
        let namespaces = items(&pods["items"]).iter().map(|pod| text(&pod["metadata"]["namespace"]));
        dns::write_hosts(&self.directory, &namespaces.collect())?;
        for object in items(&pods["items"]) {
            let metadata = &object["metadata"];
            let namespace = text(&metadata["namespace"]);
            let path = format!("/api/v1/namespaces/{namespace}/pods/{}", text(&metadata["name"]));
            let name = &qualified(namespace, text(&metadata["name"]));
            if !metadata["deletionTimestamp"].is_null() {
                if self.pods.get(name).is_none_or(Pod::stop) {
                    self.remove(name);
                    send(
                        "DELETE",
                        &path,
                        &json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": metadata["uid"] } }),
                    )?;
                }
            } else if object["spec"]["nodeName"].is_null() {
                let nodes = get("/api/v1/nodes?fieldSelector=spec.unschedulable%3Dfalse")?;
                let node = &nodes["items"][0]["metadata"]["name"];
                let binding = json!({ "metadata": { "name": metadata["name"] }, "target": { "name": node } });
                send("POST", &format!("{path}/binding"), &binding)?;
            } else if let Some(status) = self.pods.get(name).map(Pod::status) {
                let fields = ["/status/podIP", "/status/conditions/0/status"];
                if fields.iter().any(|field| object.pointer(field) != status.pointer(field)) {
                    send("PATCH", &format!("{path}/status"), &status)?;
                }
            } else if !self.failed.contains(name) {
                let pod = self.start(name, object)?;
                self.pods.insert(name.into(), pod);
            }
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) {
        if let Some(pod) = self.pods.remove(name) {
            network::disconnect(&pod.main.address);
        }
    }

    fn start(&self, name: &str, object: &Value) -> Result<Pod, String> {
        let (spec, mut volumes, mut containers) = (&object["spec"], BTreeMap::new(), Vec::new());
        let (hostname, namespace) =
            (text(&object["metadata"]["name"]), text(&object["metadata"]["namespace"]));
        let data = |kind, name: &str, is_optional| data(namespace, kind, name, is_optional);
        for volume in items(&spec["volumes"]) {
            volumes.insert(text(&volume["name"]), self.provide(object, volume)?);
        }
        let address = network::add_host();
        for wanted in items(&spec["initContainers"]).iter().chain(items(&spec["containers"])) {
            let mut container = Container::new(&self.images[text(&wanted["image"])], hostname, &address);
            let id =
                |name| wanted["securityContext"][name].as_u64().or(spec["securityContext"][name].as_u64());
            container.user = id("runAsUser").unwrap_or(container.user);
            container.group = id("runAsGroup").unwrap_or(container.group);
            container.has_read_only_root = wanted["securityContext"]["readOnlyRootFilesystem"] == true;
            container.mount(&dns::hosts_file(&self.directory, namespace), "/etc/hosts", true);
            for mount in items(&wanted["volumeMounts"]) {
                container.mount(
                    &volumes[text(&mount["name"])],
                    text(&mount["mountPath"]),
                    mount["readOnly"] == true,
                );
            }
            container.variables.insert("KUBERNETES_SERVICE_HOST".into(), self.api_address.clone());
            container.variables.insert("KUBERNETES_SERVICE_PORT".into(), "6443".into());
            for source in items(&wanted["envFrom"]) {
                let (kind, source) = source
                    .get("secretRef")
                    .map_or(("configmaps", &source["configMapRef"]), |it| ("secrets", it));
                container.variables.extend(data(kind, text(&source["name"]), source["optional"] == true)?);
            }
            for variable in items(&wanted["env"]) {
                let source = &variable["valueFrom"];
                let value = if let Some(path) = source["fieldRef"]["fieldPath"].as_str() {
                    text(path.split('.').fold(object, |value, key| &value[key])).to_owned()
                } else if let Some(reference) = source.get("secretKeyRef") {
                    let entries = data("secrets", text(&reference["name"]), false)?;
                    let entry = entries.into_iter().find(|(key, _)| reference["key"] == *key);
                    entry.ok_or_else(|| format!("{reference} does not exist"))?.1
                } else {
                    container.expand(text(&variable["value"]))
                };
                container.variables.insert(text(&variable["name"]).into(), value);
            }
            containers.push(container);
        }
        Ok(Pod::start(spec, containers, &self.directory.join(name)))
    }

    /// Returns the directory of a volume: a claim, a secret, or the files of the service account.
    fn provide(&self, pod: &Value, volume: &Value) -> Result<PathBuf, String> {
        let (spec, namespace) = (&pod["spec"], text(&pod["metadata"]["namespace"]));
        let own = format!("{}-{}", text(&volume["name"]), text(&pod["metadata"]["name"]));
        let claim = volume["persistentVolumeClaim"]["claimName"].as_str();
        if let Some(claim) = claim {
            get(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}"))?;
        }
        let path = self.directory.join("volumes").join(qualified(namespace, claim.unwrap_or(&own)));
        fs::create_dir_all(&path).expect("the directory is writable");
        if let Some(group) = spec["securityContext"]["fsGroup"].as_u64() {
            chown(&path, None, group.try_into().ok()).expect("the scenario runs as root");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o2775)).expect("the directory exists");
        }
        let mut files = Vec::new();
        if let Some(secret) = volume["secret"]["secretName"].as_str() {
            files = data(namespace, "secrets", secret, false)?;
        } else if volume["projected"].is_object() {
            let account = text(&spec["serviceAccountName"]);
            let token = send(
                "POST",
                &format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"),
                &json!({ "spec": {} }),
            )?;
            files = data(namespace, "configmaps", "kube-root-ca.crt", false)?;
            files.push(("token".into(), text(&token["status"]["token"]).into()));
            files.push(("namespace".into(), namespace.into()));
        }
        for (name, content) in files {
            fs::write(path.join(name), content).expect("the directory is writable");
        }
        Ok(path)
    }
}

fn qualified(namespace: &str, name: &str) -> String {
    if namespace == "default" { name.into() } else { format!("{namespace}_{name}") }
}

/// Returns the entries of a ConfigMap or a secret.
fn data(namespace: &str, kind: &str, name: &str, is_optional: bool) -> Result<Vec<(String, String)>, String> {
    let list = get(&format!("/api/v1/namespaces/{namespace}/{kind}?fieldSelector=metadata.name%3D{name}"))?;
    let Some(entries) = list["items"][0]["data"].as_object() else {
        return if is_optional { Ok(Vec::new()) } else { Err(format!("{kind}/{name} does not exist")) };
    };
    let decode = |value: &str| match kind {
        "secrets" => String::from_utf8_lossy(&BASE64_STANDARD.decode(value).expect("base64")).into_owned(),
        _ => value.to_owned(),
    };
    Ok(entries.iter().map(|(key, value)| (key.clone(), decode(text(value)))).collect())
}
