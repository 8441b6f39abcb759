//! The runtime below a run: the seed, the clock and the machines. With `--cfg madsim` it is madsim.
//! Otherwise, as in a static build, it is a small shim with the same interface.
//!
//! A run is a single madsim task. It advances madsim's clock to each event instead of sleeping, uses its own
//! network, and calls state machines instead of waking tasks. madsim provides only the lowest layer: it
//! intercepts the calls of raft-rs and the standard library for randomness and time, rejects new threads, and
//! notifies a plugin when a machine loses power. `cargo sim speed` prints what madsim's network and tasks
//! would cost in addition.
//!
//! The run has its own event queue, because madsim's network neither duplicates messages nor has a latency for each
//! link, its shortest sleep is 1 ms, and a task per message is slow.

#[cfg(madsim)]
mod on_madsim;
#[cfg(not(madsim))]
mod plain;

#[cfg(madsim)]
pub use on_madsim::{Machine, Runtime};
#[cfg(not(madsim))]
pub use plain::{Machine, Runtime};

/// The callback for a machine's power loss. It makes the machine's disk drop its cache.
pub type PowerOff = Box<dyn Fn() + Send + Sync>;

/// Runs `body` on a new thread, because the standard library seeds its hash maps once per thread. A panic
/// propagates to the caller.
fn on_fresh_thread<T: Send>(body: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| match scope.spawn(body).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn the_clock_only_advances_and_a_power_loss_affects_one_machine() {
        let counts = Runtime::run(7, |runtime| {
            assert_eq!((runtime.seed(), runtime.now()), (7, 0));
            runtime.advance_to(1_000_003);
            assert_eq!(runtime.now(), 1_000_003);
            runtime.advance_to(5);
            assert_eq!(runtime.now(), 1_000_003);
            let counts: Vec<Arc<AtomicU64>> = (0..2).map(|_| Arc::default()).collect();
            let machines: Vec<Machine> = counts
                .iter()
                .enumerate()
                .map(|(at, count)| {
                    let count = count.clone();
                    let off = Box::new(move || {
                        count.fetch_add(1, Ordering::Relaxed);
                    });
                    runtime.create_machine(&format!("m{at}"), off)
                })
                .collect();
            runtime.power_off(&machines[1]);
            runtime.power_off(&machines[1]);
            counts.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<_>>()
        });
        assert_eq!(counts, [0, 2]);
    }
}
