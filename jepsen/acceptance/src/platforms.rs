//! Tests the files that `build-release` has written to `target/packages`, for both architectures. The programs of the
//! other architecture run under qemu-user.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Cluster, Member, Ports, programs};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{output, until};

/// Runs the scenario.
pub(crate) fn run() {
    let [amd64, arm64] = [Platform::unpack("amd64", "x86_64"), Platform::unpack("arm64", "aarch64")];
    for platform in [&amd64, &arm64] {
        platform.check_forms();
        platform.check_lookups();
        platform.check_profiles();
    }
    move_data(&arm64, &amd64);
    move_data(&amd64, &arm64);
}

/// Creates a cluster on one platform, and moves its data directories to the other and back.
fn move_data(first: &Platform, second: &Platform) {
    let mut cluster = first.cluster(3, &["--peer-auto-tls"]);
    for member in &mut cluster.members {
        let url = member.peer_url().replace("http:", "https:");
        member.initial_cluster = member.initial_cluster.replace("http:", "https:");
        member.flags.extend(["listen", "initial-advertise"].map(|kind| format!("--{kind}-peer-urls={url}")));
    }
    let mut written = String::new();
    // All members move at once, so that no peer can repair a misread directory. The last round mixes the platforms.
    for (round, platforms) in
        [[first; 3], [second; 3], [first; 3], [first, second, second]].iter().enumerate()
    {
        cluster.members.iter_mut().zip(platforms).for_each(|(member, platform)| platform.adopt(member));
        cluster.start_all().expect("the cluster starts");
        let urls = cluster.client_urls();
        let etcdctl = |at: usize, args: &[&str]| platforms[0].etcdctl(&urls[at], args);
        let mut put = |at: usize, step: usize| {
            let (key, value) =
                (format!("key/{round}/{step}"), format!("{round}{step}").repeat(1 + 5000 * step));
            let granted = etcdctl(at, &["lease", "grant", "3600"]);
            let lease = granted.split(' ').nth(1).expect("the output has the lease's ID");
            etcdctl(at, &["put", "--lease", lease, &key, &value]);
            written += &format!("{key}\n{value}\n");
        };
        (0..3).for_each(|at| put(at, at));
        // The keys above are in the database after this command. The next key goes to the log.
        (0..3).for_each(|at| drop(etcdctl(at, &["defrag"])));
        let leader = cluster.leader().expect("the cluster has a leader");
        cluster.members[leader].kill();
        let survivor = (leader + 1) % 3;
        cluster.members[survivor].wait_healthy().expect("the others elect a leader");
        put(survivor, 3);
        cluster.start_all().expect("the member rejoins");

        let hashes = [0, 1, 2].map(|at| {
            assert!(
                etcdctl(at, &["get", "--prefix", "key/"]) == written,
                "round {round}: member {at} differs"
            );
            assert!(
                etcdctl(at, &["lease", "list"]).starts_with(&format!("found {} leases", 4 * (round + 1)))
            );
            etcdctl(at, &["endpoint", "hashkv"]).replace(&urls[at], "")
        });
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
        cluster.members[0].terminate().expect("the member stops");
        cluster.kill_all();
    }
}

/// The unpacked archive of one architecture.
struct Platform {
    /// Go's name of the architecture.
    arch: &'static str,
    /// The kernel's name of the architecture.
    machine: &'static str,
    directory: TempDir,
}

impl Platform {
    fn unpack(arch: &'static str, machine: &'static str) -> Self {
        let directory = TempDir::with_prefix("cairn-platform-").expect("a temporary directory");
        let archive = released(&format!("-linux-{arch}.tar.gz"));
        output(
            Command::new("tar").arg("-xzf").arg(archive).arg("--strip-components=1").current_dir(&directory),
        );
        Self { arch, machine, directory }
    }

