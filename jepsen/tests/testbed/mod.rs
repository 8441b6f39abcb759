//! The scenarios with partitions, pauses and disk faults. They need root.

use std::path::Path;
use std::process::Command;

use cairn_harness::{Process, Signal, poll, programs};
use cairn_jepsen::report;
use cairn_jepsen::scenario::{CheckFile, Mixed, Transition};

use crate::MACHINE;
use crate::support::{binary, passes};

const TOOL: &str = env!("CARGO_BIN_EXE_cairn-jepsen");

#[tokio::test(flavor = "multi_thread")]
async fn mixed_faults_pass_and_leave_a_history_that_passes() {
    let _shared = MACHINE.read().await;
    let directory = tempfile::tempdir().expect("a directory can be created");
    let (path, scenario) =
        (directory.path().join("mixed.html"), Mixed { seconds: 8, seed: 1, flags: Vec::new() });
    passes(report::record(scenario.run(&binary()), "mixed", &path).await);
    let history = CheckFile { file: report::history_path(&path) }.read(&path).expect("the history is valid");
    passes(report::record(async { CheckFile::run(history) }, "check", &path).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_etcd_and_cairn_pass_under_faults() {
    let _shared = MACHINE.read().await;
    let directory = tempfile::tempdir().expect("a directory can be created");
    let (path, scenario) =
        (directory.path().join("transition.html"), Transition { etcd: None, seconds: 10, seed: 1 });
    passes(report::record(scenario.run(&binary()), "transition", &path).await);
}

#[test]
fn a_signal_leaves_no_process_and_an_interrupt_no_file() {
    let _shared = MACHINE.blocking_read();
    let server = binary().path;
    for signal in [Signal::INT, Signal::KILL] {
        let (directory, temporary) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut command = programs::command(TOOL);
        command
            .arg("mixed")
            .env("CAIRN_BIN", &server)
            .env("TMPDIR", temporary.path())
            .current_dir(&directory);
        let mut tool = Process::spawn(&mut command, &directory.path().join("log")).unwrap();
        tool.wait_for("five members", |_| {
            (processes_naming(temporary.path(), &server.to_string_lossy()) == 5).then_some(())
        })
        .unwrap();
        assert!(
            !std::fs::read_to_string("/proc/self/mounts")
                .unwrap()
                .contains(temporary.path().to_str().unwrap())
        );
        tool.signal(signal);
        let status = tool.wait_exit().unwrap();
        poll("the members to end", || (processes_naming(temporary.path(), "") == 0).then_some(())).unwrap();
        if signal == Signal::INT {
            assert!(status.code() == Some(1) && tool.log().contains("interrupted"), "{}", tool.log());
            assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
            assert!(directory.path().join(report::default_path("mixed")).metadata().unwrap().len() > 0);
        }
    }
}

#[test]
fn a_missing_privilege_or_program_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let error = |command: &mut Command| {
        let command = command.arg("parity").env("CAIRN_BIN", binary().path).current_dir(&directory);
        programs::run(command).unwrap().into_result().unwrap_err()
    };
    let unprivileged = error(programs::command("setpriv").args(["--bounding-set=-sys_admin", TOOL]));
    assert!(unprivileged.contains("needs root"), "{unprivileged}");
    let without_programs = error(programs::command(TOOL).env("PATH", directory.path()));
    assert!(without_programs.contains("Debian package iproute2"), "{without_programs}");
}

/// Counts the processes whose command line starts with `program` and contains `directory`.
fn processes_naming(directory: &Path, program: &str) -> usize {
    let processes = std::fs::read_dir("/proc").expect("/proc is mounted").flatten();
    let lines = processes.filter_map(|process| std::fs::read_to_string(process.path().join("cmdline")).ok());
    lines.filter(|line| line.contains(&*directory.to_string_lossy()) && line.starts_with(program)).count()
}
