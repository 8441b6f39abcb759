//! A thread that repeats a step.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);

/// Dropping the worker waits for the current step, and drops the closure.
pub(crate) struct Worker(Option<(Sender<()>, JoinHandle<()>)>);

impl Worker {
    pub(crate) fn start(mut step: impl FnMut() + Send + 'static) -> Self {
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            step();
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                step();
            }
        });
        Self(Some((stop, thread)))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.0.take() else { return };
        drop(stop);
        assert!(thread.join().is_ok() || std::thread::panicking(), "a worker has failed");
    }
}
