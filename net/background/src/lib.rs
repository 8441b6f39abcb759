//! Paces bulk work, such as defragmentation, snapshots and full scans, so that it does not delay requests.
//!
//! [`spawn`] and [`spawn_scoped`] start a background thread. [`run`] treats work on an ordinary thread as
//! background work once a grace period has passed. Long loops call [`pause`] regularly.
//!
//! When all cores are busy, the scheduler lets a thread finish its time slice of a few milliseconds, and a
//! client's write waits meanwhile. Background work therefore sleeps briefly in [`pause`].
//!
//! The threads keep the normal priority. With a low priority, other processes on a busy host would starve a
//! backup, a repair or the snapshot for a new member.

use std::cell::Cell;
use std::io;
#[cfg(target_os = "linux")]
use std::num::NonZeroU64;
use std::thread::{self, Builder, JoinHandle, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// The CPU time that background work may use between two sleeps.
const TIME_SLICE: Duration = Duration::from_micros(250);
/// The length of a sleep. Setting a timer takes 10 us or more in a virtual machine, so a shorter sleep could
/// end before the thread has left its core.
const SLEEP_TIME: Duration = Duration::from_micros(30);

thread_local! {
    /// When [`pause`] next considers sleeping; `None` outside background work.
    static NEXT_PAUSE: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The thread's CPU time at its last sleep.
    static CPU_AT_LAST_SLEEP: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// Whether the thread's timer slack has been reduced.
    static SLACK_REDUCED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on this thread. After `grace`, its calls to [`pause`] let other threads run.
pub fn run<T>(grace: Duration, work: impl FnOnce() -> T) -> T {
    NEXT_PAUSE.set(Some(Instant::now() + grace));
    let result = work();
    NEXT_PAUSE.set(None);
    result
}

/// Lets other threads run if background work has used up its time slice. Does nothing outside background
/// work.
pub fn pause() {
    if NEXT_PAUSE.get().is_some_and(|due| due <= Instant::now()) {
        // Time spent off the CPU does not count towards the slice.
        let left = TIME_SLICE.saturating_sub(cpu_time().saturating_sub(CPU_AT_LAST_SLEEP.get()));
        if left.is_zero() {
            sleep_briefly();
            CPU_AT_LAST_SLEEP.set(cpu_time());
        }
        NEXT_PAUSE.set(Some(Instant::now() + if left.is_zero() { TIME_SLICE } else { left }));
    }
}

/// Returns the CPU time that this thread has used.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

fn sleep_briefly() {
    if !SLACK_REDUCED.replace(true) {
        reduce_timer_slack();
    }
    thread::sleep(SLEEP_TIME);
}

/// By default, Linux lets a timer fire up to 50 us late to save wake-ups.
#[cfg(target_os = "linux")]
fn reduce_timer_slack() {
    const SLACK_NANOSECONDS: NonZeroU64 = NonZeroU64::MIN;
    if let Err(error) = rustix::thread::set_current_timer_slack(Some(SLACK_NANOSECONDS)) {
        tracing::debug!(%error, "cannot reduce the timer slack of a background thread");
    }
}

#[cfg(not(target_os = "linux"))]
fn reduce_timer_slack() {}

/// Starts a background thread.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.to_owned()).spawn(move || run(Duration::ZERO, work))
}

/// Starts a scoped background thread.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn_scoped<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    Builder::new().name(name.to_owned()).spawn_scoped(scope, move || run(Duration::ZERO, work))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(1000);

    #[test]
    fn work_sleeps_after_the_grace_period_and_each_slice() {
        pause();
        assert_eq!(NEXT_PAUSE.get(), None, "this is not a background thread");
        run(GRACE, || {
            let start = NEXT_PAUSE.get();
            pause();
            assert_eq!(NEXT_PAUSE.get(), start, "the grace period has not passed");
            let work = || {
                let start = cpu_time();
                while cpu_time() < start + TIME_SLICE {}
            };
            work();
            NEXT_PAUSE.set(Some(Instant::now()));
            pause();
            assert!(NEXT_PAUSE.get() > start.map(|due| due - GRACE));
            let slept_at = CPU_AT_LAST_SLEEP.get();
            assert!(slept_at > Duration::ZERO);
            NEXT_PAUSE.set(Some(Instant::now()));
            pause();
            assert_eq!(CPU_AT_LAST_SLEEP.get(), slept_at, "the slice is not used up");
            work();
            NEXT_PAUSE.set(Some(Instant::now()));
            pause();
            assert!(CPU_AT_LAST_SLEEP.get() > slept_at);
            #[cfg(target_os = "linux")]
            assert_eq!(rustix::thread::current_timer_slack().unwrap(), 1, "the timer slack is reduced");
        });
        assert_eq!(NEXT_PAUSE.get(), None);
    }

    #[test]
    fn a_background_thread_is_paced_at_the_normal_priority() {
        let state = || (rustix::process::getpriority_process(None).unwrap(), NEXT_PAUSE.get().is_some());
        let inside = thread::scope(|scope| spawn_scoped(scope, "bulk", state).unwrap().join().unwrap());
        assert_eq!(inside, (state().0, true));
    }
}
