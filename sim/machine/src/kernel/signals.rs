//! Decides when and in which thread a signal's handler runs. The host's kernel keeps the handlers and the masks.

#![allow(non_upper_case_globals, reason = "libc names the numbers of the calls")]

use nix::errno::Errno;
use nix::libc::*;
use nix::sys::signal::Signal;

use super::{Caller, Kernel, Outcome, Return, Wait};
use crate::program::Exit;
use crate::tracee::Call;

const IGNORED_BY_DEFAULT: [Signal; 4] = [Signal::SIGCHLD, Signal::SIGCONT, Signal::SIGURG, Signal::SIGWINCH];
/// SIGRTMAX - 2.
const JAVA_WAKE_UP: i32 = 62;

impl Kernel {
    /// Sends a signal to a process, or to one of its threads.
    pub(crate) fn send_signal(&mut self, id: u64, thread: Option<u64>, signal: Signal) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        let disposition = process.tracee.disposition(process.tracee.pid, signal);
        if disposition.is_ignored || (!disposition.is_caught && IGNORED_BY_DEFAULT.contains(&signal)) {
            return;
        }
        // `abort` may block the signal to its own thread, and makes no call at which a pending signal could arrive.
        let mut threads = self.threads.values().filter(|thread| thread.process == id);
        let is_blocked = |host| process.tracee.disposition(host, signal).is_blocked;
        if disposition.is_caught || (thread.is_none() && threads.all(|thread| is_blocked(thread.host))) {
            if !process.pending_signals.contains(&(signal, thread)) {
                process.pending_signals.push((signal, thread));
            }
            self.wake(|_| true);
        } else {
            self.end_process(id, Exit::by_signal(signal));
        }
    }

    /// Serves `kill` and its variants. A program sees no process but its own.
    pub(super) fn kill(&mut self, caller: Caller, process: u64, thread: Option<u64>, signal: i32) -> Return {
        if process != caller.process && process != 0 {
            return Err(Errno::ESRCH.into());
        }
        // The C library knows a thread by the host's ID, and the program by the simulated ID.
        let find = |wanted: u64| {
            let mut threads = self.threads.iter().filter(|(_, thread)| thread.process == caller.process);
            let found = threads.find(|(id, thread)| **id == wanted || thread.host.as_raw() as u64 == wanted);
            found.map(|(id, _)| *id).ok_or(Errno::ESRCH)
        };
        let thread = thread.map(find).transpose()?;
        if signal == 0 {
            return Ok(0);
        }
        // Java sends this signal to a thread whose descriptor it has replaced, only so that the thread repeats its call.
        if signal == JAVA_WAKE_UP && thread.is_some() && self.refusals.is_some() {
            self.wake(|_| true);
            return Ok(0);
        }
        let signal =
            Signal::try_from(signal).map_err(|_| self.refuse(format!("signal {signal}"), Errno::EINVAL))?;
        self.send_signal(caller.process, thread, signal);
        if self.is_running(caller.process) { Ok(0) } else { Err(Outcome::Gone) }
    }

    pub(super) fn set_action(&mut self, caller: Caller, signal: i32, action: u64) -> Return {
        if action != 0 {
            let [_, flags] = caller.memory.words(action)?;
            let restarting = &mut self.process(caller.process).restarting_signals;
            if flags as i32 & SA_RESTART == 0 {
                restarting.remove(&signal);
            } else {
                restarting.insert(signal);
            }
        }
        Err(Outcome::Host)
    }

    /// Removes a pending signal that this thread must handle. As in Linux, the main thread is preferred.
    pub(super) fn take_signal(&mut self, caller: Caller) -> Option<Signal> {
        let process = &self.processes[&caller.process];
        let is_for_caller = |(signal, target): &(Signal, Option<u64>)| {
            let mut threads = self.threads.iter().filter(|(id, thread)| {
                thread.process == caller.process
                    && target.is_none_or(|target| target == **id)
                    && (thread.wait != Wait::Disk || **id == caller.thread)
                    && !process.tracee.disposition(thread.host, *signal).is_blocked
            });
            threads.next().is_some_and(|(id, _)| *id == caller.thread)
        };
        let at = process.pending_signals.iter().position(is_for_caller)?;
        Some(self.process(caller.process).pending_signals.remove(at).0)
    }

    /// Ends a blocked call for a signal's handler. Returns false if the call fails with EINTR instead of being repeated.
    pub(super) fn interrupt(&mut self, caller: Caller, call: &Call, signal: Signal) -> bool {
        let [_, b, _, d, ..] = call.args();
        let deadline = self.thread(caller.thread).deadline;
        let remainder = match call.number() {
            SYS_nanosleep => b,
            SYS_clock_nanosleep if b as i32 != TIMER_ABSTIME => d,
            _ => 0,
        };
        if let Some(deadline) = deadline.filter(|_| remainder != 0) {
            let _ = caller.fill_time(remainder, deadline - self.now, 1);
        }
        let only_waits = matches!(
            call.number(),
            SYS_pause | SYS_poll | SYS_ppoll | SYS_select | SYS_pselect6 | SYS_epoll_wait | SYS_epoll_pwait
        );
        let restarts = self.process(caller.process).restarting_signals.contains(&(signal as i32));
        restarts && !only_waits && deadline.is_none()
    }
}
