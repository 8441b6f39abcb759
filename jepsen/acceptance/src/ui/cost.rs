//! Measures the CPU time that an open status page costs an otherwise idle member.

use std::time::{Duration, Instant};

use cairn_e2e::process::{Cluster, Ports, Side, http_get};

use super::browser::Browser;

const MEASURED: Duration = Duration::from_secs(30);
/// The maximum cost of a page, as a fraction of one core.
const SHARE_MAX: f64 = 0.01;

/// Returns the member's CPU time in seconds.
fn used(port: u16) -> f64 {
    let metrics = http_get(port, "/metrics").expect("the member answers");
    let line = metrics.lines().find_map(|line| line.strip_prefix("process_cpu_seconds_total "));
    line.and_then(|seconds| seconds.parse().ok()).expect("a metric of etcd")
}

/// Measures the fraction of a core that the member uses.
fn share(port: u16) -> f64 {
    let (begun, before) = (Instant::now(), used(port));
    // This sleep is the measurement interval.
    std::thread::sleep(MEASURED);
    (used(port) - before) / begun.elapsed().as_secs_f64()
}

pub(crate) fn run() {
    let ports = [Ports::free(), Ports::free(), Ports::free()];
    let cluster = Cluster::start(Side::Ours, &ports, &[]);
    let port = ports[0].client;
    let idle = share(port);
    let mut browser = Browser::start();
    browser.open(&format!("{}/ui", cluster.client_url(0)));
    browser.until_text(".verdict", "Healthy");
    let open = share(port);
    browser.click("nav a", "Keys");
    browser.until_text(".tree", "There are no keys");
    let keys = share(port);
    let percent = |share: f64| format!("{:.2}%", 100.0 * share);
    println!(
        "of a core: {} without a page, {} with the status, {} with the keys",
        percent(idle),
        percent(open),
        percent(keys)
    );
    assert!(open - idle < SHARE_MAX && keys - idle < SHARE_MAX);
    browser.close();
}
