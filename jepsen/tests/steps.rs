//! `.ci/run` runs the short scenarios, so `.ci/full` must run all others.

use std::collections::BTreeSet;

use cairn_harness::programs::{command, output};

#[test]
fn every_long_scenario_is_a_step_of_the_full_run() {
    let [all, short] = [&["--list"][..], &["--list", "--short"]].map(|flags| {
        let list = output(command(env!("CARGO_BIN_EXE_cairn-acceptance")).args(flags)).unwrap();
        list.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect::<BTreeSet<_>>()
    });
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/full-step");
    let steps = output(command(script).arg("--list")).unwrap();
    let listed = steps.lines().filter_map(|step| step.strip_prefix("acceptance:")).map(str::to_owned);
    assert_eq!(listed.collect::<BTreeSet<_>>(), &all - &short);
}
