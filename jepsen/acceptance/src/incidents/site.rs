//! The cluster of the incidents, with its clients and the operator's tools.
//!
//! The members `m0` and `m1` have volumes in memory, which can fill. `m2` has the testbed's disk, which can be slow.
//! The operator knows only the endpoint of `m0`.

use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_harness::client::Client;
use cairn_harness::programs::{self, Finished};
use cairn_harness::{Deadline, TIMEOUT, initial_cluster};
use cairn_jepsen::testbed::{Fault, Testbed};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::support::{output, until};
use crate::ui::Browser;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Site<'a> {
    pub(super) browser: Browser,
    /// A well-behaved application, which runs throughout.
    innocent: JoinSet<()>,
    testbed: &'a mut Testbed,
    volumes: PathBuf,
    clients: u8,
}

impl<'a> Site<'a> {
    pub(super) fn start(testbed: &'a mut Testbed, volumes: PathBuf) -> Self {
        output(programs::command("ip").args(["link", "set", "lo", "up"]));
        output(programs::command("ip").args(["address", "add", "10.9.0.0/24", "dev", "lo"]));
        for _ in 0..3 {
            testbed.add_member().expect("a host can be created");
        }
        let browser = Browser::reaching(testbed.member(0).address);
        let mut site = Self { browser, innocent: JoinSet::new(), testbed, volumes, clients: 0 };
        for index in 0..2 {
            let volume = site.volume(index);
            std::fs::create_dir(&volume).expect("the directory is new");
            output(
                programs::command("mount")
                    .args(["-n", "-t", "tmpfs", "-o", "size=8g", "volume"])
                    .arg(&volume),
            );
            site.testbed.member(index).data_dir = volume.join("data");
        }
        let all = initial_cluster(&site.testbed.cluster().members);
        for index in 0..3 {
            site.testbed.member(index).initial_cluster.clone_from(&all);
            site.testbed.start(index).expect("the member starts");
        }
        wait(site.testbed.cluster().move_leader(0)).expect("m0 becomes the leader");
        let (client, _) = site.client(0);
        site.innocent = repeat(&client, 200, |client, round| async move {
            let key = format!("/app/config/{}", round % 50);
            client.put(&key, "value").await.ok();
            client.read(&key).await.ok();
        });
        site.await_health();
        site
    }

    pub(super) fn volume(&self, index: usize) -> PathBuf {
        self.volumes.join(index.to_string())
    }

    pub(super) fn url(&self, index: usize) -> String {
        self.testbed.cluster().client_url(index)
    }

    /// Connects to a member from a new address, and returns that address too.
    pub(super) fn client(&mut self, index: usize) -> (Client, String) {
        self.clients += 1;
        let address = Ipv4Addr::new(10, 9, 0, 100 + self.clients);
        let dialer = Dialer::default().with_source(Some(address.into()));
        let client = wait(Client::connect(&dialer, &self.url(index), TIMEOUT));
        (client.expect("the member listens"), address.to_string())
    }

    pub(super) fn inject(&mut self, fault: &Fault) {
        self.testbed.inject(fault).expect("the fault starts");
    }

    pub(super) fn start_member(&mut self, index: usize) {
        self.testbed.start(index).expect("the member starts");
    }

    pub(super) fn wipe_and_start(&mut self, index: usize) {
        let member = self.testbed.member(index);
        std::fs::remove_dir_all(&member.data_dir).expect("the member has data");
        member.existing = true;
        let address = (member.address, member.ports.client);
        self.start_member(index);
        until("the client port", || TcpStream::connect(address).ok());
    }

    pub(super) fn heal(&mut self) {
        self.testbed.heal().expect("the faults end");
    }

    /// Waits until the first finding of the command and of the page is a problem of this kind with exactly these members.
    pub(super) fn await_cause(&mut self, kind: &str, members: &[&str]) -> Value {
        let finding = self.await_doctor(kind, members);
        self.await_page(kind, members);
        finding
    }

    pub(super) fn await_doctor(&mut self, kind: &str, members: &[&str]) -> Value {
        let (diagnosis, code) = self.poll("doctor", |diagnosis| {
            let first = &diagnosis["findings"][0];
            first["kind"] == kind && first["members"] == json!(members) && first["severity"] != "notice"
        });
        assert_eq!(code, Some(if diagnosis["severity"] == "critical" { 2 } else { 1 }));
        print!("{}", self.ctl("doctor").stdout);
        diagnosis["findings"][0].clone()
    }

