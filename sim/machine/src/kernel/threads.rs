//! Starts, runs, blocks and ends threads.

use std::task::{Poll, Waker};

use cairn_sim::time::SECOND;
use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::{Caller, Kernel, Outcome, Return, Thread, UPTIME, Wait};
use crate::program::Exit;
use crate::tracee::{Call, Stop};
use crate::{names, world};

/// The limit of a timeout, which keeps the arithmetic from overflowing.
const SECONDS_MAX: u64 = 1 << 32;
/// The flags of `clone` that the threads of the C library and of Go have.
const THREAD_FLAGS: i32 = libc::CLONE_VM
    | libc::CLONE_FS
    | libc::CLONE_FILES
    | libc::CLONE_SIGHAND
    | libc::CLONE_THREAD
    | libc::CLONE_SYSVSEM
    | libc::CLONE_SETTLS
    | libc::CLONE_PARENT_SETTID
    | libc::CLONE_CHILD_CLEARTID
    | libc::CLONE_DETACHED;

/// Lets the host create a thread, but no process.
pub(super) fn clone(flags: i32) -> Return {
    if flags & libc::CLONE_THREAD == 0 {
        return Err(Outcome::Unsupported("starting a child process".to_owned()));
    }
    if flags & !THREAD_FLAGS != 0 {
        return Err(Outcome::Unsupported(format!("a thread with the flags {flags:#x}")));
    }
    Err(Outcome::Host)
}

impl Kernel {
    pub(super) fn add_thread(&mut self, process: u64, host: Pid, exit_futex: u64) {
        let (id, waker, wait) = (self.next_id(), Waker::noop().clone(), Wait::Nothing);
        let thread = Thread {
            process,
            host,
            waker,
            call: None,
            wait,
            deadline: None,
            preempted_until: 0,
            exit_futex,
            name: String::new(),
            polls: false,
        };
        self.threads.insert(id, thread);
        self.spawned.push(id);
    }

    pub(super) fn exit_thread(&mut self, caller: Caller, code: i32) -> Return {
        if self.threads.values().filter(|thread| thread.process == caller.process).count() == 1 {
            return self.exit_group(caller, code);
        }
        // Linux would report the end of this thread only after that of all others.
        if self.threads[&caller.thread].host == self.processes[&caller.process].tracee.pid {
            return Err(Outcome::Unsupported("a main thread that ends before its process".to_owned()));
        }
        Err(Outcome::Host)
    }

    /// Runs a thread until it blocks, is preempted or ends.
    pub(crate) fn run(&mut self, id: u64, waker: &Waker) -> Poll<()> {
        let mut exit_futex = 0;
        while let Some(thread) = self.threads.get_mut(&id) {
            thread.waker.clone_from(waker);
            if thread.call.is_none() && self.now < thread.preempted_until {
                return Poll::Pending;
            }
            let (process, host, blocked) = (thread.process, thread.host, thread.call.take());
            match blocked.map_or_else(|| self.resume(process, host), Stop::Call) {
                Stop::Call(call) => {
                    // Only `clone` has this argument, and its next stop is `Cloned`.
                    exit_futex = call.args()[3];
                    std::task::ready!(
                        self.serve(Caller { process, thread: id, memory: call.memory() }, call)
                    );
                }
                Stop::Cloned(child) => self.add_thread(process, child, exit_futex),
                Stop::Exited => {
                    let address = self.threads.remove(&id).map_or(0, |thread| thread.exit_futex);
                    self.wake_futex(process, address, u64::MAX);
                }
                Stop::Failed(exit) => self.end_process(process, exit),
            }
        }
        Poll::Ready(())
    }

    fn resume(&mut self, process: u64, thread: Pid) -> Stop {
        let (monotonic, wall_offset) = (UPTIME + self.now, self.conditions.wall_offset);
        let tracee = &mut self.process(process).tracee;
        tracee.set_clocks(monotonic, wall_offset);
        tracee.resume(thread)
    }

    fn serve(&mut self, caller: Caller, call: Box<Call>) -> Poll<()> {
        let result = self.await_disk(caller, &call).and_then(|()| self.dispatch(caller, &call));
        if self.conditions.prints_calls {
            let name = names::of_call(call.number());
            let args = call.args();
            println!(
                "{} {} thread {}: {name} {:x?} = {result:x?}",
                self.now,
                self.address,
                caller.thread,
                &args[..4]
            );
        }
        let result = match result {
            Ok(value) => Some(value),
            Err(Outcome::Failed(error)) => Some(failure(error)),
            Err(Outcome::Blocked(wait)) => {
                self.thread(caller.thread).wait = wait;
                None
            }
            Err(Outcome::Unsupported(what)) => {
                self.end_process(caller.process, Exit::Unsupported(what));
                return Poll::Ready(());
            }
            Err(Outcome::Host | Outcome::Gone) => return Poll::Ready(()),
        };
        let is_interruptible = result.is_some() || self.thread(caller.thread).wait != Wait::Disk;
        let signal = if is_interruptible { self.take_signal(caller) } else { None };
        if let Some(signal) = signal {
            call.raise(signal);
        }
        match (result, signal) {
            (Some(value), _) => self.finish(caller, &call, value),
            (None, Some(signal)) if self.interrupt(caller, &call, signal) => call.restart(),
            (None, Some(_)) => self.finish(caller, &call, failure(Errno::EINTR)),
            (None, None) => {
                self.thread(caller.thread).call = Some(call);
                return Poll::Pending;
            }
        }
        let thread = self.thread(caller.thread);
        thread.wait = Wait::Nothing;
        thread.deadline = None;
        Poll::Ready(())
    }

