//! Watchers of the registers and the leases' keys. A watcher resumes at another member when its stream ends.

use std::time::Duration;

use cairn_checkers::recording::WatchStream;
use cairn_checkers::watch::{Request, Response};
use cairn_harness::Result;
use tokio::time::{sleep, timeout};

use super::session::{Session, TICK};
use crate::endpoint::Endpoint;
use crate::wire;

pub(super) const EVENTS: &str = "events";
/// The directory of the watched keys.
pub(super) const WATCHED: &str = "jepsen/watched";
/// The key that is written last.
pub(super) const END: &str = "jepsen/watched/end";

/// Watches until the key [`END`] is written. Watcher 0 keeps a stream for as long as possible, and the others
/// also move every few seconds.
pub(super) async fn run(mut session: Session, index: u64) {
    let keys = wire::below(WATCHED);
    let mut request = Request { keys, start: 1, no_put: false, no_delete: index == 2, prev_kv: index == 1 };
    loop {
        let stay =
            if index == 0 { Duration::MAX } else { Duration::from_millis(500 + session.rng.below(8_000)) };
        let endpoint = session.any_endpoint();
        match timeout(stay, follow(&session, &endpoint, &mut request)).await {
            Ok(Ok(true)) => return,
            Ok(_) => sleep(TICK).await,
            Err(_) => {}
        }
    }
}

/// Records the responses of one stream and advances the start revision. Returns whether [`END`] was written.
async fn follow(session: &Session, endpoint: &Endpoint, request: &mut Request) -> Result<bool> {
    let mut watch = endpoint.client.watch(vec![wire::watch_request(request)]).await?;
    let report = &session.shared.report;
    let stream = report.history(|history| {
        history.watches.push(WatchStream { request: request.clone(), responses: Vec::new() });
        history.watches.len() - 1
    });
    loop {
        let response = wire::watch_response(&watch.next_response().await?);
        report.history(|history| history.watches[stream].responses.push(response.clone()));
        match response {
            Response::Events { events, .. } => {
                session.count(EVENTS, events.len());
                request.start = events.last().map_or(request.start, |event| event.kv.mod_revision + 1);
                if events.iter().any(|event| event.kv.key == END) {
                    return Ok(true);
                }
            }
            Response::Canceled { .. } => return Ok(false),
            Response::Created { .. } | Response::Progress { .. } => {}
        }
    }
}
