//! Runs the budget under `shuttle`, which chooses the next thread before each lock of the budget's state.

use std::cell::Cell;

use shuttle::rand::{Rng as _, thread_rng};
use shuttle::scheduler::RandomScheduler;
use shuttle::{Config, FailurePersistence, Runner, future, thread};

use super::*;

const SCHEDULES: usize = 5_000;
const BYTES_MAX: usize = 80;

thread_local! {
    /// Whether `shuttle` runs on this thread.
    static IS_CHECKING: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn switch_threads() {
    if IS_CHECKING.get() && !std::thread::panicking() {
        thread::yield_now();
    }
}

/// Claims and releases memory, or disconnects while it waits. A claim that is never granted blocks forever, which
/// `shuttle` reports.
fn serve(budget: &Budget, source: &Source) {
    let bytes = [10, 30, 30, 1000][thread_rng().gen_range(0..4)];
    let mut queued = budget.queue(Some(source.clone()), bytes).unwrap();
    if thread_rng().gen_bool(0.8) {
        let _claim = future::block_on(&mut queued.claim).unwrap();
        let charged = budget.state().charged;
        assert!(charged <= BYTES_MAX, "{charged} bytes are charged");
    }
}

fn scenario() {
    let budget = Budget::new(BYTES_MAX);
    let sources = [(); 3].map(|()| Source::new(None));
    let requests = [0, 0, 1, 2].map(|connection| {
        let (budget, source) = (budget.clone(), sources[connection].clone());
        thread::spawn(move || serve(&budget, &source))
    });
    requests.into_iter().for_each(|request| request.join().unwrap());
    assert_eq!(budget.usage(), Usage::default());
    assert!(budget.state().accounts.is_empty());
}

#[test]
fn no_schedule_exceeds_the_budget_or_loses_a_claim() {
    IS_CHECKING.set(true);
    let mut config = Config::new();
    config.failure_persistence = FailurePersistence::None;
    Runner::new(RandomScheduler::new_from_seed(1, SCHEDULES), config).run(scenario);
}
