//! `RangeStream`: a range that is sent in chunks from one store view, as in etcd 3.7.
//!
//! The view is pinned after a read with the same consistency and caller has succeeded, and is read at that
//! read's revision. A stream is therefore as linearizable as a range, and reveals no more than a range would.
//! The keys are counted once, and each chunk is read when the client has nearly caught up. No thread waits
//! for the client, and reading stops when the client disconnects.
//!
//! A range with a sort target but no order is sorted by that target, so it is read whole and then split. etcd
//! 3.7.1 sorts each chunk separately, and therefore repeats some keys and skips others in a large range.
//!
//! Invariant: a stream in key order holds only a few chunks, whatever the size of the range, and claims their
//! memory first. Only the last chunk carries the header, `more` and `count`.

use std::time::Duration;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb::{self as pb, RangeStreamResponse};
use cairn_core::api::{Header, RangeRequest, RangeResponse, Request, ResponseBody, SortOrder, SortTarget};
use cairn_core::error::Error;
use cairn_core::mvcc::{Parked, StoreView};
use cairn_core::types::KeyValue;
use cairn_usage::Returned;
use futures::{Stream, StreamExt, TryStreamExt, future};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Member, Views, expect_body};
use crate::convert;
use crate::dispatch::handle::MemberStatus;
use crate::fair::Source;
use crate::respond::budget::Claim;
use crate::respond::meter::{self, Metered};
use crate::respond::row_frames::RowFrames;

/// The number of rows in the first chunk.
const FIRST_ROWS: usize = 10;
/// The target size of a chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// An upper bound of the encoded size of a row without its key and value.
const ROW_OVERHEAD_BYTES: usize = 64;
/// The maximum number of chunks queued for a slow client.
const CHUNKS_QUEUED: usize = 2;
/// The memory of a stream: the queued chunks, one chunk being read, and one being sent together with its
/// encoding.
const STREAM_BYTES: usize = (CHUNKS_QUEUED + 3) * CHUNK_BYTES;

type Chunk = Result<RangeStreamResponse, Status>;

