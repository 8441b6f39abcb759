//! The table of system calls. A call that is missing here ends its process, so that no error passes for a fault.
//! On a machine that lists its refusals, such a call fails with ENOSYS instead.

#![allow(non_upper_case_globals, reason = "libc names the numbers of the calls")]

use std::collections::BTreeSet;

use cairn_sim::time::{MS, SECOND};
use nix::errno::Errno;
use nix::libc::*;

use super::paths::at_or_descriptor;
use super::{Caller, Kernel, Kind, Outcome, Return, Wait, system, threads};
use crate::names;
use crate::tracee::Call;

const CWD: u64 = AT_FDCWD as u64;
const PR_GET_AUXV: u64 = 0x4155_5856;
const MICROSECOND: u64 = 1000;
const CLOCK_TICK: u64 = 10 * MS;
/// The raw call returns 20 minus the nice value.
const DEFAULT_PRIORITY: u64 = 20;
const UMASK: u64 = 0o022;

impl Kernel {
    pub(super) fn dispatch(&mut self, caller: Caller, call: &Call) -> Return {
        if let Some(result) = self.serve_host_file(caller, call) {
            return result;
        }
        if let Some(result) = self.serve_other_socket(caller, call) {
            return result;
        }
        let [a, b, c, d, e, f] = call.args();
        let memory = caller.memory;
        let millis = |value: u64| u64::try_from(value as i32).ok().map(|millis| millis * MS);
        match call.number() {
            // Threads and processes.
            SYS_futex => self.futex(caller, a, b as i32, c as i32, d),
            SYS_clone => threads::clone(a as i32),
            SYS_fork | SYS_vfork => threads::clone(SIGCHLD),
            SYS_wait4 | SYS_waitid => Err(Errno::ECHILD.into()),
            SYS_exit => self.exit_thread(caller, a as i32),
            SYS_exit_group => self.exit_group(caller, a as i32),
            SYS_execve => self.execve(caller, a, b, c),
            SYS_getpid | SYS_getpgrp | SYS_getpgid | SYS_getsid | SYS_setsid => Ok(caller.process),
            SYS_gettid => Ok(caller.thread),
            SYS_getppid => Ok(1),
            SYS_prctl if a == PR_GET_AUXV => Err(Outcome::Host),
            SYS_prctl if a == PR_SET_NAME as u64 => {
                self.thread(caller.thread).name = memory.string(b).unwrap_or_default();
                Ok(0)
            }

            // Signals.
            SYS_rt_sigaction => self.set_action(caller, a as i32, b),
            SYS_kill => self.kill(caller, a, None, b as i32),
            SYS_tkill => self.kill(caller, caller.process, Some(a), b as i32),
            SYS_tgkill => self.kill(caller, a, Some(b), c as i32),
            SYS_pause => self.block(caller, Wait::Nothing, None),

            // The machine.
            SYS_sched_getaffinity => {
                caller.copy_out(c, &((1_u64 << self.conditions.cores) - 1).to_le_bytes())
            }
            SYS_prlimit64 if d != 0 => system::limit(caller, b, d),
            SYS_getrlimit => system::limit(caller, a, b),
            SYS_uname => system::uname(caller, &self.name, a),
            SYS_sysinfo => self.sysinfo(caller, a),
            // Computation takes no simulated time.
            SYS_getrusage => caller.fill(b, &[0; 18]),
            SYS_times => {
                let ticks = self.clock(CLOCK_MONOTONIC) / CLOCK_TICK;
                if a == 0 { Ok(ticks) } else { caller.fill(a, &[0; 4]).and(Ok(ticks)) }
            }
            // All threads have the default priority, and run on processor 0.
            SYS_sched_getparam => caller.copy_out(b, &[0; 4]).and(Ok(0)),
            SYS_getpriority => Ok(DEFAULT_PRIORITY),
            SYS_getcpu => caller.clear_ints(&[a, b]),
            SYS_getresuid | SYS_getresgid => caller.clear_ints(&[a, b, c]),
            // The process has no capabilities.
            SYS_capget if b != 0 => caller.fill(b, &[0; 3]),
            SYS_getrandom => caller.copy_out(a, &self.random_bytes(b)),

            // Time.
            SYS_nanosleep => self.block(caller, Wait::Nothing, self.timeout(caller, a, None)?),
            SYS_clock_nanosleep => {
                let clock = (b as i32 == TIMER_ABSTIME).then_some(a as i32);
                self.block(caller, Wait::Nothing, self.timeout(caller, c, clock)?)
            }
            SYS_clock_gettime => caller.fill_time(b, self.clock(a as i32), 1),
            SYS_clock_getres if b != 0 => caller.fill_time(b, 1, 1),
            SYS_gettimeofday if a != 0 => caller.fill_time(a, self.clock(CLOCK_REALTIME), MICROSECOND),
            SYS_clock_getres | SYS_gettimeofday => Ok(0),
            SYS_time => {
                let seconds = self.clock(CLOCK_REALTIME) / SECOND;
                if a == 0 { Ok(seconds) } else { caller.fill(a, &[seconds]).map(|_| seconds) }
            }
            SYS_alarm => self.alarm(caller, a as u32),
            SYS_setitimer if a as i32 == ITIMER_REAL => self.swap_alarm(caller, b, c),
            SYS_getitimer if a as i32 == ITIMER_REAL => self.swap_alarm(caller, 0, b),
            SYS_timerfd_create => self.open_timer(caller, a as i32, b as i32),
            SYS_timerfd_settime => self.swap_timer(caller, a, b as i32, c, d),
            SYS_timerfd_gettime => self.swap_timer(caller, a, 0, 0, b),

            // Descriptors.
            SYS_read => caller.copy_out(b, &self.read(caller, a, c, 0)?),
            SYS_readv => self.read_parts(caller, a, b, c, 0),
            SYS_write => self.write(caller, a, memory.read(b, c)?, 0),
            SYS_writev => self.write(caller, a, memory.gather(b, c)?, 0),
            SYS_close => self.close(caller, a),
            SYS_dup => self.duplicate(caller, a, 0, 0),
            SYS_dup2 => self.duplicate_onto(caller, a, b, 0),
            SYS_dup3 => self.duplicate_onto(caller, a, b, c as i32),
            SYS_fcntl => self.fcntl(caller, a, b as i32, c),
            SYS_ioctl => self.ioctl(caller, a, b, c),
            SYS_pipe => self.pipe(caller, [O_RDONLY, O_WRONLY], 0, a),
            SYS_pipe2 => self.pipe(caller, [O_RDONLY, O_WRONLY], b as i32, a),
            SYS_socketpair => self.pipe(caller, [O_RDWR; 2], b as i32, d),
            SYS_eventfd => self.event_counter(caller, a as u32, 0),
            SYS_eventfd2 => self.event_counter(caller, a as u32, b as i32),

            // Readiness.
            SYS_epoll_create => Ok(self.open_object(caller, Kind::Epoll(BTreeSet::new()), O_RDWR)),
            SYS_epoll_create1 => {
                Ok(self.open_object(caller, Kind::Epoll(BTreeSet::new()), a as i32 | O_RDWR))
            }
            SYS_epoll_ctl => self.epoll_ctl(caller, a, b as i32, c, d),
            SYS_epoll_wait | SYS_epoll_pwait => self.epoll_wait(caller, a, b, c as u32, millis(d)),
            SYS_poll => self.poll(caller, a, b, millis(c)),
            SYS_ppoll => self.poll(caller, a, b, self.timeout(caller, c, None)?),
            SYS_select if e != 0 => {
                let [seconds, micros] = memory.words(e)?;
                let timeout = threads::duration(seconds, micros.saturating_mul(MICROSECOND))?;
                self.select(caller, a, [b, c, d], Some(timeout))
            }
            SYS_select | SYS_pselect6 => self.select(caller, a, [b, c, d], self.timeout(caller, e, None)?),

            // Sockets.
            SYS_socket => self.open_socket(caller, a as i32, b as i32, c as i32),
            SYS_bind => self.bind(caller, a, b),
            SYS_listen => self.listen(caller, a),
            SYS_accept => self.accept(caller, a, (b, c), 0),
            SYS_accept4 => self.accept(caller, a, (b, c), d as i32),
            SYS_connect => self.connect(caller, a, b),
            SYS_shutdown => self.shutdown(caller, a, b as i32),
            SYS_getsockname => self.socket_name(caller, a, (b, c), false),
            SYS_getpeername => self.socket_name(caller, a, (b, c), true),
            SYS_setsockopt => {
                self.set_option(caller, a, (b as i32, c as i32), memory.read(d, e as u32 as u64)?)
            }
            SYS_getsockopt => self.option(caller, a, (b as i32, c as i32), (d, e)),
            SYS_recvfrom => {
                let bytes = self.read(caller, self.any_socket(caller, a)?, c, d as i32)?;
                // A stream has no sender's address.
                if e != 0 {
                    caller.copy_out(f, &[0; 4])?;
                }
                caller.copy_out(b, &bytes)
            }
            SYS_recvmsg => {
                let [name, _, parts, count, control] = memory.words(b)?;
                let len = self.read_parts(caller, self.any_socket(caller, a)?, parts, count, c as i32)?;
                caller.fill(b, &[name, 0, parts, count, control, 0, 0]).and(Ok(len))
            }
            SYS_sendto => self.write(caller, self.any_socket(caller, a)?, memory.read(b, c)?, d as i32),
            SYS_sendmsg => {
                let [_, _, parts, count] = memory.words(b)?;
                self.write(caller, self.any_socket(caller, a)?, memory.gather(parts, count)?, c as i32)
            }

            // The contents of files.
            SYS_open => self.open(caller, (CWD, a), b as i32, c),
            SYS_openat => self.open(caller, (a, b), c as i32, d),
            SYS_creat => self.open(caller, (CWD, a), O_CREAT | O_WRONLY | O_TRUNC, b),
            SYS_pread64 => caller.copy_out(b, &self.read_at(caller, a, d, c)?),
            SYS_preadv2 if f as i32 == RWF_NOWAIT => self.read_cached(caller, a, (b, c), d),
            SYS_pwrite64 => self.write_at(caller, a, d, &memory.read(b, c)?),
            SYS_mmap => self.map(caller, call),
            SYS_lseek => self.seek(caller, a, b as i64, c as i32),
            SYS_fsync | SYS_fdatasync => self.sync(caller, a),
            SYS_truncate => self.truncate_path(caller, (CWD, a), b),
            SYS_ftruncate => self.truncate(caller, a, b),
            SYS_fallocate => self.allocate(caller, a, b as i32, c..c.saturating_add(d)),
            SYS_flock => self.lock(caller, a, 0, b as i32),

            // The attributes of files. They have no owners and no times.
            SYS_fstat => caller.fill(b, &self.stat(caller, (a, 0), true)?),
            SYS_stat => caller.fill(b, &self.stat(caller, (CWD, a), true)?),
            SYS_lstat => caller.fill(b, &self.stat(caller, (CWD, a), false)?),
            SYS_newfstatat if b == 0 => Err(Errno::EFAULT.into()),
            SYS_newfstatat => {
                let follows = d as i32 & AT_SYMLINK_NOFOLLOW == 0;
                caller.fill(c, &self.stat(caller, at_or_descriptor(caller, (a, b), d), follows)?)
            }
            SYS_statfs => self.access(caller, (CWD, a), F_OK).and_then(|_| caller.fill(b, &self.statfs())),
            SYS_fstatfs => caller.fill(b, &self.statfs()),
            SYS_access => self.access(caller, (CWD, a), b as i32),
            SYS_faccessat | SYS_faccessat2 => self.access(caller, (a, b), c as i32),
            SYS_chown | SYS_lchown => self.access(caller, (CWD, a), W_OK),
            SYS_fchownat | SYS_utimensat => self.access(caller, (a, b), W_OK),
            SYS_chmod => self.set_mode(caller, (CWD, a), b),
            SYS_fchmod => self.set_mode(caller, (a, 0), b),
            SYS_fchmodat => self.set_mode(caller, (a, b), c),
            SYS_umask => Ok(UMASK),

            // Names.
            SYS_getdents64 => caller.copy_out(b, &self.list(caller, a, c as u32 as usize)?),
            SYS_readlink => self.read_link(caller, (CWD, a), b, c),
            SYS_readlinkat => self.read_link(caller, (a, b), c, d),
            SYS_mkdir => self.make_directory(caller, (CWD, a), b),
            SYS_mkdirat => self.make_directory(caller, (a, b), c),
            SYS_unlink => self.unlink(caller, (CWD, a), false),
            SYS_rmdir => self.unlink(caller, (CWD, a), true),
            SYS_unlinkat => self.unlink(caller, (a, b), c as i32 == AT_REMOVEDIR),
            SYS_link => self.link(caller, (CWD, a), (CWD, b)),
            SYS_linkat => self.link(caller, (a, b), (c, d)),
            SYS_rename => self.rename(caller, (CWD, a), (CWD, b), 0),
            SYS_renameat => self.rename(caller, (a, b), (c, d), 0),
            SYS_renameat2 => self.rename(caller, (a, b), (c, d), e as u32),
            SYS_getcwd => self.working_directory(caller, a, b),
            SYS_chdir => self.change_directory(caller, (CWD, a)),
            SYS_fchdir => self.change_directory(caller, (a, 0)),

            // The user is root, and hints have no effect.
            SYS_getuid
            | SYS_geteuid
            | SYS_getgid
            | SYS_getegid
            | SYS_getgroups
            | SYS_fchown
            | SYS_prctl
            | SYS_prlimit64
            | SYS_setrlimit
            | SYS_setpriority
            | SYS_setpgid
            | SYS_sched_getscheduler
            | SYS_sched_setscheduler
            | SYS_sched_setparam
            | SYS_sched_get_priority_min
            | SYS_sched_get_priority_max
            | SYS_fadvise64
            | SYS_sched_yield
            | SYS_sched_setaffinity
            | SYS_mlock
            | SYS_munlock
            | SYS_mlockall
            | SYS_munlockall => Ok(0),
            // The launcher's filter sends only dangerous or recent advice here.
            SYS_madvise => Err(Errno::EINVAL.into()),
            SYS_getxattr | SYS_lgetxattr | SYS_fgetxattr | SYS_listxattr | SYS_llistxattr
            | SYS_flistxattr => Err(Errno::EOPNOTSUPP.into()),
            // Node copies a file by itself only after this error.
            SYS_sendfile if self.refusals.is_some() => Err(Errno::EINVAL.into()),
            // Libraries fall back from these calls to older ones.
            SYS_clone3 | SYS_rseq | SYS_statx | SYS_copy_file_range | SYS_sendfile | SYS_splice
            | SYS_pidfd_open | SYS_close_range | SYS_openat2 | SYS_epoll_pwait2 | SYS_membarrier
            | SYS_io_uring_setup | SYS_pkey_alloc => Err(Errno::ENOSYS.into()),
            number => Err(self.refuse(format!("the system call {}", names::of_call(number)), Errno::ENOSYS)),
        }
    }
}
