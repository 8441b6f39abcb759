//! The server as a process: how it starts on existing files, and how it exits.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;

use cairn_core::backend::Backend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::node::bootstrap_batch;
use cairn_datadir::backend_file::BackendFile;
use cairn_e2e::ctl::{ctl, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::{Cluster, Member, Ports, Process, Signal, free_port, loopback_url, programs};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Configures a single member whose log is in `volume/wal`, outside its data directory.
fn with_separate_log() -> Cluster {
    let mut cluster = Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &[]).unwrap();
    let volume = cluster.directory().join("volume");
    fs::create_dir(&volume).unwrap();
    cluster.members[0].flags.push(format!("--wal-dir={}/wal", volume.display()));
    cluster
}

fn start_and_put(member: &mut Member) {
    member.start().unwrap();
    ctl(&member.client_url(), "put key value");
}

/// Starts the member, which must exit with an error, and returns its log.
fn failed_start(member: &mut Member) -> String {
    assert_eq!(member.spawn().unwrap().wait_exit().unwrap().code(), Some(1));
    member.log()
}

#[test]
fn a_server_in_miniature_warns_and_only_the_value_1_shrinks_it() {
    const VARIABLE: &str = "SIMULATE_CAIRN_IN_MINIATURE";
    let start = |value: &str| {
        let mut cluster = Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &[]).unwrap();
        let member = &mut cluster.members[0];
        member.wrapper = vec!["env".to_owned(), format!("{VARIABLE}={value}")];
        member.start().unwrap();
        member.log().lines().any(|line| line.contains(r#""level":"warn""#) && line.contains(VARIABLE))
    };
    assert_eq!(["1", "0", ""].map(start), [true, false, false]);
}

#[test]
fn a_start_without_the_log_keeps_the_database() {
    let mut cluster = with_separate_log();
    let (volume, away) = (cluster.directory().join("volume"), cluster.directory().join("away"));
    let (url, member) = (cluster.client_url(0), &mut cluster.members[0]);
    start_and_put(member);
    // A defragmentation flushes all applied entries to the database.
    ctl(&url, "defrag");
    member.terminate().unwrap();

    // Simulate a volume that is not mounted.
    fs::rename(&volume, &away).unwrap();
    fs::create_dir(&volume).unwrap();
    let database = member.data_dir.join("member/snap/db");
    let size = fs::read(&database).unwrap().len();
    for _ in 0..2 {
        let log = failed_start(member);
        assert!(log.contains("there is no log in") && log.contains("volume/wal"), "{log}");
    }
    assert_eq!(fs::read(&database).unwrap().len(), size);
    fs::remove_dir_all(&volume).unwrap();
    fs::rename(&away, &volume).unwrap();
    member.start().unwrap();
    assert_eq!(ctl(&url, "get key"), "key\nvalue\n");
    member.terminate().unwrap();

    // The log is lost, and the operator forces a new cluster.
    fs::remove_dir_all(volume.join("wal")).unwrap();
    member.spawn_with(&["--force-new-cluster"]).unwrap().wait_healthy(&url).unwrap();
    assert_eq!(ctl(&url, "get key"), "key\nvalue\n");
    member.terminate().unwrap();
    start_and_put(member);
}

#[test]
fn the_log_of_another_member_is_refused() {
    let mut clusters = [with_separate_log(), with_separate_log()];
    for cluster in &mut clusters {
        start_and_put(&mut cluster.members[0]);
        cluster.members[0].terminate().unwrap();
    }
    let [own, other] = clusters.each_ref().map(|cluster| cluster.directory().join("volume/wal"));
    fs::remove_dir_all(&own).unwrap();
    fs::rename(other, own).unwrap();
    let log = failed_start(&mut clusters[0].members[0]);
    assert!(log.contains("do not belong together"), "{log}");
}

/// Files left by a first start that crashed before it created its log do not count as a member's data.
#[test]
fn an_interrupted_first_start_can_be_repeated() {
    let bootstrapped = |path: &Path| {
        let (file, _) = BackendFile::open(path).unwrap();
        let initial = [("a".to_owned(), vec![loopback_url(free_port())])];
        let cluster = cairn_core::cluster::Cluster::from_initial("token", &initial).unwrap();
        let backend = TreeBackend::open(file, TreeOptions::default()).unwrap();
        backend.commit(&bootstrap_batch(&cluster).0).unwrap();
    };
    let leftovers: [&dyn Fn(&Path); 3] =
        [&bootstrapped, &|path| fs::write(path, vec![0; 8192]).unwrap(), &|path| {
            fs::write(path, "").unwrap()
        }];
    for leave in leftovers {
        let mut cluster = with_separate_log();
        let snap = cluster.members[0].data_dir.join("member/snap");
        fs::create_dir_all(&snap).unwrap();
        leave(&snap.join("db"));
        start_and_put(&mut cluster.members[0]);
    }
}

#[test]
fn the_exit_status_reports_the_terminating_signal() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut cluster = Side::Cairn.start(1, &[]);
        let process = cluster.members[0].process();
        process.signal(signal);
        assert_eq!(process.wait_exit().unwrap().signal(), Some(signal.as_raw()), "{}", process.log());
    }
}

