//! The verdicts of the command, who gets the blame, and the replay.

use crate::user::{LAB, User, assert_has};

fn line<'a>(output: &'a str, label: &str) -> &'a str {
    let found = output.lines().find_map(|line| line.strip_prefix(label));
    found.unwrap_or_else(|| panic!("{label} is missing in:\n{output}")).trim()
}

#[test]
fn a_failure_is_shrunk_and_replays_exactly_with_any_number_of_jobs() {
    let user = User::new();
    let program = "cairnctl --endpoints {endpoints} --command-timeout 2s put \"it's\" '$HOME'";
    let search = |jobs: u8| {
        let options =
            format!("--copies 2 --jobs {jobs} --faults partition-copy,pause-member --shrink-runs 9");
        user.run(1, &format!("{LAB} {options} {program}"))
    };
    let output = search(2);
    assert_has(&output, "FAILED in seed");
    let replay = line(&output, "Replay:");
    let faults = replay.split(' ').skip_while(|word| *word != "--replay").nth(1).unwrap();
    assert!(!faults.contains(','), "one fault is enough: {faults}");
    let trace = line(&output, "Trace:");
    assert_eq!(line(&user.run(1, replay), "Trace:"), trace);
    assert_eq!(line(&user.run(1, "cd lab-report && ./replay"), "Trace:"), trace);
    assert_eq!(line(&search(1), "Replay:"), replay);
}

#[test]
fn a_program_that_never_works_gets_no_verdict() {
    let user = User::new();
    let lab = format!("{LAB} --copies 1 --allow-exit 1");
    assert_has(&user.run(2, &format!("{lab} false")), "every copy has exited with an error");
    assert_has(&user.run(2, &format!("{lab} --run-for 5 true")), "before the time of --run-for");
    user.run(0, &format!("{lab} --replay pause-copy:1@0+1 false"));
}

#[test]
fn a_copy_must_end_unless_it_is_a_daemon() {
    let user = User::new();
    let lab = format!("{LAB} --copies 1 --timeout 2 --replay pause-copy:1@0.5+3");
    // The timeout starts when the fault has healed.
    user.run(0, &format!("{lab} sleep 5"));
    let output = user.run(1, &format!("{lab} sleep 7"));
    assert_has(&output, "copy 1 did not end within 2 s after the cluster had recovered from the last fault");
    assert!(!output.contains("--run-for"), "{output}");
    user.run(0, &format!("{lab} --run-for 1 sleep 1000"));
    let output = user.run(1, &format!("{lab} --run-for 1 sh -c 'trap : TERM; while :; do read line; done'"));
    assert_has(&output, "did not end within 2 s after SIGTERM");
    let output = user.run(1, &format!("{LAB} --copies 2 --timeout 1 --replay none sleep 7"));
    assert_has(&output, "copy 1 and copy 2 did not end within 1 s after the start");
    assert_has(&output, "use --run-for");
}

#[test]
fn the_backoff_of_tcp_is_no_hang() {
    // The connection is attempted after 0, 1, 3, 7 and 15 seconds.
    let options = "--copies 1 --timeout 2 --replay partition-copy:1@0+8";
    User::new().run(0, &format!("{LAB} {options} bash -c ': </dev/tcp/192.0.2.1/2379'"));
}

#[test]
fn the_program_is_not_blamed_for_the_lab_or_the_check() {
    let user = User::new();
    let output = user.run(2, &format!("{LAB} sh -c '/bin/true; exit 1'"));
    assert_has(&output, "NO VERDICT");
    assert_has(&output, "child process");
    let output = user.run(2, &format!("{LAB} --copies 1 bash -c 'echo >/dev/udp/192.0.2.1/53'"));
    assert_has(&output, "needs UDP");
    assert_has(&user.run(2, &format!("{LAB} --check ./missing true")), "must exit with 0 or 1");
    assert_has(&user.run(1, &format!("{LAB} --check 'echo wrong; exit 1' true")), "wrong");
}

#[test]
fn the_program_is_not_blamed_for_the_cluster() {
    let user = User::new();
    // This server does not come back after a kill.
    let server = r#"#!/bin/sh
        test -e /started && echo "no second start" && exit 5
        : >/started
        exec cairn "$@""#;
    user.run(0, &format!("echo '{server}' >server; chmod +x server"));
    let program = "cairnctl --endpoints {endpoints} --command-timeout 1s get k";
    let output = user.run(3, &format!("{LAB} --server ./server --replay kill-member:1@0+5 {program}"));
    assert_has(&output, "the cluster failed in seed 1: member 1 exited with code 5");
    assert_has(&output, "no second start");
}
