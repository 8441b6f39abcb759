//! Runs a [`Script`] against etcd and against Cairn, and compares the output of `etcdctl`.
//!
//! The two servers run one after the other on the same ports, so IDs derived from peer URLs must be equal.
//! Every step is recorded in normalised form. All steps run even after a difference, and the failure shows a
//! diff of each step that differs. A wait that times out is recorded too.

use std::collections::BTreeMap;

use cairn_harness::{Cluster, Deadline, Ports, Signal, diff, signal};
use regex::Regex;
use serde_json::Value;

use crate::background::{AWAIT_TIMEOUT, Background, Output};
use crate::clients::{Client, Style};
use crate::normalise::{self, Names};
use crate::script::{Ctl, Script, Step, Until};
use crate::servers::{Proxy, Side};
use crate::{matrix, recording};

/// One step's name and its normalised outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The step as written in the script.
    pub step: String,
    /// The step's normalised output and exit code.
    pub outcome: String,
}

/// The result of running a script against one server.
#[derive(Clone, Debug)]
pub struct Transcript {
    /// The recorded steps, in order.
    pub records: Vec<Record>,
    /// The last lines of the members' logs.
    pub logs: String,
}

/// Runs the script against both servers, one after the other on the same ports. Panics if any step differs.
///
/// If `CAIRN_TRANSCRIPT_PROXIED` is set, the commands go through each server's gRPC proxy. If the
/// [`matrix`] is selected, the clients are compared instead of the servers.
pub fn compare(script: &Script) {
    if matrix::is_selected() {
        return compare_clients(script);
    }
    if std::env::var_os("CAIRN_TRANSCRIPT_PROXIED").is_some() {
        return compare_concurrently(&proxied(script));
    }
    let ports = ports(script);
    let [etcd, ours] = Side::BOTH.map(|side| run_script(side, script, &ports, true));
    if std::env::var_os("CAIRN_TRANSCRIPT_SHOW").is_some() {
        for record in &etcd.records {
            println!("$ {}\n{}", record.step, record.outcome);
        }
    }
    expect_equal(script, &etcd, &ours);
}

/// Returns the script with a proxy in front. Error codes are masked, because etcd's proxy drops them.
fn proxied(script: &Script) -> Script {
    let mut script = script.clone().proxied();
    let steps = script.steps.into_iter().map(|step| match step {
        Step::Ctl(_) => step.replace(r"rpc error: code = \w+ desc = ", ""),
        other => other,
    });
    script.steps = steps.collect();
    script
}

