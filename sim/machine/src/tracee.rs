//! Controls a process of the host through ptrace. The launcher's seccomp filter stops it at each system call.
//!
//! **Invariant:** all threads are stopped between two calls of this module.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

use cairn_core::rng::Rng;
use nix::errno::Errno;
use nix::libc::{self, user_regs_struct as Registers};
use nix::sys::ptrace;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::launch::launch;
use crate::memory::Memory;
use crate::program::{BUSY_SECONDS_MAX, Exit, Program};
use crate::vdso;

const STOPPED: &str = "only the simulator resumes or kills a traced thread";
/// The length of the instruction SYSCALL.
const SYSCALL_BYTES: u64 = 2;

/// A process of the host. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Tracee {
    pub(crate) pid: Pid,
    /// The main thread comes first.
    threads: Vec<Pid>,
    /// Writes to read-only pages too.
    memory: File,
    vdso: u64,
    clocks: [u64; 2],
    /// The processor's time stamp counter. Its steps come from the seed.
    cycles: u64,
    rng: Rng,
    /// The last fault, such as SIGSEGV, that the program's own handler got.
    pub(crate) handled_fault: Option<Signal>,
}

/// Why a thread has stopped.
pub(crate) enum Stop {
    Call(Box<Call>),
    Cloned(Pid),
    /// The thread has ended.
    Exited,
    /// The whole process must end.
    Failed(Exit),
}

/// What a thread does with a signal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Disposition {
    pub(crate) is_blocked: bool,
    pub(crate) is_ignored: bool,
    pub(crate) is_caught: bool,
}

/// A system call at which a thread has stopped.
#[derive(Debug)]
pub(crate) struct Call {
    thread: Pid,
    registers: Registers,
    /// Whether the host has performed another call in place of this one.
    is_substituted: Cell<bool>,
}

impl Tracee {
    /// Starts a program under the name `name`, and stops it before its first instruction.
    pub(crate) fn launch(program: &Program, name: &str, rng: Rng) -> Result<Self, String> {
        let pid = launch(program, name)?;
        let describe = |error| format!("cannot change the new process through /proc/{pid}: {error}");
        let memory = File::options().write(true).open(format!("/proc/{pid}/mem"));
        let memory = memory.inspect_err(|_| end(pid, &[pid])).map_err(describe)?;
        let threads = vec![pid];
        let mut tracee =
            Self { pid, threads, memory, vdso: 0, clocks: [0; 2], cycles: 0, rng, handled_fault: None };
        tracee.replace_clocks_and_entropy().map_err(describe)?;
        Ok(tracee)
    }

    fn replace_clocks_and_entropy(&mut self) -> io::Result<()> {
        let vector = self.auxiliary_vector()?;
        let find = |kind: u64| {
            let entry = vector.as_chunks::<8>().0.chunks(2).find(|entry| entry[0] == kind.to_le_bytes());
            entry.map(|entry| u64::from_le_bytes(entry[1])).ok_or(io::Error::other("the kernel has no vDSO"))
        };
        let memory = Memory(self.pid);
        self.vdso = find(libc::AT_SYSINFO_EHDR)?;
        // The program's path is followed by the last word of the stack, which nothing uses.
        let path = find(libc::AT_EXECFN)?;
        let counter = path + memory.string(path)?.len() as u64 + 1;
        self.memory.write_all_at(&vdso::image(counter), self.vdso)?;
        Ok(memory.write_words(find(libc::AT_RANDOM)?, &[self.rng.next_u64(), self.rng.next_u64()])?)
    }

    pub(crate) fn auxiliary_vector(&self) -> io::Result<Vec<u8>> {
        std::fs::read(format!("/proc/{}/auxv", self.pid))
    }

    /// Returns the path of the running executable. For a script, it is the interpreter.
    pub(crate) fn executable(&self) -> String {
        let path = std::fs::read_link(format!("/proc/{}/exe", self.pid)).expect(STOPPED);
        path.to_string_lossy().into_owned()
    }

