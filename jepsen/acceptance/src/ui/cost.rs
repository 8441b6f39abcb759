//! Measures the CPU time that an open status page costs an otherwise idle member.

use std::time::{Duration, Instant};

use cairn_harness::http;

use super::browser::Browser;
use crate::support::start_cluster;

const INTERVAL: Duration = Duration::from_secs(30);
/// The maximum cost of a page, as a fraction of one core.
const SHARE_MAX: f64 = 0.01;

/// Returns the member's CPU time in seconds.
fn cpu_seconds(url: &str) -> f64 {
    http::metric(url, "process_cpu_seconds_total").expect("the member reports its CPU time")
}

/// Measures the fraction of a core that the member uses.
fn share(url: &str) -> f64 {
    let (started, before) = (Instant::now(), cpu_seconds(url));
    // This sleep is the measurement interval.
    std::thread::sleep(INTERVAL);
    (cpu_seconds(url) - before) / started.elapsed().as_secs_f64()
}

pub(crate) fn run() {
    let cluster = start_cluster(3, &[]);
    let url = cluster.client_url(0);
    let idle = share(&url);
    let mut browser = Browser::start();
    browser.open(&format!("{url}/ui"));
    browser.until_text(".verdict", "Healthy");
    let open = share(&url);
    browser.click("nav a", "Keys");
    browser.until_text(".tree", "There are no keys");
    let keys = share(&url);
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
