//! Tests the status page of three members with TLS: healthy, after losing the leader, after losing the member
//! that serves the page, and with a full database.

use std::path::Path;
use std::time::Duration;

use cairn_e2e::process::{Ports, Program, Side};
use serde_json::json;

use super::browser::Browser;

/// The page must show a lost member within this time.
const NOTICED: Duration = Duration::from_secs(8);
const QUOTA: u64 = 48 << 20;

/// Three members, with a port for clients, one for peers and one for metrics each.
struct Members {
    folder: tempfile::TempDir,
    ports: Vec<(Ports, u16)>,
    running: Vec<Option<Program>>,
}

impl Members {
    fn start() -> Self {
        let ports = (0..3).map(|_| (Ports::free(), Ports::free().client)).collect();
        let folder = tempfile::Builder::new().prefix("ui").tempdir().expect("a temporary folder");
        let mut members = Self { folder, ports, running: vec![None, None, None] };
        (0..3).for_each(|at| members.launch(at));
        (0..3).for_each(|at| members.await_ready(at));
        members
    }

    fn launch(&mut self, at: usize) {
        let (ports, metrics) = self.ports[at];
        let url = |port: u16| format!("https://127.0.0.1:{port}");
        let cluster: Vec<String> = self
            .ports
            .iter()
            .enumerate()
            .map(|(at, (ports, _))| format!("infra{at}={}", url(ports.peer)))
            .collect();
        let name = format!("infra{at}");
        let backups = self.folder.path().join("backups").display().to_string();
        let flags = [
            ("name", name.clone()),
            ("listen-client-urls", url(ports.client)),
            ("advertise-client-urls", url(ports.client)),
            ("listen-peer-urls", url(ports.peer)),
            ("initial-advertise-peer-urls", url(ports.peer)),
            ("initial-cluster", cluster.join(",")),
            ("listen-metrics-urls", format!("http://127.0.0.1:{metrics}")),
            ("auto-tls", "true".to_owned()),
            ("peer-auto-tls", "true".to_owned()),
            ("quota-backend-bytes", QUOTA.to_string()),
            ("backup-dir", backups),
        ];
        let flags: Vec<String> = flags.into_iter().map(|(name, value)| format!("--{name}={value}")).collect();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        self.running[at] = Some(Program::start(&Side::Ours.binary(), self.path(), &name, &flags));
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn await_ready(&mut self, at: usize) {
        let port = self.ports[at].1;
        self.running[at].as_mut().expect("it was started").await_healthy(port);
    }

    fn page(&self, at: usize) -> String {
        format!("https://127.0.0.1:{}/ui", self.ports[at].0.client)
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

/// A script that fills the database until a put is rejected.
const FILL: &str = "(async () => {
    for (let at = 0; at < 200; at++) {
        const body = JSON.stringify({ key: btoa('/large/' + at), value: btoa('x'.repeat(1000000)) });
        const answer = await fetch('/v3/kv/put', { method: 'POST', body });
        if (!answer.ok) return (await answer.json()).message;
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
    for known in
        ["All 3 members answer", "infra0", "infra1", "infra2", "Leader", "fsync", "The newest was written"]
    {
        let text = browser.text("main");
        assert!(text.contains(known), "{known} is missing: {text}");
    }
    browser.check_accessible();
    browser.picture("ui-healthy.png", true);
    browser.resize(390, 844, true);
    browser.picture("ui-phone.png", true);
    browser.resize(1280, 900, false);

    let leader = browser.eval(
        "fetch('/ui/api/status').then(a => a.json()).then(({ cluster }) => \
         Number(cluster.members.find(m => m.id === cluster.leader).name.at(-1)))",
    );
    let leader = usize::try_from(leader.as_u64().expect("a number")).expect("it is small");
    let here = (leader + 1) % 3;
    browser.open(&members.page(here));
    browser.until_text(".verdict", "Healthy");
    browser.eval(LOAD);
    browser.until("document.querySelector('.line polyline')?.points.numberOfItems > 3");
    members.running[leader] = None;
    let noticed = browser.until_text(".verdict", "Degraded");
    println!("the page shows after {noticed:?} that the leader is gone");
    assert!(noticed < NOTICED);
    browser.until_text(".problem", &format!("infra{leader} does not answer"));
    browser.until_text("tbody", "Leader");
    browser.until("document.querySelectorAll('.problem').length === 1");
    browser.check_accessible();
    browser.picture("ui-degraded.png", true);

    // When the member that serves the page dies, the page must link to the other members.
    members.launch(leader);
    members.await_ready(leader);
    browser.until_text(".verdict", "Healthy");
    members.running[here] = None;
    browser.until_text(".verdict", "does not answer");
    // The links are ordered by member id, so sort them for the comparison.
    let links = browser.eval("[...document.querySelectorAll('.links a')].map(a => a.href).sort()");
    let others = [0, 1, 2].into_iter().filter(|at| *at != here).map(|at| members.page(at));
    let mut others: Vec<String> = others.collect();
    others.sort();
    assert_eq!(links, json!(others));
    members.launch(here);
    members.await_ready(here);
    browser.until_text(".verdict", "Healthy");

    let refusal = browser.eval(FILL);
    assert_eq!(refusal, "etcdserver: mvcc: database space exceeded");
    browser.until_text(".verdict", "Alarm");
    browser.until_text(".problem", "cairnctl alarm disarm");
    browser.until("!document.querySelector('.state.down')");
    browser.check_accessible();
    browser.picture("ui-alarm.png", true);
    browser.close();
}
