//! Repeats failed requests. Each attempt is signed anew, so a long wait outlives neither a signature nor a token.
//!
//! A member repeats only an upload that meets a conflict, because its writers have their own schedule. A command would lose
//! all its progress, so it waits.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use object_store::path::Path;

use super::failure::{self, Failure};

/// How long a request waits for a server that is busy, or that has stopped responding.
const OUTAGE_PATIENCE: Duration = Duration::from_secs(600);
/// How long a request waits after an error that may last for its object.
const ERROR_PATIENCE: Duration = Duration::from_secs(30);
/// How long a request waits without a report: for a conflict, or for a server that has never responded.
const BRIEF_PATIENCE: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Tells the operator why a command waits.
pub(crate) type Report = fn(&str);

/// The state that the requests to one server share.
#[derive(Debug)]
pub(super) struct Retries {
    /// `None` for a member.
    report: Option<Report>,
    reported_at: Mutex<Option<Instant>>,
    /// Until a request has succeeded, an unreachable server more likely means a wrong URL than an outage.
    has_succeeded: AtomicBool,
}

impl Retries {
    pub(super) fn new(report: Option<Report>) -> Self {
        Self { report, reported_at: Mutex::default(), has_succeeded: AtomicBool::new(false) }
    }

    pub(super) async fn run<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        verb: &str,
        path: &Path,
        request: impl Fn() -> F,
    ) -> io::Result<T> {
        let mut first_failure = None;
        let mut pause = PAUSE_MIN;
        loop {
            let error = match request().await {
                Ok(value) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(error) => error,
            };
            let patience = self.patience(Failure::of(&error));
            let error = failure::describe(&error);
            let left = patience.saturating_sub(first_failure.get_or_insert_with(Instant::now).elapsed());
            if left.is_zero() {
                return Err(error);
            }
            if patience > BRIEF_PATIENCE {
                let seconds = left.as_secs_f64().ceil();
                self.report(&format!("cannot {verb} /{path}: {error}; retrying for up to {seconds} s"));
            }
            tokio::time::sleep(jitter(pause)).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    fn patience(&self, failure: Failure) -> Duration {
        match failure {
            Failure::Conflict => BRIEF_PATIENCE,
            _ if self.report.is_none() => Duration::ZERO,
            Failure::Unreachable if !self.has_succeeded.load(Ordering::Relaxed) => BRIEF_PATIENCE,
            Failure::Busy | Failure::Unreachable => OUTAGE_PATIENCE,
            Failure::Internal => ERROR_PATIENCE,
            Failure::Lasting => Duration::ZERO,
        }
    }

    fn report(&self, text: &str) {
        let mut reported_at = self.reported_at.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(report) = self.report
            && reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL)
        {
            *reported_at = Some(Instant::now());
            report(text);
        }
    }
}

/// Shortens a pause by up to a half, so that concurrent downloads do not return together.
fn jitter(pause: Duration) -> Duration {
    let mut random = [0];
    aws_lc_rs::rand::fill(&mut random).expect("the system provides random bytes");
    pause - pause * u32::from(random[0]) / 512
}
