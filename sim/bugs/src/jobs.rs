//! Distributes numbered jobs over threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Calls `work` with each number below `count`.
pub(crate) fn in_parallel(count: usize, jobs: usize, work: impl Fn(usize) + Sync) {
    let next = AtomicUsize::new(0);
    let numbers =
        || std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|at| *at < count);
    thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(|| numbers().for_each(&work)))));
}
