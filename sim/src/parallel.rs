//! Runs independent simulations on several threads.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Applies `map` to all items on `jobs` threads, and returns the results in the order of the items.
pub fn map_in_parallel<T: Sync, R: Send>(items: &[T], jobs: u64, map: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || {
        let positions = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        positions.map_while(|at| Some((at, map(items.get(at)?)))).collect::<Vec<_>>()
    };
    let mut results: Vec<(usize, R)> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};
    use std::time::Duration;

    use super::*;

    #[test]
    fn jobs_run_concurrently() {
        let (started, changed) = (Mutex::new(0), Condvar::new());
        let timed_out = map_in_parallel(&[(); 2], 2, |()| {
            let mut count = started.lock().unwrap();
            *count += 1;
            changed.notify_all();
            changed
                .wait_timeout_while(count, Duration::from_secs(60), |count| *count < 2)
                .unwrap()
                .1
                .timed_out()
        });
        assert_eq!(timed_out, [false, false]);
    }
}
