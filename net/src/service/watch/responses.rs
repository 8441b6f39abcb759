//! Encodes the responses of a watch stream.
//!
//! A batch from the member is one response for many watchers of the stream, and its events are shared with
//! other streams. The events are encoded once, and only a few bytes before them are written per watcher. The
//! member's queue is read only when the transport accepts more data, so a client that does not read gets no
//! credit back.
//!
//! Invariant: each frame contains whole responses, except that large events follow in a frame of their own.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::{BufMut, Bytes};
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{Header, WatchBatch, WatchResponse};
use cairn_core::error::Error;
use cairn_core::types::Event;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use tokio::sync::mpsc;
use tonic::Status;

use super::super::Member;
use super::resume_points::ResumePoints;
use crate::admit::WatchStream;
use crate::convert;
use crate::respond::framing::{PREFIX_BYTES, put_prefix};
use crate::respond::{Chunk, WatchResponses};

/// The target size of a frame.
const FRAME_BYTES: usize = 64 << 10;
/// Events of at least this size are sent as a shared frame instead of being copied.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// The protobuf tag of the varint field `watch_id`.
const WATCH_ID_KEY: u8 = 2 << 3;

/// A message from the request reader to the body.
#[derive(Debug)]
pub(super) enum ReaderEvent {
    /// The reader is waiting for permission to continue.
    Paused,
    /// The stream must end with this error.
    Failed(Status),
}

/// The responses of a watch stream.
pub(super) struct WatchChunks {
    member: Member,
    watcher: WatchStream,
    points: ResumePoints,
    reader_events: mpsc::Receiver<ReaderEvent>,
    resume: mpsc::Sender<()>,
    /// Completes when the stream must end, with the reason.
    end: BoxFuture<'static, Error>,
    /// A partly written batch, and the index of its next watcher.
    partial: Option<(EncodedBatch, usize)>,
    frames: VecDeque<Chunk>,
}

/// A batch, with the encoded parts that all its responses share.
struct EncodedBatch {
    batch: WatchBatch,
    header: Vec<u8>,
    flags: Vec<u8>,
    events: Bytes,
}

impl EncodedBatch {
    /// Encodes a batch. The header is `top`, with the batch's revision.
    fn new(top: Header, batch: WatchBatch) -> Self {
        let response = &batch.response;
        let header = Some(convert::header(Header { revision: response.revision, ..top }));
        let header = pb::WatchResponse { header, ..pb::WatchResponse::default() }.encode_to_vec();
        let flags = convert::watch_response_flags(response).encode_to_vec();
        let events = response.events.encoded(encode_events);
        Self { batch, header, flags, events }
    }

    /// Returns the maximum size of one watcher's response, excluding the events.
    fn len_max(&self) -> usize {
        PREFIX_BYTES + self.header.len() + 11 + self.flags.len()
    }

    /// Writes one watcher's response, excluding the events.
    fn write(&self, watch_id: i64, frame: &mut Vec<u8>) {
        let id = watch_id as u64;
        let id_len = if id == 0 { 0 } else { 1 + encoded_len_varint(id) };
        let len = self.header.len() + id_len + self.flags.len() + self.events.len();
        put_prefix(frame, u32::try_from(len).expect("a response is smaller than 4 GiB"));
        frame.extend_from_slice(&self.header);
        if id != 0 {
            frame.put_u8(WATCH_ID_KEY);
            encode_varint(id, frame);
        }
        frame.extend_from_slice(&self.flags);
    }
}

fn kind_of(response: &WatchResponse) -> WatchResponses {
    match response.events.len() {
        0 if response.created || response.canceled => WatchResponses::Control,
        0 => WatchResponses::Progress,
        events => WatchResponses::Events(events),
    }
}

fn encode_events(events: &[Event]) -> Bytes {
    let events = events.iter().cloned().map(convert::event).collect();
    pb::WatchResponse { events, ..pb::WatchResponse::default() }.encode_to_vec().into()
}

impl WatchChunks {
    pub(super) fn new(
        member: Member,
        watcher: WatchStream,
        points: ResumePoints,
        reader_events: mpsc::Receiver<ReaderEvent>,
        resume: mpsc::Sender<()>,
        end: BoxFuture<'static, Error>,
    ) -> Self {
        Self { member, watcher, points, reader_events, resume, end, partial: None, frames: VecDeque::new() }
    }

    /// Returns the status with which the stream must end now, if any.
    fn ending(&mut self, context: &mut Context<'_>) -> Option<Status> {
        if let Poll::Ready(error) = self.end.poll_unpin(context) {
            return Some(convert::read_status(error));
        }
        while let Poll::Ready(Some(event)) = self.reader_events.poll_recv(context) {
            match event {
                // The channel has room, because the reader waits for each permission.
                ReaderEvent::Paused => {
                    let _ = self.resume.try_send(());
                }
                ReaderEvent::Failed(status) => return Some(status),
            }
        }
        None
    }

