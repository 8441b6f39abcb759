//! CPU profiles. A timer signal interrupts the running thread a hundred times per second of CPU time and
//! records its stack.
//!
//! The profiler runs only during a request, and for one request at a time. It stops if the client
//! disconnects.

use std::sync::Once;
use std::time::Duration;

use pprof::{ProfilerGuard, ProfilerGuardBuilder};
use pprof_util::{StackProfile, WeightedStack};

/// The same sampling rate as Go's.
const SAMPLES_A_SECOND: i32 = 100;
const SAMPLE_NANOS: f64 = 1e9 / SAMPLES_A_SECOND as f64;
/// The signal of the timer.
const SIGPROF: i32 = 27;

/// Profiles the process for `time`. Dropping the future stops the profiler.
pub(super) async fn profile(time: Duration) -> Result<Vec<u8>, String> {
    prepare();
    let profiler = start(SAMPLES_A_SECOND)?;
    tokio::time::sleep(time).await;
    // Symbolizing reads the binary, so it blocks.
    let encoded = tokio::task::spawn_blocking(move || encode(&profiler)).await;
    encoded.map_err(|error| error.to_string())?
}

fn start(samples_a_second: i32) -> Result<ProfilerGuard<'static>, String> {
    let profiler = ProfilerGuardBuilder::default().frequency(samples_a_second).build();
    profiler.map_err(|error| format!("Could not enable CPU profiling: {error}"))
}

/// Takes a first sample before the timer runs. That sample allocates the unwinding tables, so it must not
/// interrupt an allocation.
fn prepare() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if let Ok(_profiler) = start(1) {
            let _ = signal_hook::low_level::raise(SIGPROF);
        }
    });
}

fn encode(profiler: &ProfilerGuard<'_>) -> Result<Vec<u8>, String> {
    let report = profiler.report().build_unresolved().map_err(|error| error.to_string())?;
    let mut profile = StackProfile::default();
    for (stack, count) in &report.data {
        let name = String::from_utf8_lossy(&stack.thread_name[..stack.thread_name_length]).into_owned();
        let known = profile.annotations.iter().position(|known| *known == name);
        let thread = known.unwrap_or_else(|| {
            profile.annotations.push(name);
            profile.annotations.len() - 1
        });
        // pprof expects return addresses with the outermost frame first. The interrupted frame has an exact
        // address, so 1 is added to it.
        let mut addrs: Vec<usize> = stack.frames.iter().map(|frame| frame.ip).collect();
        if let Some(interrupted) = addrs.first_mut() {
            *interrupted += 1;
        }
        addrs.reverse();
        profile.stacks.push((WeightedStack { addrs, weight: *count as f64 * SAMPLE_NANOS }, Some(thread)));
    }
    Ok(profile.to_pprof(("cpu", "nanoseconds"), ("cpu", "nanoseconds"), Some("thread".to_owned())))
}
