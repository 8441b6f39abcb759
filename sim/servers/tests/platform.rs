//! On a platform that cannot simulate whole servers, this test takes the place of `simulated` and says so.

#![cfg(not(all(madsim, target_os = "linux", target_arch = "x86_64")))]

use std::process::Command;

#[test]
fn whole_servers_are_not_simulated_on_this_platform() {
    // The command inherits the real standard error, so its reason appears although the test passes.
    let status = Command::new(env!("CARGO_BIN_EXE_cairn-servers")).status().expect("the command starts");
    assert_eq!(status.code(), Some(2));
}