    /// Checks that the programs are static, and that the package and the image have the archive's server and notices.
    fn check_forms(&self) {
        let run = |program: &str, args: &[&str]| {
            output(Command::new(program).args(args).current_dir(&self.directory))
        };
        let read = |path: &str| fs::read(self.path(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        assert!(output(self.command("etcd").arg("--version")).contains(&format!("linux/{}", self.arch)));

        let package = released(&format!("_{}.deb", self.arch));
        let fields = run("dpkg-deb", &["--field", &package, "Architecture", "Depends"]);
        assert_eq!(fields, format!("Architecture: {}\nDepends: passwd\n", self.arch));
        run("dpkg-deb", &["--extract", &package, "package"]);

        let image = format!("oci-archive:{}", released("cairn-image.tar"));
        run("skopeo", &["--override-arch", self.arch, "copy", &image, "dir:image"]);
        let manifest: Value =
            serde_json::from_slice(&read("image/manifest.json")).expect("the manifest is JSON");
        let layer = manifest["layers"][0]["digest"].as_str().expect("the image has a layer");
        run("tar", &["-xf", &layer.replace("sha256:", "image/"), "-C", "image"]);

        for (root, bin) in [("package", "usr/bin"), ("image", "usr/local/bin")] {
            assert!(read(&format!("{root}/{bin}/cairn")) == read("etcd"), "the {root} has another server");
            assert!(read(&format!("{root}/usr/share/doc/cairn/NOTICES")) == read("NOTICES"));
        }
        for program in
            ["etcd", "etcdctl", "etcdutl", "package/usr/bin/cairnctl", "image/usr/local/bin/cairnctl"]
        {
            let headers = run("readelf", &["--segments", "--dynamic", program]);
            assert!(!headers.contains("INTERP") && !headers.contains("NEEDED"), "{program} is not static");
            assert!(headers.contains("type is DYN"), "{program} has a fixed address");
        }
    }

    fn check_lookups(&self) {
        let mut command = programs::command("unshare");
        command.args([
            "--map-root-user",
            "--mount",
            "--net",
            "--pid",
            "--fork",
            "--kill-child",
            "bash",
            "-c",
        ]);
        command.args([include_str!("scripts/look_up_names.sh"), "bash"]).args(self.emulator());
        output(command.env("CC", format!("{}-linux-gnu-gcc", self.machine)).current_dir(&self.directory));
    }

    /// Checks the allocator's thread, and that both profiles name a function that only unwinding can find.
    fn check_profiles(&self) {
        let mut cluster = self.cluster(1, &["--enable-pprof"]);
        // With these settings the server does not execute itself again, which an emulated program cannot do.
        let settings = ["env", "_RJEM_MALLOC_CONF=prof:true,lg_prof_sample:12"];
        cluster.members[0].wrapper.splice(..0, settings.map(String::from));
        cluster.start_all().expect("the server starts");
        let (url, pid) = (cluster.client_url(0), cluster.members[0].process().pid());
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the server runs").flatten();
        let names: String =
            threads.flat_map(|thread| fs::read_to_string(thread.path().join("comm"))).collect();
        assert!(names.contains("jemalloc_bg_thd"), "{names}");

        for profile in ["heap", "profile?seconds=1"] {
            let mut fetch = Command::new("bash");
            fetch.args(["-o", "pipefail", "-c", "curl -fsS \"$0\" | gunzip | strings"]);
            fetch.arg(format!("{url}/debug/pprof/{profile}"));
            until(&format!("whole stacks in {profile} on {}", self.arch), || {
                std::thread::scope(|scope| {
                    let fetched = scope.spawn(|| output(&mut fetch));
                    while !fetched.is_finished() {
                        self.etcdctl(&url, &["put", "key", &"v".repeat(50_000)]);
                    }
                    fetched.join().expect("the server sends a profile").contains("thread_start").then_some(())
                })
            });
        }
    }

    fn cluster(&self, size: usize, flags: &[&str]) -> Cluster {
        let cluster = Cluster::new(&self.path("etcd"), &Ports::for_members(size), flags);
        let mut cluster = cluster.expect("a temporary directory");
        cluster.members.iter_mut().for_each(|member| self.adopt(member));
        cluster
    }

    /// Makes the member's next start use this platform's server.
    fn adopt(&self, member: &mut Member) {
        member.binary = self.path("etcd");
        member.wrapper = self.emulator().into_iter().collect();
    }

    fn etcdctl(&self, url: &str, args: &[&str]) -> String {
        output(self.command("etcdctl").args(["--endpoints", url, "--command-timeout=30s"]).args(args))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = programs::command(self.emulator().as_deref().unwrap_or("env"));
        command.arg(self.path(program));
        command
    }

    fn emulator(&self) -> Option<String> {
        (self.machine != std::env::consts::ARCH).then(|| format!("qemu-{}", self.machine))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

/// Returns the path of the release's file whose name ends with `suffix`.
fn released(suffix: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/packages");
    let sums = fs::read_to_string(directory.join("SHA256SUMS")).expect("build-release has run");
    let name = sums.split_whitespace().find(|name| name.ends_with(suffix));
    directory.join(name.unwrap_or_else(|| panic!("the release has no *{suffix}"))).display().to_string()
}