    pub(crate) fn disposition(&self, thread: Pid, signal: Signal) -> Disposition {
        let status = std::fs::read(format!("/proc/{}/task/{thread}/status", self.pid)).expect(STOPPED);
        let status = String::from_utf8_lossy(&status);
        let is_in = |set: &str| {
            let digits = status.lines().find_map(|line| line.strip_prefix(set));
            let mask = digits.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok());
            mask.expect("Linux lists the set") >> (signal as i32 - 1) & 1 == 1
        };
        Disposition {
            is_blocked: is_in("SigBlk:"),
            is_ignored: is_in("SigIgn:"),
            is_caught: is_in("SigCgt:"),
        }
    }

    /// Performs a call of `mmap` on a file that the simulator has open. The process has the file open only meanwhile.
    pub(crate) fn map(&self, call: &Call, file: &File, is_shared: bool) -> Result<u64, Errno> {
        let path = format!("/proc/{}/fd/{}\0", std::process::id(), file.as_raw_fd());
        let path_address = self.vdso + vdso::SCRATCH;
        self.memory.write_all_at(path.as_bytes(), path_address).expect(STOPPED);
        let [address, len, protection, mut flags, _, offset] = call.args();
        let mut access = libc::O_RDWR;
        if !is_shared {
            access = libc::O_RDONLY;
            flags = flags & !(libc::MAP_TYPE as u64) | libc::MAP_PRIVATE as u64;
        }
        let descriptor = call.substitute(libc::SYS_open, [path_address, access as u64, 0, 0, 0, 0])?;
        let result = call.substitute(libc::SYS_mmap, [address, len, protection, flags, descriptor, offset]);
        call.substitute(libc::SYS_close, [descriptor, 0, 0, 0, 0, 0])?;
        result
    }

    pub(crate) fn set_clocks(&mut self, monotonic: u64, wall_offset: u64) {
        let clocks = [(vdso::MONOTONIC, monotonic), (vdso::WALL_OFFSET, wall_offset)];
        for ((offset, value), known) in clocks.into_iter().zip(&mut self.clocks) {
            if std::mem::replace(known, value) != value {
                self.memory.write_all_at(&value.to_le_bytes(), self.vdso + offset).expect(STOPPED);
            }
        }
    }

    /// Runs a thread until it stops again. The host performs the thread's call, unless that call was finished.
    pub(crate) fn resume(&mut self, thread: Pid) -> Stop {
        let mut delivered = None;
        let mut busy_seconds = 0;
        loop {
            ptrace::cont(thread, delivered.take()).expect(STOPPED);
            match wait(thread) {
                WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_SECCOMP) => {
                    let registers = ptrace::getregs(thread).expect(STOPPED);
                    return Stop::Call(Box::new(Call {
                        thread,
                        registers,
                        is_substituted: Cell::new(false),
                    }));
                }
                WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_CLONE) => {
                    let child = Pid::from_raw(ptrace::getevent(thread).expect(STOPPED) as i32);
                    wait(child);
                    self.threads.push(child);
                    return Stop::Cloned(child);
                }
                WaitStatus::Exited(..) => {
                    self.threads.retain(|other| *other != thread);
                    return Stop::Exited;
                }
                WaitStatus::Stopped(_, Signal::SIGSEGV) if self.emulate_time_stamp(thread) => {}
                WaitStatus::Stopped(_, signal) => {
                    let origin = ptrace::getsiginfo(thread).expect(STOPPED).si_code;
                    match signal {
                        Signal::SIGXCPU if origin == libc::SI_KERNEL => busy_seconds += 1,
                        // A signal from another process of the host is no part of the simulation.
                        _ if origin == libc::SI_USER => {}
                        Signal::SIGSYS if origin != libc::SI_TKILL => {
                            return Stop::Failed(Exit::Unsupported("a 32-bit system call".to_owned()));
                        }
                        // The program has begun to ignore the signal while it was pending.
                        _ if origin == libc::SI_TKILL && self.disposition(thread, signal).is_ignored => {}
                        _ if !self.disposition(thread, signal).is_caught => {
                            return Stop::Failed(Exit::by_signal(signal));
                        }
                        _ if origin == libc::SI_TKILL => delivered = Some(signal),
                        _ => {
                            self.handled_fault = Some(signal);
                            delivered = Some(signal);
                        }
                    }
                    if busy_seconds > BUSY_SECONDS_MAX {
                        return Stop::Failed(Exit::by_signal(Signal::SIGXCPU));
                    }
                }
                status => panic!("{STOPPED}: {status:?}"),
            }
        }
    }

    /// Performs RDTSC or RDTSCP, which the launcher has forbidden. Returns false for another instruction.
    fn emulate_time_stamp(&mut self, thread: Pid) -> bool {
        let mut registers = ptrace::getregs(thread).expect(STOPPED);
        match Memory(self.pid).read(registers.rip, 3).as_deref() {
            Ok([0x0f, 0x31, _]) => registers.rip += 2,
            Ok([0x0f, 0x01, 0xf9]) => (registers.rip, registers.rcx) = (registers.rip + 3, 0),
            _ => return false,
        }
        self.cycles += 1 + self.rng.below(100_000);
        (registers.rax, registers.rdx) = (self.cycles & 0xffff_ffff, self.cycles >> 32);
        ptrace::setregs(thread, registers).is_ok()
    }
}

