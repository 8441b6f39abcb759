//! Ordinary programs in Go and Python run on a simulated machine, and a second run repeats the first one exactly.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

#[path = "../machine/setup.rs"]
mod setup;

use std::path::Path;
use std::process::Command;

use cairn_machine::{Conditions, Exit, Program};

use crate::setup::{program, simulate};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/external");

/// The output must begin with `expected`. Its last line has random numbers and times.
fn assert_runs_and_replays(program: &Program, expected: &str) {
    let run = || simulate(program.clone(), Some(Path::new(SOURCES)), Conditions::default());
    let (first, first_trace) = run();
    assert!(
        first.exit == Exit::Code(0) && first.text.starts_with(expected),
        "{}: {}",
        first.exit,
        first.text
    );
    let (second, second_trace) = run();
    assert_eq!(first.text, second.text);
    assert_eq!(first_trace, second_trace);
}

#[test]
fn a_go_program_runs_on_a_machine_with_and_without_cgo() {
    let directory = tempfile::tempdir().unwrap();
    let executable = directory.path().join("ordinary");
    for cgo in ["0", "1"] {
        let mut build = Command::new("go");
        build.args(["build", "-o"]).arg(&executable).arg("ordinary.go").current_dir(SOURCES);
        assert!(build.env("CGO_ENABLED", cgo).status().expect("Go is installed").success());
        let expected =
            "slept 3s\nread // Uses\nserved /path\nlook-up failed true\nrecovered true\nterminated\n";
        assert_runs_and_replays(&program(&executable, &[]), expected);
    }
}

#[test]
fn a_python_script_runs_on_a_machine() {
    let mut script = program("ordinary.py", &[]);
    script.env.push(("PATH".to_owned(), "/missing:/usr/bin".to_owned()));
    let expected = "served [1]\nasyncio b'ok'\nwaited 3\nlook-up failed\nlisted ['file']\nterminated\n";
    assert_runs_and_replays(&script, expected);
}

#[test]
fn a_32_bit_call_does_not_bypass_the_machine() {
    // The code calls getpid through INT 0x80.
    let script = r#"
import ctypes, mmap
page = mmap.mmap(-1, 4096, prot=mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
page.write(bytes.fromhex("b814000000 cd80 c3"))
ctypes.CFUNCTYPE(None)(ctypes.addressof(ctypes.c_char.from_buffer(page)))()
"#;
    let (finished, _) =
        simulate(program("/usr/bin/python3", &["-c", script]), Some("/".as_ref()), Conditions::default());
    assert_eq!(finished.exit, Exit::Unsupported("a 32-bit system call".to_owned()), "{}", finished.text);
}
