//! Runs the scans of the store, one at a time on a background thread.
//!
//! Invariant: the totals name no key, so any user's diagnosis may have them.

mod space;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_core::api::Request;
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use cairn_core::node::Status;
use cairn_net::dispatch::handle::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

pub(crate) use self::space::{Sizes, Space};
use crate::views::StoreViews;

/// How long a diagnosis waits for the totals.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The scans of one member.
pub(crate) struct Scans {
    handle: Handle,
    views: StoreViews,
    /// Has one permit.
    turn: Arc<Semaphore>,
    latest: watch::Sender<Option<Total>>,
}

/// The result of a scan of all keys.
#[derive(Clone, Copy)]
struct Total {
    revision: i64,
    compact_revision: i64,
    /// When the next scan should have finished. Expiring leases can change the store during every scan.
    replaced_by: Instant,
    space: cairn_diagnosis::Space,
}

impl Scans {
    pub(crate) fn new(handle: Handle, views: StoreViews) -> Self {
        Self { handle, views, turn: Arc::new(Semaphore::new(1)), latest: watch::Sender::new(None) }
    }

    /// Measures the keys under `prefix`. `view` is awaited after the earlier scans, so that no waiting request pins a view.
    pub(crate) async fn measure(
        &self,
        view: impl Future<Output = Result<StoreView, Error>>,
        prefix: String,
    ) -> Result<Space, Error> {
        let turn = self.turn.clone().acquire_owned().await.map_err(|_| Error::Stopped)?;
        self.scan(turn, view.await?, prefix).await
    }

    /// Returns the sizes of the live data and of the history; `None` while a long scan continues.
    pub(crate) async fn total(self: &Arc<Self>, status: &Status) -> Option<cairn_diagnosis::Space> {
        let mut latest = self.latest.subscribe();
        let same_compaction = |total: &Total| total.compact_revision == status.compact_revision;
        let known = latest.borrow().filter(|it| same_compaction(it) && it.revision == status.revision);
        if let Some(total) = known {
            return Some(total.space);
        }
        if let Ok(turn) = self.turn.clone().try_acquire_owned() {
            // The task outlives this request, so that a later request finds the result.
            tokio::spawn(self.clone().scan_all(turn));
        }
        // After a timeout, the result of the previous scan may still serve.
        let _ = tokio::time::timeout(TOTAL_TIMEOUT, latest.changed()).await;
        let recent = latest.borrow().filter(|it| same_compaction(it) && Instant::now() < it.replaced_by);
        recent.map(|total| total.space)
    }

    async fn scan_all(self: Arc<Self>, turn: OwnedSemaphorePermit) -> Option<()> {
        let started = Instant::now();
        let view = self.handle.request(Request::Snapshot, None).await.ok()?.view?;
        let Space { revision, compact_revision, total, .. } =
            self.scan(turn, *view, String::new()).await.ok()?;
        let space = cairn_diagnosis::Space {
            live_bytes: total.live_bytes,
            history_bytes: total.stored_bytes.saturating_sub(total.live_bytes),
            keys: total.keys,
            old_versions: total.versions.saturating_sub(total.keys),
        };
        let replaced_by = Instant::now() + 2 * (started.elapsed() + TOTAL_TIMEOUT);
        self.latest.send_replace(Some(Total { revision, compact_revision, replaced_by, space }));
        Some(())
    }

    /// The scan stops if the future is dropped.
    async fn scan(
        &self,
        turn: OwnedSemaphorePermit,
        view: StoreView,
        prefix: String,
    ) -> Result<Space, Error> {
        let views = self.views.clone();
        let (done, measured) = oneshot::channel();
        let scan = move || {
            let _turn = turn;
            let space = views.read(|| space::measure(&view, prefix.as_bytes(), &|| done.is_closed()));
            // Sending fails only if the client has disconnected.
            let _ = done.send(space);
        };
        cairn_platform::background::spawn("space", scan).map_err(|_| Error::TooManyRequests)?;
        measured.await.unwrap_or(Err(Error::Stopped))
    }
}
