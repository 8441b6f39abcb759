//! The server as a process on its files: what a start makes of what it finds, and how it ends.

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use std::fs::{self, File};
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use cairn_core::backend::Backend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::cluster::Cluster;
use cairn_core::node::bootstrap_batch;
use cairn_datadir::backend_file::BackendFile;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// A member alone, whose log has a directory of its own.
struct Member {
    folder: tempfile::TempDir,
    client: String,
    peer: String,
    process: Option<Child>,
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "{what} did not happen");
        std::thread::sleep(POLL);
    }
}

impl Member {
    fn new() -> Self {
        let ports = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [client, peer] = ports.map(|port| format!("http://{}", port.local_addr().unwrap()));
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("volume")).unwrap();
        Self { folder, client, peer, process: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self) -> Command {
        let Self { client, peer, .. } = self;
        let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
        command
            .args(["--initial-cluster", &format!("default={peer}")])
            .args(["--listen-client-urls", client, "--advertise-client-urls", client])
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .arg("--data-dir")
            .arg(self.path("data"))
            .arg("--wal-dir")
            .arg(self.path("volume/wal"))
            .stdout(Stdio::null());
        command
    }

    fn start(&mut self) {
        let log = File::create(self.path("log")).unwrap();
        self.process = Some(self.command().stderr(log).spawn().unwrap());
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    fn end(&mut self) -> ExitStatus {
        let mut process = self.process.take().unwrap();
        until("the end of the process", || process.try_wait().unwrap())
    }

    fn signal(&mut self, signal: i32) -> ExitStatus {
        let id = self.process.as_ref().unwrap().id().to_string();
        assert!(Command::new("kill").args([&format!("-{signal}"), &id]).status().unwrap().success());
        self.end()
    }

    fn etcdctl(&self, line: &str) -> Option<String> {
        let output = Command::new("etcdctl")
            .env("ETCDCTL_API", "3")
            .args(["--command-timeout=5s", "--endpoints", &self.client])
            .args(line.split(' '))
            .output()
            .expect("etcdctl must be on the PATH");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[test]
fn a_start_without_the_log_keeps_the_database() {
    let mut member = Member::new();
    member.start();
    until("a put", || member.etcdctl("put key value"));
    member.etcdctl("defrag").expect("it flushes what is applied");
    member.signal(15);

    // The volume is not mounted.
    fs::rename(member.path("volume"), member.path("away")).unwrap();
    fs::create_dir(member.path("volume")).unwrap();
    let database = fs::read(member.path("data/member/snap/db")).unwrap();
    for _ in 0..2 {
        member.start();
        assert_eq!(member.end().code(), Some(1));
        let log = member.log();
        assert!(log.contains("there is no log in") && log.contains("volume/wal"), "{log}");
    }
    assert_eq!(fs::read(member.path("data/member/snap/db")).unwrap().len(), database.len());

    fs::remove_dir_all(member.path("volume")).unwrap();
    fs::rename(member.path("away"), member.path("volume")).unwrap();
    member.start();
    assert_eq!(until("a get", || member.etcdctl("get key")), "key\nvalue\n");
    member.signal(15);

    // It is lost, and the operator knows.
    fs::remove_dir_all(member.path("volume/wal")).unwrap();
    let log = File::create(member.path("log")).unwrap();
    member.process = Some(member.command().arg("--force-new-cluster").stderr(log).spawn().unwrap());
    assert_eq!(until("a get", || member.etcdctl("get key")), "key\nvalue\n");
    member.signal(15);
    member.start();
    until("a put", || member.etcdctl("put key again"));
}

#[test]
fn the_log_of_another_member_is_refused() {
    let mut members = [Member::new(), Member::new()];
    for member in &mut members {
        member.start();
        until("a put", || member.etcdctl("put key value"));
        member.signal(15);
    }
    let [mut member, other] = members;
    fs::remove_dir_all(member.path("volume/wal")).unwrap();
    fs::rename(other.path("volume/wal"), member.path("volume/wal")).unwrap();
    member.start();
    assert_eq!(member.end().code(), Some(1));
    assert!(member.log().contains("do not belong together"), "{}", member.log());
}

/// What a first start leaves that ended before it created its log is no member's data.
#[test]
fn a_first_start_may_end_at_any_moment() {
    let founded = |path: &Path| {
        let (file, _) = BackendFile::open(path).unwrap();
        let initial = [("a".to_owned(), vec!["http://127.0.0.1:1".to_owned()])];
        let cluster = Cluster::from_initial("token", &initial).unwrap();
        let backend = TreeBackend::open(file, TreeOptions::default()).unwrap();
        backend.commit(&bootstrap_batch(&cluster).0).unwrap();
    };
    let leftovers: [&dyn Fn(&Path); 3] =
        [&founded, &|path| fs::write(path, vec![0; 8192]).unwrap(), &|path| fs::write(path, "").unwrap()];
    for leave in leftovers {
        let mut member = Member::new();
        fs::create_dir_all(member.path("data/member/snap")).unwrap();
        leave(&member.path("data/member/snap/db"));
        member.start();
        until("a put", || member.etcdctl("put key value"));
    }
}

#[test]
fn a_signal_ends_the_process_itself() {
    for signal in [15, 2] {
        let mut member = Member::new();
        member.start();
        until("a put", || member.etcdctl("put key value"));
        assert_eq!(member.signal(signal).signal(), Some(signal), "{}", member.log());
    }
}

/// Nobody can take the leadership over, so there is no election to wait for.
#[test]
fn a_member_alone_stops_before_an_election_could_end() {
    const ELECTION: Duration = Duration::from_secs(50);
    let mut member = Member::new();
    let log = File::create(member.path("log")).unwrap();
    let mut server = member.command();
    server.args(["--heartbeat-interval", "5000", "--election-timeout", &ELECTION.as_millis().to_string()]);
    member.process = Some(server.stderr(log).spawn().unwrap());
    until("a put", || member.etcdctl("put key value"));
    let asked = Instant::now();
    member.signal(15);
    assert!(asked.elapsed() < ELECTION / 2, "{:?}", asked.elapsed());
}

/// The children of a process, as the kernel describes them.
fn children(parent: u32) -> Vec<(u32, String)> {
    let stat = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let text = fs::read_to_string(entry.path().join("stat")).ok()?;
        // The name in brackets may hold anything.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        (rest.split_whitespace().nth(1)? == parent.to_string()).then(|| (pid, name.to_owned()))
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(stat).collect()
}

#[test]
fn the_first_process_of_a_container_waits_for_orphans_and_ends_well() {
    let mut member = Member::new();
    let server = member.command();
    let mut container = Command::new("unshare");
    container.args(["--user", "--map-root-user", "--pid", "--fork", "--kill-child"]);
    container.arg(server.get_program()).args(server.get_args());
    let log = File::create(member.path("log")).unwrap();
    member.process = Some(container.stdout(Stdio::null()).stderr(log).spawn().unwrap());
    until("a put", || member.etcdctl("put key value"));
    let outer = member.process.as_ref().unwrap().id();
    let (init, _) = children(outer).remove(0);
    let orphan = "sleep 2 & exit 0";
    let mut enter = Command::new("nsenter");
    enter.args(["--target", &init.to_string(), "--user", "--pid", "sh", "-c", orphan]);
    assert!(enter.status().unwrap().success());
    let has_orphan = || children(init).iter().any(|(_, name)| name == "sleep");
    until("an orphan", || has_orphan().then_some(()));
    until("the end of the orphan", || (!has_orphan()).then_some(()));
    assert!(Command::new("kill").args(["-15", &init.to_string()]).status().unwrap().success());
    assert_eq!(member.end().code(), Some(0), "{}", member.log());
}

#[test]
fn connections_leave_descriptors_for_files() {
    let mut member = Member::new();
    let log = File::create(member.path("log")).unwrap();
    let server = member.command();
    let mut limited = Command::new("sh");
    limited
        .args(["-c", "ulimit -n 200 && exec \"$0\" \"$@\""])
        .arg(server.get_program())
        .args(server.get_args());
    member.process = Some(limited.stdout(Stdio::null()).stderr(log).spawn().unwrap());
    until("a put", || member.etcdctl("put key value"));
    let address = member.client.trim_start_matches("http://");
    let idle: Vec<TcpStream> = (0..250).map(|_| TcpStream::connect(address).unwrap()).collect();
    until("the end of the connections", || member.log().contains("limit on open files allows").then_some(()));
    let open = fs::read_dir(format!("/proc/{}/fd", member.process.as_ref().unwrap().id())).unwrap().count();
    assert!(open < 170, "{open} of 200 descriptors are in use");
    drop(idle);
    until("a put", || member.etcdctl("put key value"));
}

#[test]
fn a_log_that_nobody_reads_stops_nothing() {
    let (_reader, mut log) = std::io::pipe().unwrap();
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    while poll(&mut [PollFd::new(&log, PollFlags::OUT)], Some(&now)).unwrap() > 0 {
        log.write_all(&[b'x'; 4096]).unwrap();
    }
    let mut member = Member::new();
    member.process = Some(member.command().stderr(log).spawn().unwrap());
    until("a put", || member.etcdctl("put key value"));
    assert_eq!(member.signal(15).signal(), Some(15));
}

/// What is compiled in, and that a variable still overrides it.
#[test]
fn the_allocator_has_its_settings() {
    let settings = |more: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
        command.arg("--version").env("_RJEM_MALLOC_CONF", format!("stats_print:true{more}"));
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    let said = settings("");
    for line in [
        "opt.background_thread: true",
        "opt.narenas: 4\n",
        "opt.dirty_decay_ms: 2000 ",
        "opt.muzzy_decay_ms: 0 ",
    ] {
        assert!(said.contains(line), "{line} is missing:\n{said}");
    }
    assert!(settings(",narenas:3").contains("opt.narenas: 3\n"));
}

/// The log still has what the start before has published.
#[test]
fn changed_client_urls_are_published() {
    let mut member = Member::new();
    member.start();
    until("a put", || member.etcdctl("put key value"));
    member.signal(9);
    let changed = member.client.replace("127.0.0.1", "localhost");
    let mut command = member.command();
    command.args(["--advertise-client-urls", &changed]).stderr(File::create(member.path("log")).unwrap());
    member.process = Some(command.spawn().unwrap());
    until("the new URL", || member.etcdctl("member list").filter(|list| list.contains(&changed)));
}
