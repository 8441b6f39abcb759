//! Tests the Debian package on a clean Debian system: installed files, the service, an upgrade and removal.
//!
//! debootstrap creates the system in a temporary directory from this machine's apt mirror, and the system's
//! processes run in their own namespaces. systemd does not run there, so this module reads the unit file and
//! starts the service as the unit specifies.

use std::collections::BTreeMap;
use std::fs::{self};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Process, TIMEOUT, programs};
use tempfile::TempDir;

use crate::support::{build, output, until, version_and_commit};

const UNIT: &str = "usr/lib/systemd/system/cairn.service";
const SETTINGS: &str = "etc/default/cairn";
const DEFAULTS: &str = "etc/systemd/system/cairn.service.d/00-installation.conf";
const DATA: &str = "var/lib/cairn/default.etcd/member";

/// Runs the scenario.
pub(crate) fn run() {
    let directory = TempDir::with_prefix("cairn-debian-").expect("a temporary directory");
    let package = build("build-deb", directory.path());
    let older = renamed(&package, directory.path(), "cairn", "0~older", &[]);
    let debian = Debian::new(&directory.path().join("system"));

    debian.install(&older);
    check_files(&debian);
    let service = Service::start(&debian);
    debian.run("etcdctl put greeting hello");
    assert!(service.process.log().contains("ETCD_AUTO_DEFRAG"), "{}", service.process.log());
    service.stop();
    // Earlier releases did not create this file, and an upgrade must not change their behaviour.
    fs::remove_file(debian.path(DEFAULTS)).expect("a new installation has defaults");

    // The administrator's settings and the data must survive an upgrade.
    let settings = fs::read_to_string(debian.path(SETTINGS)).expect("the settings are installed");
    let settings = settings + "ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379\n";
    fs::write(debian.path(SETTINGS), &settings).expect("the system's directory is writable");
    debian.install(&package);
    assert!(!debian.run("dpkg-query -W -f '${Version}' cairn").contains("older"));
    assert_eq!(fs::read_to_string(debian.path(SETTINGS)).expect("the settings are kept"), settings);
    let service = Service::start(&debian);
    assert_eq!(debian.run("etcdctl get greeting --print-value-only"), "hello\n");
    let member = || debian.run("etcdctl member list");
    until("the address from the settings", || member().contains("http://127.0.0.1:2379").then_some(()));
    assert!(!service.process.log().contains("ETCD_AUTO_DEFRAG"), "{}", service.process.log());
    service.stop();
    check_upgrade_without_quorum(&debian);

    debian.run("apt-get remove -y cairn");
    for gone in ["usr/bin/cairn", "usr/bin/etcd", "usr/bin/etcdctl", "usr/bin/etcdutl", UNIT] {
        assert!(fs::symlink_metadata(debian.path(gone)).is_err(), "{gone} still exists");
    }
    assert!(debian.path(SETTINGS).exists() && debian.path(DATA).exists());
    debian.run("apt-get purge -y cairn");
    assert!(!debian.path(SETTINGS).exists() && debian.path(DATA).exists());

    // The package must not replace or remove a file that belongs to another package.
    let tree = directory.path().join("other");
    fs::create_dir_all(tree.join("usr/bin")).expect("a new directory");
    fs::write(tree.join("usr/bin/etcd"), "another server").expect("a new file");
    let other = renamed(&package, directory.path(), "etcd-server", "3.4", &[tree]);
    debian.install(&other);
    debian.install(&package);
    debian.run("apt-get remove -y cairn");
    assert_eq!(
        fs::read(debian.path("usr/bin/etcd")).expect("the other package's file is kept"),
        b"another server"
    );
    debian.run("apt-get purge -y cairn");
    assert!(!debian.path(DEFAULTS).exists());
}

/// Installs the package again, with a `systemctl` that acts as systemd's does while a service never reports readiness.
fn check_upgrade_without_quorum(debian: &Debian) {
    let systemctl = r#"#!/bin/sh
        case $* in
        *is-enabled*) echo enabled ;;
        *is-active*) echo activating; exit 3 ;;
        *start*) echo "$*" >/run/job; exec sleep infinity ;;
        esac"#;
    fs::write(debian.path("usr/bin/systemctl"), systemctl).expect("the system's directory is writable");
    debian.run("chmod +x /usr/bin/systemctl; mkdir -p /run/systemd/system");
    let printed = debian.run("timeout 100 dpkg --install /root/package.deb 2>&1");
    assert!(printed.contains("waiting for a quorum"), "{printed}");
    assert!(debian.run("cat /run/job").ends_with(" restart cairn.service\n"));
    debian.run("rm -r /usr/bin/systemctl /run/systemd/system");
}

