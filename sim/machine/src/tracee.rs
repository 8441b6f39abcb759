//! Controls a process of the host through ptrace. The seccomp filter of `cairn-guest launch` stops it at each system call.
//!
//! **Invariant:** all threads are stopped between two calls of this module.

use std::fs::File;
use std::io::{IoSlice, IoSliceMut};
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Stdio};

use cairn_core::rng::Rng;
use nix::errno::Errno;
use nix::libc::{self, user_regs_struct as Registers};
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::program::Program;
use crate::vdso;

const STOPPED: &str = "only the simulator resumes or kills a traced thread";
const PAGE: u64 = 4096;

/// Variables that keep libraries from bypassing the system calls, or from making needless ones.
const ENVIRONMENT: [(&str, &str); 4] = [
    // Hides the instruction RDRAND from AWS-LC.
    ("OPENSSL_ia32cap", "~0x4000000000000000:~0"),
    ("_RJEM_MALLOC_CONF", "background_thread:false,dirty_decay_ms:-1"),
    // With more, a thread of Go may spin without a call until another thread has run.
    ("GOMAXPROCS", "1"),
    ("GODEBUG", "asyncpreemptoff=1"),
];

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
}

/// Why a thread has stopped.
pub(crate) enum Stop {
    Call(Box<Call>),
    Cloned(Pid),
    Exited,
    Crashed(Signal),
}

/// A system call at which a thread has stopped.
#[derive(Debug)]
pub(crate) struct Call {
    thread: Pid,
    registers: Registers,
}

