//! Timeouts and retries for the requests of a migration, all of which are idempotent.
//!
//! The switch retries through its state machine; the other phases use [`retry`].

use std::sync::LazyLock;
use std::time::Duration;

use cairn_client::Pool;
use cairn_core::switch::{Failure, RETRY_TIMEOUT};
use cairn_core::time::Time;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

use crate::bulk;
use crate::error::{CtlError, EXIT_ERROR, Outcome, status_text};

const CHECK_PERIOD: Duration = Duration::from_secs(5);

/// The result of one attempt.
pub(super) type AttemptResult<T> = Result<T, Failure>;

impl From<CtlError> for Failure {
    fn from(error: CtlError) -> Self {
        Self::Permanent(error.text)
    }
}

/// Returns the monotonic time for the state machines.
pub(super) fn now() -> Time {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Time(0) + START.elapsed()
}

/// Repeats a call while its failures are transient.
pub(super) async fn retry<T>(call: impl AsyncFnMut() -> AttemptResult<T>) -> Outcome<T> {
    retry_for(RETRY_TIMEOUT, call).await
}

/// Like [`retry`], with another limit.
pub(super) async fn retry_for<T>(limit: Duration, call: impl AsyncFnMut() -> AttemptResult<T>) -> Outcome<T> {
    let result = bulk::retry_while(limit, |failure| matches!(failure, Failure::Transient(_)), call).await;
    result.map_err(|(Failure::Transient(text) | Failure::Permanent(text))| CtlError::new(EXIT_ERROR, text))
}

/// Makes a call with a timeout.
pub(super) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    timeout(limit, call).await.map_err(|_| Status::deadline_exceeded(""))?.map(Response::into_inner)
}

/// Runs a call that may take any time, such as a hash, for as long as the cluster responds to `check`.
pub(super) async fn while_responding<T, U>(
    call: impl Future<Output = T>,
    check: impl AsyncFn() -> AttemptResult<U>,
) -> AttemptResult<T> {
    let checks = async {
        loop {
            sleep(CHECK_PERIOD).await;
            check().await?;
        }
    };
    tokio::select! {
        done = call => Ok(done),
        failed = checks => failed,
    }
}

/// Classifies an error. After a transient error, the pool moves to the next endpoint.
pub(super) fn failure(pool: &Pool, status: &Status) -> Failure {
    if !bulk::is_transient(status) {
        return Failure::Permanent(status_text(status));
    }
    pool.fail_over();
    Failure::Transient(status_text(status))
}
