//! Tests the container image under runc as an unprivileged user, with the server as the container's init
//! process and a read-only root.
//!
//! The archive is unpacked by following its OCI index, as a container engine does. The command line is the
//! usual one for etcd's image, with the same binary path, flags and data volume.

use std::fs::{self};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use cairn_harness::Process;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{build, output, until, version_and_commit};

/// A user ID that owns no other file on this machine.
const USER: u32 = 47_112;
const FLAGS: [&str; 13] = [
    "--data-dir=/etcd-data",
    "--name",
    "etcd-reg",
    "--enable-v2=true",
    "--listen-client-urls",
    "http://0.0.0.0:2379",
    "--listen-peer-urls",
    "http://0.0.0.0:2380",
    "--advertise-client-urls",
    "http://127.0.0.1:2379",
    "--initial-advertise-peer-urls",
    "http://127.0.0.1:2380",
    "--initial-cluster=etcd-reg=http://127.0.0.1:2380",
];

/// Runs the scenario.
pub(crate) fn run() {
    let directory = TempDir::with_prefix("cairn-image-").expect("a temporary directory");
    let archive = build("build-image", &directory.path().join("image.tar"));
    let again = build("build-image", &directory.path().join("again.tar"));
    let read = |path| fs::read(path).expect("the file exists");
    assert!(read(&archive) == read(&again), "the image is not reproducible");

    let mut container = Container::new(directory.path(), &archive);
    let labels = ["version", "revision"]
        .map(|name| &container.config["Labels"][format!("org.opencontainers.image.{name}")]);
    assert_eq!(json!(labels), json!(version_and_commit()));
    assert_eq!(container.config["User"], "0");
    container.start(&FLAGS);
    until("a put", || container.exec(&["/usr/local/bin/etcdctl", "put", "greeting", "hello"]));
    let version = container.exec(&["/usr/local/bin/etcdctl", "version"]).expect("etcdctl runs");
    assert!(version.starts_with("etcdctl version: 3.4."), "{version}");
    for name in ["etcd", "etcdctl", "etcdutl"] {
        let path = container.bundle.join("rootfs/usr/local/bin").join(name);
        assert!(path.is_file() && !path.is_symlink(), "`docker cp` cannot copy {name} out of the image");
    }
    container.check_reaps_orphans();
    container.has_shell = false;
    let status = container.stop();
    assert!(status.success(), "{status}\n{}", container.log());

    // The default addresses must work too, and the data must still exist.
    container.start(&["--data-dir=/etcd-data", "--name=etcd-reg", "--enable-pprof"]);
    let get = ["/usr/local/bin/etcdctl", "get", "greeting", "--print-value-only"];
    assert_eq!(until("a get", || container.exec(&get)), "hello\n");
    container.check_needs_no_temporary_directory();
    container.stop();

    // Without `--data-dir`, the data must be on a volume at the working directory of etcd's image.
    container.start(&[]);
    until("a put", || container.exec(&["/usr/local/bin/etcdctl", "put", "greeting", "hello"]));
    assert!(container.stop().success() && container.volume.join("default.etcd/member").exists());

    // A volume of another user works if it is writable. Otherwise the error must name the cause.
    let volume = container.new_volume(0o777);
    container.start(&FLAGS);
    until("a put", || container.exec(&["/usr/local/bin/etcdctl", "put", "greeting", "hello"]));
    assert!(container.stop().success() && volume.join("member").exists());
    container.new_volume(0o755);
    container.start(&FLAGS);
    let status = container.wait();
    let log = container.log();
    assert!(
        !status.success() && log.contains("/etcd-data") && log.contains("ermission denied"),
        "{status}\n{log}"
    );
}

/// The unpacked image and its running container.
struct Container {
    /// The directory with the root file system, the configuration and runc's state.
    bundle: PathBuf,
    /// The image's runtime configuration.
    config: Value,
    volume: PathBuf,
    /// Whether the next start mounts the host's shell and C library.
    has_shell: bool,
    process: Option<Process>,
}

impl Container {
    fn new(directory: &Path, archive: &Path) -> Self {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).expect("the directory is writable");
        let (layout, bundle) = (directory.join("layout"), directory.join("bundle"));
        let root = bundle.join("rootfs");
        fs::create_dir_all(&root).expect("a new directory");
        fs::create_dir(&layout).expect("a new directory");
        output(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(&layout));
        let parse = |path: PathBuf| -> Value {
            let text = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            serde_json::from_slice(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
        };
        // Each blob is named by the digest of its content.
        let blob = |descriptor: &Value| {
            let digest = descriptor["digest"].as_str().and_then(|digest| digest.strip_prefix("sha256:"));
            let digest = digest.expect("a descriptor has a digest");
            let path = layout.join("blobs/sha256").join(digest);
            assert!(output(Command::new("sha256sum").arg(&path)).starts_with(digest), "{}", path.display());
            assert_eq!(
                Some(fs::metadata(&path).expect("the blob exists").len()),
                descriptor["size"].as_u64()
            );
            path
        };
        let manifest = parse(blob(&parse(layout.join("index.json"))["manifests"][0]));
        let config = parse(blob(&manifest["config"]))["config"].clone();
        for layer in manifest["layers"].as_array().expect("an image has layers") {
            output(Command::new("tar").arg("-xf").arg(blob(layer)).arg("-C").arg(&root));
        }
        fs::create_dir(bundle.join("state")).expect("a new directory");
        let volume = bundle.join("volume");
        fs::create_dir(&volume).expect("a new directory");
        output(Command::new("chown").arg("-R").arg(format!("{USER}:{USER}")).arg(&bundle));
        Self { bundle, config, volume, has_shell: true, process: None }
    }

