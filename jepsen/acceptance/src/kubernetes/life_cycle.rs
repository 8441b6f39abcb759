//! The real kubeadm takes three control plane nodes through their life cycle, with Cairn's image as their etcd.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::programs;
use serde_json::{Value, json};

use super::testbed::{Image, Images, Node, SKIPPED_PHASES, Testbed, get, isolated};
use super::wait::wait_for;
use super::{ETCD, KUBERNETES, Programs, is_cairn, locate};
use crate::support::{etcd_version, output};

const OLD: &str = "registry.test/cairn/etcd:3.7.1-cairn.1";
const NEW: &str = "registry.test/cairn/etcd:3.7.1-cairn.2";

/// Runs init, two joins, an upgrade, the renewal of the certificates, a reset and another join.
pub(crate) fn operate() {
    let [kubernetes] = locate([KUBERNETES]);
    isolated("kubeadm", |directory| {
        let image = Image::under_test(directory);
        let images = Images::from([(OLD.into(), image.predecessor(directory)), (NEW.into(), image)]);
        let mut cluster = Cluster::grow(directory, &kubernetes, images, OLD);
        let members = cluster.check("joined", 3, OLD);
        cluster.upgrade(OLD);
        assert_eq!(cluster.check("upgraded", 3, NEW), members);
        cluster.testbed.nodes.iter().for_each(renew_certificates);
        assert_eq!(cluster.check("renewed", 3, NEW), members);

        // The leader's removal is the hardest one.
        let last = &cluster.testbed.nodes[2];
        wait_for("the last node to lead", || {
            let id = status(last)?["header"]["member_id"].as_u64().ok_or("no ID")?;
            let mut moves =
                cluster.testbed.nodes.iter().map(|node| node.etcdctl(&format!("move-leader {id:x}")));
            moves.find(Result::is_ok).ok_or("no member leads")?
        });
        last.kubeadm("reset --force --cri-socket=unix:///none");
        assert!(!last.root.join("var/lib/etcd/member").exists(), "the reset has left the member's data");
        assert!(cluster.check("reset", 2, NEW).is_subset(&members));
        wait_for("the pods of the reset node to stop", || {
            let pods = get("/api/v1/pods?fieldSelector=spec.nodeName%3Dnode3")?;
            if pods["items"][0].is_null() { Ok(()) } else { Err("they run".into()) }
        });
        cluster.testbed.join(2);
        assert_eq!(cluster.check("rejoined", 3, NEW).difference(&members).count(), 1);
    });
}

/// Swaps the members of a cluster that kubeadm has built on etcd, and then lets kubeadm upgrade it.
pub(crate) fn swap() {
    let [kubernetes, etcd] = locate([KUBERNETES, Programs(ETCD.0, ETCD.1, &["etcd", "etcdctl"])]);
    assert!(!is_cairn(&etcd), "{} has Cairn instead of etcd", ETCD.0);
    isolated("kubeadm-swap", |directory| {
        let image = Image::under_test(directory);
        let cairnctl = image.root.join("usr/local/bin/cairnctl");
        let original = format!("registry.test/upstream/etcd:{}-0", etcd_version(&etcd.join("etcd")));
        let mut images = Images::from([(OLD.into(), image.clone()), (NEW.into(), image)]);
        images.insert(original.clone(), Image::of_programs(&directory.join("etcd"), &etcd));
        let mut cluster = Cluster::grow(directory, &kubernetes, images, &original);
        let members = cluster.check("joined", 3, &original);

        let nodes = &cluster.testbed.nodes;
        for node in nodes {
            let path = node.root.join("etc/kubernetes/manifests/etcd.yaml");
            let manifest = fs::read_to_string(&path).expect("kubeadm has written the manifest");
            fs::write(path, manifest.replace(&original, OLD)).expect("the manifest is writable");
            await_image(node, OLD);
        }
        let mut command = programs::command(cairnctl);
        command.args(nodes.iter().map(|node| format!("--endpoints=https://{}:2379", node.address)));
        output(command.args(Node::client_flags(&nodes[0].root)).args(["convert", "finish"]));
        assert_eq!(cluster.check("swapped", 3, OLD), members);
        cluster.upgrade(&original);
        assert_eq!(cluster.check("upgraded", 3, NEW), members);
    });
}

struct Cluster {
    testbed: Testbed,
    directory: PathBuf,
    /// The ConfigMaps that the checks have created, by their paths.
    written: Vec<(String, Value)>,
}

