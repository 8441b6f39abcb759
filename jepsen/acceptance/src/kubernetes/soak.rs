//! Runs a control plane for a long time, with TLS, compression, a limited prefix, the continuous archive, compactions and occasional faults.
//!
//! The first member is paused but never restarted, so a leak adds up there. Its memory, descriptors and disk use must
//! level off, and so must the archive's size. All intervals are shares of the run, so that a short run sees as many
//! compactions and faults as a long one.

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cairn_harness::plot::{self, Series};
use cairn_harness::{Archive, Signal, programs, usage};
use serde_json::{Value, json};

use super::api::{Api, Versions, WIDGETS, revision};
use super::informer::Informer;
use super::store::Store;
use super::{ARCHIVE, EVENTS, KUBERNETES, PODS, Site, locate};
use crate::support::output;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SOAKED: &str = "/api/v1/namespaces/default/configmaps?labelSelector=app%3Dsoak";
/// The prefix of all of Kubernetes' keys.
const PREFIX: &str = "/registry/";
/// A run of 30 minutes writes more than the limit of bytes, so its writes fail unless compactions free its history.
const PREFIX_LIMITS: [&str; 3] = ["--bytes=100MiB", "--keys=10000", "--write-bytes-per-second=10MiB"];
/// The widget whose changes the informer must see.
const COUNTER: &str = "counter";
const OBJECTS: usize = 1_000;
const OBJECT_BYTES: usize = 3_000;
/// The time between the starts of two updates.
const PACE: Duration = Duration::from_millis(40);
/// Among this many updates, the client also creates one event, changes the widget and lists the pods once.
const UPDATES_PER_EVENT: usize = 25;

const READINGS: u32 = 240;
/// In two hours, this gives the API server's default of five minutes.
const COMPACTIONS: u32 = 24;
const READINGS_PER_FAULT: u32 = 20;
/// Three election timeouts.
const PAUSE: Duration = Duration::from_secs(3);

/// The panels of the plot. All but the last must level off.
const TITLES: [&str; 5] = [
    "Peak memory of the member that never restarts, MiB",
    "Its file descriptors",
    "Its data directory, MiB",
    "The archive, MiB",
    "p99 of an update through the API server, ms",
];

/// Runs for `CAIRN_SOAK_MINUTES`, and writes the plot to the file `CAIRN_SOAK_PLOT`.
pub(crate) fn run() {
    let minutes = std::env::var("CAIRN_SOAK_MINUTES")
        .map_or(30, |text| text.parse().expect("CAIRN_SOAK_MINUTES is a whole number"));
    let duration = Duration::from_mins(minutes);
    let interval = (duration / COMPACTIONS).as_secs();
    let [kubernetes, release] = locate([KUBERNETES, ARCHIVE]);
    let archive = Archive::new(None).expect("the archive is prepared");
    let api_flags = [format!("--etcd-compaction-interval={interval}s"), format!("--event-ttl={interval}s")];
    let mut site = Site::start(&kubernetes, &release, &api_flags.each_ref().map(String::as_str));
    let mut flags = archive.server_flags();
    flags.push(format!("--archive-base-interval={}s", 2 * interval));
    flags.push(format!("--archive-retention={}s", 4 * interval));
    site.store.restart_with(flags);
    site.store.limit_prefix(PREFIX, PREFIX_LIMITS);
    for number in 0..OBJECTS {
        let metadata = json!({ "name": object_name(number), "labels": { "app": "soak" } });
        site.api.create(CONFIG_MAPS, &json!({ "metadata": metadata, "data": data(number) }));
    }
    site.control_plane.restart_exited();
    site.check_works(COUNTER, 4);
    site.informer.take_history();

    let load = Load::default();
    let (panels, done) = thread::scope(|scope| {
        let client = scope.spawn(|| load.run(&site.api));
        let _stop = StopOnDrop(&load);
        let panels = observe(&mut site.store, &mut site.informer, &site.api, &archive, &load, duration);
        load.is_stopping.store(true, Ordering::SeqCst);
        (panels, client.join().expect("every request succeeds in the end"))
    });
    if let Some(path) = std::env::var_os("CAIRN_SOAK_PLOT") {
        fs::write(path, plot::svg(&panels, duration.as_secs_f64())).expect("the plot is written");
    }
    let growing = report(&panels, duration);

    site.control_plane.assert_running();
    assert!(site.api.list(SOAKED).versions == done.versions, "one of the last updates is lost");
    site.informer.await_state(&site.api, &site.api.list(WIDGETS).versions);
    assert_eq!(site.informer.take_history(), vec![format!("MODIFIED {COUNTER}"); done.changes]);
    site.check_works("soaked", 5);
    for status in site.store.compression() {
        println!("{status}");
        let bytes = |field| status[field].as_u64().expect("a status has both sizes");
        assert!(bytes("storedBytes") < bytes("plainBytes") * 3 / 4, "a member does not compress");
    }
    let usage = site.store.only_prefix();
    println!("{usage}");
    assert!(usage["keys"].as_u64() >= Some(OBJECTS as u64), "the prefix does not count its keys");
    archive.wait_for(site.api.list(WIDGETS).revision.cast_signed()).expect("the last write is archived");
    output(archive.command("verify").arg("--all"));
    println!(
        "none of {} updates and {} events is lost, and the archive verifies",
        done.updates, done.changes
    );
    assert!(growing.is_empty(), "these do not level off: {growing:?}");
    site.finish();
}