/// Rejects the options that etcd does not stream.
pub(super) fn check(range: &RangeRequest) -> Result<(), Status> {
    let filtered = range.min_mod_revision != 0
        || range.max_mod_revision != 0
        || range.min_create_revision != 0
        || range.max_create_revision != 0;
    let has_default_order = match range.sort_order {
        SortOrder::None => true,
        SortOrder::Ascend => range.sort_target == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !has_default_order {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if filtered {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}

/// Splits a complete response into chunks.
pub(super) fn split(member: &Member, header: Header, whole: RangeResponse) -> Vec<Chunk> {
    let bytes_max = member.info.max_request_bytes.min(CHUNK_BYTES);
    let (mut chunks, mut kvs, mut bytes) = (Vec::new(), Vec::new(), 0);
    for kv in whole.kvs {
        let row_bytes = kv.key.len() + kv.value.len() + ROW_OVERHEAD_BYTES;
        if !kvs.is_empty() && bytes + row_bytes > bytes_max {
            chunks.push(Ok(partial_chunk(std::mem::take(&mut kvs))));
            bytes = 0;
        }
        bytes += row_bytes;
        kvs.push(kv);
    }
    chunks.push(Ok(last_chunk(header, RangeResponse { kvs, more: whole.more, count: whole.count })));
    chunks
}

/// Turns each frame of a response into a chunk. Only the last frame has a count, which is never zero.
pub(super) fn from_frames(header: Header, frames: RowFrames) -> impl Stream<Item = Chunk> {
    let fields = frames.into_fields().try_filter(|fields| future::ready(!fields.is_empty()));
    fields.map(move |fields| {
        let rows = pb::RangeResponse::decode(fields?).map_err(|error| Status::internal(error.to_string()))?;
        let header = (rows.count != 0).then(|| convert::header(header));
        Ok(RangeStreamResponse { range_response: Some(pb::RangeResponse { header, ..rows }) })
    })
}

/// Starts a stream in key order. Returns `None` if a peer serves the request, so that no local view has its revision.
pub(super) async fn open(
    member: &Member,
    mut range: RangeRequest,
    client_timeout: Option<Duration>,
) -> Result<Option<(ReceiverStream<Chunk>, Claim)>, Status> {
    if member.handle.with_status(MemberStatus::passes_on) {
        return Ok(None);
    }
    range.sort_order = SortOrder::None;
    let mut metered = member.handle.meter(&Request::Range(range.clone()));
    metered.start_clock();
    // One row is enough to confirm the read and to learn the revision.
    let probe = RangeRequest { limit: 1, keys_only: true, ..range.clone() };
    let reply = member.handle.request_uncounted(Request::Range(probe)).await.map_err(convert::read_status)?;
    let (header, _) = expect_body!(reply, ResponseBody::Range(rows) => rows);
    if member.handle.with_status(MemberStatus::passes_on) {
        return Ok(None);
    }
    let view =
        member.handle.view_for(range.key.clone(), range.range_end.clone()).await.map_err(convert::status)?;
    if view.revision() < header.revision {
        return Ok(None);
    }
    if range.revision <= 0 {
        range.revision = header.revision;
    }
    let view = view.park();
    let claim = member.info.budget.claim(STREAM_BYTES, client_timeout).await.map_err(convert::status)?;
    let (chunks, out) = mpsc::channel(CHUNKS_QUEUED);
    let member = member.clone();
    tokio::spawn(Source::inherited(async move {
        if let Err(status) = read(&member, view, range, header, &chunks, metered).await {
            // Sending fails only if the client has disconnected.
            let _ = chunks.send(Err(status)).await;
        }
    }));
    Ok(Some((ReceiverStream::new(out), claim)))
}

/// Reads from storage on a thread that may block.
async fn blocking<T: Send + 'static>(
    member: &Member,
    view: &mut Parked<StoreView>,
    read: impl FnOnce(&dyn Views, &StoreView) -> Result<T, Error> + Send + 'static,
) -> Result<T, Status> {
    let views = member.info.views.clone();
    let view = view.with(|view| view.clone()).ok_or_else(|| convert::status(Error::ReadTooSlow))?;
    let result = tokio::task::spawn_blocking(move || read(&*views, &view)).await;
    result.unwrap_or(Err(Error::Stopped)).map_err(convert::status)
}

/// Reads the whole range and sends it. Returns early if the client disconnects.
async fn read(
    member: &Member,
    mut view: Parked<StoreView>,
    range: RangeRequest,
    header: Header,
    chunks: &mpsc::Sender<Chunk>,
    mut metered: Metered,
) -> Result<(), Status> {
    let all = RangeRequest { count_only: true, ..range.clone() };
    let count = blocking(member, &mut view, move |views, view| views.range(view, &all)).await?.count;
    metered.add(Returned { visited: count.unsigned_abs(), ..Returned::default() });
    let wanted = match range.limit {
        _ if range.count_only => 0,
        limit if limit > 0 => limit.min(count),
        _ => count,
    };
    let bytes_max = member.info.max_request_bytes.min(CHUNK_BYTES);
    let (mut sent, mut rows_max, mut start) = (0, FIRST_ROWS, range.key.clone());
    loop {
        let left = usize::try_from(wanted - sent).unwrap_or(0);
        let rest = RangeRequest { key: start, ..range.clone() };
        let kvs = if left == 0 {
            Vec::new()
        } else {
            blocking(member, &mut view, move |views, view| {
                views.slice(view, &rest, rows_max.min(left), bytes_max)
            })
            .await?
        };
        metered.add(meter::rows(&kvs));
        let next = kvs.last().map(|row| after(&row.key));
        sent += i64::try_from(kvs.len()).unwrap_or(i64::MAX);
        let last = sent >= wanted || kvs.is_empty();
        let response = if last {
            let more = !range.count_only && sent < count;
            last_chunk(header, RangeResponse { kvs, more, count })
        } else {
            partial_chunk(kvs)
        };
        metered.stop_clock();
        let gone = chunks.send(Ok(response)).await.is_err();
        metered.start_clock();
        match next {
            Some(next) if !last && !gone => start = next,
            _ => return Ok(()),
        }
        rows_max = usize::MAX;
    }
}

fn last_chunk(header: Header, rows: RangeResponse) -> RangeStreamResponse {
    RangeStreamResponse { range_response: Some(convert::range_response(header, rows)) }
}

fn partial_chunk(kvs: Vec<KeyValue>) -> RangeStreamResponse {
    let rows = convert::range_response(Header::default(), RangeResponse { kvs, more: false, count: 0 });
    RangeStreamResponse { range_response: Some(pb::RangeResponse { header: None, ..rows }) }
}

/// Returns the smallest key after `key`.
fn after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_after_a_key_is_the_next_one_in_byte_order() {
        assert_eq!(after(b"a").as_ref(), b"a\0");
        assert!(after(b"a").as_ref() > b"a".as_slice() && after(b"a").as_ref() < b"a\x01".as_slice());
    }
}
