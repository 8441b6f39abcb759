//! `cairnctl doctor` against etcd and the last release.

use std::path::PathBuf;

use cairn_e2e::doctor::check_common_incidents;
use cairn_e2e::servers::Side;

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

fn releases() -> Vec<PathBuf> {
    let paths = std::env::var_os("CAIRN_RELEASED_BINS");
    std::env::split_paths(&paths.expect("CAIRN_RELEASED_BINS lists the releases, newest first")).collect()
}
