//! The harness builds the workspace's binaries on demand.

use cairn_harness::programs;

#[test]
fn the_binaries_come_from_this_tests_profile_directory() {
    let (cairnctl, this) = (programs::cairnctl().unwrap(), std::env::current_exe().unwrap());
    assert!(this.starts_with(cairnctl.parent().unwrap()), "{}", cairnctl.display());
    let version =
        programs::output(programs::command(cairnctl.with_file_name("cairn")).arg("--version")).unwrap();
    assert!(version.to_lowercase().contains("cairn"), "{version}");
}