/// The acknowledged writes of the load.
struct Done {
    versions: Versions,
    updates: usize,
    /// The number of the widget's changes.
    changes: usize,
}

/// A client that updates one object after another.
#[derive(Default)]
struct Load {
    is_stopping: AtomicBool,
    /// The time of each update since the last reading, including its retries.
    latencies: Mutex<Vec<Duration>>,
}

impl Load {
    fn run(&self, api: &Api) -> Done {
        let mut done = Done { versions: api.list(SOAKED).versions, updates: 0, changes: 0 };
        while !self.is_stopping.load(Ordering::SeqCst) {
            let (number, started) = (OBJECTS + done.updates, Instant::now());
            let version = done.versions.get_mut(&object_name(number)).expect("the object was created");
            *version = update(api, number, *version);
            done.updates += 1;
            self.latencies.lock().expect("no holder panics").push(started.elapsed());
            if number.is_multiple_of(UPDATES_PER_EVENT) {
                let metadata = json!({ "name": format!("event-{number}") });
                api.create(
                    EVENTS,
                    &json!({ "metadata": metadata, "involvedObject": { "namespace": "default" } }),
                );
                let annotations = json!({ "update": number.to_string() });
                api.patch(
                    &format!("{WIDGETS}/{COUNTER}"),
                    &json!({ "metadata": { "annotations": annotations } }),
                );
                done.changes += 1;
                api.list(PODS);
            }
            thread::sleep(PACE.saturating_sub(started.elapsed()));
        }
        done
    }

    /// Returns the p99 since the last call, in milliseconds, unless no update has finished.
    fn take_p99(&self) -> Option<f64> {
        let mut latencies = std::mem::take(&mut *self.latencies.lock().expect("no holder panics"));
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).map(|latency| latency.as_secs_f64() * 1e3)
    }
}

/// Stops the load if a check panics, because the scope waits for the load's thread.
struct StopOnDrop<'a>(&'a Load);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, Ordering::SeqCst);
    }
}