impl Drop for Tracee {
    fn drop(&mut self) {
        end(self.pid, &self.threads);
    }
}

fn end(process: Pid, threads: &[Pid]) {
    let _ = kill(process, Signal::SIGKILL);
    // The main thread's end is reported only after that of all others.
    for thread in threads.iter().rev() {
        let _ = waitpid(*thread, Some(WaitPidFlag::__WALL));
    }
}

fn wait(thread: Pid) -> WaitStatus {
    waitpid(thread, Some(WaitPidFlag::__WALL)).expect("the thread is traced")
}

impl Call {
    pub(crate) fn number(&self) -> i64 {
        self.registers.orig_rax as i64
    }

    pub(crate) fn args(&self) -> [u64; 6] {
        let Registers { rdi, rsi, rdx, r10, r8, r9, .. } = self.registers;
        [rdi, rsi, rdx, r10, r8, r9]
    }

    pub(crate) fn memory(&self) -> Memory {
        Memory(self.thread)
    }

    /// Sets the result, and keeps the call from the host.
    pub(crate) fn finish(&self, rax: u64) {
        ptrace::setregs(self.thread, Registers { orig_rax: u64::MAX, rax, ..self.registers }).expect(STOPPED);
    }

    /// Makes the thread repeat the call, and keeps this attempt from the host.
    pub(crate) fn restart(&self) {
        let rip = self.registers.rip - SYSCALL_BYTES;
        let registers = Registers { orig_rax: u64::MAX, rax: self.registers.orig_rax, rip, ..self.registers };
        ptrace::setregs(self.thread, registers).expect(STOPPED);
    }

    /// Lets the host perform another call in the thread. This call must still be finished or restarted.
    pub(crate) fn substitute(
        &self,
        number: i64,
        [rdi, rsi, rdx, r10, r8, r9]: [u64; 6],
    ) -> Result<u64, Errno> {
        if self.is_substituted.replace(true) {
            // Only a thread that is entering a call can perform one. SIGXCPU may stop it on the way there.
            self.restart();
            ptrace::cont(self.thread, None).expect(STOPPED);
            while let WaitStatus::Stopped(..) = wait(self.thread) {
                ptrace::cont(self.thread, None).expect(STOPPED);
            }
        }
        let registers = Registers { orig_rax: number as u64, rdi, rsi, rdx, r10, r8, r9, ..self.registers };
        ptrace::setregs(self.thread, registers).expect(STOPPED);
        ptrace::syscall(self.thread, None).expect(STOPPED);
        wait(self.thread);
        match ptrace::getregs(self.thread).expect(STOPPED).rax as i64 {
            error @ -4095..0 => Err(Errno::from_raw(-error as i32)),
            value => Ok(value as u64),
        }
    }

    /// Makes the thread run its handler of a signal when it continues. This call must still be finished or restarted.
    pub(crate) fn raise(&self, signal: Signal) {
        let args = [self.thread.as_raw() as u64, signal as u64, 0, 0, 0, 0];
        self.substitute(libc::SYS_tkill, args).expect("a thread may signal itself");
    }
}
