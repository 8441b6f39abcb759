//! Runs a list of commands against both servers and compares what they print.

use std::process::{Command, Stdio};

use cairn_e2e::process::{self, Cluster, Ports, Side};
use cairn_e2e::script::{script, split};
use cairn_e2e::transcript::{Played, Record, expect_equal};
use regex::Regex;

/// One command.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// `curl -i` with a path and options.
    Curl(&'static str),
    /// `etcdctl` of the v2 API.
    Ctl(&'static str),
    /// The same without an answer in the transcript, as often as it says.
    Quietly(usize, &'static str),
}

/// Plays the steps on clusters of so many members, one after the other on the same ports.
pub(super) fn compare(name: &'static str, members: usize, flags: &[&str], steps: &[Step]) {
    let ports: Vec<Ports> = (0..members).map(|_| Ports::free()).collect();
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let [etcd, ours] = Side::BOTH.map(|side| play(side, &ports, &flags, steps));
    expect_equal(&script(name, Vec::new()), &etcd, &ours);
}

fn play(side: Side, ports: &[Ports], flags: &[String], steps: &[Step]) -> Played {
    let cluster = Cluster::start(side, ports, flags);
    let url = cluster.client_url(0);
    let mut records = Vec::new();
    for step in steps {
        let outcome = match *step {
            Step::Curl(line) => output(&mut curl(&url, line)).0,
            Step::Ctl(line) => etcdctl(&url, line).0,
            Step::Quietly(times, line) => {
                // One process of curl asks for all: a number at the end of the URL tells it how often.
                let (path, rest) = line.split_once(' ').unwrap_or((line, ""));
                let mut command = curl(&url, &format!("{path}?[1-{times}] {rest}"));
                let (text, success) = output(command.arg("-s"));
                if success { String::new() } else { text }
            }
        };
        let outcome = normalise(&outcome);
        records.push(Record { step: format!("{step:?}"), outcome });
    }
    Played { records, logs: cluster.log_tails() }
}

fn curl(url: &str, line: &str) -> Command {
    let words = split(line);
    let (path, rest) = words.split_first().expect("a path comes first");
    let mut command = Command::new("curl");
    command.args(["-siN", "--max-time", "20", "--path-as-is"]).arg(format!("{url}{path}"));
    command.args(rest);
    command
}

fn etcdctl(url: &str, line: &str) -> (String, bool) {
    let mut command = Command::new(process::etcdctl());
    command.env("ETCDCTL_API", "2").args(["--endpoints", url]).args(split(line));
    output(&mut command)
}

/// What a command prints, with its exit status if that is not 0.
fn output(command: &mut Command) -> (String, bool) {
    let output = command.stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    if !output.status.success() {
        text.push_str(&format!("\n[{}]", output.status));
    }
    (text, output.status.success())
}

/// Headers in order of their names, and no times.
fn normalise(text: &str) -> String {
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or(("", text));
    let mut lines: Vec<&str> = head.split("\r\n").filter(|line| !of_time(line)).collect();
    if let Some((_, headers)) = lines.split_first_mut() {
        headers.sort_unstable();
    }
    // Members come in the order of their ids.
    let body = if body.contains("peerURLs=") { sorted(body, "\n") } else { body.to_owned() };
    let body =
        body.split('"').map(|part| if part.contains("=http") { sorted(part, ",") } else { part.to_owned() });
    let mut text = format!("{}\n\n{}", lines.join("\n"), body.collect::<Vec<_>>().join("\""));
    for (pattern, with) in [
        (r"X-Raft-(Index|Term): \d+", "X-Raft-$1: <n>"),
        (r#""expiration":"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,9})?Z""#, r#""expiration":<time>"#),
    ] {
        text = Regex::new(pattern).expect("a valid pattern").replace_all(&text, with).into_owned();
    }
    text
}

fn sorted(text: &str, separator: &str) -> String {
    let mut parts: Vec<&str> = text.split(separator).collect();
    parts.sort_unstable();
    parts.join(separator)
}

/// Headers that depend on the time: an expiration is longer or shorter by the zeros at its end.
fn of_time(line: &str) -> bool {
    line.starts_with("Date: ") || line.starts_with("Content-Length: ")
}