/// Rebuilds `package` with another name and version. If `trees` is not empty, its files replace the package's
/// files and maintainer scripts.
fn renamed(package: &Path, directory: &Path, name: &str, version: &str, trees: &[PathBuf]) -> PathBuf {
    let tree = directory.join(format!("{name}-{version}"));
    output(Command::new("dpkg-deb").arg("-R").arg(package).arg(&tree));
    let control = fs::read_to_string(tree.join("DEBIAN/control")).expect("the package has a control file");
    let renamed = control.lines().map(|line| match line.split_once(": ") {
        Some(("Package", _)) => format!("Package: {name}\n"),
        Some(("Version", _)) => format!("Version: {version}\n"),
        _ => format!("{line}\n"),
    });
    let renamed: String = renamed.collect();
    for other in trees {
        fs::remove_dir_all(&tree).expect("the file exists");
        output(Command::new("cp").arg("-r").arg(other).arg(&tree));
        fs::create_dir(tree.join("DEBIAN")).expect("a new directory");
    }
    fs::write(tree.join("DEBIAN/control"), renamed).expect("the directory is writable");
    let made = directory.join(format!("{name}_{version}.deb"));
    output(Command::new("dpkg-deb").args(["-Znone", "--root-owner-group", "--build"]).arg(&tree).arg(&made));
    made
}

