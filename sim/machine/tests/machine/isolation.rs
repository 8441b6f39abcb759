//! What a program sees of the host, and how a machine reports what it cannot do.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use cairn_machine::{Conditions, Exit, Finished, Program};
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::setup::{PROBE, program, simulate};

fn run(program: Program, directory: &Path) -> Finished {
    simulate(program, Some(directory), Conditions::default()).0
}

fn write_executable(path: &Path, contents: impl AsRef<[u8]>) {
    fs::write(path, contents).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_program_reads_the_files_of_the_host_and_changes_none() {
    let root = tempfile::tempdir_in("/tmp").unwrap();
    let _hidden = tempfile::tempdir_in("/tmp").unwrap();
    let path = |name: &str| root.path().join(name);
    fs::create_dir(path("directory")).unwrap();
    fs::write(path("directory/file"), "old").unwrap();
    symlink("directory", path("link")).unwrap();
    symlink("loop", path("loop")).unwrap();
    symlink("/proc", path("processes")).unwrap();
    mkfifoat(CWD, path("fifo"), Mode::RWXU).unwrap();
    symlink(PROBE, path("probe")).unwrap();
    let permissions = fs::metadata(path("directory/file")).unwrap().permissions();

    let mut probe = program("probe", &["host-files"]);
    probe.env.push(("LLVM_PROFILE_FILE".to_owned(), path("directory/%m.profraw").display().to_string()));
    let expected = r#"read = "old"
read through a link = "old"
read a link = "directory"
read a loop = ELOOP
open a FIFO = ENOENT
stat /proc/self/status = ENOENT
stat /sys/kernel = ENOENT
stat /dev/tty = ENOENT
stat processes/self/status = ENOENT
truncate at the opening = EROFS
overwrite = EROFS
truncate = EINVAL
chmod = EROFS
unlink = EROFS
rename = EROFS
link = EROFS
create = ()
read the new file = "new"
replace = EROFS
list = ["file", "new.profraw"]
list = ["directory", "link", "loop", "probe", "processes"]
create in /tmp = ()
entries of /tmp = 2
"#;
    assert_eq!(run(probe, root.path()).text, expected);
    assert_eq!(fs::read_to_string(path("directory/file")).unwrap(), "old");
    assert_eq!(fs::metadata(path("directory/file")).unwrap().permissions(), permissions);
    assert_eq!(fs::read_dir(path("directory")).unwrap().count(), 1);
}

#[test]
fn a_connection_does_not_reach_the_host() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    assert_eq!(run(program(PROBE, &["connect", &address]), "/".as_ref()).text, "connect = ECONNREFUSED\n");
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_call_that_is_not_simulated_ends_the_process_with_its_name() {
    for (command, what) in
        [("inotify", "the system call inotify_init1"), ("child", "starting a child process")]
    {
        assert_eq!(run(program(PROBE, &[command]), "/".as_ref()).exit, Exit::Unsupported(what.to_owned()));
    }
}

#[test]
fn a_blocked_sigterm_stays_pending() {
    let finished = run(program(PROBE, &["block-sigterm"]), "/".as_ref());
    assert_eq!(finished.text, "survived\n");
    assert_eq!(finished.exit, Exit::Terminated);
}

#[test]
fn the_interpreter_of_a_script_reads_the_script() {
    let root = tempfile::tempdir().unwrap();
    let script = format!("#!{PROBE} print\n");
    write_executable(&root.path().join("script"), &script);
    assert_eq!(run(program("script", &[]), root.path()).into_result(), Ok(script));
}

#[test]
fn a_failed_launch_has_a_reason() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    fs::write(path("data"), "").unwrap();
    write_executable(&path("text"), "echo\n");
    write_executable(&path("orphan"), "#!/no/interpreter\n");
    write_executable(&path("arm64"), b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\xb7\0");
    let launched_by = |launcher: &str| Program { launcher: launcher.into(), ..program(PROBE, &[]) };
    for (program, expected) in [
        (program("missing", &[]), "missing: No such file"),
        (program("data", &[]), "data: the file is not executable"),
        (program("text", &[]), "text: the file is neither"),
        (program("arm64", &[]), "arm64: the file is neither"),
        (program("orphan", &[]), "orphan: its interpreter /no/interpreter: No such file"),
        (launched_by("/no/launcher"), "the launcher /no/launcher: No such file"),
        (launched_by("/bin/false"), "the launcher exited with code 1"),
    ] {
        let exit = run(program, root.path()).exit;
        assert!(matches!(&exit, Exit::NotStarted(reason) if reason.contains(expected)), "{exit}");
    }
}
