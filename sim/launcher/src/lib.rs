//! The first steps of every simulated process: it submits to its parent's ptrace, and then executes a program.
//!
//! These steps must run in the new process, and code between `fork` and `exec` would need `unsafe`. The simulator
//! therefore starts a *launcher*: any executable whose `main` begins with [`launch_if_asked`].
//!
//! **Invariant:** the only calls that bypass the simulator change the process's own memory and signal masks.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use nix::libc;
use nix::sys::personality::{self, Persona};
use nix::sys::ptrace;
use nix::sys::signal::{SigSet, Signal, raise};
use rustix::process::{
    Resource, Rlimit, TimeStampCounterReadability, getrlimit, set_time_stamp_counter_readability, setrlimit,
};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
    TargetArch,
};

/// The limit of a program's stack. It also decides where Linux puts the program's mappings.
pub const STACK_BYTES: u64 = 8 << 20;
/// The first argument of a launcher.
const REQUEST: &str = "--launch-simulated-process";
/// The argument that ends the variables. It cannot be a variable's name.
const SEPARATOR: &str = "=";

const UNTRACED: [i64; 10] = [
    libc::SYS_brk,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_mprotect,
    libc::SYS_arch_prctl,
    libc::SYS_set_tid_address,
    libc::SYS_set_robust_list,
    libc::SYS_sigaltstack,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
];

/// Returns the command with which `launcher` executes `program`. `argv` begins with the program's name.
pub fn command(launcher: &Path, program: &Path, argv: &[String], env: &BTreeMap<String, String>) -> Command {
    let mut command = Command::new(launcher);
    // The variables travel as arguments, or LD_PRELOAD would run code before the filter is in place.
    command.env_clear().arg(REQUEST).arg(program);
    for (name, value) in env {
        command.arg(name).arg(value);
    }
    command.arg(SEPARATOR).args(argv);
    command
}

/// Returns at once, unless [`command`] has started this process. Call it before the first thread starts.
pub fn launch_if_asked() {
    let mut args = std::env::args_os().skip(1);
    if args.next().is_some_and(|first| first == REQUEST) {
        let Err(error) = launch(args);
        eprintln!("{error}");
        std::process::exit(1);
    }
}

fn launch(mut args: impl Iterator<Item = OsString>) -> Result<Infallible, Box<dyn Error>> {
    let mut next = || args.next().ok_or("the launcher's arguments are incomplete");
    let mut command = Command::new(next()?);
    command.env_clear();
    loop {
        let name = next()?;
        if name == SEPARATOR {
            break;
        }
        command.env(name, next()?);
    }
    command.arg0(next()?).args(args);

    // Containers often refuse this call. Cairn's behaviour does not depend on addresses, but that of other programs may.
    let _ = personality::set(Persona::ADDR_NO_RANDOMIZE);
    // Linux then sends SIGXCPU after each second of computation, by which the simulator detects an endless loop.
    setrlimit(Resource::Cpu, Rlimit { current: Some(1), ..getrlimit(Resource::Cpu) })?;
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    let stack = getrlimit(Resource::Stack);
    let stack_bytes = STACK_BYTES.min(stack.maximum.unwrap_or(u64::MAX));
    setrlimit(Resource::Stack, Rlimit { current: Some(stack_bytes), ..stack })?;
    reset_signals()?;
    let filter = filter()?;
    ptrace::traceme().map_err(|error| format!("ptrace is not available: {error}"))?;
    // The simulator sets its options during this stop. Without them, every filtered call would fail.
    raise(Signal::SIGSTOP)?;
    set_time_stamp_counter_readability(TimeStampCounterReadability::RaiseSIGSEGV)?;
    seccompiler::apply_filter(&filter).map_err(|error| format!("seccomp is not available: {error}"))?;
    Err(command.exec().into())
}

/// Keeps the program from inheriting the signals that the simulator's caller ignores or blocks.
fn reset_signals() -> Result<(), Box<dyn Error>> {
    // Setting the default action would need `unsafe`, but `exec` sets it for each signal that has a handler.
    for signal in Signal::iterator().map(|signal| signal as i32) {
        if !signal_hook::consts::FORBIDDEN.contains(&signal) {
            signal_hook::flag::register(signal, Arc::default())?;
        }
    }
    Ok(SigSet::empty().thread_set_mask()?)
}

fn filter() -> Result<BpfProgram, Box<dyn Error>> {
    let rule = |argument, relation, value: i32| {
        let condition = SeccompCondition::new(argument, SeccompCmpArgLen::Dword, relation, value as u64)?;
        SeccompRule::new(vec![condition])
    };
    let mut rules = BTreeMap::from(UNTRACED.map(|number| (number, Vec::new())));
    let is_anonymous = SeccompCmpOp::MaskedEq(libc::MAP_ANONYMOUS as u64);
    rules.insert(libc::SYS_mmap, vec![rule(3, is_anonymous, libc::MAP_ANONYMOUS)?]);
    // The advice from this number on can take pages of the host out of service.
    rules.insert(libc::SYS_madvise, vec![rule(2, SeccompCmpOp::Lt, libc::MADV_HWPOISON)?]);
    let filter =
        SeccompFilter::new(rules, SeccompAction::Trace(0), SeccompAction::Allow, TargetArch::x86_64)?;
    let mut program = BpfProgram::try_from(filter)?;
    // seccompiler kills a process that makes a 32-bit call. A trap lets the simulator report that cause.
    for instruction in &mut program {
        if instruction.k == libc::SECCOMP_RET_KILL_PROCESS {
            instruction.k = libc::SECCOMP_RET_TRAP;
        }
    }
    Ok(program)
}
