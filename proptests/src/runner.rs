//! Runs properties reproducibly and reports minimal failures.

use std::cell::Cell;
use std::panic;
use std::sync::Once;

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestError, TestRunner, contextualize_config};

/// Returns the configuration for at least `cases` cases, with a fixed seed and at most a minute of shrinking.
///
/// `PROPTEST_RNG_SEED` and `proptest`'s other variables override these settings. `PROPTEST_CASES` can only raise the
/// number of cases, because the tests' coverage requirements depend on it.
pub fn config(cases: u32) -> Config {
    let config = contextualize_config(Config {
        cases,
        rng_seed: RngSeed::Fixed(1),
        max_shrink_time: 60_000,
        max_shrink_iters: 1_000_000,
        // The seed reproduces a failure, so no file is written into the source tree.
        failure_persistence: None,
        ..Config::default()
    });
    Config { cases: config.cases.max(cases), ..config }
}

/// Runs `property` on generated inputs.
///
/// # Panics
/// Panics if the property panics. The message contains the minimal input, its failure and the seed.
#[track_caller]
pub fn check<S: Strategy>(config: Config, inputs: S, property: impl Fn(S::Value)) {
    let seed = config.rng_seed;
    if let Some((input, message)) = minimal_failure(config, inputs, property) {
        panic!("the property failed with seed {seed:?}\nminimal input: {input:?}\n{message}");
    }
}

/// Runs `property` on generated inputs. If it panics, returns the minimal input and the panic message for that input.
pub fn minimal_failure<S: Strategy>(
    config: Config,
    inputs: S,
    property: impl Fn(S::Value),
) -> Option<(S::Value, String)> {
    let result = TestRunner::new(config).run(&inputs, |input| {
        capture_panic(|| property(input)).map_err(proptest::test_runner::TestCaseError::fail)
    });
    match result {
        Ok(()) => None,
        Err(TestError::Fail(message, input)) => Some((input, message.to_string())),
        Err(TestError::Abort(reason)) => panic!("the inputs could not be generated: {reason}"),
    }
}

/// Runs `body` and returns its panic message and location instead of printing them. Shrinking can panic hundreds
/// of times, and only the last panic is of interest.
fn capture_panic(body: impl FnOnce()) -> Result<(), String> {
    thread_local! {
        /// `Some` while this thread captures panics.
        static MESSAGE: Cell<Option<String>> = const { Cell::new(None) };
    }
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| match MESSAGE.take() {
            Some(_) => MESSAGE.set(Some(info.to_string())),
            None => default_hook(info),
        }));
    });
    MESSAGE.set(Some(String::new()));
    let result = panic::catch_unwind(panic::AssertUnwindSafe(body));
    let message = MESSAGE.take().unwrap_or_default();
    result.map_err(|_| message)
}
