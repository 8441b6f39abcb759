//! `watch`, `make-mirror` and `migrate` survive a reader that pauses while events arrive.
//!
//! The pause lasts until all events are written. `CAIRN_PAUSE_SECONDS=60` extends it by a minute, with many more events.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use cairn_e2e::ctl::{Tool, ctl};
use cairn_e2e::servers::Side;
use cairn_harness::{Cluster, Process, grpc, random_text, usage};
use rustix::process::Signal;
use tokio::task::JoinSet;

/// The number of events and the size of their values: enough to fill a stream's window.
const SHORT_LOAD: (usize, usize) = (800, 4096);
/// With a frame each, these events exceed what the HTTP/2 library leaves unread by default.
const LONG_LOAD: (usize, usize) = (16_000, 13);
const WRITERS: usize = 50;
const MEMORY_BYTES_MAX: u64 = 128 << 20;

#[test]
fn of_etcd() {
    pause_readers(Side::Etcd);
}

#[test]
fn of_cairn() {
    pause_readers(Side::Cairn);
}

fn pause_readers(side: Side) {
    let seconds = std::env::var("CAIRN_PAUSE_SECONDS").map_or(0, |text| text.parse().unwrap());
    let (events, value_bytes) = if seconds == 0 { SHORT_LOAD } else { LONG_LOAD };
    let start = |side: Side| side.start(1, &["--unsafe-no-fsync"]);
    let (source, mut mirrored, mut migrated) = (start(side), start(Side::Cairn), start(Side::Cairn));
    let (from, log) = (source.client_url(0), |name| source.directory().join(name));
    ctl(&from, "put key first");

    let (output, input) = std::io::pipe().unwrap();
    let mut command = Tool::Cairnctl.command_at(&from, "watch key --rev=1");
    let mut watch =
        Process::spawn_as_is(command.stdin(Stdio::null()).stdout(input), &log("watch.log")).unwrap();
    drop(command);
    let mut values = BufReader::new(output).lines().map(Result::unwrap).skip(2).step_by(3);
    assert_eq!(values.next().unwrap(), "first");
    let mut command = Tool::Cairnctl.command_at(&from, &format!("make-mirror {}", mirrored.client_url(0)));
    let mut mirror = Process::spawn(&mut command, &log("mirror.log")).unwrap();
    mirror.wait_for("the first key", |_| (revision(&mirrored) > 1).then_some(())).unwrap();
    let mut command =
        Tool::Cairnctl.command(&format!("migrate --from {from} --to {}", migrated.client_url(0)));
    let mut migrate = Process::spawn(&mut command, &log("migrate.log")).unwrap();
    migrate.wait_for_log("Following").unwrap();

    let mut signal_targets = |signal| {
        mirrored.members[0].process().signal(signal);
        migrated.members[0].process().signal(signal);
    };
    signal_targets(Signal::STOP);
    write(&from, events, value_bytes);
    ctl(&from, "put key last");
    std::thread::sleep(Duration::from_secs(seconds));
    signal_targets(Signal::CONT);

    let reader = std::thread::spawn(move || (values.position(|value| value == "last"), values));
    watch.wait_for("the last event", |_| reader.is_finished().then_some(())).unwrap();
    assert_eq!(reader.join().unwrap().0, Some(events));
    // The mirror writes one revision at a time, so each step has its own timeout.
    let last = revision(&source);
    for step in (0..last).step_by(2000).chain([last]) {
        mirror.wait_for("the mirror", |_| (revision(&mirrored) >= step).then_some(())).unwrap();
    }
    assert!(ctl(&mirrored.client_url(0), "get key").contains("last"));
    migrate.wait_for_log(&format!("Following: revision {last}, 0 behind")).unwrap();
    for process in [watch, mirror, migrate] {
        assert!(usage::of(process.pid()).unwrap().rss_peak_bytes < MEMORY_BYTES_MAX);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn revision(cluster: &Cluster) -> i64 {
    grpc::status(&cluster.client_url(0)).await.map_or(0, |status| status.header.unwrap().revision)
}

#[tokio::main(flavor = "current_thread")]
async fn write(url: &str, events: usize, value_bytes: usize) {
    let (channel, mut writers) = (grpc::connect(url).await.unwrap(), JoinSet::new());
    for channel in vec![channel; WRITERS] {
        writers.spawn(async move {
            for _ in 0..events / WRITERS {
                grpc::put(&channel, "key", &random_text(value_bytes)).await.unwrap();
            }
        });
    }
    writers.join_all().await;
}
