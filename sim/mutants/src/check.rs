//! Runs the unit tests, the model tests and then the simulator with one mutant enabled, until one of them detects it.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::build::Binaries;
use crate::find::Mutant;

/// A process that prints nothing for this long is considered hung. A test or a seed normally takes a few
/// seconds.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

/// How a mutant was detected, or `None` if it survived.
pub type Verdict = Option<String>;

/// Returns the failure that a line of output reports, if any.
fn parse_failure(line: &str) -> Option<String> {
    let failed = line.strip_prefix("test ").and_then(|line| line.strip_suffix(" ... FAILED"));
    if let Some(test) = failed {
        return Some(format!("test {test}"));
    }
    let what = line.strip_prefix("failure ")?;
    Some(format!("simulator: {}", what.chars().take(100).collect::<String>()))
}

fn kill(child: &mut Child) {
    // The process may have exited already.
    let _ = child.kill();
    let _ = child.wait();
}

/// Runs a binary until it reports a failure, hangs or exits.
fn run(binary: &Path, arguments: &[&str], mutant: usize) -> Verdict {
    let mut command = Command::new(binary);
    command.args(arguments).env("CAIRN_MUTANT", mutant.to_string());
    let spawned = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = spawned.expect("the binary was just built");
    let output = child.stdout.take().expect("stdout is piped");
    let (lines, received) = mpsc::channel();
    thread::spawn(move || {
        let forwarded =
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| lines.send(line));
        drop(forwarded);
    });
    let mut seed = String::new();
    loop {
        match received.recv_timeout(OUTPUT_TIMEOUT) {
            Ok(line) => {
                if let Some(number) = line.strip_prefix("begin ") {
                    seed = format!("seed {number}, ");
                }
                if let Some(what) = parse_failure(&line) {
                    kill(&mut child);
                    return Some(format!("{seed}{what}"));
                }
            }
            Err(RecvTimeoutError::Timeout) => {
                kill(&mut child);
                return Some(format!("{seed}hangs"));
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    let status = child.wait().expect("the process is a child of this one");
    (!status.success()).then(|| format!("{seed}{status}"))
}

/// Checks one mutant. Number 0 is the unmodified code.
fn check(binaries: &Binaries, number: usize, file: &str, seeds: u64) -> Verdict {
    // The mutated module's tests run first, because they are few and detect most mutants.
    let module = file.trim_start_matches("core/src/").split(['/', '.']).next().unwrap_or_default();
    let near = format!("{module}::");
    let tests =
        |arguments: &[&str]| run(&binaries.tests, &[arguments, &["--test-threads=1"]].concat(), number);
    let models = || run(&binaries.models, &["--test-threads=1"], number);
    let seeds = seeds.to_string();
    tests(&[&near]).or_else(|| tests(&["--skip", &near])).or_else(models).or_else(|| {
        run(&binaries.simulator, &["batch", "--start", "1", "--seeds", &seeds, "--seconds", "20"], number)
    })
}

/// Checks the `wanted` mutants in parallel, and calls `done` with each verdict.
///
/// # Errors
/// The unmodified code fails, which would make every verdict meaningless.
pub fn check_all(
    binaries: &Binaries,
    mutants: &[Mutant],
    wanted: &[usize],
    seeds: u64,
    jobs: usize,
    done: &(dyn Fn(&Mutant, &Verdict) + Sync),
) -> Result<Vec<(usize, Verdict)>, String> {
    if let Some(what) = check(binaries, 0, "core/src/node", seeds.min(10)) {
        return Err(format!("the unmodified code fails: {what}"));
    }
    let next = AtomicUsize::new(0);
    let work = || {
        let mut verdicts = Vec::new();
        while let Some(at) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
            let verdict = check(binaries, at + 1, &mutants[*at].file, seeds);
            done(&mutants[*at], &verdict);
            verdicts.push((*at, verdict));
        }
        verdicts
    };
    Ok(thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    }))
}
