//! Runs the binary without a server. Its messages and exit codes match etcdctl's.

use std::ffi::OsStr;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_cairnctl");

/// Returns the exit code, standard output and standard error.
fn run(program: &Path, args: &[&str]) -> (Option<i32>, String, String) {
    let output = Command::new(program).args(args).env_clear().output();
    let output = output.expect("the program was built");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

fn cairnctl(args: &[&str]) -> (Option<i32>, String, String) {
    run(PROGRAM.as_ref(), args)
}

#[test]
fn prints_its_version() {
    let (code, out, err) = cairnctl(&["version"]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert_eq!(out, "etcdctl version: 3.4.23\nAPI version: 3.4\n");
}

#[test]
fn a_closed_pipe_ends_a_command_without_a_message() {
    // A write to this socket fails even if a child of another test has inherited the reader.
    let (writer, _reader) = UnixStream::pair().unwrap();
    writer.shutdown(Shutdown::Write).unwrap();
    let output =
        Command::new(PROGRAM).arg("version").env_clear().stdout(OwnedFd::from(writer)).output().unwrap();
    assert_eq!((output.status.code(), output.stderr), (Some(1), Vec::new()));
}

#[test]
fn reports_unknown_commands_and_missing_arguments() {
    let (code, out, err) = cairnctl(&["nonsense"]);
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert!(err.contains("unknown command \"nonsense\" for \"cairnctl\""), "{err}");

    let (code, out, err) = cairnctl(&["get"]);
    assert_eq!((code, out.as_str()), (Some(128), ""));
    assert_eq!(err, "Error: get command needs one argument as key and an optional argument as range_end\n");
}

#[test]
fn the_program_name_selects_the_tool() {
    let directory = tempfile::tempdir().unwrap();
    let named = |name: &str| {
        let link = directory.path().join(name);
        std::os::unix::fs::symlink(PROGRAM, &link).unwrap();
        link
    };
    let (etcdctl, etcdutl) = (named("etcdctl"), named("etcdutl"));
    let (_, own, _) = cairnctl(&["help"]);
    let (_, theirs, _) = run(&etcdctl, &["help"]);
    assert!(own.contains("\tverify\t") && own.starts_with("NAME:\n\tcairnctl - "), "{own}");
    assert!(!theirs.contains("\tverify\t") && theirs.starts_with("NAME:\n\tetcdctl - "), "{theirs}");

    let (code, out, _) = run(&etcdutl, &["version"]);
    assert!(code == Some(0) && out.starts_with("etcdutl version: "), "{out}");
    let (code, _, err) = run(&etcdutl, &["get", "a"]);
    assert!(code == Some(1) && err.contains("unknown command \"get\" for \"etcdutl\""), "{err}");
    let nowhere = directory.path().join("nothing").display().to_string();
    let (code, _, err) = run(&etcdutl, &["verify", "--data-dir", &nowhere]);
    assert!(code == Some(1) && err.contains("is not a member's data directory"), "{err}");
    assert_eq!(cairnctl(&["utl", "verify", "--data-dir", &nowhere]), (code, String::new(), err));
}

#[test]
fn generates_completions_for_three_shells() {
    for (shell, marker) in
        [("bash", "complete -F"), ("zsh", "#compdef cairnctl"), ("fish", "complete -c cairnctl")]
    {
        let (code, script, err) = cairnctl(&["completion", shell]);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{shell}");
        assert!(
            script.contains(marker) && script.contains("make-mirror") && script.contains("write-out"),
            "{script}"
        );
    }
}

#[test]
fn a_valid_v3_command_line_is_never_read_as_v2() {
    let directory = tempfile::tempdir().unwrap();
    let endpoint = format!("--endpoints=unix://{}/none", directory.path().display());
    let run = |line: &str, api: &str| {
        let mut command = Command::new(PROGRAM);
        command.arg(&endpoint).args(line.split(' ')).current_dir(&directory).env_clear();
        let output = command.env("ETCDCTL_API", api).env("ETCDCTL_COMMAND_TIMEOUT", "0s").output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for line in [
        "member add m2 --peer-urls=http://m2:2380",
        "member update 1f --peer-urls=http://m2:2380",
        "member add --peer-urls http://m2:2380",
        "get key --user ann --password -C",
        "--user ann --password --peers get key",
        "backup list backup-dir",
    ] {
        assert_eq!(run(line, ""), run(line, "3"), "{line}");
    }
    for line in ["set a b", "--no-sync get a", "member add m2 http://m2:2380", "backup --backup-dir b"] {
        let (code, error) = run(line, "");
        let (note, error) = error.split_once('\n').unwrap();
        assert!(note.contains("uses the v2 API"), "{line}: {note}");
        assert_eq!((code, error.to_owned()), run(line, "2"), "{line}");
    }
}

#[test]
fn the_variable_overrides_the_default_release_of_each_program() {
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("etcdctl");
    std::os::unix::fs::symlink(PROGRAM, &link).unwrap();
    for (program, tool, default) in [
        (Path::new(PROGRAM), "etcdctl", "3.4"),
        (link.as_path(), "etcdctl", "3.4"),
        (Path::new(env!("CARGO_BIN_EXE_cairn-etcdctl")), "etcdctl", "3.7"),
        (Path::new(env!("CARGO_BIN_EXE_cairn-etcdutl")), "etcdutl", "3.7"),
    ] {
        let version = |variable: &str| {
            let output =
                Command::new(program).arg("version").env("CAIRNCTL_COMPAT", variable).output().unwrap();
            (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
        };
        for (variable, release) in [("", default), ("3.5", "3.5")] {
            let (code, text) = version(variable);
            assert!(
                code == Some(0) && text.starts_with(&format!("{tool} version: {release}.")),
                "{program:?}: {text}"
            );
        }
        let error = "Error: invalid value \"3.8\" in CAIRNCTL_COMPAT: expected 3.4, 3.5, 3.6 or 3.7\n";
        assert_eq!(version("3.8"), (Some(128), error.to_owned()));
    }
}

#[test]
fn completions_can_omit_the_descriptions() {
    let has_descriptions = |args: &[&str]| cairnctl(args).1.contains("gRPC endpoints");
    assert!(has_descriptions(&["completion", "zsh"]));
    assert!(!has_descriptions(&["completion", "zsh", "--no-descriptions"]));
}

#[test]
fn a_name_or_password_that_is_not_utf_8_is_refused() {
    let latin = OsStr::from_bytes(b"b\xfcro");
    let refuses = |command: &mut Command| {
        let output = command.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("UTF-8"), "{command:?}: {error}");
    };
    let cairnctl = |line: &str| {
        let mut command = Command::new(PROGRAM);
        command.env_clear().arg("--endpoints=unix:///nonexistent").args(line.split(' '));
        command
    };
    for line in
        ["user add", "user delete", "user grant-role a", "role add", "member add --peer-urls=http://a:1"]
    {
        refuses(cairnctl(line).arg(latin));
    }
    refuses(cairnctl("get a --user=a --password").arg(latin));
    refuses(cairnctl("get a --user=a").env("ETCDCTL_PASSWORD", latin));
}