#[test]
fn the_connection_limit_reserves_file_descriptors() {
    let mut cluster = with_separate_log();
    let member = &mut cluster.members[0];
    member.wrapper = ["sh", "-c", "ulimit -n 200 && exec \"$0\" \"$@\""].map(String::from).to_vec();
    start_and_put(member);

    let idle: Vec<_> =
        (0..250).map(|_| TcpStream::connect(("127.0.0.1", member.ports.client)).unwrap()).collect();
    member.process().wait_for_log("reached the limit on open files").unwrap();
    let open = fs::read_dir(format!("/proc/{}/fd", member.process().pid())).unwrap().count();
    assert!(open < 170, "{open} of 200 descriptors are in use");
    drop(idle);
    eventually("a put succeeds", || try_ctl(&member.client_url(), "put key value").ok());
}

#[test]
fn a_full_log_pipe_does_not_block_the_server() {
    let (_reader, mut log) = std::io::pipe().unwrap();
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    while poll(&mut [PollFd::new(&log, PollFlags::OUT)], Some(&now)).unwrap() > 0 {
        log.write_all(&[b'x'; 4096]).unwrap();
    }
    let cluster = with_separate_log();
    let mut command = cluster.members[0].command();
    let unused_log = cluster.directory().join("m0.log");
    let mut process = Process::spawn_as_is(command.stdout(Stdio::null()).stderr(log), &unused_log).unwrap();
    process.wait_healthy(&cluster.client_url(0)).unwrap();
    ctl(&cluster.client_url(0), "put key value");
    assert_eq!(process.terminate().unwrap().signal(), Some(Signal::TERM.as_raw()));
}

/// Checks the compiled-in settings, and that the environment can still override them.
#[test]
fn the_allocator_has_its_settings() {
    let settings = |more: &str| {
        let mut command = programs::command(Side::Cairn.binary());
        command.arg("--version").env("_RJEM_MALLOC_CONF", format!("stats_print:true{more}"));
        run(&mut command).stderr
    };
    let report = settings("");
    for line in [
        "opt.background_thread: true",
        "opt.narenas: 1\n",
        "opt.dirty_decay_ms: 2000 ",
        "opt.muzzy_decay_ms: 0 ",
    ] {
        assert!(report.contains(line), "{line} is missing:\n{report}");
    }
    assert!(settings(",narenas:3").contains("opt.narenas: 3\n"));
}

/// The log still contains the URLs that the previous start published.
#[test]
fn changed_client_urls_are_published() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    ctl(&url, "put key value");
    cluster.kill_all();
    let changed = url.replace("127.0.0.1", "localhost");
    cluster.members[0].spawn_with(&["--advertise-client-urls", &changed]).unwrap();
    wait_until("the new URL is listed", || {
        try_ctl(&url, "member list").is_ok_and(|list| list.contains(&changed))
    });
}
