//! Tests `cairn-lab` with `cairnctl` and the shell as the user's programs.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod plans;
#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod runs;
#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod store;
#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod surroundings;
#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod user;

#[cfg(not(all(madsim, target_os = "linux", target_arch = "x86_64")))]
#[test]
fn the_lab_says_why_it_cannot_run_on_this_platform() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_cairn-lab")).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("simulator"));
}