impl Cluster {
    fn grow(directory: &Path, kubernetes: &Path, images: Images, store: &str) -> Self {
        let testbed = Testbed::init(directory, kubernetes, images, store);
        let mut cluster = Self { testbed, directory: directory.into(), written: Vec::new() };
        cluster.check("initialized", 1, store);
        (1..3).for_each(|index| cluster.testbed.join(index));
        cluster
    }

    /// Replaces the image `configured` with [`NEW`] in kubeadm's configuration, and upgrades each node.
    fn upgrade(&self, configured: &str) {
        let map =
            wait_for("the configuration", || get("/api/v1/namespaces/kube-system/configmaps/kubeadm-config"));
        let mut patch = json!({ "data": map["data"] }).to_string();
        for (old, new) in configured.split("/etcd:").zip(NEW.split("/etcd:")) {
            patch = patch.replace(old, new);
        }
        fs::write(self.directory.join("patch"), patch).expect("the directory is writable");
        self.testbed.kubectl("patch --namespace=kube-system configmap kubeadm-config --patch-file=patch");
        self.testbed.nodes[0]
            .kubeadm(&format!("upgrade apply {} --yes {SKIPPED_PHASES}", self.testbed.version));
        for node in &self.testbed.nodes[1..] {
            node.kubeadm(&format!("upgrade node {SKIPPED_PHASES}"));
        }
    }

    /// Checks that the first `size` nodes are the voters, run `image` and have equal data, that each API server can
    /// write, and that no earlier write has changed. Returns the members' IDs.
    fn check(&mut self, step: &str, size: usize, image: &str) -> BTreeSet<String> {
        let nodes = &self.testbed.nodes[..size];
        for node in nodes {
            await_image(node, image);
            let name = format!("{step}-{}", node.name);
            let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name } });
            fs::write(self.directory.join("map"), map.to_string()).expect("the directory is writable");
            self.testbed.kubectl(&format!(
                "apply --server-side --validate=false -f map --server=https://{}:6443",
                node.address
            ));
            let path = format!("/api/v1/namespaces/default/configmaps/{name}");
            self.written.push((path.clone(), wait_for(&path, || get(&path))));
        }
        for (path, object) in &self.written {
            assert_eq!(&wait_for(path, || get(path)), object);
        }
        wait_for("equal hashes", || {
            let revision = &status(&nodes[0])?["header"]["revision"];
            let lines = nodes[0].etcdctl(&format!("endpoint hashkv --cluster --rev={revision}"))?;
            let hashes: BTreeSet<_> = lines.lines().filter_map(|line| line.split(", ").nth(1)).collect();
            if hashes.len() == 1 { Ok(()) } else { Err(lines.clone()) }
        });
        let list = wait_for("the members", || nodes[0].etcdctl("member list"));
        assert!(list.lines().count() == size && list.lines().all(|line| line.ends_with("false")), "{list}");
        println!("{step}: {size} voters have all data");
        list.lines().filter_map(|line| Some(line.split_once(',')?.0.to_owned())).collect()
    }
}

fn await_image(node: &Node, image: &str) {
    wait_for(&format!("{image} on {}", node.name), || match node.ready_image() {
        Some(ready) if ready == image => Ok(()),
        other => Err(format!("the ready image is {other:?}")),
    });
}

fn status(node: &Node) -> Result<Value, String> {
    let list: Value = serde_json::from_str(&node.etcdctl("endpoint status -w json")?).expect("JSON");
    Ok(list[0]["Status"].clone())
}

/// Renews a node's certificates. The member must present the new ones without a restart.
fn renew_certificates(node: &Node) {
    let directory = node.root.join("etc/kubernetes/pki/etcd");
    let read =
        || ["server.crt", "peer.crt"].map(|name| fs::read_to_string(directory.join(name)).expect("a file"));
    let before = read();
    node.kubeadm("certs renew all");
    for (port, certificate) in [2379, 2380].into_iter().zip(read()) {
        assert!(!before.contains(&certificate), "kubeadm has not renewed the certificate");
        wait_for("the renewed certificate", || {
            let mut command = Command::new("openssl");
            command.args([
                "s_client",
                "-cert",
                "peer.crt",
                "-key",
                "peer.key",
                &format!("{}:{port}", node.address),
            ]);
            let shown = programs::run(command.current_dir(&directory)).expect("openssl is installed").text();
            if shown.contains(&certificate) { Ok(()) } else { Err(shown) }
        });
    }
}
