//! The runtime, the clock and the trace that all machines of a run share. Times are nanoseconds since the start.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use madsim::runtime::Runtime;
use madsim::time::{Sleep, TimeHandle};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

/// A digest of all system calls of a run, with their times, their results and the bytes that they wrote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// The digest.
    pub hash: u64,
    /// The number of calls.
    pub calls: u64,
}

thread_local! {
    static TRACE: Cell<Trace> = Cell::default();
}

/// Runs `body` as the first task of a madsim runtime. A panic propagates to the caller.
pub fn run<T: Send>(seed: u64, body: impl AsyncFnOnce() -> T + Send) -> (T, Trace) {
    let simulate = move || {
        // The processes inherit this core. Switching to a thread on the same core is several times cheaper.
        let mut cores = CpuSet::new();
        cores.set(sched_getcpu());
        let _ = sched_setaffinity(None, &cores);
        (Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(body()), TRACE.get())
    };
    // The host's kernel kills the remaining processes when their tracing thread ends.
    std::thread::scope(|scope| scope.spawn(simulate).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the simulated time.
pub fn now() -> u64 {
    TimeHandle::current().elapsed().as_nanos() as u64
}

/// Waits for `duration`, which madsim's own function would round up to a millisecond.
pub fn sleep(duration: u64) -> Sleep {
    let time = TimeHandle::current();
    let mut sleep = time.sleep(Duration::ZERO);
    Pin::new(&mut sleep).reset(time.now_instant() + Duration::from_nanos(duration));
    sleep
}

pub(crate) fn wake_after(duration: u64, waker: &Waker) {
    // madsim keeps the timer of a dropped `Sleep`.
    if Pin::new(&mut sleep(duration)).poll(&mut Context::from_waker(waker)).is_ready() {
        waker.wake_by_ref();
    }
}

pub(crate) fn trace_call(words: [u64; 4]) {
    TRACE.set(Trace { calls: TRACE.get().calls + 1, hash: words.into_iter().fold(TRACE.get().hash, mix) });
}

pub(crate) fn trace_bytes(bytes: &[u8]) {
    TRACE.set(Trace { hash: mix(TRACE.get().hash, crc32fast::hash(bytes).into()), ..TRACE.get() });
}

fn mix(hash: u64, word: u64) -> u64 {
    (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}
