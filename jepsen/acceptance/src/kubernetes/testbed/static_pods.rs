//! Runs the manifests in a node's `/etc/kubernetes/manifests`, and registers the node and its mirror pods.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::{Value, json};

use super::api::{get, items, send, text};
use super::container::Container;
use super::image::Images;
use super::pod::Pod;

const COMPONENTS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const PODS: &str = "/api/v1/namespaces/kube-system/pods";

pub(super) struct StaticPods {
    pub(super) node: String,
    pub(super) address: String,
    pub(super) root: PathBuf,
    pub(super) images: Arc<Images>,
    pub(super) pods: Mutex<BTreeMap<&'static str, (Value, Pod)>>,
}

impl StaticPods {
    /// Returns each running component's manifest and pod.
    pub(super) fn pods(&self) -> MutexGuard<'_, BTreeMap<&'static str, (Value, Pod)>> {
        self.pods.lock().expect("no worker has failed")
    }

    /// Starts and stops pods.
    pub(super) fn follow_manifests(&self) {
        let mut pods = self.pods();
        for component in COMPONENTS {
            let file = fs::read(self.root.join(format!("etc/kubernetes/manifests/{component}.yaml")));
            let wanted =
                file.ok().and_then(|file| serde_yaml_ng::from_slice(&file).ok()).filter(Value::is_object);
            if let Some((manifest, pod)) = pods.get(component) {
                if (wanted.as_ref() != Some(manifest) || pod.is_stopping()) && pod.stop() {
                    pods.remove(component);
                }
            } else if let Some(manifest) = wanted {
                let pod = self.start(&manifest["spec"]);
                pods.insert(component, (manifest, pod));
            }
        }
    }

    /// Sends what has changed since `published`. kubeadm finds the members, and detects restarts, by the mirror pods.
    pub(super) fn publish(&self, published: &mut BTreeMap<&'static str, Value>) -> Result<(), String> {
        if published.is_empty() {
            let node = json!({ "metadata": { "name": self.node, "labels": { "kubernetes.io/hostname": self.node } } });
            get(&format!("/api/v1/nodes/{}", self.node)).or_else(|_| send("POST", "/api/v1/nodes", &node))?;
        }
        for component in COMPONENTS {
            let running = self.pods().get(component).map(|(manifest, pod)| (manifest.clone(), pod.status()));
            let (manifest, status) = running.unwrap_or_default();
            if published.get(component) == Some(&manifest) {
                continue;
            }
            let name = format!("{component}-{}", self.node);
            if !items(&get(&format!("{PODS}?fieldSelector=metadata.name%3D{name}"))?["items"]).is_empty() {
                send("DELETE", &format!("{PODS}/{name}"), &json!({ "gracePeriodSeconds": 0 }))?;
            }
            if !manifest.is_null() {
                let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(manifest.to_string());
                let mut mirror = manifest.clone();
                mirror["metadata"]["name"] = json!(name);
                mirror["spec"]["nodeName"] = json!(self.node);
                for key in ["kubernetes.io/config.hash", "kubernetes.io/config.mirror"] {
                    mirror["metadata"]["annotations"][key] = json!(hash.to_string());
                }
                send("POST", PODS, &mirror)?;
                send("PATCH", &format!("{PODS}/{name}/status"), &status)?;
            }
            published.insert(component, manifest);
        }
        Ok(())
    }

    fn start(&self, spec: &Value) -> Pod {
        let only = &spec["containers"][0];
        let mut container = Container::new(&self.images[text(&only["image"])], &self.node, &self.address);
        for mount in items(&only["volumeMounts"]) {
            let volume = items(&spec["volumes"]).iter().find(|volume| volume["name"] == mount["name"]);
            let source =
                self.root.join(&text(&volume.expect("the volume is defined")["hostPath"]["path"])[1..]);
            if !source.exists() {
                fs::create_dir_all(&source).expect("a new directory");
            }
            container.mount(&source, text(&mount["mountPath"]), mount["readOnly"] == true);
        }
        Pod::start(spec, vec![container], &self.root)
    }
}