impl Tracee {
    /// Starts a program, and stops it before its first instruction.
    pub(crate) fn launch(program: &Program, mut rng: Rng) -> Self {
        let mut command = Command::new(&program.launcher);
        command.arg("launch").arg(&program.path).args(&program.args);
        command.env_clear().envs(ENVIRONMENT).envs(program.env.iter().cloned());
        let id = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().map(|child| child.id());
        let pid = Pid::from_raw(
            id.unwrap_or_else(|error| panic!("{}: {error}", program.launcher.display())) as i32
        );
        let options =
            Options::PTRACE_O_TRACESECCOMP | Options::PTRACE_O_TRACECLONE | Options::PTRACE_O_TRACEEXEC;
        while !matches!(wait(pid), WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_EXEC)) {
            let resumed = ptrace::setoptions(pid, options | Options::PTRACE_O_EXITKILL)
                .and_then(|()| ptrace::cont(pid, None));
            assert!(resumed.is_ok(), "cannot start {} under ptrace", program.path.display());
        }
        let memory = File::options().write(true).open(format!("/proc/{pid}/mem")).expect("/proc is mounted");
        let vector = std::fs::read(format!("/proc/{pid}/auxv")).expect("/proc is mounted");
        let find = |kind: u64| {
            let mut entries = vector.as_chunks::<8>().0.chunks(2);
            u64::from_le_bytes(
                entries.find(|entry| entry[0] == kind.to_le_bytes()).expect("Linux provides it")[1],
            )
        };
        let vdso = find(libc::AT_SYSINFO_EHDR);
        // No program here reads this copy of its path.
        memory.write_all_at(&vdso::image(find(libc::AT_EXECFN)), vdso).expect("a tracer may change the vDSO");
        Memory(pid).write_words(find(libc::AT_RANDOM), &[rng.next_u64(), rng.next_u64()]).expect(STOPPED);
        Self { pid, threads: vec![pid], memory, vdso, clocks: [0; 2], cycles: 0, rng }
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
        let mut signal = None;
        loop {
            ptrace::cont(thread, signal.take()).expect(STOPPED);
            match wait(thread) {
                WaitStatus::PtraceEvent(_, _, libc::PTRACE_EVENT_SECCOMP) => {
                    return Stop::Call(Box::new(Call {
                        thread,
                        registers: ptrace::getregs(thread).expect(STOPPED),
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
                WaitStatus::Stopped(_, Signal::SIGTERM) => signal = Some(Signal::SIGTERM),
                // The terminal sends these signals to the whole process group.
                WaitStatus::Stopped(
                    _,
                    Signal::SIGWINCH | Signal::SIGTSTP | Signal::SIGSTOP | Signal::SIGCONT,
                ) => {}
                WaitStatus::Stopped(_, Signal::SIGSEGV) if self.emulate_time_stamp(thread) => {}
                WaitStatus::Stopped(_, signal) => return Stop::Crashed(signal),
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
        let _ = kill(self.pid, Signal::SIGKILL);
        // The main thread's end is reported only after that of all others.
        for thread in self.threads.iter().rev() {
            let _ = waitpid(*thread, Some(WaitPidFlag::__WALL));
        }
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

    /// Lets the host perform another call in the thread. This call must still be finished.
    pub(crate) fn substitute(&self, number: i64, [rdi, rsi, rdx, r10, r8, r9]: [u64; 6]) {
        let registers = Registers { orig_rax: number as u64, rdi, rsi, rdx, r10, r8, r9, ..self.registers };
        ptrace::setregs(self.thread, registers)
            .and_then(|()| ptrace::syscall(self.thread, None))
            .expect(STOPPED);
        wait(self.thread);
    }

    /// Makes the thread run its handler of SIGTERM, and then repeat the call.
    pub(crate) fn interrupt(mut self) {
        self.substitute(libc::SYS_tkill, [self.thread.as_raw() as u64, libc::SIGTERM as u64, 0, 0, 0, 0]);
        self.registers.rip -= 2;
        self.finish(self.registers.orig_rax);
    }
}

/// The address space of a thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory(Pid);

impl Memory {
    pub(crate) fn read(self, address: u64, len: u64) -> Result<Vec<u8>, Errno> {
        self.read_parts(&[RemoteIoVec { base: address as usize, len: len as usize }])
    }

    /// Reads the bytes of an array of `iovec`s.
    pub(crate) fn gather(self, address: u64, count: u64) -> Result<Vec<u8>, Errno> {
        let part = |words: &[[u8; 8]]| RemoteIoVec {
            base: usize::from_le_bytes(words[0]),
            len: usize::from_le_bytes(words[1]),
        };
        self.read_parts(
            &self.read(address, 16 * count)?.as_chunks().0.chunks(2).map(part).collect::<Vec<_>>(),
        )
    }

    fn read_parts(self, parts: &[RemoteIoVec]) -> Result<Vec<u8>, Errno> {
        let mut bytes = vec![0; parts.iter().map(|part| part.len).sum()];
        let len = process_vm_readv(self.0, &mut [IoSliceMut::new(&mut bytes)], parts)?;
        if len == bytes.len() { Ok(bytes) } else { Err(Errno::EFAULT) }
    }

    pub(crate) fn int(self, address: u64) -> Result<i32, Errno> {
        Ok(i32::from_le_bytes(self.read(address, 4)?.as_chunks().0[0]))
    }

    pub(crate) fn words<const N: usize>(self, address: u64) -> Result<[u64; N], Errno> {
        let bytes = self.read(address, 8 * N as u64)?;
        Ok(std::array::from_fn(|at| u64::from_le_bytes(bytes.as_chunks().0[at])))
    }

    pub(crate) fn string(self, mut address: u64) -> Result<String, Errno> {
        let mut bytes = Vec::new();
        loop {
            // The next page may not be mapped.
            let len = (PAGE - address % PAGE).min(256);
            bytes.extend(self.read(address, len)?);
            if let Some(end) = bytes.iter().position(|byte| *byte == 0) {
                return Ok(String::from_utf8_lossy(&bytes[..end]).into_owned());
            }
            address += len;
        }
    }

    /// Reads an array of strings that ends with a null pointer.
    pub(crate) fn strings(self, address: u64) -> Result<Vec<String>, Errno> {
        let pointers =
            (address..).step_by(8).map(|at| self.words(at)).take_while(|pointer| *pointer != Ok([0]));
        pointers.map(|pointer| self.string(pointer?[0])).collect()
    }

    pub(crate) fn write(self, address: u64, bytes: &[u8]) -> Result<(), Errno> {
        let remote = RemoteIoVec { base: address as usize, len: bytes.len() };
        process_vm_writev(self.0, &[IoSlice::new(bytes)], &[remote]).map(drop)
    }

    pub(crate) fn write_words(self, address: u64, words: &[u64]) -> Result<(), Errno> {
        self.write(address, &words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>())
    }
}
