//! A rolling swap, its way back and a second swap under a control plane, beside as many rolling restarts of etcd.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::api::WIDGETS;
use super::probes::{Probes, fill};
use super::{ARCHIVE, ETCD, KUBERNETES, Site, is_cairn, locate};

const MEGABYTES: usize = 1000;
/// The pause between two writes through the API server.
const PACE: Duration = Duration::from_millis(50);
/// A deployer's wait between two members, in which the API server connects to the restarted one.
const READY_TIME: Duration = Duration::from_secs(10);

pub(crate) fn run() {
    let [kubernetes, archive, etcd] = locate([KUBERNETES, ARCHIVE, ETCD]);
    assert!(is_cairn(&archive), "{} has etcd instead of Cairn", ARCHIVE.0);
    assert!(!is_cairn(&etcd), "{} has Cairn instead of etcd", ETCD.0);
    let mut site = Site::start(&kubernetes, &etcd, &[]);
    let members = site.store.member_ids();
    let megabytes = std::env::var("CAIRN_SWAP_MEGABYTES")
        .map_or(MEGABYTES, |text| text.parse().expect("CAIRN_SWAP_MEGABYTES is a whole number"));
    fill(&site.store.plain_urls(), megabytes);

    let restarts = ["restart-1", "restart-2", "restart-3"].map(|name| roll(&mut site, name, &etcd, None));
    // These clients start after the control, so that a lease which etcd alone loses does not fail the scenario.
    let probes = Probes::start(&site.store.plain_urls());
    let swaps = [
        roll(&mut site, "swap-1", &archive, None),
        roll(&mut site, "revert", &etcd, Some(&archive)),
        roll(&mut site, "swap-2", &archive, None),
    ];
    site.store.finish_conversion(&archive);

    probes.stop();
    assert_eq!(site.store.member_ids(), members);
    site.check_works("swapped", 5);
    let total = |failures: [usize; 3]| failures.iter().sum::<usize>();
    assert!(total(swaps) <= total(restarts), "failed writes: {swaps:?} in swaps, {restarts:?} in restarts");
    site.finish();
}

/// Restarts each member as `release` while a client writes without retries. Returns the number of failed writes.
fn roll(site: &mut Site, name: &str, release: &Path, reverting: Option<&Path>) -> usize {
    let Site { store, api, informer, .. } = site;
    let (mut written, mut failed, mut longest) = (Vec::new(), 0, Duration::ZERO);
    thread::scope(|scope| {
        let deployer = scope.spawn(|| {
            for index in 0..3 {
                let started = Instant::now();
                let log = store.swap(index, release, reverting);
                let import =
                    import_time(&log).map(|time| format!(", with an import of {time}")).unwrap_or_default();
                println!("{name}: member {index} is ready after {:.1?}{import}", started.elapsed());
                thread::sleep(READY_TIME);
            }
        });
        while !deployer.is_finished() {
            let (widget, started) = (format!("{name}-{}", written.len() + failed), Instant::now());
            match api.try_create_widget(&widget) {
                Ok(()) => written.push(widget),
                Err(error) => {
                    println!("{name}: {}", error.trim());
                    failed += 1;
                }
            }
            longest = longest.max(started.elapsed());
            thread::sleep(PACE);
        }
    });
    let stored = api.list(WIDGETS).versions;
    assert_eq!(written.iter().find(|widget| !stored.contains_key(*widget)), None, "a write is lost");
    informer.await_state(api, &stored);
    println!(
        "{name}: {failed} of {} writes failed, and the longest took {longest:.2?}",
        written.len() + failed
    );
    failed
}

fn import_time(log: &str) -> Option<String> {
    let line = log.lines().find(|line| line.contains("took over the data directory"))?;
    serde_json::from_str::<Value>(line).ok()?["took"].as_str().map(str::to_owned)
}
