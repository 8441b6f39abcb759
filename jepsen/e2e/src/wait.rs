//! Polling that fails the test on a timeout.

/// Calls `attempt` until it returns a value. `condition` completes the sentence "timed out waiting until ...".
#[track_caller]
pub fn eventually<T>(condition: &str, attempt: impl FnMut() -> Option<T>) -> T {
    match cairn_harness::poll(condition, attempt) {
        Ok(value) => value,
        Err(_) => panic!("timed out waiting until {condition}"),
    }
}

/// Waits until `holds` returns true.
#[track_caller]
pub fn wait_until(condition: &str, mut holds: impl FnMut() -> bool) {
    eventually(condition, || holds().then_some(()));
}
