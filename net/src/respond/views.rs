//! The server's reads of store views, for range streams and snapshots.

use std::io::{self, Read};

use cairn_core::api::{RangeRequest, RangeResponse};
use cairn_core::error::Error;
use cairn_core::mvcc::StoreView;
use cairn_core::types::KeyValue;

/// A snapshot's size and contents.
pub type Export = (u64, Box<dyn Read + Send>);

/// Reads store views. All methods are called on threads that may block.
pub trait Views: Send + Sync {
    /// Reads keys at the revision that `request` names.
    ///
    /// # Errors
    /// The client's error, e.g. a compacted revision.
    fn range(&self, view: &StoreView, request: &RangeRequest) -> Result<RangeResponse, Error>;

    /// Reads the first keys of a range: at least one key if any exists, and at most `rows_max`. Stops after
    /// `bytes_max` bytes of keys and values.
    ///
    /// # Errors
    /// The view cannot be read, and the member stops.
    fn slice(
        &self,
        view: &StoreView,
        request: &RangeRequest,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, Error>;

    /// Exports the view as a database file. The size must be a multiple of 512, because etcd's client takes
    /// the remainder to be the trailing digest.
    ///
    /// # Errors
    /// The file could not be created or opened.
    fn export(&self, view: StoreView) -> io::Result<Export>;
}
