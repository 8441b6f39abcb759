//! Reads store views for the services: ranges, and exports of the store in etcd's database format.
//!
//! An export is streamed, so it needs neither memory nor disk in proportion to the store. A first pass over
//! the rows counts the pages. A second pass, on its own thread, writes them into a short queue that the
//! reader drains. The thread exits if the reader is dropped, or if the member ends that reader between two reads.
//!
//! Invariant: a reader gets exactly the announced number of bytes or an error, never a truncated file.

#[cfg(test)]
mod tests;

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf as _, Bytes};
use cairn_core::api::{RangeRequest, RangeResponse};
use cairn_core::bolt::write::{Plan, WriteError};
use cairn_core::error::{Error, Fatal};
use cairn_core::export::Snapshot;
use cairn_core::mvcc::{Groups, GroupsRequest, KeyChange, Parked, RangeOutcome, Selected, StoreView};
use cairn_core::types::{KeyValue, Revision};
use cairn_net::respond::views::{Export, Views};
use tokio::sync::mpsc::{self, Receiver, Sender};

use crate::metrics::Metrics;

/// The size of the chunks that the writer thread sends.
const CHUNK_BYTES: usize = 256 * 1024;
/// The capacity of the queue, in chunks.
const CHUNKS_MAX: usize = 4;

/// A callback that stops the process after a fatal error.
pub(crate) type OnFatal = Arc<dyn Fn(Fatal) + Send + Sync>;

/// Reads views of the store.
#[derive(Clone)]
pub(crate) struct StoreViews {
    on_fatal: OnFatal,
    metrics: Arc<Metrics>,
}

impl fmt::Debug for StoreViews {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreViews").finish_non_exhaustive()
    }
}

impl StoreViews {
    /// `on_fatal` is called when a view cannot be read.
    pub(crate) fn new(on_fatal: OnFatal, metrics: Arc<Metrics>) -> Self {
        Self { on_fatal, metrics }
    }

    /// Runs a read of a view, and stops the member if the view cannot be read.
    pub(crate) fn read<T>(&self, read: impl FnOnce() -> Result<T, Fatal>) -> Result<T, Error> {
        let _open = self.metrics.view_opened();
        read().map_err(|fatal| self.stopping(fatal))
    }

    /// Lists the keys below a prefix in groups, for the status page.
    pub(crate) fn groups(&self, view: &StoreView, request: &GroupsRequest) -> Result<Groups, Error> {
        self.read(|| view.groups(request))
    }

    /// Returns a key's changes, newest first, and the revision at which older changes continue.
    pub(crate) fn key_changes(
        &self,
        view: &StoreView,
        key: &[u8],
        from: Option<Revision>,
        changes_max: usize,
    ) -> Result<(Vec<KeyChange>, Option<Revision>), Error> {
        self.read(|| view.key_changes(key, from, changes_max))
    }

    fn fatal(&self, fatal: Fatal) -> io::Error {
        tracing::error!(error = %fatal, "a view of the state database cannot be read");
        let error = io::Error::other(fatal.message.clone());
        (self.on_fatal)(fatal);
        error
    }

    /// Reports a fatal error and returns the error for the client, which can retry on another member.
    fn stopping(&self, fatal: Fatal) -> Error {
        self.fatal(fatal);
        Error::Stopped
    }
}

impl Views for StoreViews {
    fn range(&self, view: &StoreView, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let _open = self.metrics.view_opened();
        match view.range(request, None) {
            Ok(Ok(RangeOutcome::Done(response))) => Ok(response),
            // `TooLarge` occurs only with a limit on visited rows, and none is set here.
            Ok(Ok(RangeOutcome::TooLarge)) => Err(Error::TooManyRequests),
            Ok(Err(error)) => Err(error),
            Err(fatal) => Err(self.stopping(fatal)),
        }
    }

    fn slice(
        &self,
        view: &StoreView,
        request: &RangeRequest,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let _open = self.metrics.view_opened();
        let rows = view.slice(request, request.revision, &request.key, rows_max, bytes_max);
        let response = rows.and_then(Selected::response).map_err(|fatal| self.stopping(fatal))?;
        Ok(response.kvs)
    }

    fn export(&self, view: StoreView) -> io::Result<Export> {
        let started = Instant::now();
        let (readers, revision) = (view.readers().clone(), view.revision());
        let mut rows = Snapshot::new(view).map_err(|fatal| self.fatal(fatal))?;
        if rows.withhold_protected_v2().map_err(|fatal| self.fatal(fatal))? {
            tracing::warn!(
                "the snapshot leaves out the v2 data, because only the v2 API has authentication enabled; use \
                 --backup-dir or cairnctl snapshot export, or enable v3 authentication"
            );
        }
        let plan = Plan::new(&rows.buckets(), &rows).map_err(|error| self.write_error(error))?;
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        let views = self.clone();
        cairn_platform::background::spawn("snapshot", move || {
            let _open = views.metrics.view_opened();
            match write(&plan, &rows, &sender) {
                Ok(()) => views.metrics.snapshot_streamed(started.elapsed()),
                // The send fails only if the reader has been dropped.
                Err(error) => drop(sender.blocking_send(Err(views.write_error(error)))),
            }
        })?;
        let left = plan.size();
        Ok((
            left,
            Box::new(Chunks { chunks: readers.park_snapshot(revision, chunks), chunk: Bytes::new(), left }),
        ))
    }
}

impl StoreViews {
    /// Converts an export error. A failure to read the store is fatal; a failure to deliver affects only this
    /// export.
    fn write_error(&self, error: WriteError) -> io::Error {
        match error {
            WriteError::Sink(_) => io::Error::new(io::ErrorKind::BrokenPipe, error.to_string()),
            // A client can create a name that is too long for etcd's format.
            WriteError::RowSize { .. } => io::Error::other(error.to_string()),
            _ => self.fatal(error.into()),
        }
    }
}

type Chunk = io::Result<Bytes>;

/// Runs the second pass, which emits the file in chunks.
fn write(plan: &Plan, rows: &Snapshot, sender: &Sender<Chunk>) -> Result<(), WriteError> {
    let send = |chunk: Vec<u8>| {
        let sent = sender.blocking_send(Ok(chunk.into()));
        sent.map_err(|_| WriteError::Sink(Fatal::other("the reader was dropped")))
    };
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    plan.write(&rows.buckets(), rows, &mut |bytes| {
        chunk.extend_from_slice(bytes);
        if chunk.len() < CHUNK_BYTES {
            return Ok(());
        }
        send(std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_BYTES)))
    })?;
    send(chunk)
}

/// The reader of an export.
struct Chunks {
    chunks: Parked<Receiver<Chunk>>,
    chunk: Bytes,
    left: u64,
}

impl Read for Chunks {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if out.is_empty() {
            return Ok(0);
        }
        while self.chunk.is_empty() {
            match self
                .chunks
                .with(Receiver::blocking_recv)
                .ok_or_else(|| io::Error::other(Error::ReadTooSlow))?
            {
                Some(chunk) => self.chunk = chunk?,
                None if self.left == 0 => return Ok(0),
                None => {
                    let what = format!("the export ended {} bytes early", self.left);
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, what));
                }
            }
        }
        let count = out.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut out[..count]);
        self.left = self
            .left
            .checked_sub(count as u64)
            .ok_or_else(|| io::Error::other("the export is larger than announced"))?;
        Ok(count)
    }
}
