//! Starts a program through its launcher, and explains why a start has failed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;

use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::program::Program;

/// Variables that keep libraries from bypassing the system calls, or from making needless ones.
const DEFAULTS: [(&str, &str); 2] = [
    // Hides the instruction RDRAND from AWS-LC.
    ("OPENSSL_ia32cap", "~0x4000000000000000:~0"),
    ("_RJEM_MALLOC_CONF", "background_thread:false,dirty_decay_ms:-1"),
];
/// Linux reads this much of an executable to learn its format.
const HEADER_BYTES: u64 = 256;
/// A script's interpreter may be a script, up to this depth.
const INTERPRETERS_MAX: usize = 4;

/// Starts a program under the name `name`, and stops it before its first instruction.
pub(crate) fn launch(program: &Program, name: &str) -> Result<Pid, String> {
    check_format(&program.path, INTERPRETERS_MAX)?;
    let mut argv = vec![name.to_owned()];
    argv.extend_from_slice(&program.args);
    let mut command = cairn_launcher::command(&program.launcher, &program.path, &argv, &environment(program));
    // In a group of its own, the process gets no signal from the terminal.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child =
        command.spawn().map_err(|error| format!("the launcher {}: {error}", program.launcher.display()))?;
    let pid = Pid::from_raw(child.id() as i32);
    let Err(cause) = follow_until_exec(pid) else { return Ok(pid) };
    let mut message = String::new();
    let _ = child.stderr.take().expect("stderr is piped").read_to_string(&mut message);
    let cause = if message.is_empty() { &cause } else { message.trim_end() };
    Err(format!("{}: {cause}", program.path.display()))
}

fn environment(program: &Program) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from(DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
    env.extend(program.env.iter().cloned());
    // With more, a thread of Go may spin without a call until another thread has run.
    env.insert("GOMAXPROCS".to_owned(), "1".to_owned());
    let settings = env.entry("GODEBUG".to_owned()).or_default();
    if !settings.is_empty() {
        settings.push(',');
    }
    settings.push_str("asyncpreemptoff=1");
    env
}

/// Accepts an executable for x86-64, or a script whose interpreter is one.
fn check_format(path: &Path, interpreters_left: usize) -> Result<(), String> {
    let describe = |problem: &dyn std::fmt::Display| format!("{}: {problem}", path.display());
    let metadata = path.metadata().map_err(|error| describe(&error))?;
    if !metadata.is_file() || metadata.permissions().mode() & 0o111 == 0 {
        return Err(describe(&"the file is not executable"));
    }
    let mut header = Vec::new();
    let file = File::open(path).map_err(|error| describe(&error))?;
    file.take(HEADER_BYTES).read_to_end(&mut header).map_err(|error| describe(&error))?;
    if let Some(line) = header.strip_prefix(b"#!").filter(|_| interpreters_left > 0) {
        let line = String::from_utf8_lossy(line);
        let interpreter = line.trim_start_matches([' ', '\t']).split([' ', '\t', '\n']).next();
        let checked = check_format(interpreter.unwrap_or_default().as_ref(), interpreters_left - 1);
        return checked.map_err(|problem| describe(&format_args!("its interpreter {problem}")));
    }
    let is_64_bit_elf = header.starts_with(b"\x7fELF\x02");
    if is_64_bit_elf && header.get(18..20) == Some(&libc::EM_X86_64.to_le_bytes()) {
        return Ok(());
    }
    Err(describe(&"the file is neither a Linux program for x86-64 nor a script with a #! line"))
}

/// Lets the launcher run until it has executed the program. After an error, the process no longer exists.
fn follow_until_exec(pid: Pid) -> Result<(), String> {
    let options = Options::PTRACE_O_TRACESECCOMP
        | Options::PTRACE_O_TRACECLONE
        | Options::PTRACE_O_TRACEEXEC
        | Options::PTRACE_O_EXITKILL;
    let cause = loop {
        match waitpid(pid, Some(WaitPidFlag::__WALL)) {
            Ok(WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_EXEC)) => return Ok(()),
            Ok(WaitStatus::PtraceEvent(..) | WaitStatus::Stopped(_, Signal::SIGSTOP)) => {}
            Ok(WaitStatus::Exited(_, code)) => return Err(format!("the launcher exited with code {code}")),
            Ok(WaitStatus::Signaled(_, signal, _)) => return Err(format!("{signal} ended the launcher")),
            other => break format!("the launcher stopped with {other:?}"),
        }
        if let Err(error) = ptrace::setoptions(pid, options).and_then(|()| ptrace::cont(pid, None)) {
            break format!("ptrace is not available: {error}");
        }
    };
    let _ = kill(pid, Signal::SIGKILL);
    let _ = waitpid(pid, Some(WaitPidFlag::__WALL));
    Err(cause)
}
