//! Nodes for the real kubeadm and control plane, with a stand-in for the kubelet and the container runtime.
//!
//! A real kubelet would change the host's cgroups, kernel settings and network. The stand-in runs each container in
//! namespaces instead, from its image, with the command, variables, user, mounts, probes and hook of its pod.
//!
//! Invariant: a scenario runs in its own network, mount and PID namespaces, so no packet, mount or process leaves it.

mod api;
mod container;
mod dns;
mod image;
mod network;
mod node;
mod pod;
mod static_pods;
mod worker;
mod workloads;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use cairn_harness::{Process, programs};
use serde_json::json;
use tempfile::TempDir;

pub(super) use self::api::get;
pub(super) use self::image::{Image, Images};
pub(super) use self::node::Node;
pub(super) use self::worker::Worker;
pub(super) use self::workloads::Workloads;
use super::wait::wait_for;

/// Set in the process that runs in the namespaces, to the scenario's directory.
const DIRECTORY: &str = "CAIRN_TESTBED_DIR";
const TOKEN: &str = "abcdef.0123456789abcdef";
const CERTIFICATE_KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const KUBEADM_API: &str = "kubeadm.k8s.io/v1beta4";
/// The checks need a container runtime, and the add-ons need a pod network.
pub(super) const SKIPPED_PHASES: &str = "--skip-phases=preflight,addon";

/// Starts the scenario `name` again in new namespaces, where `run` is called with an empty directory.
pub(super) fn isolated(name: &str, run: impl FnOnce(&Path)) {
    if let Some(directory) = std::env::var_os(DIRECTORY).filter(|_| std::process::id() == 1) {
        network::create();
        run(Path::new(&directory));
        std::process::exit(0);
    }
    let directory = TempDir::with_prefix("cairn-kubernetes-").expect("a temporary directory").keep();
    println!("after a failure, the logs remain in {}", directory.display());
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--mount-proc", "--kill-child"]).env(DIRECTORY, &directory);
    command.arg(std::env::current_exe().expect("the program has a path")).arg(name);
    assert!(command.status().expect("unshare is installed").success(), "the scenario has failed");
    fs::remove_dir_all(directory).expect("the directory is not in use");
}

/// A Kubernetes cluster. The first node is the control plane's endpoint.
pub(super) struct Testbed {
    pub(super) nodes: Vec<Node>,
    pub(super) version: String,
    directory: PathBuf,
    programs: PathBuf,
    images: Arc<Images>,
    proxy: Option<Process>,
}

impl Testbed {
    /// Runs `kubeadm init` with `store`, one of `images`, as the image of etcd.
    pub(super) fn init(directory: &Path, programs: &Path, mut images: Images, store: &str) -> Self {
        let version =
            crate::support::output(Command::new(programs.join("kubeadm")).args(["version", "-o", "short"]));
        let version = version.trim().to_owned();
        for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
            images.insert(
                format!("registry.test/{name}:{version}"),
                Image::of_programs(&directory.join(name), programs),
            );
        }
        let images = Arc::new(images);
        let nodes = vec![Node::start(directory, 1, programs, &images)];
        let mut testbed = Self {
            nodes,
            version,
            directory: directory.into(),
            programs: programs.into(),
            images,
            proxy: None,
        };
        let first = &testbed.nodes[0];
        let (repository, tag) = store.split_once("/etcd:").expect("kubeadm calls the image etcd");
        let flags = tag.contains("cairn").then(|| json!([{ "name": "auto-defrag", "value": "true" }]));
        let init = json!({
            "apiVersion": KUBEADM_API,
            "kind": "InitConfiguration",
            "bootstrapTokens": [{ "token": TOKEN }],
            "certificateKey": CERTIFICATE_KEY,
            "localAPIEndpoint": { "advertiseAddress": first.address },
            "nodeRegistration": { "name": first.name, "criSocket": "unix:///none" },
        });
        let cluster = json!({
            "apiVersion": KUBEADM_API,
            "kind": "ClusterConfiguration",
            // Without a version, kubeadm would look up the latest release.
            "kubernetesVersion": testbed.version,
            "imageRepository": "registry.test",
            "encryptionAlgorithm": "ECDSA-P256",
            "controlPlaneEndpoint": format!("{}:6443", first.address),
            // The stand-in sends no heartbeats.
            "controllerManager": { "extraArgs": [{ "name": "controllers", "value": "*,bootstrapsigner,-nodelifecycle" }] },
            "etcd": { "local": { "imageRepository": repository, "imageTag": tag, "extraArgs": flags } },
        });
        let kubelet = json!({ "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "healthzPort": 0 });
        first.write("config", &format!("{init}\n---\n{cluster}\n---\n{kubelet}\n"));
        // The stand-in needs credentials to register the node, for which `init` waits.
        first.kubeadm("init phase certs ca --config=/config");
        first.kubeadm("init phase kubeconfig super-admin --config=/config");
        let proxy = Process::spawn(&mut testbed.kubectl_command("proxy"), &directory.join("proxy.log"));
        testbed.proxy = Some(proxy.expect("kubectl starts"));
        first.kubeadm(&format!("init --config=/config --upload-certs {SKIPPED_PHASES}"));
        println!("kubeadm init has started {store}");
        testbed
    }

    /// Runs `kubeadm join --control-plane` on the next node, or on a node that was reset.
    pub(super) fn join(&mut self, index: usize) {
        if index == self.nodes.len() {
            self.nodes.push(Node::start(&self.directory, index + 1, &self.programs, &self.images));
        }
        let (first, node) = (&self.nodes[0], &self.nodes[index]);
        // A kubelet would request this certificate itself.
        let user = format!(
            "kubeconfig user --config=/config --org=system:nodes --client-name=system:node:{}",
            node.name
        );
        node.write("etc/kubernetes/kubelet.conf", &first.kubeadm(&user));
        node.kubeadm(&format!(
            "join {}:6443 --control-plane --token={TOKEN} --certificate-key={CERTIFICATE_KEY} \
             --discovery-token-unsafe-skip-ca-verification --apiserver-advertise-address={} --cri-socket=unix:///none \
             --skip-phases=preflight",
            first.address, node.address
        ));
        println!("{} has joined", node.name);
    }

    /// Starts to run the pods that are not static.
    pub(super) fn run_workloads(&self) -> Workloads {
        Workloads::start(&self.directory, &self.nodes[0], &self.images)
    }

    /// Repeats a kubectl command in the scenario's directory until it succeeds, and returns its output.
    pub(super) fn kubectl(&self, line: &str) -> String {
        wait_for(line, || {
            programs::run(&mut self.kubectl_command(line)).expect("kubectl starts").into_result()
        })
    }

    fn kubectl_command(&self, line: &str) -> Command {
        self.client_command(&self.programs.join("kubectl"), line)
    }

    /// Returns a command that runs a client of Kubernetes as its administrator, in the scenario's directory.
    pub(super) fn client_command(&self, program: &Path, line: &str) -> Command {
        let mut command = programs::command(program);
        command.env_clear().env("HOME", &self.directory).current_dir(&self.directory).args(line.split(' '));
        command.env("KUBECONFIG", self.nodes[0].root.join("etc/kubernetes/super-admin.conf"));
        command
    }
}