/// Injects the faults and takes the readings.
fn observe(
    store: &mut Store,
    informer: &mut Informer,
    api: &Api,
    archive: &Archive,
    load: &Load,
    duration: Duration,
) -> [Series; 5] {
    let mut panels = TITLES.map(|title| (title, Vec::new()));
    let (started, pid) = (Instant::now(), store.pid(0));
    for reading in 1..=READINGS {
        let is_faulty = reading % READINGS_PER_FAULT == READINGS_PER_FAULT / 2;
        let killed = if is_faulty { inject_fault(store, reading / READINGS_PER_FAULT) } else { None };
        thread::sleep((duration * reading / READINGS).saturating_sub(started.elapsed()));
        if let Some(index) = killed {
            store.restart(index);
            // Only the leader writes the archive. The thirds are comparable only if the first member leads in each.
            store.move_leader(0);
        }
        informer.handle_events(api);

        let resident = usage::take_rss_peak(pid).expect("the member runs");
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("the member runs").count();
        let values = [
            Some(resident as f64 / f64::from(1 << 20)),
            Some(descriptors as f64),
            Some(mebibytes_on_disk(&store.data_dir(0))),
            Some(mebibytes_on_disk(&archive.path("archive"))),
            load.take_p99(),
        ];
        let at = started.elapsed().as_secs_f64();
        for ((_, points), value) in panels.iter_mut().zip(values) {
            points.extend(value.map(|value| (at, value)));
        }
    }
    panels
}

/// Pauses the leader or the first member, or kills the leader or a follower and returns its index. Each third of the run
/// has these four faults.
fn inject_fault(store: &mut Store, number: u32) -> Option<usize> {
    let (index, kills) = match number % 4 {
        0 => (store.leader(), false),
        1 => (0, false),
        // The first member has lost any leadership in its pause.
        2 => (store.leader().max(1), true),
        _ => (if store.leader() == 1 { 2 } else { 1 }, true),
    };
    if kills {
        store.kill(index);
        return Some(index);
    }
    cairn_harness::signal(store.pid(index), Signal::STOP);
    thread::sleep(PAUSE);
    cairn_harness::signal(store.pid(index), Signal::CONT);
    None
}

/// Prints the figures of each panel, and returns the titles of those that grow.
fn report(panels: &[Series; 5], duration: Duration) -> Vec<&'static str> {
    let [levels @ .., (title, p99)] = panels;
    let mut growing = Vec::new();
    for (title, points) in levels {
        let [middle, last] = plot::late_peaks(points, duration.as_secs_f64());
        println!("{title}: at most {middle:.1} in the middle third, and {last:.1} in the last");
        if last > middle * plot::GROWTH_MAX {
            growing.push(*title);
        }
    }
    for (third, points) in ["first", "middle", "last"].into_iter().zip(p99.chunks(p99.len().div_ceil(3))) {
        let mut values: Vec<f64> = points.iter().map(|(_, value)| *value).collect();
        values.sort_by(f64::total_cmp);
        let (median, most) = (values[values.len() / 2], values[values.len() - 1]);
        println!("{title}: a median of {median:.1} and at most {most:.1} in the {third} third");
    }
    growing
}

/// Makes an update, which fails unless the object still has the previous one. Returns the update's revision.
fn update(api: &Api, number: usize, previous: u64) -> u64 {
    let path = format!("{CONFIG_MAPS}/{}", object_name(number));
    // After a conflict, an attempt without a response must have succeeded.
    let object =
        api.patch_at(&path, previous, json!({ "data": data(number) })).unwrap_or_else(|| api.get(&path));
    assert!(object["data"] == data(number), "the update before update {number} is lost");
    revision(&object)
}

fn object_name(update: usize) -> String {
    format!("soak-{}", update % OBJECTS)
}

/// Returns the data of an update. The multiplier scatters the digits, so that the lines compress to about half.
fn data(update: usize) -> Value {
    let word = |index: usize| ((update * OBJECT_BYTES + index) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let line = |index| format!("feature.checksum.value: {:016x}\n", word(index));
    let text: String = (0..OBJECT_BYTES / line(0).len()).map(line).collect();
    json!({ "text": text })
}

fn mebibytes_on_disk(directory: &Path) -> f64 {
    // `du` fails if a file vanishes while it counts, but its sum still holds.
    let printed = programs::run(programs::command("du").arg("-sk").arg(directory)).expect("du starts").stdout;
    let kibibytes = printed.split_whitespace().next().and_then(|word| word.parse::<f64>().ok());
    kibibytes.expect("du prints a size") / 1024.0
}