    /// Returns a command that runs runc as the unprivileged user.
    fn runtime(&self) -> Command {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={USER}"), format!("--regid={USER}")]).arg("--clear-groups");
        command.args(["runc", "--root"]).arg(self.bundle.join("state"));
        command
            .env("XDG_RUNTIME_DIR", self.bundle.join("state"))
            .current_dir(&self.bundle)
            .stdin(Stdio::null());
        command
    }

    /// Replaces the volume with an empty one owned by root, a user that is not mapped into the container.
    fn new_volume(&mut self, mode: u32) -> PathBuf {
        fs::remove_dir_all(&self.volume).expect("the volume is not in use");
        fs::create_dir(&self.volume).expect("the volume can be recreated");
        chown(&self.volume, Some(0), Some(0)).expect("this scenario runs as root");
        fs::set_permissions(&self.volume, fs::Permissions::from_mode(mode)).expect("the file exists");
        self.volume.clone()
    }

    /// Starts the image's default command with extra flags, in its own network and pid namespaces.
    fn start(&mut self, flags: &[&str]) {
        let path = self.bundle.join("config.json");
        let _ = fs::remove_file(&path);
        output(self.runtime().args(["spec", "--rootless"]));
        let text = fs::read(&path).expect("runc has written the spec");
        let mut spec: Value = serde_json::from_slice(&text).expect("the spec is JSON");
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let flags = flags.iter().map(|flag| json!(flag));
        spec["process"]["args"] = list(&self.config["Cmd"]).into_iter().chain(flags).collect();
        spec["process"]["env"] = self.config["Env"].clone();
        spec["process"]["cwd"] = json!(self.config["WorkingDir"].as_str().unwrap_or("/"));
        spec["process"]["terminal"] = json!(false);
        spec["root"]["readonly"] = json!(true);
        let mut spaces = list(&spec["linux"]["namespaces"]);
        spaces.push(json!({ "type": "network" }));
        spec["linux"]["namespaces"] = spaces.into();
        let mut mounts = list(&spec["mounts"]);
        mounts.retain(|mount| mount["type"] != "cgroup");
        let mut bind = |source: &Path, destination: &str| {
            mounts.push(
                json!({ "type": "bind", "source": source, "destination": destination, "options": ["rbind"] }),
            );
        };
        bind(&self.volume, "/etcd-data");
        bind(&self.volume, "/var/lib/etcd");
        // The image has no shell, but `check_reaps_orphans` needs one, with its libraries.
        let libraries = output(Command::new("ldd").arg("/bin/sh"));
        let libraries = libraries.split_whitespace().filter(|word| word.starts_with('/'));
        for file in libraries.chain(["/bin/sh", "/bin/sleep"]).filter(|_| self.has_shell) {
            bind(&fs::canonicalize(file).expect("the file is installed"), file);
        }
        spec["mounts"] = mounts.into();
        fs::write(&path, spec.to_string()).expect("the bundle is writable");
        let process = Process::spawn(self.runtime().args(["run", "cairn"]), &self.bundle.join("log"));
        self.process = Some(process.expect("setpriv starts"));
    }

    /// Runs a command in the container and returns its output if it succeeds.
    fn exec(&self, command: &[&str]) -> Option<String> {
        let done = self.runtime().args(["exec", "cairn"]).args(command).output().expect("runc is installed");
        done.status.success().then(|| String::from_utf8_lossy(&done.stdout).into_owned())
    }

    /// Returns the host's ID of the container's init process.
    fn pid(&self) -> u64 {
        let state: Value =
            serde_json::from_str(&output(self.runtime().args(["state", "cairn"]))).expect("JSON");
        state["pid"].as_u64().expect("the container is running")
    }

    /// Runs the operations for which Cairn, unlike etcd, writes temporary files.
    fn check_needs_no_temporary_directory(&self) {
        self.exec(&["etcdctl", "snapshot", "save", "saved.db"]).expect("the snapshot is saved");
        for args in
            [&["snapshot", "status"][..], &["snapshot", "restore", "--data-dir=restored"], &["hashkv"]]
        {
            output(self.runtime().args(["exec", "cairn", "etcdutl"]).args(args).arg("saved.db"));
        }
        let mut curl = Command::new("nsenter");
        curl.args(["--net", "--target", &self.pid().to_string(), "curl", "-fsS", "-o", "/dev/null"]);
        output(curl.arg("http://127.0.0.1:2379/debug/pprof/heap"));
    }

    /// Checks that the server, as the init process, reaps orphaned processes.
    fn check_reaps_orphans(&self) {
        let first = self.pid();
        let names = || -> Vec<String> {
            let children =
                fs::read_to_string(format!("/proc/{first}/task/{first}/children")).unwrap_or_default();
            let name = |child: &str| fs::read_to_string(format!("/proc/{child}/comm")).ok();
            children.split_whitespace().filter_map(name).map(|name| name.trim().to_owned()).collect()
        };
        let has_orphan = || names().iter().any(|name| name == "sleep");
        self.exec(&["/bin/sh", "-c", "/bin/sleep 1 >/dev/null 2>&1 &"]).expect("the shell runs");
        until("an orphan", || has_orphan().then_some(()));
        until("the orphan to be reaped", || (!has_orphan()).then_some(()));
    }

    /// Stops the container with SIGTERM, as a container engine does.
    fn stop(&mut self) -> ExitStatus {
        output(self.runtime().args(["kill", "cairn", "TERM"]));
        self.wait()
    }

    fn wait(&mut self) -> ExitStatus {
        self.process.as_mut().expect("the container was started").wait_exit().expect("the container exits")
    }

    fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process
            && process.exit_status().is_none()
        {
            let _ = self.runtime().args(["delete", "--force", "cairn"]).status();
        }
    }
}
