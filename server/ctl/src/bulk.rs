//! How the commands that read or write many keys outlast rate limits, elections and restarts.

use std::time::Duration;

use cairn_client::error::{self, is_endpoint_failure};
use cairn_core::error::Error;
use cairn_core::switch::{RETRY_PAUSE, RETRY_TIMEOUT};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::error::{CtlError, Outcome};

/// Repeats a call while `is_transient` accepts its errors, for up to `limit` after the first of them.
pub(crate) async fn retry_while<T, E>(
    limit: Duration,
    is_transient: impl Fn(&E) -> bool,
    mut call: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut since = None;
    loop {
        match call().await {
            Err(error)
                if is_transient(&error) && since.get_or_insert_with(Instant::now).elapsed() < limit =>
            {
                sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Returns whether the same call may succeed later. It may have taken effect already.
pub(crate) fn is_transient(status: &Status) -> bool {
    match error::of(status) {
        Error::TooManyRequests | Error::FutureRevision => true,
        // etcd 3.4 sends some authentication errors with the code Unknown.
        Error::UserEmpty => false,
        cause if error::is_untranslated_auth(&cause) => false,
        _ => is_endpoint_failure(status) || status.code() == Code::DeadlineExceeded,
    }
}

/// Makes a call that has the same effect however often it runs.
pub(crate) async fn idempotent<T>(call: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    // Only the command's own timeout has no status.
    retry_while(RETRY_TIMEOUT, |error: &CtlError| error.status.as_ref().is_none_or(is_transient), call).await
}

/// Makes a call that may be repeated only if a rate limit has refused it.
pub(crate) async fn once<T>(call: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    retry_while(RETRY_TIMEOUT, |error: &CtlError| error.cause() == Some(Error::TooManyRequests), call).await
}
