//! A few seeds of whole servers, and scenarios for the bugs that seeds have found.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

mod scenarios;

use cairn_harness::programs;
use cairn_servers::{Programs, Verbosity, run};

#[test]
fn seeds_pass_and_demand_service_during_faults() {
    let programs = Programs::find(None).unwrap();
    let reports = Vec::from_iter((3..=8).map(|seed| run(seed, &programs, Verbosity::Nothing)));
    for report in &reports {
        assert!(report.violation.is_none() && report.has_final_checks, "{report}");
    }
    assert!(reports.iter().any(|report| report.audits.under_faults > 0));
}

#[test]
fn seeds_have_the_same_trace_in_a_second_process() {
    let mut command = programs::command(env!("CARGO_BIN_EXE_cairn-servers"));
    command.args(["check", "--seeds=2", "--programs"]).arg(Programs::find(None).unwrap().directory);
    let finished = programs::run(&mut command).unwrap();
    assert!(
        finished.success() && finished.stdout.contains("2 of 2 seeds have the same trace"),
        "{finished:?}"
    );
}
