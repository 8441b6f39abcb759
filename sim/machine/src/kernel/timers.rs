//! The timer that sends SIGALRM, and the timers that a program reads through a descriptor.

use cairn_sim::time::SECOND;
use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;

use super::{Caller, Kernel, Kind, Return, Timer, threads};

const MICROSECOND: u64 = 1000;

impl Timer {
    /// Returns the number of expiries since the last call.
    fn advance(&mut self, now: u64) -> u64 {
        let Some(deadline) = self.deadline.filter(|deadline| *deadline <= now) else { return 0 };
        let count = 1 + (now - deadline).checked_div(self.interval).unwrap_or(0);
        self.deadline = (self.interval > 0).then(|| deadline + count * self.interval);
        count
    }

    /// Returns the interval and the remaining time, each as seconds and a fraction that counts `unit` nanoseconds.
    fn setting(&self, now: u64, unit: u64) -> [u64; 4] {
        let left = self.deadline.map_or(0, |deadline| deadline.saturating_sub(now).max(unit));
        [self.interval / SECOND, self.interval % SECOND / unit, left / SECOND, left % SECOND / unit]
    }
}

impl Kernel {
    pub(super) fn alarm(&mut self, caller: Caller, seconds: u32) -> Return {
        let now = self.now;
        let deadline = (seconds > 0).then(|| now + u64::from(seconds) * SECOND);
        let old = std::mem::replace(&mut self.process(caller.process).alarm, Timer { deadline, interval: 0 });
        Ok(old.deadline.map_or(0, |deadline| deadline.saturating_sub(now).div_ceil(SECOND)))
    }

    /// Serves `setitimer` and `getitimer`. Either address may be 0.
    pub(super) fn swap_alarm(&mut self, caller: Caller, new: u64, old: u64) -> Return {
        let setting = self.processes[&caller.process].alarm.setting(self.now, MICROSECOND);
        if new != 0 {
            self.process(caller.process).alarm = self.read_timer(caller, new, MICROSECOND, None)?;
        }
        if old == 0 { Ok(0) } else { caller.fill(old, &setting) }
    }

    pub(super) fn open_timer(&mut self, caller: Caller, clock: i32, flags: i32) -> Return {
        let kind = Kind::Timer { timer: Timer::default(), clock, expiries: 0 };
        Ok(self.open_object(caller, kind, flags | libc::O_RDONLY))
    }

    /// Serves `timerfd_settime` and `timerfd_gettime`. Either address may be 0.
    pub(super) fn swap_timer(
        &mut self,
        caller: Caller,
        descriptor: u64,
        flags: i32,
        new: u64,
        old: u64,
    ) -> Return {
        let id = self.resolve(caller, descriptor)?;
        let Kind::Timer { timer, clock, .. } = self.objects[&id].kind else {
            return Err(Errno::EINVAL.into());
        };
        if new != 0 {
            let base = (flags & libc::TFD_TIMER_ABSTIME != 0).then_some(clock);
            let timer = self.read_timer(caller, new, 1, base)?;
            self.object(id).kind = Kind::Timer { timer, clock, expiries: 0 };
            self.deadlines.extend(timer.deadline);
        }
        if old == 0 { Ok(0) } else { caller.fill(old, &timer.setting(self.now, 1)) }
    }

    /// Reads an interval and a first expiry, which is a time of `clock` or else a duration.
    fn read_timer(&mut self, caller: Caller, address: u64, unit: u64, clock: Option<i32>) -> Return<Timer> {
        let [interval_seconds, interval_fraction, seconds, fraction] = caller.memory.words(address)?;
        let interval = threads::duration(interval_seconds, interval_fraction.saturating_mul(unit))?;
        let first = threads::duration(seconds, fraction.saturating_mul(unit))?;
        let left = first.saturating_sub(clock.map_or(0, |id| self.clock(id)));
        Ok(Timer { deadline: (first > 0).then_some(self.now + left), interval })
    }

    /// Lets the timers of descriptors expire. The machine calls this at each of its `deadlines`.
    pub(crate) fn expire_timers(&mut self) {
        let mut expired = Vec::new();
        for (id, object) in &mut self.objects {
            let Kind::Timer { timer, expiries, .. } = &mut object.kind else { continue };
            let count = timer.advance(self.now);
            if count > 0 {
                *expiries += count;
                expired.push(*id);
                self.deadlines.extend(timer.deadline);
            }
        }
        expired.into_iter().for_each(|id| self.notify(id));
    }

    /// Sends the SIGALRMs that are due.
    pub(super) fn ring_alarms(&mut self) {
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            let now = self.now;
            if self.process(id).alarm.advance(now) > 0 {
                self.send_signal(id, None, Signal::SIGALRM);
            }
        }
    }
}
