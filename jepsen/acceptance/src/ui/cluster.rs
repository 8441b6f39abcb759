//! Tests the status page of three members with TLS: healthy, after losing the leader, after losing the member
//! that serves the page, and with a full database.

use std::time::Duration;

use cairn_harness::{Cluster, Ports, free_port, loopback_url};
use serde_json::json;

use super::browser::Browser;
use crate::support::cairn;

/// The page must show a lost member within this time.
const NOTICED: Duration = Duration::from_secs(8);
const QUOTA: u64 = 48 << 20;

/// Three members with TLS. Each member also has a plain-text metrics port for health checks.
struct Members {
    cluster: Cluster,
    metrics_urls: Vec<String>,
}

impl Members {
    fn start() -> Self {
        let quota = format!("--quota-backend-bytes={QUOTA}");
        let flags = ["--auto-tls", "--peer-auto-tls", &quota];
        let mut cluster =
            Cluster::new(&cairn(), &Ports::for_members(3), &flags).expect("a temporary directory");
        let metrics_urls: Vec<String> = (0..3).map(|_| loopback_url(free_port())).collect();
        let peer_url = |ports: Ports| format!("https://127.0.0.1:{}", ports.peer);
        let peers: Vec<String> = cluster
            .members
            .iter()
            .enumerate()
            .map(|(at, member)| format!("infra{at}={}", peer_url(member.ports)))
            .collect();
        let backups = cluster.directory().join("backups");
        for (at, member) in cluster.members.iter_mut().enumerate() {
            member.name = format!("infra{at}");
            member.client_tls = true;
            member.initial_cluster = peers.join(",");
            member.flags.extend([
                format!("--listen-peer-urls={}", peer_url(member.ports)),
                format!("--initial-advertise-peer-urls={}", peer_url(member.ports)),
                format!("--listen-metrics-urls={}", metrics_urls[at]),
                format!("--backup-dir={}", backups.display()),
            ]);
        }
        let mut members = Self { cluster, metrics_urls };
        members.start_stopped();
        members
    }

    /// Starts every member that is not running, and waits until all are healthy.
    fn start_stopped(&mut self) {
        self.cluster.spawn_all().expect("the members start");
        for (member, url) in self.cluster.members.iter_mut().zip(&self.metrics_urls) {
            member.process().wait_healthy(url).expect("the member becomes healthy");
        }
    }

    fn page(&self, at: usize) -> String {
        format!("{}/ui", self.cluster.client_url(at))
    }
}

/// A script that sends sequential writes and reads from the page until the page is closed or shows an alarm.
const LOAD: &str = "void (async () => {
    const body = (document) => ({ method: 'POST', body: JSON.stringify(document) });
    while (!document.querySelector('.verdict.alarm')) {
        const key = btoa('/registry/pods/default/web-' + Math.floor(Math.random() * 500));
        await fetch('/v3/kv/put', body({ key, value: btoa('x'.repeat(200)) })).catch(() => {});
        await fetch('/v3/kv/range', body({ key })).catch(() => {});
        await fetch('/v3/kv/range', body({ key, serializable: true })).catch(() => {});
        await new Promise((go) => setTimeout(go, 5));
    }
})()";

/// A script that fills the database until a put is rejected. Random bytes do not compress.
const FILL: &str = "(async () => {
    const value = btoa(Array.from({ length: 1000000 }, () => String.fromCharCode(256 * Math.random())).join(''));
    for (let at = 0; at < 200; at++) {
        const body = JSON.stringify({ key: btoa('/large/' + at), value });
        const response = await fetch('/v3/kv/put', { method: 'POST', body });
        if (!response.ok) return (await response.json()).message;
    }
})()";

pub(crate) fn run() {
    let mut members = Members::start();
    let mut browser = Browser::start();
    browser.open(&members.page(0));
    browser.until_text(".verdict", "Healthy");
    browser.eval("fetch('/v3/lease/grant', { method: 'POST', body: '{\"TTL\":600}' }).then(() => 1)");
    browser.eval(LOAD);
    // The charts and latencies need a few polls before they show data.
    browser.until("document.querySelector('.line polyline')?.points.numberOfItems > 7");
    for known in [
        "3 of 3 members reachable",
        "infra0",
        "infra1",
        "infra2",
        "Leader",
        "fsync",
        "The newest backup was written",
    ] {
        let text = browser.text("main");
        assert!(text.contains(known), "{known} is missing: {text}");
    }
    browser.check_accessible();
    browser.screenshot("ui-healthy.png", true);
    browser.resize(390, 844, true);
    browser.screenshot("ui-phone.png", true);
    browser.resize(1280, 900, false);

    let leader = browser.eval(
        "fetch('/ui/api/status').then(a => a.json()).then(({ cluster }) => \
         Number(cluster.members.find(m => m.id === cluster.leader).name.at(-1)))",
    );
    let leader = usize::try_from(leader.as_u64().expect("a number")).expect("the index is small");
    let here = (leader + 1) % 3;
    browser.open(&members.page(here));
    browser.until_text(".verdict", "Healthy");
    browser.eval(LOAD);
    browser.until("document.querySelector('.line polyline')?.points.numberOfItems > 3");
    members.cluster.members[leader].kill();
    let noticed = browser.until_text(".verdict", "Degraded");
    println!("the page showed the lost leader after {noticed:?}");
    assert!(noticed < NOTICED);
    browser.until_text(".problem", &format!("infra{leader} is unreachable"));
    browser.until_text("tbody", "Leader");
    browser.until("document.querySelectorAll('.problem').length === 1");
    browser.check_accessible();
    browser.screenshot("ui-degraded.png", true);

    // When the member that serves the page dies, the page must link to the other members.
    members.start_stopped();
    browser.until_text(".verdict", "Healthy");
    members.cluster.members[here].kill();
    browser.until_text(".verdict", "is unreachable");
    // The links are ordered by member ID, so sort them for the comparison.
    let links = browser.eval("[...document.querySelectorAll('.links a')].map(a => a.href).sort()");
    let others = [0, 1, 2].into_iter().filter(|at| *at != here).map(|at| members.page(at));
    let mut others: Vec<String> = others.collect();
    others.sort();
    assert_eq!(links, json!(others));
    members.start_stopped();
    browser.until_text(".verdict", "Healthy");

    // Without a quorum the membership cannot change, so the page must not suggest `member replace`.
    for other in (0..3).filter(|at| *at != here) {
        members.cluster.members[other].kill();
    }
    browser.until_text(".verdict", "No quorum here: 1 of 3 members reachable");
    let text = browser.text("main");
    assert!(text.contains("cairnctl recover") && !text.contains("member replace"), "{text}");
    members.start_stopped();
    browser.until_text(".verdict", "Healthy");

    let refusal = browser.eval(FILL);
    assert_eq!(refusal, "etcdserver: mvcc: database space exceeded");
    browser.until_text(".verdict", "Alarm");
    browser.until_text(".problem", "Live keys take the space");
    assert!(!browser.text("main").contains("cairnctl compact"));
    browser.eval(
        "fetch('/v3/kv/deleterange', { method: 'POST', \
         body: JSON.stringify({ key: btoa('/large/'), range_end: btoa('/large0') }) }).then(it => it.status)",
    );
    browser.until(
        "document.querySelector('[data-kind=no_space]')?.textContent.includes('cairnctl alarm disarm')",
    );
    browser.until("!document.querySelector('.state.down')");
    browser.check_accessible();
    browser.screenshot("ui-alarm.png", true);
    browser.close();
}
