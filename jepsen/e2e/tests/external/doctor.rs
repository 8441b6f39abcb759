//! `cairnctl doctor` against etcd and earlier releases.

use std::path::PathBuf;

use cairn_e2e::ctl::output;
use cairn_e2e::doctor::check_common_incidents;
use cairn_e2e::servers::Side;
use cairn_harness::programs::command;

#[test]
fn etcd_is_diagnosed_from_its_status_and_its_metrics() {
    let unchecked = check_common_incidents(&Side::Etcd.binary())["unchecked"].to_string();
    assert!(unchecked.contains("On m0, m1 and m2: hung disks"), "{unchecked}");
}

#[test]
fn the_last_release_is_diagnosed() {
    let unchecked = check_common_incidents(&releases()[0])["unchecked"].to_string();
    assert!(!unchecked.contains("does not report"), "{unchecked}");
}

#[test]
fn a_release_without_reports_is_diagnosed_from_its_metrics() {
    let is_wanted =
        |server: &PathBuf| output(command(server).arg("--version")).contains("Cairn Version: 0.3.0");
    let server = releases().into_iter().find(is_wanted).expect("CAIRN_RELEASED_BINS lists 0.3.0");
    let unchecked = check_common_incidents(&server)["unchecked"].to_string();
    assert!(unchecked.contains("On m0, m1 and m2: free disk space"), "{unchecked}");
}

fn releases() -> Vec<PathBuf> {
    let paths = std::env::var_os("CAIRN_RELEASED_BINS");
    std::env::split_paths(&paths.expect("CAIRN_RELEASED_BINS lists the releases, newest first")).collect()
}
