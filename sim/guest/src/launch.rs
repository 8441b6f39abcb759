//! Hands this process to its parent's ptrace, and then executes a program.

use std::collections::BTreeMap;
use std::error::Error;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use nix::libc;
use nix::sys::personality::{self, Persona};
use nix::sys::ptrace;
use nix::sys::signal::{Signal, raise};
use rustix::process::{
    Resource, Rlimit, TimeStampCounterReadability, getrlimit, set_time_stamp_counter_readability, setrlimit,
};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
    TargetArch,
};

/// The calls that affect only the process's own memory and signal masks, so that the simulator need not see them.
const UNTRACED: [i64; 11] = [
    libc::SYS_brk,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_mprotect,
    libc::SYS_madvise,
    libc::SYS_arch_prctl,
    libc::SYS_set_tid_address,
    libc::SYS_set_robust_list,
    libc::SYS_sigaltstack,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
];
/// The lowest descriptor of a simulated file.
const FIRST_DESCRIPTOR: u64 = 64;
/// SIGXCPU ends a process that loops without a system call.
const CPU_SECONDS_MAX: u64 = 120;

pub(crate) fn launch(program: &Path, args: &[String]) -> Result<(), Box<dyn Error>> {
    let descriptor = |relation, value| {
        SeccompRule::new(vec![SeccompCondition::new(4, SeccompCmpArgLen::Dword, relation, value)?])
    };
    let mut rules = BTreeMap::from(UNTRACED.map(|number| (number, Vec::new())));
    let anonymous = descriptor(SeccompCmpOp::Eq, u32::MAX.into())?;
    rules.insert(libc::SYS_mmap, vec![anonymous, descriptor(SeccompCmpOp::Lt, FIRST_DESCRIPTOR)?]);
    let filter =
        SeccompFilter::new(rules, SeccompAction::Trace(0), SeccompAction::Allow, TargetArch::x86_64)?;

    // Containers often refuse this call. Cairn's behaviour does not depend on addresses, but etcd's may.
    let _ = personality::set(Persona::ADDR_NO_RANDOMIZE);
    setrlimit(Resource::Cpu, Rlimit { current: Some(CPU_SECONDS_MAX), ..getrlimit(Resource::Cpu) })?;
    ptrace::traceme().map_err(|error| format!("ptrace is not available: {error}"))?;
    raise(Signal::SIGSTOP)?;
    set_time_stamp_counter_readability(TimeStampCounterReadability::RaiseSIGSEGV)?;
    seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?;
    Err(Command::new(program).arg0(program.file_name().unwrap_or_default()).args(args).exec().into())
}
