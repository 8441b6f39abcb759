//! The settings in which a fail-fast pool and a waiting pool differ. The parent module has the overview.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Code, Status, transport};

use crate::error::is_transport_failure;
use crate::tls;

/// The minimum interval between pings, as in grpc-go. Servers close a connection that pings too often, which
/// would fail a slow defragmentation or snapshot.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
const FAIL_FAST_DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const FAIL_FAST_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a fail-fast pool. Zero selects the default of each duration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailFastOptions {
    /// The timeout for connecting; two seconds by default.
    pub dial_timeout: Duration,
    /// The interval between HTTP/2 pings; values below ten seconds are raised to ten.
    pub keepalive_time: Duration,
    /// The timeout of a ping; five seconds by default.
    pub keepalive_timeout: Duration,
    /// Whether a connection without requests is pinged too.
    pub keepalive_while_idle: bool,
}

/// The settings of a waiting pool.
#[derive(Clone)]
pub struct WaitOptions {
    /// The timeout of each step of connecting: dialing, the health check and the login.
    pub dial_timeout: Duration,
    /// The interval between HTTP/2 pings; values below ten seconds are raised to ten.
    pub keepalive_time: Duration,
    /// The timeout of a ping.
    pub keepalive_timeout: Duration,
    /// Called when a connection attempt starts or fails, and when a member refers a request.
    pub on_dial: Arc<dyn Fn(DialEvent<'_>) + Send + Sync>,
}

impl fmt::Debug for WaitOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitOptions").field("dial_timeout", &self.dial_timeout).finish_non_exhaustive()
    }
}

/// A step of the search for an endpoint.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum DialEvent<'a> {
    Started { url: &'a str },
    Failed { url: &'a str, reason: &'a str },
    Referred { url: &'a str, mode: &'a str },
}

#[derive(Debug)]
pub(super) enum Mode {
    FailFast(FailFastOptions),
    Waiting(WaitOptions),
}

impl Mode {
    pub(super) fn waits(&self) -> bool {
        matches!(self, Self::Waiting(_))
    }

    pub(super) fn dial_timeout(&self) -> Duration {
        match self {
            Self::FailFast(options) if options.dial_timeout.is_zero() => FAIL_FAST_DIAL_TIMEOUT,
            Self::FailFast(options) => options.dial_timeout,
            Self::Waiting(options) => options.dial_timeout,
        }
    }

    pub(super) fn configure(&self, endpoint: transport::Endpoint) -> transport::Endpoint {
        let or = |given: Duration, default: Duration| if given.is_zero() { default } else { given };
        match self {
            Self::FailFast(options) => endpoint
                .connect_timeout(self.dial_timeout())
                .http2_keep_alive_interval(options.keepalive_time.max(KEEPALIVE_TIME_MIN))
                .keep_alive_timeout(or(options.keepalive_timeout, FAIL_FAST_KEEPALIVE_TIMEOUT))
                .keep_alive_while_idle(options.keepalive_while_idle),
            Self::Waiting(options) => endpoint
                .connect_timeout(self.dial_timeout())
                .http2_keep_alive_interval(options.keepalive_time.max(KEEPALIVE_TIME_MIN))
                .keep_alive_timeout(options.keepalive_timeout),
        }
    }

    pub(super) fn login_timeout(&self) -> Duration {
        match self {
            Self::FailFast(_) => Duration::MAX,
            Self::Waiting(options) => options.dial_timeout,
        }
    }

    pub(super) fn report(&self, event: DialEvent<'_>) {
        match (self, event) {
            (Self::Waiting(options), _) => (options.on_dial)(event),
            (Self::FailFast(_), DialEvent::Failed { url, reason }) => {
                tracing::debug!(endpoint = url, why = reason, "cannot connect to a member");
            }
            (Self::FailFast(_), DialEvent::Referred { url, mode }) => {
                tracing::debug!(endpoint = url, mode, "a member referred a request");
            }
            (Self::FailFast(_), DialEvent::Started { .. }) => {}
        }
    }

    /// Returns the status of a request whose connection failed.
    pub(super) fn transport_status(&self, error: transport::Error) -> Status {
        match (self, tls::alert(&error)) {
            (Self::FailFast(_), alert) => {
                let cause = alert.unwrap_or_else(|| error.to_string());
                Status::unavailable(format!("the member's connection was lost: {cause}"))
            }
            (Self::Waiting(_), None) => Status::from_error(Box::new(error)),
            (Self::Waiting(_), Some(alert)) => {
                let mut status = Status::unknown(format!("transport error: {alert}"));
                status.set_source(Arc::new(error));
                status
            }
        }
    }

    /// Returns the status of a request whose login failed. etcd 3.4 rejects some logins with `Unknown`, which a
    /// command would take for an endpoint failure and retry forever.
    pub(super) fn login_status(&self, status: Status) -> Status {
        if self.waits() && status.code() != Code::Unavailable && !is_transport_failure(&status) {
            return Status::unauthenticated(status.message());
        }
        status
    }
}