    pub(super) fn await_page(&mut self, kind: &str, members: &[&str]) {
        self.browser.click("nav a", "Status");
        let marked =
            "[...document.querySelectorAll('tr:has(.state:not(.up)) th')].map(it => it.innerText).join()";
        self.browser.until(&format!(
            "document.querySelector('.problem')?.dataset.kind === '{kind}' && !document.querySelector('.verdict.good') && \
             {}.every(name => document.querySelector('.problem summary').innerText.includes(name) && {marked}.includes(name))",
            json!(members)
        ));
    }

    /// Waits until the first row of a view of `top` has these fields, in the command and on the page.
    pub(super) fn await_top(&mut self, view: &str, order: Option<&str>, fields: &[(&str, &str)]) {
        let sort = order.map(|order| format!(" --sort {order}")).unwrap_or_default();
        let line = format!("top {view} --once{sort}");
        self.poll(&line, |report| {
            let first = &report["rows"][0];
            fields.iter().all(|(field, text)| first[field].as_str().is_some_and(|it| it.contains(text)))
        });
        self.ctl(&line).stdout.lines().take(6).for_each(|line| println!("{line}"));
        self.browser.click("nav a", "Top");
        self.browser.fill(".top label:nth-of-type(2) select", order.unwrap_or("load"));
        self.browser.click(&format!(".top button[value={view}]"), "");
        for (_, text) in fields {
            self.browser.until_text(".top tbody tr", text);
        }
    }

    /// Runs the commands of a finding as they are printed.
    pub(super) fn follow(&self, finding: &Value) {
        for command in finding["commands"].as_array().expect("a list") {
            let line =
                command.as_str().and_then(|it| it.strip_prefix("cairnctl ")).expect("a command of cairnctl");
            assert!(line.ends_with(&format!(" --endpoints={}", self.url(0))), "{line}");
            output(programs::command(programs::cairnctl().expect("cairnctl is built")).args(line.split(' ')));
        }
    }

    pub(super) fn await_health(&mut self) {
        let (_, code) = self.poll("doctor", |it| it["verdict"] == "Healthy" && it["failuresTolerated"] == 1);
        assert_eq!(code, Some(0));
        let page = format!("{}/ui", self.url(0));
        self.browser.open(&page);
        self.browser.until_text(".verdict.good", "Healthy");
    }

    pub(super) fn ctl(&self, line: &str) -> Finished {
        let mut command = programs::command(programs::cairnctl().expect("cairnctl is built"));
        programs::run(command.args(["--endpoints", &self.url(0)]).args(line.split(' ')))
            .expect("cairnctl starts")
    }

    /// Repeats a command until its JSON output is as expected, and returns that output and the exit code.
    pub(super) fn poll(
        &self,
        line: &str,
        mut is_expected: impl FnMut(&Value) -> bool,
    ) -> (Value, Option<i32>) {
        let deadline = Deadline::after(2 * TIMEOUT);
        loop {
            let finished = self.ctl(&format!("{line} -w json"));
            let printed = serde_json::from_str(&finished.stdout).unwrap_or_default();
            if is_expected(&printed) {
                println!("{line} gave the expected result after {:.0?}", deadline.elapsed());
                return (printed, finished.code);
            }
            deadline.pause(line).unwrap_or_else(|error| panic!("{error}: {}", finished.text()));
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Runs a future on the testbed's runtime, whose threads can reach the members.
pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

/// Runs numbered rounds of requests, with a pause after each, until the result is dropped.
pub(super) fn repeat<F>(
    client: &Client,
    pause_ms: u64,
    round: impl Fn(Client, u32) -> F + Send + 'static,
) -> JoinSet<()>
where
    F: Future<Output: Send> + Send,
{
    let client = client.clone();
    let mut task = JoinSet::new();
    task.spawn(async move {
        for number in 0..u32::MAX {
            round(client.clone(), number).await;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    });
    task
}

/// Runs numbered requests, fifty at a time, and returns their results.
pub(super) fn many<F>(client: &Client, count: usize, request: impl Fn(Client, usize) -> F) -> Vec<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let numbers: Vec<usize> = (0..count).collect();
    let batch = |numbers: &[usize]| JoinSet::from_iter(numbers.iter().map(|it| request(client.clone(), *it)));
    numbers.chunks(50).flat_map(|numbers| wait(batch(numbers).join_all())).collect()
}
