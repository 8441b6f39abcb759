//! Paces bulk work, such as defragmentation, snapshots and full scans, so that it does not delay requests.
//!
//! [`spawn`] and [`spawn_scoped`] start a background thread. [`run`] treats work on an ordinary thread as
//! background work once a grace period has passed. Long loops call [`pause`] regularly.
//!
//! When all cores are busy, the scheduler lets a thread finish its time slice of a few milliseconds, and a
//! client's write waits meanwhile. Background work therefore sleeps briefly in [`pause`].
//!
//! Invariant: background work gets a share of the CPU on a busy host too, so that a backup, a repair or the snapshot
//! for a new member finishes. Its threads keep the normal priority, and work for at least as long as they last slept.

use std::cell::Cell;
use std::io;
use std::thread::{self, Builder, JoinHandle, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// The CPU time that background work may use between two short sleeps.
const TIME_SLICE: Duration = Duration::from_micros(250);
/// The limit of a slice after a long sleep, which may have been a pause of the whole process.
const TIME_SLICE_MAX: Duration = Duration::from_millis(20);
/// The length of a sleep. Setting a timer takes 10 us or more in a virtual machine, so a shorter sleep could
/// end before the thread has left its core.
const SLEEP_TIME: Duration = Duration::from_micros(30);

thread_local! {
    /// When [`pause`] next considers sleeping; `None` outside background work.
    static NEXT_PAUSE: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The thread's CPU time at which its slice ends.
    static SLICE_END: Cell<Duration> = const { Cell::new(Duration::ZERO) };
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
        let mut left = SLICE_END.get().saturating_sub(cpu_time());
        if left.is_zero() {
            let started = Instant::now();
            sleep_briefly();
            left = slice_after(started.elapsed());
            SLICE_END.set(cpu_time() + left);
        }
        NEXT_PAUSE.set(Some(Instant::now() + left));
    }
}

/// Returns the CPU time to use after a sleep. On a busy host, a sleep lasts until another process leaves the core.
fn slice_after(slept: Duration) -> Duration {
    (2 * slept).clamp(TIME_SLICE, TIME_SLICE_MAX)
}

/// Returns the CPU time that this thread has used.
pub fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

fn sleep_briefly() {
    if !SLACK_REDUCED.replace(true)
        && let Err(error) = crate::reduce_timer_slack()
    {
        tracing::debug!(%error, "cannot reduce the timer slack of a background thread");
    }
    thread::sleep(SLEEP_TIME);
}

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
                while cpu_time() < SLICE_END.get() {}
            };
            work();
            NEXT_PAUSE.set(Some(Instant::now()));
            pause();
            assert!(NEXT_PAUSE.get() > start.map(|due| due - GRACE));
            let slice_end = SLICE_END.get();
            assert!(slice_end > Duration::ZERO);
            NEXT_PAUSE.set(Some(Instant::now()));
            pause();
            assert_eq!(SLICE_END.get(), slice_end, "the slice is not used up");
            work();
            NEXT_PAUSE.set(Some(Instant::now()));
            pause();
            assert!(SLICE_END.get() > slice_end);
            #[cfg(target_os = "linux")]
            assert_eq!(rustix::thread::current_timer_slack().unwrap(), 1, "the timer slack is reduced");
        });
        assert_eq!(NEXT_PAUSE.get(), None);
    }

    #[test]
    fn a_longer_sleep_earns_a_longer_slice() {
        let slices = [0, 3, 5000].map(|millis| slice_after(Duration::from_millis(millis)));
        assert_eq!(slices, [TIME_SLICE, Duration::from_millis(6), TIME_SLICE_MAX]);
    }

    #[test]
    fn a_background_thread_is_paced_at_the_normal_priority() {
        let state = || (rustix::process::getpriority_process(None).unwrap(), NEXT_PAUSE.get().is_some());
        let inside = thread::scope(|scope| spawn_scoped(scope, "bulk", state).unwrap().join().unwrap());
        assert_eq!(inside, (state().0, true));
    }
}