    fn finish(&mut self, caller: Caller, call: &Call, result: u64) {
        call.finish(result);
        // The address of a mapping is random on a host that does not let the launcher fix it, and the length of a listing
        // changes with each new file on the host.
        let result = if matches!(call.number(), libc::SYS_mmap | libc::SYS_getdents64) { 0 } else { result };
        world::trace_call([self.now, caller.thread, call.number() as u64, result]);
        // Simulated time passes only while all threads wait, so a thread that spins must be preempted.
        if call.number() == libc::SYS_sched_yield || self.rng.chance(1, self.conditions.preempt_one_in) {
            let duration = self.conditions.preemption.draw(&mut self.rng);
            self.thread(caller.thread).preempted_until = self.now + duration;
            world::wake_after(duration, &self.thread(caller.thread).waker);
        }
    }

    /// Blocks the call until `timeout` has passed since its first attempt, and then returns 0.
    pub(super) fn block(&mut self, caller: Caller, wait: Wait, timeout: Option<u64>) -> Return {
        let (now, thread) = (self.now, self.thread(caller.thread));
        if let (None, Some(timeout)) = (thread.deadline, timeout) {
            thread.deadline = Some(now + timeout);
            if timeout > 0 {
                world::wake_after(timeout, &thread.waker);
            }
        }
        if thread.deadline.is_some_and(|deadline| deadline <= now) {
            Ok(0)
        } else {
            Err(Outcome::Blocked(wait))
        }
    }

    /// Reads an optional `timespec`, which is a time of `clock` or else a duration, and returns the duration.
    pub(super) fn timeout(&self, caller: Caller, address: u64, clock: Option<i32>) -> Return<Option<u64>> {
        if address == 0 {
            return Ok(None);
        }
        let [seconds, nanos] = caller.memory.words(address)?;
        Ok(Some(duration(seconds, nanos)?.saturating_sub(clock.map_or(0, |id| self.clock(id)))))
    }

    pub(super) fn futex(
        &mut self,
        caller: Caller,
        address: u64,
        operation: i32,
        value: i32,
        time: u64,
    ) -> Return {
        let is_wall = operation & libc::FUTEX_CLOCK_REALTIME != 0;
        let clock = match operation & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
                return Ok(self.wake_futex(caller.process, address, value as u64));
            }
            // A waiter must expect to be woken early, so it need not move to the other futex.
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => {
                return Ok(self.wake_futex(caller.process, address, u64::MAX));
            }
            libc::FUTEX_WAIT => None,
            libc::FUTEX_WAIT_BITSET => {
                Some(if is_wall { libc::CLOCK_REALTIME } else { libc::CLOCK_MONOTONIC })
            }
            other => return Err(self.refuse(format!("the futex operation {other}"), Errno::ENOSYS)),
        };
        let timeout = match self.thread(caller.thread).wait {
            Wait::Woken => return Ok(0),
            Wait::Futex(_) => None,
            _ if caller.memory.int(address)? != value => return Err(Errno::EAGAIN.into()),
            _ => self.timeout(caller, time, clock)?,
        };
        self.block(caller, Wait::Futex(address), timeout).and(Err(Errno::ETIMEDOUT.into()))
    }

    /// Wakes up to `count` random waiters, and returns their number.
    fn wake_futex(&mut self, process: u64, address: u64, count: u64) -> u64 {
        let waits = |thread: &&mut Thread| (thread.process, thread.wait) == (process, Wait::Futex(address));
        let mut waiters: Vec<&mut Thread> = self.threads.values_mut().filter(waits).collect();
        let count = count.min(waiters.len() as u64);
        for _ in 0..count {
            let thread = waiters.swap_remove(self.rng.below(waiters.len() as u64) as usize);
            thread.wait = Wait::Woken;
            thread.waker.wake_by_ref();
        }
        count
    }
}

/// Returns the nanoseconds of a timeout.
pub(super) fn duration(seconds: u64, nanos: u64) -> Result<u64, Errno> {
    if (seconds as i64) < 0 || nanos >= SECOND {
        return Err(Errno::EINVAL);
    }
    Ok(seconds.min(SECONDS_MAX) * SECOND + nanos)
}

fn failure(error: Errno) -> u64 {
    -(error as i64) as u64
}
