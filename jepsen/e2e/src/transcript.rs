//! Runs a [`Script`] against etcd and against Cairn, and compares the output of `etcdctl`.
//!
//! The two servers run one after the other on the same ports, so IDs derived from peer URLs must be equal.
//! Every step is recorded in normalised form. All steps run even after a difference, and the failure shows a
//! diff of each step that differs. A wait that times out is recorded too.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_harness::{Cluster, Deadline, Ports, Signal, diff, programs, signal};
use regex::Regex;
use serde_json::Value;

use crate::ctl::{Tool, cairnctl_as};
use crate::normalise::{self, Names};
use crate::script::{Ctl, Script, Step, Until, split};
use crate::servers::{Proxy, Side};

/// How long one foreground command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(100);
/// How long to wait for a background command's output, or for a repeated command's condition.
const AWAIT_TIMEOUT: Duration = Duration::from_secs(15);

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
/// If `CAIRN_TRANSCRIPT_PROXIED` is set, the commands go through each server's gRPC proxy.
pub fn compare(script: &Script) {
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

/// Runs the script against Cairn with `etcdctl` and then with `cairnctl`. The log lines of etcdctl's client
/// library are ignored.
pub fn compare_clients(script: &Script) {
    let ports = ports(script);
    let [etcdctl, cairnctl] = [Tool::Etcdctl.binary(), cairnctl_as("etcdctl")].map(|client| {
        let mut transcript = run_with_client(client, Side::Cairn, script, &ports, true);
        for record in &mut transcript.records {
            let logged = |line: &&str| line.starts_with("err| {\"level\":");
            record.outcome = record
                .outcome
                .lines()
                .filter(|line| !logged(line))
                .map(|line| line.to_owned() + "\n")
                .collect();
        }
        transcript
    });
    expect_equal(script, &etcdctl, &cairnctl);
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
    run_with_client(Tool::Etcdctl.binary(), side, script, ports, ids)
}

fn run_with_client(client: PathBuf, side: Side, script: &Script, ports: &[Ports], ids: bool) -> Transcript {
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
    client: PathBuf,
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
            self.names.text(&format!("127.0.0.1:{}", ports.client), &format!("ADDR{member}"));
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
                let child = self.command(&command.line).spawn().expect("etcdctl starts");
                let mut background = Background::new(child, command.clone());
                background.feed(&command.stdin);
                self.background.insert(name.clone(), background);
            }
            Step::AwaitLines(name, lines) => {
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

    /// Returns the client command for `line` with its placeholders filled in. The endpoint defaults to
    /// `{EP0}`.
    fn command(&self, line: &str) -> Command {
        let mut command = programs::command(&self.client);
        command.env("ETCDCTL_API", "3");
        let line = self.fill(line);
        if !line.contains("--endpoints") {
            command.arg(format!("--endpoints={}", self.values["EP0"]));
        }
        command.args(split(&line));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn fill(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, value) in &self.values {
            text = text.replace(&format!("{{{name}}}"), value);
        }
        text
    }

    fn run(&self, command: &Ctl) -> Output {
        let child = self.command(&command.line).spawn().expect("etcdctl starts");
        let mut background = Background::new(child, command.clone());
        background.feed(self.fill_bytes(&command.stdin).as_slice());
        background.stdin = None;
        if Deadline::after(COMMAND_TIMEOUT).poll("the exit", || background.exit_status()).is_err() {
            background.kill();
        }
        background.finish()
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

struct Output {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    status: ExitStatus,
}

/// A running client. Two threads collect its stdout and stderr.
struct Background {
    child: Child,
    command: Ctl,
    stdin: Option<std::process::ChildStdin>,
    outputs: [Arc<Mutex<Vec<u8>>>; 2],
    readers: Vec<JoinHandle<()>>,
    sync_keys: Vec<String>,
}

impl Background {
    fn new(mut child: Child, command: Ctl) -> Background {
        let stdout = collect(child.stdout.take().expect("piped"));
        let stderr = collect(child.stderr.take().expect("piped"));
        let stdin = child.stdin.take();
        Background {
            child,
            command,
            stdin,
            outputs: [stdout.0, stderr.0],
            readers: vec![stdout.1, stderr.1],
            sync_keys: Vec::new(),
        }
    }

    fn feed(&mut self, bytes: &[u8]) {
        if let Some(stdin) = &mut self.stdin {
            // If the command exits before it has read everything, its output shows that.
            let _ = stdin.write_all(bytes).and_then(|()| stdin.flush());
        }
    }

    /// Returns stdout without the events caused by [`Step::Sync`].
    fn stdout(&self) -> Vec<u8> {
        let mut text = self.outputs[0].lock().expect("readers do not panic").clone();
        for key in &self.sync_keys {
            let event = format!("PUT\n{key}\nsync\n");
            text = String::from_utf8_lossy(&text).replace(&event, "").into_bytes();
        }
        text
    }

    fn lines(&self) -> usize {
        self.stdout().iter().filter(|byte| **byte == b'\n').count()
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    fn wait_until(&mut self, holds: impl Fn(&mut Background) -> bool) -> bool {
        Deadline::after(AWAIT_TIMEOUT).poll("the condition", || holds(self).then_some(())).is_ok()
    }

    fn kill(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.child.kill();
    }

    fn finish(mut self) -> Output {
        let status = self.child.wait().expect("a child can be waited for");
        for reader in self.readers.drain(..) {
            reader.join().expect("readers do not panic");
        }
        let stderr = self.outputs[1].lock().expect("readers do not panic").clone();
        Output { stdout: self.stdout(), stderr, status }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.kill();
        // This fails only if the exit status was already collected.
        let _ = self.child.wait();
    }
}

fn collect(mut stream: impl Read + Send + 'static) -> (Arc<Mutex<Vec<u8>>>, JoinHandle<()>) {
    let collected = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&collected);
    let reader = std::thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            shared.lock().expect("the lock is not poisoned").extend_from_slice(&buffer[..length]);
        }
    });
    (collected, reader)
}