    /// Fills frames with the member's pending responses. Fails if the member has stopped.
    fn fill(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        let mut frame = Vec::new();
        let (mut handed, mut messages) = (0, 0);
        while frame.len() < FRAME_BYTES && self.frames.is_empty() {
            let (encoded, mut at) = match self.partial.take() {
                Some(partial) => partial,
                None => match self.watcher.poll_next(context) {
                    Poll::Ready(Some(batch)) => (EncodedBatch::new(self.member.header(0), batch), 0),
                    Poll::Ready(None) if frame.is_empty() => return Err(convert::status(Error::Stopped)),
                    Poll::Ready(None) | Poll::Pending => break,
                },
            };
            let start = Instant::now();
            let shared = encoded.events.len() >= SHARED_BYTES_MIN;
            let each = encoded.len_max() + if shared { 0 } else { encoded.events.len() };
            frame.reserve((each * (encoded.batch.watch_ids.len() - at)).min(FRAME_BYTES + each));
            while frame.len() < FRAME_BYTES
                && self.frames.is_empty()
                && let Some(&watch_id) = encoded.batch.watch_ids.get(at)
            {
                encoded.write(watch_id, &mut frame);
                messages += 1;
                if shared {
                    let bytes = std::mem::take(&mut frame).into();
                    self.frames.push_back(Chunk { bytes, messages: std::mem::take(&mut messages) });
                    self.frames.push_back(Chunk { bytes: encoded.events.clone(), messages: 0 });
                } else {
                    frame.extend_from_slice(&encoded.events);
                }
                (at, handed) = (at + 1, handed + 1);
            }
            self.member.info.reports.log.watched(kind_of(&encoded.batch.response), start.elapsed());
            if at < encoded.batch.watch_ids.len() {
                self.partial = Some((encoded, at));
            } else {
                self.points.record_response(&encoded.batch);
                if crate::refusals::watcher(&encoded.batch.response) {
                    self.member.handle.count_refusal();
                }
            }
        }
        if !frame.is_empty() {
            self.frames.push_back(Chunk { bytes: frame.into(), messages });
        }
        if handed > 0 {
            self.watcher.credit(handed).map_err(convert::status)?;
        }
        Ok(())
    }
}

impl Stream for WatchChunks {
    type Item = Result<Chunk, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.frames.is_empty() {
            this.ending(context).map_or_else(|| this.fill(context), Err)?;
        }
        this.frames.pop_front().map_or(Poll::Pending, |frame| Poll::Ready(Some(Ok(frame))))
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::types::{EventKind, KeyValue};
    use cairn_core::types::{MemberId, Term};

    use super::*;

    fn decode(mut frame: &[u8]) -> Vec<pb::WatchResponse> {
        let mut responses = Vec::new();
        while let Some((prefix, rest)) = frame.split_first_chunk::<PREFIX_BYTES>() {
            let [flag, a, b, c, d] = *prefix;
            assert_eq!(flag, 0);
            let (message, rest) = rest.split_at(u32::from_be_bytes([a, b, c, d]) as usize);
            responses.push(pb::WatchResponse::decode(message).unwrap());
            frame = rest;
        }
        responses
    }

    #[test]
    fn a_message_is_written_for_each_of_its_watchers() {
        let pair = |n: u8| KeyValue {
            key: vec![n; 3].into(),
            value: vec![n; 300].into(),
            create_revision: 4,
            mod_revision: 5 + i64::from(n),
            version: 6,
            lease: 7,
        };
        let put = Event { kind: EventKind::Put, kv: pair(1), prev_kv: Some(pair(2)) };
        let delete = Event { kind: EventKind::Delete, kv: pair(3), prev_kv: None };
        let response = WatchResponse {
            revision: 0,
            watch_id: -1,
            created: true,
            canceled: true,
            compact_revision: 5,
            cancel_reason: "why".into(),
            fragment: true,
            events: vec![put.clone(), delete.clone()].into(),
        };
        let top = Header { cluster_id: 1, member_id: MemberId(2), revision: 0, raft_term: Term(4) };
        let ids = [-1, 0, 1, 127, 128, i64::MAX];
        let batch = WatchBatch { watch_ids: ids.into(), response };
        let encoded = EncodedBatch::new(top, batch);
        let mut frame = Vec::new();
        for id in ids {
            encoded.write(id, &mut frame);
            frame.extend_from_slice(&encoded.events);
        }
        let responses = decode(&frame);
        let expected = |watch_id| pb::WatchResponse {
            header: Some(convert::header(top)),
            watch_id,
            created: true,
            canceled: true,
            compact_revision: 5,
            cancel_reason: "why".into(),
            fragment: true,
            events: vec![convert::event(put.clone()), convert::event(delete.clone())],
        };
        assert_eq!(responses, ids.map(expected));
    }
}
