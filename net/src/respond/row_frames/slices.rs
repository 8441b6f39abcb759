//! A response that is too large to hold in memory. Each slice is read when the connection has taken the
//! previous slice.
//!
//! Few values of one slice are neighbours in the history, so one read of many slices takes much less CPU time than a
//! read of each. A response therefore reads ahead, by its share of a fixed amount.
//!
//! Invariant: at most two slices of a response exist at a time, apart from that share and the shared cache
//! ([`SharedRows`]). No thread waits for a slow client, because taking a slice from the queue is what requests the next slice.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::Header;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Measured, Selected};
use tokio::sync::mpsc;

use super::pacing::Pacer;
use super::shared::{InProgress, SharedRows, Slice};
use super::{FRAME_BYTES, Part, Position, RowFrames, number_len, put_row, row_bytes};

/// The memory of a sliced response: one queued slice, the connection's buffer, and one cached slice.
pub const SLICED_BYTES: usize = 4 * FRAME_BYTES;
/// Tiny rows take more memory than their keys and values. A key has at least one byte, so these rows complete a slice.
const AHEAD_ROWS_MAX: usize = FRAME_BYTES;

/// The unsent remainder of a sliced response.
#[derive(Debug)]
pub struct RowSlices {
    shared: Arc<SharedRows>,
    /// The number of the next slice, and the key at which it starts.
    number: usize,
    start: Bytes,
    rows_left: usize,
    /// The next slices, if they have been read.
    ahead: VecDeque<Slice>,
    ready: mpsc::UnboundedSender<Part>,
    #[expect(dead_code, reason = "held for its reference counts")]
    in_progress: InProgress,
}

/// Starts a sliced response. Returns the frames to send, and the reader that fills them.
pub fn start_sliced(header: Header, shared: Arc<SharedRows>) -> (RowFrames, RowSlices) {
    let Measured { rows, bytes, .. } = shared.measured;
    let (ready, fields) = mpsc::unbounded_channel();
    let frames = RowFrames::with_header(header, bytes + shared.tail.len(), rows, fields);
    let pacer = Pacer::new(shared.permits.clone());
    let (start, in_progress) = (shared.request.key.clone(), shared.count_response());
    let ahead = VecDeque::new();
    let slices = RowSlices { shared, number: 0, start, rows_left: rows, ahead, ready, in_progress };
    (RowFrames { pacer: Some(pacer), ..frames }, slices)
}

impl RowSlices {
    /// Takes the next slice if this response has read it ahead, or another has read it recently. The caller must send it.
    pub fn take_ready(&mut self) -> Option<Slice> {
        self.ahead.pop_front().or_else(|| self.shared.recent(self.number))
    }

    /// Reads the next slice.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt.
    pub fn read(&mut self) -> Result<Slice, Fatal> {
        if let Some(slice) = self.take_ready() {
            return Ok(slice);
        }
        let SharedRows { request, view, measured, .. } = &*self.shared;
        let bytes_max = FRAME_BYTES.max(self.shared.ahead_bytes());
        let rows_max = self.rows_left.min(AHEAD_ROWS_MAX);
        let mut selected = view.slice(request, measured.revision, &self.start, rows_max, bytes_max)?;
        let ends = slice_ends(&selected, self.rows_left);
        let Some(&rows) = ends.last() else {
            return Err(Fatal::other(format!("{} rows of a large response are missing", self.rows_left)));
        };
        selected.truncate(rows);
        // The eviction comes first, so that the new slices can reuse the memory.
        self.shared.make_room(bytes_max);
        self.ahead = encode(&selected, &ends, self.number)?;
        self.shared.keep(&self.ahead);
        Ok(self.take_ready().expect("a slice was just read"))
    }

    /// Sends the next slice. When the connection takes it, `resume` is called with the remainder; it must not
    /// block. `resume` is never called if the client disconnects, or if the member ends the response meanwhile.
    pub fn send(mut self, slice: Slice, resume: impl FnOnce(Self) + Send + 'static) {
        let Slice { rows, bytes, next, .. } = slice;
        (self.number, self.start) = (self.number + 1, next);
        self.rows_left -= rows;
        let ready = self.ready.clone();
        // Sending fails only if the client has disconnected.
        if self.rows_left > 0 {
            let (readers, revision) = (self.shared.view.readers().clone(), self.shared.view.revision());
            let rest = readers.park(revision, self);
            let _ =
                ready.send(Part { bytes, next: Some(Box::new(move || rest.resume().map_or((), resume))) });
        } else {
            let _ = ready.send(Part { bytes, next: None });
            let _ = ready.send(Part { bytes: self.shared.tail.clone(), next: None });
        }
    }
}

/// Returns the row after each complete slice. The slices do not depend on how many are read together, so that all
/// responses can share them.
fn slice_ends(selected: &Selected<'_>, rows_left: usize) -> Vec<usize> {
    let (mut ends, mut bytes) = (Vec::new(), 0);
    for end in 1..=selected.len() {
        let row = selected.row(end - 1);
        bytes += row.key.len() + row.value_len;
        if bytes >= FRAME_BYTES || end == rows_left {
            ends.push(end);
            bytes = 0;
        }
    }
    ends
}

/// Reads the values, and encodes the slices that end at `ends`. The first slice has the number `first`.
fn encode(selected: &Selected<'_>, ends: &[usize], first: usize) -> Result<VecDeque<Slice>, Fatal> {
    let starts = std::iter::once(0).chain(ends.iter().copied());
    let spans = starts.zip(ends).map(|(start, &end)| start..end);
    let (mut buffers, mut positions) = (Vec::new(), Vec::with_capacity(selected.len()));
    for span in spans.clone() {
        let rows = span.map(|number| selected.row(number));
        let mut buffer = Vec::with_capacity(rows.clone().map(|row| row_bytes(&row)).sum());
        for row in rows {
            put_row(&mut buffer, &row, None);
            let offset = buffer.len() - number_len(row.lease) - row.value_len;
            positions.push(Position { frame: buffers.len(), offset });
        }
        buffers.push(buffer);
    }
    selected.values(|number, value| {
        let Position { frame, offset } = positions[number];
        buffers[frame][offset..][..value.len()].copy_from_slice(value);
        ControlFlow::Continue(())
    })?;
    let slices = (first..).zip(spans).zip(buffers).map(|((number, span), buffer)| {
        let next = [selected.row(span.end - 1).key, b"\0"].concat().into();
        Slice { number, rows: span.len(), bytes: buffer.into(), next }
    });
    Ok(slices.collect())
}
