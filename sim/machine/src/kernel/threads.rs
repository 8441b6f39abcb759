//! Starts, runs, blocks and ends threads and processes.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Poll, Waker};

use cairn_core::rng::Rng;
use cairn_sim::time::SECOND;
use futures::channel::mpsc::UnboundedSender;
use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::{Caller, Kernel, Kind, Outcome, Process, Return, Thread, Trigger, UPTIME, Wait};
use crate::program::{Exit, Output, Program};
use crate::tracee::{Call, Stop, Tracee};
use crate::world;

/// The limit of a timeout, which keeps the arithmetic from overflowing.
const SECONDS_MAX: u64 = 1 << 32;

impl Kernel {
    pub(crate) fn start_process(&mut self, program: Program, output: UnboundedSender<Output>) -> u64 {
        let id = self.next_id();
        self.load(id, program, output);
        id
    }

    fn load(&mut self, id: u64, program: Program, output: UnboundedSender<Output>) {
        let tracee = Tracee::launch(&program, Rng::new(self.rng.next_u64()));
        self.add_thread(id, tracee.pid, 0);
        let process = Process {
            program,
            tracee,
            output,
            descriptors: BTreeMap::new(),
            mappings: Vec::new(),
            handles_sigterm: false,
            has_sigterm: false,
            kill_after: None,
        };
        self.processes.insert(id, process);
        // The simulation is the peer of the standard input, which therefore never ends.
        let input = Kind::Pipe { unread: VecDeque::new(), peer: Some(0) };
        for (descriptor, kind) in
            (0..).zip([input, Kind::Output(Output::Stdout), Kind::Output(Output::Stderr)])
        {
            let object = self.add_object(kind, libc::O_RDWR);
            self.attach_at(id, descriptor, object);
        }
    }

    fn add_thread(&mut self, process: u64, host: Pid, exit_futex: u64) {
        let (id, waker, wait) = (self.next_id(), Waker::noop().clone(), Wait::Nothing);
        let thread =
            Thread { process, host, waker, call: None, wait, deadline: None, preempted_until: 0, exit_futex };
        self.threads.insert(id, thread);
        self.spawned.push(id);
    }

    pub(crate) fn end_process(&mut self, id: u64, exit: Exit) {
        if let Some(process) = self.unload(id) {
            let _ = process.output.unbounded_send(Output::Exited(exit));
        }
    }

    fn unload(&mut self, id: u64) -> Option<Process> {
        let process = self.processes.remove(&id)?;
        self.threads
            .extract_if(.., |_, thread| thread.process == id)
            .for_each(|(_, thread)| thread.waker.wake());
        process.descriptors.values().for_each(|object| self.release(*object));
        Some(process)
    }

    pub(super) fn exit(&mut self, caller: Caller, exit: Exit) -> Return {
        self.end_process(caller.process, exit);
        Err(Outcome::Gone)
    }

    /// Executes the process's own program again, whatever the path is.
    pub(super) fn execve(&mut self, caller: Caller, args: u64, env: u64) -> Return {
        let (args, env) = (caller.memory.strings(args)?.split_off(1), caller.memory.strings(env)?);
        let env = env
            .iter()
            .filter_map(|text| text.split_once('='))
            .map(|(name, value)| (name.into(), value.into()));
        let old = self.unload(caller.process).expect("the caller exists");
        let _ = old.output.unbounded_send(Output::Restarted);
        self.load(caller.process, Program { args, env: env.collect(), ..old.program }, old.output);
        self.process(caller.process).kill_after = old.kill_after;
        Err(Outcome::Gone)
    }

    pub(crate) fn is_running(&self, process: u64) -> bool {
        self.processes.contains_key(&process)
    }

    /// Sends SIGTERM. The next thread that blocks runs the handler.
    pub(crate) fn terminate(&mut self, id: u64) {
        match self.processes.get_mut(&id) {
            Some(process) if process.handles_sigterm => process.has_sigterm = true,
            _ => self.end_process(id, Exit::Terminated),
        }
        self.wake(|_| true);
    }

    pub(crate) fn kill_after(&mut self, id: u64, operations: Option<(Trigger, u64)>) {
        self.processes.entry(id).and_modify(|process| process.kill_after = operations);
    }

    /// Counts an operation, or kills the caller before it.
    pub(super) fn count(&mut self, caller: Caller, kinds: &[Trigger]) -> Return {
        match self.process(caller.process).kill_after.as_mut().filter(|(kind, _)| kinds.contains(kind)) {
            Some((_, 0)) => return self.exit(caller, Exit::Killed),
            Some((_, left)) => *left -= 1,
            None => {}
        }
        Ok(0)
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
                Stop::Crashed(signal) => self.end_process(process, Exit::Crashed(signal as i32)),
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
            let (number, args) = (call.number(), call.args());
            println!(
                "{} {} thread {}: call {number} {:x?} = {result:x?}",
                self.now,
                self.address,
                caller.thread,
                &args[..4]
            );
        }
        match result {
            Ok(value) => self.finish(caller, &call, value),
            Err(Outcome::Failed(error)) => self.finish(caller, &call, -(error as i64) as u64),
            Err(Outcome::Host | Outcome::Gone) => return Poll::Ready(()),
            Err(Outcome::Blocked(wait)) => {
                if wait == Wait::Disk || !std::mem::take(&mut self.process(caller.process).has_sigterm) {
                    let thread = self.thread(caller.thread);
                    (thread.call, thread.wait) = (Some(call), wait);
                    return Poll::Pending;
                }
                call.interrupt();
            }
        }
        let thread = self.thread(caller.thread);
        (thread.wait, thread.deadline) = (Wait::Nothing, None);
        Poll::Ready(())
    }

    fn finish(&mut self, caller: Caller, call: &Call, result: u64) {
        call.finish(result);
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

    pub(super) fn clock(&self, id: i32) -> u64 {
        let is_wall = [libc::CLOCK_REALTIME, libc::CLOCK_REALTIME_COARSE].contains(&id);
        UPTIME + self.now + if is_wall { self.conditions.wall_offset } else { 0 }
    }

    /// Reads an optional `timespec`, which is a time of `clock` or else a duration, and returns the duration.
    pub(super) fn timeout(&self, caller: Caller, address: u64, clock: Option<i32>) -> Return<Option<u64>> {
        if address == 0 {
            return Ok(None);
        }
        let [seconds, nanos] = caller.memory.words(address)?;
        Ok(Some(
            (seconds.min(SECONDS_MAX) * SECOND + nanos).saturating_sub(clock.map_or(0, |id| self.clock(id))),
        ))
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
            libc::FUTEX_WAKE => return Ok(self.wake_futex(caller.process, address, value as u64)),
            libc::FUTEX_WAIT => None,
            libc::FUTEX_WAIT_BITSET => {
                Some(if is_wall { libc::CLOCK_REALTIME } else { libc::CLOCK_MONOTONIC })
            }
            other => panic!("futex operation {other} is not simulated"),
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
