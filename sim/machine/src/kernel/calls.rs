//! The table of system calls. A call that is missing here ends the run, so that no error passes for a fault.

#![allow(non_upper_case_globals, reason = "libc names the numbers of the calls")]

use std::collections::BTreeSet;

use cairn_sim::time::{MS, SECOND};
use nix::errno::Errno;
use nix::libc::*;

use super::{Caller, Kernel, Kind, Outcome, Return, Wait};
use crate::program::Exit;
use crate::tracee::Call;

const CWD: u64 = AT_FDCWD as u64;
const PR_GET_AUXV: u64 = 0x4155_5856;
const OPEN_FILES_MAX: u64 = 65_536;
const STACK_BYTES: u64 = 8 << 20;

impl Kernel {
    pub(super) fn dispatch(&mut self, caller: Caller, call: &Call) -> Return {
        let ([a, b, c, d, e, f], memory) = (call.args(), caller.memory);
        let millis = |value: u64| u64::try_from(value as i32).ok().map(|millis| millis * MS);
        match call.number() {
            // Threads and processes.
            SYS_futex => self.futex(caller, a, b as i32, c as i32, d),
            SYS_clone if a as i32 & CLONE_THREAD != 0 => Err(Outcome::Host),
            SYS_exit => Err(Outcome::Host),
            SYS_exit_group => self.exit(caller, Exit::Code(a as i32)),
            SYS_execve => self.execve(caller, b, c),
            SYS_getpid => Ok(caller.process),
            SYS_gettid => Ok(caller.thread),
            SYS_getppid => Ok(1),
            SYS_rt_sigaction => {
                if a as i32 == SIGTERM && b != 0 {
                    self.process(caller.process).handles_sigterm = memory.words(b)? != [SIG_DFL as u64];
                }
                Err(Outcome::Host)
            }
            // A program signals only itself, and only in order to end.
            number @ (SYS_kill | SYS_tgkill) => match (if number == SYS_kill { b } else { c }) as i32 {
                SIGTERM => self.exit(caller, Exit::Terminated),
                signal => self.exit(caller, Exit::Crashed(signal)),
            },
            SYS_prctl if a == PR_GET_AUXV => Err(Outcome::Host),
            SYS_sched_getaffinity => {
                caller.copy_out(c, &((1_u64 << self.conditions.cores) - 1).to_le_bytes())
            }
            SYS_prlimit64 if d != 0 => {
                caller.fill(d, &[if b == u64::from(RLIMIT_NOFILE) { OPEN_FILES_MAX } else { STACK_BYTES }; 2])
            }
            SYS_getrlimit => caller.fill(b, &[OPEN_FILES_MAX; 2]),
            SYS_uname => {
                let fields =
                    ["Linux", "machine", "6.1.0", "", "x86_64", ""].map(|text| format!("{text:\0<65}"));
                caller.copy_out(a, fields.concat().as_bytes()).map(|_| 0)
            }

            // Time and randomness.
            SYS_nanosleep => self.block(caller, Wait::Nothing, self.timeout(caller, a, None)?),
            SYS_clock_nanosleep => {
                let clock = (b as i32 == TIMER_ABSTIME).then_some(a as i32);
                self.block(caller, Wait::Nothing, self.timeout(caller, c, clock)?)
            }
            SYS_clock_gettime => {
                caller.fill(b, &[self.clock(a as i32) / SECOND, self.clock(a as i32) % SECOND])
            }
            SYS_time => {
                let seconds = self.clock(CLOCK_REALTIME) / SECOND;
                if a == 0 { Ok(seconds) } else { caller.fill(a, &[seconds]).map(|_| seconds) }
            }
            SYS_getrandom => caller.copy_out(a, &self.random_bytes(b)),

            // Descriptors.
            SYS_read => caller.copy_out(b, &self.read(caller, a, c, 0)?),
            SYS_recvfrom => caller.copy_out(b, &self.read(caller, a, c, d as i32)?),
            SYS_write | SYS_sendto => self.write(caller, a, memory.read(b, c)?),
            SYS_writev => self.write(caller, a, memory.gather(b, c)?),
            SYS_sendmsg => {
                let [_, _, parts, count] = memory.words(b)?;
                self.write(caller, a, memory.gather(parts, count)?)
            }
            SYS_close => self.close(caller, a),
            SYS_fcntl => self.fcntl(caller, a, b as i32, c),
            SYS_ioctl if b == FIONBIO => {
                self.fcntl(caller, a, F_SETFL, if memory.int(c)? == 0 { 0 } else { O_NONBLOCK as u64 })
            }
            SYS_ioctl => Err(Errno::ENOTTY.into()),
            SYS_pipe2 => self.pipe(caller, b as i32, a),
            SYS_socketpair => self.pipe(caller, b as i32, d),
            SYS_eventfd2 => Ok(self.open_object(caller, Kind::Counter(a), b as i32)),
            SYS_epoll_create1 => Ok(self.open_object(caller, Kind::Epoll(BTreeSet::new()), 0)),
            SYS_epoll_ctl => self.epoll_ctl(caller, a, b as i32, c, d),
            SYS_epoll_wait | SYS_epoll_pwait => self.epoll_wait(caller, a, b, c as u32, millis(d)),
            SYS_poll => self.poll(caller, a, b, millis(c)),
            SYS_ppoll => self.poll(caller, a, b, self.timeout(caller, c, None)?),

            // Sockets.
            SYS_socket
                if a as i32 == AF_INET && b as i32 & 0xf == SOCK_STREAM && c as i32 != IPPROTO_MPTCP =>
            {
                Ok(self.open_object(caller, Kind::Socket(Box::default()), b as i32 & O_NONBLOCK | O_RDWR))
            }
            SYS_socket => Err(Errno::EAFNOSUPPORT.into()),
            SYS_bind => self.bind(caller, a, b),
            SYS_listen => self.listen(caller, a),
            SYS_accept4 => self.accept(caller, a, (b, c), d as i32),
            SYS_connect => self.connect(caller, a, b),
            SYS_shutdown => self.shutdown(caller, a),
            SYS_getsockname => self.socket_name(caller, a, (b, c), false),
            SYS_getpeername => self.socket_name(caller, a, (b, c), true),
            SYS_setsockopt => self.set_option(caller, a, (b as i32, c as i32), d),
            SYS_getsockopt if (b as i32, c as i32) == (SOL_SOCKET, SO_ERROR) => {
                self.socket_error(caller, a, d)
            }
            SYS_getsockopt => Err(Errno::ENOPROTOOPT.into()),

            // Files.
            SYS_open => self.open(caller, (CWD, a), b as i32, c),
            SYS_openat => self.open(caller, (a, b), c as i32, d),
            SYS_pread64 => caller.copy_out(b, &self.read_at(caller, a, d, c)?),
            SYS_pwrite64 => self.write_at(caller, a, d, &memory.read(b, c)?),
            SYS_mmap if f == 0 => self.map(caller, call, e, b),
            SYS_lseek => self.seek(caller, a, b as i64, c as i32),
            SYS_fsync | SYS_fdatasync => self.sync(caller, a),
            SYS_ftruncate => self.truncate(caller, a, b),
            SYS_fallocate => self.allocate(caller, a, b as i32, c..c + d),
            SYS_flock => self.lock(caller, a, 0, b as i32 & !LOCK_NB),
            SYS_getdents64 => caller.copy_out(b, &self.list(caller, a)?),
            SYS_fstat => caller.fill(b, &self.stat(caller, (a, 0))?),
            SYS_stat | SYS_lstat => caller.fill(b, &self.stat(caller, (CWD, a))?),
            SYS_newfstatat if b == 0 => Err(Errno::EFAULT.into()),
            SYS_newfstatat => caller.fill(c, &self.stat(caller, (a, b))?),
            SYS_statfs => self.find(caller, (CWD, a)).and_then(|_| caller.fill(b, &self.statfs())),
            SYS_fstatfs => caller.fill(b, &self.statfs()),
            SYS_access | SYS_chown | SYS_lchown => self.find(caller, (CWD, a)).and(Ok(0)),
            SYS_faccessat | SYS_faccessat2 => self.find(caller, (a, b)).and(Ok(0)),
            SYS_readlink => self.find(caller, (CWD, a)).and(Err(Errno::EINVAL.into())),
            SYS_readlinkat => self.find(caller, (a, b)).and(Err(Errno::EINVAL.into())),
            SYS_chmod => self.set_mode(caller, (CWD, a), b),
            SYS_fchmod => self.set_mode(caller, (a, 0), b),
            SYS_mkdir => self.make_directory(caller, (CWD, a), b),
            SYS_mkdirat => self.make_directory(caller, (a, b), c),
            SYS_unlink => self.unlink(caller, (CWD, a), false),
            SYS_rmdir => self.unlink(caller, (CWD, a), true),
            SYS_unlinkat => self.unlink(caller, (a, b), c as i32 == AT_REMOVEDIR),
            SYS_linkat => self.link(caller, (a, b), (c, d)),
            SYS_rename => self.rename(caller, (CWD, a), (CWD, b), 0),
            SYS_renameat => self.rename(caller, (a, b), (c, d), 0),
            SYS_renameat2 => self.rename(caller, (a, b), (c, d), e as u32),
            SYS_getcwd => caller.copy_out(a, b"/\0"),

            // The user is root, and hints have no effect.
            SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid | SYS_fchown | SYS_prctl | SYS_prlimit64
            | SYS_setrlimit | SYS_setpriority | SYS_fadvise64 | SYS_sched_yield => Ok(0),
            // Libraries fall back from these calls to older ones. No program can start another.
            SYS_clone | SYS_clone3 | SYS_rseq | SYS_statx | SYS_copy_file_range | SYS_sendfile
            | SYS_splice | SYS_pidfd_open => Err(Errno::ENOSYS.into()),
            number => panic!("system call {number} is not simulated; its arguments are {:x?}", call.args()),
        }
    }
}
