//! Runs a list of commands against both servers and compares their output.

use std::process::Command;

use cairn_e2e::ctl::{Tool, run};
use cairn_e2e::script::{script, split};
use cairn_e2e::servers::Side;
use cairn_e2e::transcript::{Record, Transcript, expect_equal};
use cairn_harness::{Ports, programs};
use regex::Regex;

/// One command.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// `curl -i` with a path and options.
    Curl(&'static str),
    /// `etcdctl` with the v2 API.
    Ctl(&'static str),
    /// `curl` repeated this many times, without recording the responses.
    Repeat(usize, &'static str),
}

/// Runs the steps against both servers, one after the other on the same ports.
pub(super) fn compare(name: &'static str, members: usize, flags: &[&str], steps: &[Step]) {
    let ports = Ports::for_members(members);
    let [etcd, ours] = Side::BOTH.map(|side| run_steps(side, &ports, flags, steps));
    expect_equal(&script(name, Vec::new()), &etcd, &ours);
}

fn run_steps(side: Side, ports: &[Ports], flags: &[&str], steps: &[Step]) -> Transcript {
    let cluster = side.start_on(ports, flags);
    let url = cluster.client_url(0);
    let mut records = Vec::new();
    for step in steps {
        let outcome = match *step {
            Step::Curl(line) => outcome_of(&mut curl(&url, line)).0,
            Step::Ctl(line) => etcdctl(&url, line).0,
            Step::Repeat(times, line) => {
                // A numeric range in the URL makes one curl process send all the requests.
                let (path, rest) = line.split_once(' ').unwrap_or((line, ""));
                let mut command = curl(&url, &format!("{path}?[1-{times}] {rest}"));
                let (text, success) = outcome_of(command.arg("-s"));
                if success { String::new() } else { text }
            }
        };
        let outcome = normalise(&outcome);
        records.push(Record { step: format!("{step:?}"), outcome });
    }
    Transcript { records, logs: cluster.log_tails() }
}

fn curl(url: &str, line: &str) -> Command {
    let words = split(line);
    let (path, rest) = words.split_first().expect("a path comes first");
    let mut command = programs::command("curl");
    command.args(["-siN", "--max-time", "20", "--path-as-is"]).arg(format!("{url}{path}"));
    command.args(rest);
    command
}

fn etcdctl(url: &str, line: &str) -> (String, bool) {
    let mut command = programs::command(Tool::Etcdctl.binary());
    command.env("ETCDCTL_API", "2").args(["--endpoints", url]).args(split(line));
    outcome_of(&mut command)
}

/// Returns a command's output, followed by its exit code if it failed, and whether it succeeded.
fn outcome_of(command: &mut Command) -> (String, bool) {
    let finished = run(command);
    let exit = if finished.success() { String::new() } else { format!("\n[exit code {:?}]", finished.code) };
    (finished.text() + &exit, finished.success())
}

/// Sorts the headers and masks times.
fn normalise(text: &str) -> String {
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or(("", text));
    let mut lines: Vec<&str> = head.split("\r\n").filter(|line| !depends_on_time(line)).collect();
    if let Some((_, headers)) = lines.split_first_mut() {
        headers.sort_unstable();
    }
    // Members are ordered by ID.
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
    // The remaining time of a long TTL depends on the speed of the host.
    let round_up = |ttl: &regex::Captures<'_>| {
        format!("\"ttl\":{}", ttl[1].parse::<u64>().expect("a number").next_multiple_of(10))
    };
    Regex::new(r#""ttl":(\d{2,9})\b"#).expect("a valid pattern").replace_all(&text, round_up).into_owned()
}

fn sorted(text: &str, separator: &str) -> String {
    let mut parts: Vec<&str> = text.split(separator).collect();
    parts.sort_unstable();
    parts.join(separator)
}

/// Returns whether a header depends on the time. The content length does, because expiration times drop
/// trailing zeros.
fn depends_on_time(line: &str) -> bool {
    line.starts_with("Date: ") || line.starts_with("Content-Length: ")
}