/// Runs the script against both servers concurrently on different ports, so IDs are not compared.
pub fn compare_concurrently(script: &Script) {
    let [etcd, ours] = std::thread::scope(|scope| {
        Side::BOTH
            .map(|side| scope.spawn(move || run_script(side, script, &ports(script), false)))
            .map(|side| side.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    expect_equal(script, &etcd, &ours);
}

/// Runs the script against Cairn with each reference client of the [`matrix`], and then with `cairnctl`.
pub fn compare_clients(script: &Script) {
    let (ports, mut report) = (ports(script), String::new());
    for pair in matrix::pairs().iter().filter(|pair| pair.can_run(script)) {
        let [theirs, ours] = [&pair.theirs, &pair.ours]
            .map(|client| run_with_client(client.clone(), Side::Cairn, script, &ports, true));
        let mut different: Vec<_> = (theirs.records.iter().zip(&ours.records))
            .filter_map(|(theirs, ours)| {
                pair.difference(script.name, &theirs.step, &theirs.outcome, &ours.outcome)
            })
            .collect();
        if theirs.records.len() != ours.records.len() {
            different.push("a wait timed out with one client".to_owned());
        }
        if !different.is_empty() {
            report += &format!(
                "script {:?} differs ({}):\n\n{}\n",
                script.name,
                pair.describe(),
                different.join("\n")
            );
        }
    }
    assert!(report.is_empty(), "{report}");
}

/// Like [`compare_clients`], and also compares the 3.7 mode of `cairnctl` with the output that was recorded from 3.7.
/// A script that etcdctl 3.4 cannot run is checked on a terminal, with its flags rearranged.
pub fn compare_with_recording(script: &Script) {
    compare_clients(script);
    let style = if script.since > 4 { Style { api: false, ..Style::all()[1] } } else { Style::PLAIN };
    let ours = Client::cairnctl(Some(7)).with(style);
    let text = |client: &Client| -> String {
        let transcript = run_with_client(client.with(style), Side::Cairn, script, &ports(script), false);
        let step = |record: &Record| {
            format!(
                "$ {}\n{}",
                record.step,
                matrix::comparable(&ours, &record.outcome).replace("exit 0\n", "")
            )
        };
        transcript.records.iter().map(step).collect()
    };
    let (recorded, found) = (recording::load(script.name, 7, text), text(&ours));
    assert!(
        recorded == found,
        "script {:?} differs (- etcd 3.7, + cairnctl):\n{}",
        script.name,
        diff(&recorded, &found)
    );
}

/// Panics with a diff of each step that differs.
pub fn expect_equal(script: &Script, etcd: &Transcript, ours: &Transcript) {
    assert_eq!(etcd.records.len(), ours.records.len(), "both servers run the same steps");
    let different: Vec<String> = etcd
        .records
        .iter()
        .zip(&ours.records)
        .filter(|(etcd, ours)| etcd != ours)
        .map(|(etcd, ours)| format!("$ {}\n{}", etcd.step, diff(&etcd.outcome, &ours.outcome)))
        .collect();
    assert!(
        different.is_empty(),
        "script {:?}: {} of {} steps differ (- etcd, + Cairn):\n\n{}\n{}",
        script.name,
        different.len(),
        etcd.records.len(),
        different.join("\n"),
        ours.logs,
    );
}

/// Allocates a script's ports: the members, the spare member, the mirror, and two unused pairs.
pub fn ports(script: &Script) -> Vec<Ports> {
    Ports::for_members(script.members + 4)
}

/// Runs the script against one server. If `ids` is set, the raw member and cluster IDs are recorded as the
/// first step.
pub fn run_script(side: Side, script: &Script, ports: &[Ports], ids: bool) -> Transcript {
    run_with_client(Client::installed().with(Style { api: true, ..Style::PLAIN }), side, script, ports, ids)
}

fn run_with_client(client: Client, side: Side, script: &Script, ports: &[Ports], ids: bool) -> Transcript {
    let cluster = side.start_on(&ports[..script.members], &script.flags);
    let mirror = script.mirror.then(|| side.start_on(&ports[script.members + 1..script.members + 2], &[]));
    let mut runner = Runner {
        client,
        cluster,
        mirror,
        spare: ports[script.members],
        names: Names::default(),
        values: BTreeMap::new(),
        background: BTreeMap::new(),
        records: Vec::new(),
    };
    let unused = ports[script.members + 2..].iter().flat_map(|ports| [ports.client, ports.peer]);
    runner.values.extend(unused.zip(1..).map(|(port, number)| (format!("PORT{number}"), port.to_string())));
    let raw = runner.define_names(script.members);
    if ids {
        runner.record("ids", raw);
    }
    // The proxy is stopped before the cluster behind it.
    let _proxy = script.proxied.then(|| runner.start_proxy(side));
    for step in &script.steps {
        runner.step(step);
    }
    Transcript { logs: runner.cluster.log_tails(), records: std::mem::take(&mut runner.records) }
}

struct Runner {
    client: Client,
    cluster: Cluster,
    mirror: Option<Cluster>,
    spare: Ports,
    names: Names,
    values: BTreeMap<String, String>,
    background: BTreeMap<String, Background>,
    records: Vec<Record>,
}

impl Runner {
    /// Defines the placeholders for addresses and IDs. Returns the raw IDs, which must be equal for both
    /// servers.
    fn define_names(&mut self, members: usize) -> String {
        let mut endpoints = Vec::new();
        for member in 0..members {
            let ports = self.cluster.members[member].ports;
            self.value(&format!("EP{member}"), ports.client_url());
            self.value(&format!("PEER{member}"), ports.peer_url());
            self.value(&format!("ADDR{member}"), format!("127.0.0.1:{}", ports.client));
            endpoints.push(ports.client_url());
        }
        self.values.insert("EPS".to_owned(), endpoints.join(","));
        self.value("SPARE", self.spare.peer_url());
        self.value("SPARE_EP", self.spare.client_url());
        self.names.text(&format!("127.0.0.1:{}", self.spare.client), "SPARE_ADDR");
        self.value("DIR", self.cluster.directory().display().to_string());
        if let Some(mirror) = &self.mirror {
            let url = mirror.client_url(0);
            self.names.text(url.trim_start_matches("http://"), "ADDRM");
            self.value("MIRROR", url);
        }
        let list = self.json("member list -w json");
        let cluster = list["header"]["cluster_id"].as_u64().unwrap_or_default();
        self.names.id(cluster, "cluster");
        let mut raw = format!("cluster {cluster:x}\n");
        for member in list["members"].as_array().into_iter().flatten() {
            let id = member["ID"].as_u64().unwrap_or_default();
            let name = member["name"].as_str().unwrap_or_default().to_owned();
            raw += &format!("member {name} {id:x}\n");
            self.names.id(id, &name);
            self.values.insert(name.replacen('m', "ID", 1), format!("{id:x}"));
        }
        raw
    }

    /// Starts a gRPC proxy and points `{EP0}` at it.
    fn start_proxy(&mut self, side: Side) -> Proxy {
        let proxy = side.grpc_proxy(&self.cluster, "proxy", &[]);
        self.names.text(&proxy.address, "ADDR0");
        self.value("EP0", proxy.url.clone());
        proxy
    }

    fn value(&mut self, name: &str, value: String) {
        self.names.text(&value, name);
        self.values.insert(name.to_owned(), value);
    }

    fn record(&mut self, step: &str, outcome: String) {
        self.records.push(Record { step: step.to_owned(), outcome });
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Ctl(command) => self.ctl(command),
            Step::Spawn(name, command) => {
                let mut background = self.start(command);
                background.feed(&command.stdin);
                self.background.insert(name.clone(), background);
            }
            Step::AwaitLines(name, lines) => {
                self.running(name).awaited_lines = *lines;
                let got = self.running(name).wait_until(|background| background.lines() >= *lines);
                if !got {
                    let lines = self.running(name).lines();
                    self.record(&format!("await {name}"), format!("timeout with {lines} lines on stdout\n"));
                }
            }
            Step::Sync(name, key) => self.sync(name, key),
            Step::Feed(name, text) => self.running(name).feed(text.as_bytes()),
            Step::Stop(name) => {
                let mut background = self.background.remove(name).expect("started before");
                background.kill();
                let (line, printed, awaited) =
                    (&background.command.line, background.lines(), background.awaited_lines);
                assert!(
                    printed <= awaited || !line.split(' ').any(|word| word == "watch"),
                    "{line:?} printed {printed} lines, but the script awaits {awaited}, so the kill can cut its output"
                );
                let outcome = self.render(&background.command.clone(), background.finish(), "killed");
                self.record(&format!("stop {name}"), outcome);
            }
            Step::Interrupt(name) => {
                signal(self.running(name).child.id(), Signal::INT);
                self.await_exit(name);
            }
            Step::AwaitExit(name) => self.await_exit(name),
            Step::Lead(member) => self.lead(*member),
            Step::Restart(member) => self.cluster.members[*member].restart().expect("the member restarts"),
            Step::Kill(member) => self.cluster.members[*member].kill(),
            Step::Join(wait) => {
                let member = self.cluster.add_member(self.spare);
                let started = if *wait { member.start() } else { member.spawn().map(drop) };
                started.expect("the new member starts");
            }
            Step::AwaitMemberExit(member) => {
                let process = self.cluster.members[*member].process();
                let status = Deadline::after(AWAIT_TIMEOUT).poll("the exit", || process.exit_status());
                let status = status.map_or("still running".to_owned(), |status| status.to_string());
                self.record(&format!("await the end of m{member}"), status + "\n");
            }
        }
    }

    fn running(&mut self, name: &str) -> &mut Background {
        self.background.get_mut(name).unwrap_or_else(|| panic!("no background command {name:?}"))
    }

    /// Starts a command with its placeholders filled in. The endpoint defaults to `{EP0}`.
    fn start(&self, command: &Ctl) -> Background {
        let program = self.client.command(&self.fill(&command.line), &self.values["EP0"]);
        Background::start(program, command.clone(), self.client.style.terminal)
    }

    fn fill(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, value) in &self.values {
            text = text.replace(&format!("{{{name}}}"), value);
        }
        text
    }

    fn run(&self, command: &Ctl) -> Output {
        self.start(command).complete(&self.fill_bytes(&command.stdin))
    }

    fn fill_bytes(&self, stdin: &[u8]) -> Vec<u8> {
        match std::str::from_utf8(stdin) {
            Ok(text) if text.len() < 10_000 => self.fill(text).into_bytes(),
            _ => stdin.to_owned(),
        }
    }

    fn ctl(&mut self, command: &Ctl) {
        let deadline = Deadline::after(AWAIT_TIMEOUT);
        let output = loop {
            let output = self.run(command);
            let stdout = String::from_utf8_lossy(&output.stdout);
            let satisfied = match command.until {
                None => true,
                Some(Until::Success) => output.status.success(),
                Some(Until::Failure) => !output.status.success(),
                Some(Until::Lines(lines)) => stdout.lines().count() == lines,
                Some(Until::Contains(text)) => stdout.contains(text),
            };
            if satisfied || deadline.pause("the condition").is_err() {
                break output;
            }
        };
        self.capture(command, &String::from_utf8_lossy(&output.stdout));
        if !command.silent {
            let code = output.status.code().map_or("by a signal".to_owned(), |code| code.to_string());
            let outcome = self.render(command, output, &code);
            self.record(&describe(command), outcome);
        }
    }

    fn capture(&mut self, command: &Ctl, stdout: &str) {
        for (name, line, word) in &command.captures {
            let value = stdout.lines().nth(*line).and_then(|line| line.split_whitespace().nth(*word));
            let value = value.unwrap_or("nothing").to_owned();
            match u64::from_str_radix(&value, 16) {
                Ok(id) if value.len() > 8 => self.names.id(id, name),
                _ => {}
            }
            // If there was nothing to capture, a later use of the name fails visibly.
            self.values.insert(name.clone(), value);
        }
    }

    fn render(&mut self, command: &Ctl, output: Output, exit: &str) -> String {
        let stdout = if command.protobuf {
            normalise::protobuf(&output.stdout)
        } else {
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let mut rendered = String::new();
        for (stream, text) in [("out", stdout), ("err", stderr)] {
            let mut text = self.names.apply(&text);
            for (pattern, with) in &command.replacements {
                let pattern = Regex::new(pattern).expect("scripts hold valid patterns");
                text = pattern.replace_all(&text, *with).into_owned();
            }
            let mut lines: Vec<&str> = text.lines().collect();
            if command.sorted {
                lines.sort_unstable();
            }
            if command.collapsed {
                lines.dedup();
            }
            for line in lines {
                rendered += &format!("{stream}| {line}\n");
            }
        }
        if command.exit_unchecked { rendered } else { rendered + &format!("exit {exit}\n") }
    }

    fn await_exit(&mut self, name: &str) {
        let mut background = self.background.remove(name).expect("started before");
        let ended = background.wait_until(|background| background.exit_status().is_some());
        let exit = match background.exit_status().and_then(|status| status.code()) {
            Some(code) => code.to_string(),
            None if ended => "by a signal".to_owned(),
            None => "timeout".to_owned(),
        };
        background.kill();
        let outcome = self.render(&background.command.clone(), background.finish(), &exit);
        self.record(&format!("end of {name}"), outcome);
    }

    /// Writes `key` until the watcher prints it, which proves that the watcher is registered.
    fn sync(&mut self, name: &str, key: &str) {
        let put = Ctl::new(&format!("put {key} sync"));
        let deadline = Deadline::after(AWAIT_TIMEOUT);
        while !String::from_utf8_lossy(&self.running(name).stdout()).contains(&format!("{key}\nsync\n")) {
            if deadline.pause("the watcher").is_err() {
                self.record(&format!("sync {name}"), format!("timeout: the watcher never saw {key}\n"));
                return;
            }
            self.run(&put);
        }
        self.running(name).sync_keys.push(key.to_owned());
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&self.run(&Ctl::new(line)).stdout).unwrap_or_default()
    }

    /// Transfers leadership until every member reports `member` as the leader.
    fn lead(&mut self, member: usize) {
        let wanted = self.values[&format!("ID{member}")].clone();
        let wanted_id = u64::from_str_radix(&wanted, 16).expect("the id is hexadecimal");
        let deadline = Deadline::after(AWAIT_TIMEOUT);
        loop {
            let statuses = self.json("endpoint status --endpoints={EPS} -w json");
            let statuses = statuses.as_array().cloned().unwrap_or_default();
            let leads = |status: &Value| status["Status"]["leader"].as_u64() == Some(wanted_id);
            if !statuses.is_empty() && statuses.iter().all(leads) {
                return;
            }
            let leader = statuses
                .iter()
                .find(|status| status["Status"]["leader"] == status["Status"]["header"]["member_id"])
                .and_then(|status| status["Endpoint"].as_str());
            if let Some(endpoint) = leader {
                self.run(&Ctl::new(&format!("move-leader {wanted} --endpoints={endpoint}")));
            }
            if deadline.pause("the leader change").is_err() {
                break;
            }
        }
        self.record(&format!("lead {member}"), "timeout\n".to_owned());
    }
}

fn describe(command: &Ctl) -> String {
    const SHOWN_MAX: usize = 600;
    let stdin = String::from_utf8_lossy(&command.stdin);
    match stdin.len() {
        0 => format!("etcdctl {}", command.line),
        length if length > SHOWN_MAX => format!("etcdctl {} <<< ({length} bytes)", command.line),
        _ => format!("etcdctl {} <<< {stdin:?}", command.line),
    }
}
