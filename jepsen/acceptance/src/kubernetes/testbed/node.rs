//! A control plane node: a directory that kubeadm sees as its root, a network namespace, and the static pods.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_harness::programs;

use super::api::text;
use super::container::Container;
use super::image::{Image, Images};
use super::network;
use super::static_pods::StaticPods;
use super::worker::Worker;

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) root: PathBuf,
    host: Container,
    pods: Arc<StaticPods>,
    _workers: [Worker; 2],
}

impl Node {
    pub(super) fn start(directory: &Path, number: usize, programs: &Path, images: &Arc<Images>) -> Self {
        let (name, address) = (format!("node{number}"), network::add_host());
        let root = directory.join(&name);
        fs::create_dir_all(root.join("etc/kubernetes")).expect("a new directory");
        let host = Container::new(&Image::of_programs(&root, programs), &name, &address);
        let pods = Arc::new(StaticPods {
            node: name.clone(),
            address: address.clone(),
            root: root.clone(),
            images: images.clone(),
            pods: Default::default(),
        });
        // The pods must start while the API server does not respond, so each job has its own thread.
        let (runner, publisher, mut published) = (pods.clone(), pods.clone(), BTreeMap::new());
        let publish = move || {
            if let Err(error) = publisher.publish(&mut published) {
                let _ = fs::write(publisher.root.with_extension("kubelet.log"), error);
            }
        };
        let _workers = [Worker::start(move || runner.follow_manifests()), Worker::start(publish)];
        Self { name, address, root, host, pods, _workers }
    }

    pub(super) fn write(&self, path: &str, content: &str) {
        fs::write(self.root.join(path), content).expect("the directory is writable");
    }

    /// Runs a kubeadm command that must succeed, and returns its output.
    pub(crate) fn kubeadm(&self, line: &str) -> String {
        let finished =
            programs::run(self.host.command(["kubeadm"]).args(line.split(' '))).expect("nsenter starts");
        let _ = fs::write(self.root.with_extension("kubeadm.log"), finished.text());
        assert!(finished.success(), "kubeadm {line} on {}:\n{}", self.name, finished.text());
        finished.stdout
    }

    /// Runs the image's `etcdctl` beside this node's member, with kubeadm's client certificate.
    pub(crate) fn etcdctl(&self, line: &str) -> Result<String, String> {
        let container =
            self.pods.pods().get("etcd").map(|(_, pod)| pod.main.clone()).ok_or("no member runs")?;
        let mut command = container.command(["etcdctl", "--endpoints=https://127.0.0.1:2379"]);
        command.args(Self::client_flags(Path::new("/"))).args(line.split(' '));
        programs::run(&mut command).expect("nsenter starts").into_result()
    }

    /// Returns the TLS flags of a client that sees a node's files under `root`.
    pub(crate) fn client_flags(root: &Path) -> [String; 3] {
        [("cacert", "ca.crt"), ("cert", "healthcheck-client.crt"), ("key", "healthcheck-client.key")].map(
            |(flag, file)| format!("--{flag}={}", root.join("etc/kubernetes/pki/etcd").join(file).display()),
        )
    }

    /// Returns the image of this node's member, if that passes its probes.
    pub(crate) fn ready_image(&self) -> Option<String> {
        let pods = self.pods.pods();
        let (manifest, _) = pods.get("etcd").filter(|(_, pod)| pod.is_ready())?;
        Some(text(&manifest["spec"]["containers"][0]["image"]).to_owned())
    }
}
