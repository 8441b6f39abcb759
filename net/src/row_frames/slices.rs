//! A response that is too large to hold in memory. Each slice is read when the connection has taken the
//! previous slice.
//!
//! Invariant: at most two slices of a response exist at a time, apart from the shared cache ([`SharedRows`]).
//! No thread waits for a slow client, because taking a slice from the queue is what requests the next slice.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::Header;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Measured, Selected};
use tokio::sync::mpsc;

use super::pacing::Pacer;
use super::shared::{SharedRows, Slice};
use super::{FRAME_BYTES, Part, RowFrames, number_len, put_row};

/// The memory of a sliced response: one queued slice, the connection's buffer, and one cached slice.
pub const SLICED_BYTES: usize = 4 * FRAME_BYTES;

/// The unsent remainder of a sliced response.
#[derive(Debug)]
pub struct RowSlices {
    shared: Arc<SharedRows>,
    /// The number of the next slice, and the key at which it starts.
    number: usize,
    start: Bytes,
    rows_left: usize,
    ready: mpsc::UnboundedSender<Part>,
    #[expect(dead_code, reason = "held for its reference count")]
    in_progress: Arc<()>,
}

/// Starts a sliced response. Returns the frames to send, and the reader that fills them.
pub fn start_sliced(header: Header, shared: Arc<SharedRows>) -> (RowFrames, RowSlices) {
    let Measured { rows, bytes, .. } = shared.measured;
    let (ready, fields) = mpsc::unbounded_channel();
    let frames = RowFrames::with_header(header, bytes + shared.tail.len(), rows, fields);
    let pacer = Pacer::new(shared.permits.clone());
    let (start, in_progress) = (shared.request.key.clone(), shared.in_progress.clone());
    let slices = RowSlices { shared, number: 0, start, rows_left: rows, ready, in_progress };
    (RowFrames { pacer: Some(pacer), ..frames }, slices)
}

impl RowSlices {
    /// Returns the next slice if another response has read it recently.
    pub fn recent(&self) -> Option<Slice> {
        self.shared.recent(self.number)
    }

    /// Reads the next slice.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn read(&self) -> Result<Slice, Fatal> {
        if let Some(slice) = self.recent() {
            return Ok(slice);
        }
        let SharedRows { request, view, measured, .. } = &*self.shared;
        let selected = view.slice(request, measured.revision, &self.start, self.rows_left, FRAME_BYTES)?;
        let Some(last) = selected.len().checked_sub(1) else {
            return Err(Fatal::other(format!("{} rows of a large response are missing", self.rows_left)));
        };
        let slice = Slice {
            number: self.number,
            rows: selected.len(),
            bytes: encoded(&selected)?,
            next: [selected.row(last).key, b"\0"].concat().into(),
        };
        self.shared.keep(&slice);
        Ok(slice)
    }

    /// Sends the next slice. When the connection takes it, `resume` is called with the remainder; it must not
    /// block. `resume` is never called if the client disconnects.
    pub fn send(mut self, slice: Slice, resume: impl FnOnce(Self) + Send + 'static) {
        let Slice { rows, bytes, next, .. } = slice;
        (self.number, self.start) = (self.number + 1, next);
        self.rows_left -= rows;
        let ready = self.ready.clone();
        // Sending fails only if the client has disconnected.
        if self.rows_left > 0 {
            let _ = ready.send(Part { bytes, next: Some(Box::new(move || resume(self))) });
        } else {
            let _ = ready.send(Part { bytes, next: None });
            let _ = ready.send(Part { bytes: self.shared.tail.clone(), next: None });
        }
    }
}

fn encoded(selected: &Selected<'_>) -> Result<Bytes, Fatal> {
    let len = (0..selected.len()).map(|number| super::row_bytes(&selected.row(number))).sum();
    let (mut bytes, mut offsets) = (Vec::with_capacity(len), Vec::with_capacity(selected.len()));
    for number in 0..selected.len() {
        let row = selected.row(number);
        put_row(&mut bytes, &row, None);
        offsets.push(bytes.len() - number_len(row.lease) - row.value_len);
    }
    selected.values(|number, value| {
        bytes[offsets[number]..][..value.len()].copy_from_slice(value);
        ControlFlow::Continue(())
    })?;
    Ok(bytes.into())
}
