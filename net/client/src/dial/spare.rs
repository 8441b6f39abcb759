//! An unused connection that a server has dialled, for a client that cannot dial that server.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::Stream;

/// Holds at most one connection. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Spare(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    stream: Mutex<Option<Stream>>,
    filled: Notify,
    offered: Notify,
}

impl Spare {
    fn slot(&self) -> MutexGuard<'_, Option<Stream>> {
        self.0.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a connection, and closes the previous one.
    pub fn put(&self, stream: Stream) {
        *self.slot() = Some(stream);
        self.0.filled.notify_one();
        self.0.offered.notify_one();
    }

    /// Waits until a connection has been stored since the last call.
    pub async fn offered(&self) {
        self.0.offered.notified().await;
    }

    /// Returns whether a connection is stored.
    pub fn is_filled(&self) -> bool {
        self.slot().is_some()
    }

    pub(super) async fn take(&self) -> Stream {
        loop {
            if let Some(stream) = self.slot().take() {
                return stream;
            }
            self.0.filled.notified().await;
        }
    }
}
