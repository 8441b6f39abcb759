//! The lab leaves the user's files alone, and the user's shell does not change a run.

use crate::user::{User, assert_has};

const LAB: &str = "cairn-lab --members 1 --copies 1 --replay none";

#[test]
fn a_report_replaces_only_an_earlier_report() {
    let user = User::new();
    user.run(0, "mkdir mine; echo mine >mine/store.json; echo mine >mine/replay");
    assert_has(&user.run(2, &format!("{LAB} --report mine true")), "has files but no report");
    assert_eq!(user.run(0, "cat mine/*"), "mine\nmine\n");

    user.run(0, &format!("{LAB} true; cd lab-report; touch store2024.json copy-99.out copy-9.out"));
    user.run(0, &format!("{LAB} sh -c 'echo lab-report/*'"));
    assert_eq!(user.report("copy-1.out"), "lab-report/copy-99.out lab-report/store2024.json\n");
    user.run(1, "test -e lab-report/copy-9.out");
}

#[test]
fn a_script_of_a_server_never_runs_on_the_host() {
    let user = User::new();
    user.run(0, r"printf '#!/bin/sh\n: >mark\nexec sleep 20\n' >server; chmod +x server");
    assert_has(&user.run(2, &format!("{LAB} --server ./server true")), "a script must pass on");
    user.run(1, "test -e mark");
}

#[test]
fn a_copy_does_not_inherit_ignored_signals() {
    User::new().run(0, &format!("trap '' TERM; {LAB} --run-for 1 --timeout 1 sleep 100"));
}
