//! Asks a member whether it is ready, before the gateway gives it a client.
//!
//! The gateway cannot see referrals. Without the probe, a client that a member has sent away could return to it.

use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send_once};
use cairn_client::referral::declare_alternative;
use http::HeaderMap;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// How long a client waits for a probe. A member that refers its clients responds at once, unless its host is overloaded.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a result is reused.
const RESULT_LIFETIME: Duration = Duration::from_millis(250);
/// The pause after a member has rejected the probe, for example for lack of a certificate. It may log each rejection.
const REJECTION_PAUSE: Duration = Duration::from_secs(10);

/// The readiness of one member.
#[derive(Debug)]
pub(super) struct Probe {
    url: String,
    /// Until when the last result is valid, and that result.
    last: Mutex<Option<(Instant, bool)>>,
}

impl Probe {
    pub(super) fn new(client_url: &str) -> Self {
        Self { url: format!("{}/readyz", client_url.trim_end_matches('/')), last: Mutex::default() }
    }

    /// Returns whether the member says that it is not ready. Concurrent callers share one request.
    pub(super) async fn is_unready(&self, dialer: &Dialer) -> bool {
        let mut last = self.last.lock().await;
        if let Some((_, is_unready)) = last.filter(|(until, _)| *until > Instant::now()) {
            return is_unready;
        }
        // Without the declaration, the member would wait for its fault to end.
        let mut headers = HeaderMap::new();
        declare_alternative(&mut headers, true);
        let request = Request::new("GET", &self.url).headers(headers);
        let (is_unready, lifetime) = match timeout(TIMEOUT, send_once(dialer, &request)).await {
            Ok(Ok(reply)) => (reply.status() == 503, RESULT_LIFETIME),
            Ok(Err(_)) => (false, REJECTION_PAUSE),
            Err(_) => (last.is_some_and(|(_, was_unready)| was_unready), RESULT_LIFETIME),
        };
        *last = Some((Instant::now() + lifetime, is_unready));
        is_unready
    }
}