fn check_files(debian: &Debian) {
    for (path, mode) in [
        ("usr/bin/cairn", 0o755),
        ("usr/bin/cairnctl", 0o755),
        (UNIT, 0o644),
        (SETTINGS, 0o644),
        ("usr/share/man/man1/cairn.1.gz", 0o644),
        ("usr/share/man/man1/cairnctl.1.gz", 0o644),
        ("usr/share/bash-completion/completions/cairn", 0o644),
        ("usr/share/bash-completion/completions/cairnctl", 0o644),
        ("usr/share/zsh/vendor-completions/_cairn", 0o644),
        ("usr/share/fish/vendor_completions.d/cairnctl.fish", 0o644),
        ("usr/share/doc/cairn/copyright", 0o644),
    ] {
        let found = fs::metadata(debian.path(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        assert!(found.len() > 100 && found.mode() & 0o777 == mode, "{path}: {found:?}");
    }
    assert_eq!(debian.run("readlink /usr/bin/etcd{,ctl,utl}"), "cairn\ncairnctl\ncairnctl\n");
    assert_eq!(debian.run("stat -c '%U %G %a' /var/lib/cairn"), "cairn cairn 700\n");
    assert!(debian.run("etcd --version").starts_with("etcd Version: "));
    assert!(debian.run("etcdctl version").starts_with("etcdctl version: 3.4."));
    let [version, commit] = version_and_commit();
    assert_eq!(debian.run("dpkg-query -W -f '${Git-Commit}' cairn"), commit);
    assert!(
        debian.run("dpkg-query -s cairn").contains(&format!("Cairn {version}, built from commit {commit}"))
    );
    let completed = ". /usr/share/bash-completion/completions/cairn; COMP_WORDS=(cairn --initial-cluster-state ex); \
                     COMP_CWORD=2; _cairn; echo ${COMPREPLY[*]}";
    assert_eq!(debian.run(completed), "existing\n");
}

/// A Debian system whose processes run in their own namespaces.
struct Debian {
    root: PathBuf,
    /// Holds the namespaces open. Killing this process kills all processes in the namespaces.
    _keeper: Process,
    /// The pid of the system's init process.
    init_pid: String,
}

impl Debian {
    fn new(root: &Path) -> Self {
        let (release, mirror) = mirror();
        let mut debootstrap = Command::new("debootstrap");
        output(debootstrap.arg("--variant=minbase").arg(release).arg(root).arg(mirror));
        // On a real system, the installer writes this file.
        fs::write(root.join("etc/hosts"), "127.0.0.1 localhost\n")
            .expect("the system's directory is writable");
        let inside =
            "ip link set lo up && mount -t proc proc \"$0/proc\" && exec chroot \"$0\" sleep infinity";
        let mut keeper = programs::command("unshare");
        keeper.args(["--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-c", inside]).arg(root);
        let keeper = Process::spawn(&mut keeper, &root.with_extension("log")).expect("unshare starts");
        let children = format!("/proc/{0}/task/{0}/children", keeper.pid());
        let init_pid = until("the system's init process", || {
            let init_pid = fs::read_to_string(&children).ok()?.trim().to_owned();
            // Until the process has become `sleep`, its root directory is still the host's.
            let name = fs::read_to_string(format!("/proc/{init_pid}/comm")).ok()?;
            (name == "sleep\n").then_some(init_pid)
        });
        Self { root: root.to_owned(), _keeper: keeper, init_pid }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }

    /// Returns a command that runs inside the system. The caller appends the program and its arguments.
    fn command(&self) -> Command {
        let mut command = programs::command("nsenter");
        command.args(["--target", &self.init_pid, "--mount", "--net", "--pid", "--root", "env", "-i"]);
        command.args(["--chdir=/", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND=noninteractive"]);

        command
    }

    /// Runs a line of bash inside the system and returns its output. Panics if the line fails.
    fn run(&self, line: &str) -> String {
        output(self.command().args(["bash", "-ec", line]))
    }

    /// Installs a package with apt. The system has no network, which proves that no other package is needed.
    fn install(&self, package: &Path) {
        fs::copy(package, self.path("root/package.deb")).expect("the system's directory is writable");
        self.run("apt-get install -y --no-install-recommends /root/package.deb");
    }
}

/// Returns this machine's Debian release and apt's mirror for that release.
fn mirror() -> (String, String) {
    let system = fs::read_to_string("/etc/os-release").expect("this machine is a Debian");
    let release = system.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let release = release.expect("the release has a name").to_owned();
    let format = "$(RELEASE) $(COMPONENT) $(REPO_URI)";
    let targets =
        output(Command::new("apt-get").args(["indextargets", "--format", format, "Created-By: Packages"]));
    let wanted = format!("{release} main ");
    let mirror = targets.lines().find_map(|line| line.strip_prefix(&wanted));
    (release, mirror.expect("apt has a mirror for this release").to_owned())
}

/// The server, run as systemd would run it: with the unit's command, user, variables and limits, and with an
/// `sd_notify` socket.
struct Service {
    process: Process,
    stop: Command,
}

impl Service {
    fn start(debian: &Debian) -> Self {
        let unit = fs::read_to_string(debian.path(UNIT)).expect("the unit is installed");
        let unit: BTreeMap<&str, &str> = unit.lines().filter_map(|line| line.split_once('=')).collect();
        assert_eq!(unit["Type"], "notify");
        let settings = unit["EnvironmentFile"].trim_start_matches(['-', '/']);
        let settings = fs::read_to_string(debian.path(settings)).expect("the package has settings");
        let defaults = fs::read_to_string(debian.path(DEFAULTS)).unwrap_or_default();
        let defaults = defaults.lines().filter_map(|line| line.strip_prefix("Environment="));
        let variables = defaults.chain(settings.lines().filter(|line| line.starts_with("ETCD_")));

        let socket_path = debian.path("run/notify");
        let _ = fs::remove_file(&socket_path);
        let socket = UnixDatagram::bind(&socket_path).expect("the system's directory is writable");
        fs::set_permissions(&socket_path, fs::Permissions::from_mode(0o777)).expect("the file exists");
        socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");

        let mut command = debian.command();
        command.arg("NOTIFY_SOCKET=/run/notify").args(variables);
        // Raising the limit on open files may fail for a container's root user.
        let prepare = format!("echo $$ >/run/pid; ulimit -n {} || true; exec \"$@\"", unit["LimitNOFILE"]);
        command.args(["sh", "-c", &prepare, "sh", "setpriv", "--clear-groups", "--no-new-privs"]);
        command.args([&format!("--reuid={}", unit["User"]), &format!("--regid={}", unit["Group"])]);
        command.args(unit["ExecStart"].split(' '));
        let process = Process::spawn(&mut command, &debian.path("run/log")).expect("nsenter starts");
        let mut stop = debian.command();
        stop.args(["sh", "-c", "kill -TERM $(cat /run/pid)"]);
        let service = Self { process, stop };

        let mut message = [0; 4096];
        let length =
            socket.recv(&mut message).unwrap_or_else(|error| panic!("{error}\n{}", service.process.log()));
        let message = String::from_utf8_lossy(&message[..length]).into_owned();
        assert!(message.lines().any(|line| line == "READY=1"), "{message}");
        // The server must be healthy as soon as it reports readiness.
        debian.run("cairnctl endpoint health");
        service
    }

    /// Stops the service. Like systemd, this accepts termination by SIGTERM as a clean exit.
    fn stop(mut self) {
        output(&mut self.stop);
        let status = self.process.wait_exit().expect("the service stops");
        assert!(status.success() || status.signal() == Some(15), "{status}\n{}", self.process.log());
    }
}
