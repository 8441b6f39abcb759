//! Streams the response to a large range, or to a transaction of ranges, while its values are still being read.
//!
//! The index contains enough about each row to compute where every byte of the message goes. As a result, the
//! message length is sent first, each value is copied directly from storage into its frame, in any order, and
//! a frame is sent as soon as its last value is in place.
//!
//! A response that is too large even to lay out is read in slices ([`RowSlices`]).
//!
//! Invariant: the concatenated frames equal the encoding of `convert::range_response`, or the response ends
//! with an error.

mod pacing;
mod shared;
mod slices;
mod txn;

use std::fmt;
use std::ops::ControlFlow;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use cairn_core::api::Header;
use cairn_core::bolt::message::put_varint;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Selected, SelectedRow};
use cairn_usage::Returned;
use futures::{Stream, stream};
use prost::Message;
use prost::encoding::encoded_len_varint;
use tokio::sync::mpsc;

pub use self::shared::{Lists, SharedRows, Slice};
pub use self::slices::{RowSlices, SLICED_BYTES, start_sliced};
pub use self::txn::lay_out_txn;
use cairn_client::proto::etcdserverpb as pb;

use self::pacing::Pacer;
use crate::convert;
use crate::respond::budget::Claim;
use crate::respond::framing::{PREFIX_BYTES, put_prefix};

/// Responses with fewer rows are cheaper to encode in the usual way.
pub const ROWS_MIN: usize = 256;
/// The target size of a frame.
pub(crate) const FRAME_BYTES: usize = 64 << 10;
/// Protobuf tags (field number and wire type): of a row in the response, and then of the row's fields.
const ROW: u8 = 2 << 3 | 2;
const KEY: u8 = 1 << 3 | 2;
const CREATE_REVISION: u8 = 2 << 3;
const MOD_REVISION: u8 = 3 << 3;
const VERSION: u8 = 4 << 3;
const VALUE: u8 = 5 << 3 | 2;
const LEASE: u8 = 6 << 3;

/// A gRPC message with its prefix, as a stream of frames. Each frame ends with a whole field.
#[derive(Debug)]
pub struct RowFrames {
    message_len: usize,
    /// The length of the prefix and the header, which are in the first frame.
    head_len: usize,
    rows: usize,
    /// For a transaction, the size of each operation's response.
    pub(crate) operations: Vec<Returned>,
    /// The number of bytes not yet received from the writer.
    missing: usize,
    frames: mpsc::UnboundedReceiver<Part>,
    /// Memory that stays claimed for the duration of the response.
    claim: Option<Claim>,
    /// Paces a sliced response. `waiting` is the part that waits for its turn.
    pacer: Option<Pacer>,
    waiting: Option<Part>,
}

/// A part of the message.
pub(crate) struct Part {
    pub(crate) bytes: Bytes,
    /// Requests the next part.
    pub(crate) next: Option<Box<dyn FnOnce() + Send>>,
}

impl Part {
    /// Returns the bytes, and requests the next part.
    pub(crate) fn take(self) -> Bytes {
        if let Some(next) = self.next {
            next();
        }
        self.bytes
    }
}

impl fmt::Debug for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Part({} bytes)", self.bytes.len())
    }
}

impl RowFrames {
    /// Creates a message whose first frame, with the prefix and the header, is `head_len` bytes or longer.
    fn new(message_len: usize, head_len: usize, rows: usize, frames: mpsc::UnboundedReceiver<Part>) -> Self {
        let missing = message_len + PREFIX_BYTES;
        let operations = Vec::new();
        Self {
            message_len,
            head_len,
            rows,
            operations,
            missing,
            frames,
            claim: None,
            pacer: None,
            waiting: None,
        }
    }

    /// Creates a message from its header, and from `fields_len` bytes of its other fields.
    pub(crate) fn with_header(
        header: Header,
        fields_len: usize,
        rows: usize,
        fields: mpsc::UnboundedReceiver<Part>,
    ) -> Self {
        let first =
            pb::RangeResponse { header: Some(convert::header(header)), ..pb::RangeResponse::default() };
        let message_len = first.encoded_len() + fields_len;
        let mut head = Vec::with_capacity(PREFIX_BYTES + first.encoded_len());
        // A message whose length overflows is rejected before it is sent.
        put_prefix(&mut head, message_len as u32);
        first.encode(&mut head).expect("encoding into a Vec cannot fail");
        let frames = Self::new(message_len, head.len(), rows, fields);
        Self { waiting: Some(Part { bytes: head.into(), next: None }), ..frames }
    }

    /// Returns the length of the fields after the header.
    pub(crate) fn fields_len(&self) -> usize {
        PREFIX_BYTES + self.message_len - self.head_len
    }

    /// Returns the frames without the prefix and the header. Each of them can be decoded as a response.
    pub(crate) fn into_fields(mut self) -> impl Stream<Item = Result<Bytes, Unread>> {
        stream::poll_fn(move |context| {
            let mut frame = ready!(self.poll_next(context));
            if let Some(Ok(bytes)) = &mut frame {
                bytes.advance(std::mem::take(&mut self.head_len));
            }
            Poll::Ready(frame)
        })
    }

    /// Keeps a claim until the whole response has been consumed.
    pub fn claim(&mut self, claim: Claim) {
        self.claim = Some(claim);
    }

    /// Returns the length of the message, excluding its prefix.
    pub fn message_len(&self) -> usize {
        self.message_len
    }

    /// Returns the number of keys in the message.
    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// Polls for the next frame. Yields `None` at the end, or an error if the writer stopped early.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Unread>>> {
        if self.waiting.is_none() {
            self.waiting = ready!(self.frames.poll_recv(context));
        }
        if let Some(pacer) = self.pacer.as_mut().filter(|_| self.waiting.is_some()) {
            ready!(pacer.poll(context));
        }
        Poll::Ready(match self.waiting.take() {
            Some(part) => {
                self.missing -= part.bytes.len();
                Some(Ok(part.take()))
            }
            None if self.missing == 0 => None,
            None => Some(Err(Unread(self.missing))),
        })
    }
}

/// The writer of a response has stopped this many bytes before its end.
#[derive(Debug, thiserror::Error)]
#[error("{0} bytes of the response could not be read")]
pub(crate) struct Unread(usize);

impl From<Unread> for tonic::Status {
    fn from(error: Unread) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// Reads the values of a response and copies them into its frames.
#[derive(Debug)]
pub struct RowWriter<'a> {
    selected: &'a Selected<'a>,
    /// The position of each row's value.
    positions: Vec<Position>,
    frames: Vec<Frame>,
    /// The number of frames sent.
    sent: usize,
    tail: Vec<u8>,
    ready: mpsc::UnboundedSender<Part>,
    /// The memory claim for the frames.
    claim: Option<Claim>,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    frame: usize,
    offset: usize,
}

#[derive(Debug)]
struct Frame {
    /// The bytes written so far, with zeros in place of missing values.
    bytes: Vec<u8>,
    len: usize,
    /// The first row that has not been written.
    next_row: usize,
    values_missing: usize,
}

/// Lays out a response of at least one row. Returns the frames to send, and the writer that fills them.
pub fn lay_out<'a>(header: Header, selected: &'a Selected<'a>) -> (RowFrames, RowWriter<'a>) {
    let head = pb::RangeResponse { header: Some(convert::header(header)), ..pb::RangeResponse::default() };
    let (more, count) = (selected.more(), selected.count());
    let tail = pb::RangeResponse { more, count, ..pb::RangeResponse::default() }.encode_to_vec();
    let mut first = vec![0; PREFIX_BYTES];
    head.encode_raw(&mut first);
    let (head_len, (ready, received)) = (first.len(), mpsc::unbounded_channel());
    let mut writer = RowWriter::new(first, selected, tail, ready);
    let message_len = writer.bytes() - PREFIX_BYTES;
    // A message whose length overflows is rejected before it is sent.
    put_prefix(&mut &mut writer.frames[0].bytes[..], message_len as u32);
    (RowFrames::new(message_len, head_len, selected.len(), received), writer)
}

impl<'a> RowWriter<'a> {
    /// Lays out at least one row between the bytes `head` and `tail`.
    fn new(
        head: Vec<u8>,
        selected: &'a Selected<'a>,
        tail: Vec<u8>,
        ready: mpsc::UnboundedSender<Part>,
    ) -> Self {
        let mut positions = Vec::with_capacity(selected.len());
        let frame = |bytes: Vec<u8>, next_row| Frame { len: bytes.len(), bytes, next_row, values_missing: 0 };
        let (mut frames, mut last) = (Vec::new(), frame(head, 0));
        for number in 0..selected.len() {
            if last.len >= FRAME_BYTES && last.values_missing > 0 {
                frames.push(std::mem::replace(&mut last, frame(Vec::new(), number)));
            }
            let row = selected.row(number);
            last.len += row_bytes(&row);
            last.values_missing += 1;
            let offset = last.len - number_len(row.lease) - row.value_len;
            positions.push(Position { frame: frames.len(), offset });
        }
        last.len += tail.len();
        frames.push(last);
        Self { selected, positions, frames, sent: 0, tail, ready, claim: None }
    }

    /// Returns the size of all frames.
    pub fn bytes(&self) -> usize {
        self.frames.iter().map(|frame| frame.len).sum()
    }

    /// Divides a claim among the frames, each of which keeps its part until it is sent.
    pub fn claim(&mut self, claim: Claim) {
        self.claim = Some(claim);
    }

    /// Reads the values, and sends each frame once it is complete. Stops early if the client has
    /// disconnected.
    ///
    /// # Errors
    /// As [`Selected::values`]. The response then ends with an error.
    pub fn write(&mut self) -> Result<(), Fatal> {
        let selected = self.selected;
        selected.values(|row, value| self.put(row, value))
    }

    fn put(&mut self, number: usize, value: &[u8]) -> ControlFlow<()> {
        let Position { frame: index, offset } = self.positions[number];
        let frame = &mut self.frames[index];
        if number < frame.next_row {
            frame.bytes[offset..offset + value.len()].copy_from_slice(value);
        } else {
            if frame.bytes.capacity() < frame.len {
                frame.bytes.reserve_exact(frame.len - frame.bytes.len());
            }
            for row in frame.next_row..number {
                put_row(&mut frame.bytes, &self.selected.row(row), None);
            }
            put_row(&mut frame.bytes, &self.selected.row(number), Some(value));
            frame.next_row = number + 1;
        }
        frame.values_missing -= 1;
        if frame.values_missing == 0 && index == self.sent {
            self.send_complete();
        }
        if self.ready.is_closed() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Sends the next frame, and any following frames that are already complete.
    fn send_complete(&mut self) {
        while let Some(frame) = self.frames.get_mut(self.sent)
            && frame.values_missing == 0
        {
            let mut bytes = std::mem::take(&mut frame.bytes);
            self.sent += 1;
            if self.sent == self.frames.len() {
                bytes.append(&mut self.tail);
            }
            let bytes = match &mut self.claim {
                Some(claim) => claim.split(bytes.len()).hold(bytes),
                None => bytes.into(),
            };
            // The caller notices a closed channel.
            let _ = self.ready.send(Part { bytes, next: None });
        }
    }
}

/// Neighbouring rows have numbers of similar size, so these branches predict well.
fn varint_len(number: u64) -> usize {
    match number {
        ..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => encoded_len_varint(number),
    }
}

/// Returns the encoded size of a bytes field, including its tag and length.
fn bytes_len(len: usize) -> usize {
    1 + varint_len(len as u64) + len
}

/// Returns the encoded size of an integer field.
fn number_len(number: i64) -> usize {
    if number == 0 { 0 } else { 1 + varint_len(number as u64) }
}

/// Returns the encoded size of a row in the response.
pub fn row_bytes(row: &SelectedRow<'_>) -> usize {
    bytes_len(row_len(row))
}

fn row_len(row: &SelectedRow<'_>) -> usize {
    let bytes = |len| if len == 0 { 0 } else { bytes_len(len) };
    bytes(row.key.len())
        + number_len(row.create_revision)
        + number_len(row.mod_revision)
        + number_len(row.version)
        + bytes(row.value_len)
        + number_len(row.lease)
}

/// Writes a row, with zeros in place of a missing value.
fn put_row(frame: &mut Vec<u8>, row: &SelectedRow<'_>, value: Option<&[u8]>) {
    frame.push(ROW);
    put_varint(frame, row_len(row) as u64);
    put_bytes_head(frame, KEY, row.key.len());
    frame.extend_from_slice(row.key);
    put_number(frame, CREATE_REVISION, row.create_revision);
    put_number(frame, MOD_REVISION, row.mod_revision);
    put_number(frame, VERSION, row.version);
    put_bytes_head(frame, VALUE, row.value_len);
    match value {
        Some(value) => frame.extend_from_slice(value),
        None => frame.resize(frame.len() + row.value_len, 0),
    }
    put_number(frame, LEASE, row.lease);
}

/// Writes the tag and length of a bytes field, unless the field is empty.
fn put_bytes_head(frame: &mut Vec<u8>, field: u8, len: usize) {
    if len > 0 {
        frame.push(field);
        put_varint(frame, len as u64);
    }
}

fn put_number(frame: &mut Vec<u8>, field: u8, number: i64) {
    if number != 0 {
        frame.push(field);
        put_varint(frame, number as u64);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;

    use cairn_core::api::{
        PutRequest, RangeRequest, RequestOp, ResponseOp, SortOrder, SortTarget, TxnRequest,
    };
    use cairn_core::backend::mem::MemBackend;
    use cairn_core::mvcc::{Planned, RangeOutcome, Store, StoreView};
    use cairn_core::rng::Rng;
    use cairn_core::types::{MemberId, Term};

    use super::*;

    const HEADER: Header =
        Header { cluster_id: 1, member_id: MemberId(u64::MAX), revision: 3, raft_term: Term::ZERO };

    /// Returns a store whose keys were written in random order, with values from empty to several frames
    /// long.
    fn store(keys: u64) -> Store {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut rng = Rng::new(keys);
        for _ in 0..keys * 2 {
            let len = if rng.chance(1, 50) { rng.below(200_000) } else { rng.below(600) };
            let put = PutRequest {
                key: format!("{}", rng.below(keys)).into(),
                value: vec![rng.below(256) as u8; len as usize].into(),
                lease: if rng.chance(1, 3) { rng.next_u64() as i64 } else { 0 },
                ..PutRequest::default()
            };
            store.put(&put, &|_| true).unwrap().result.unwrap();
        }
        store
    }

    fn whole(view: &StoreView, request: &RangeRequest) -> Vec<u8> {
        let Ok(RangeOutcome::Done(response)) = view.range(request, None).unwrap() else {
            panic!("the range failed")
        };
        convert::range_response(HEADER, response).encode_to_vec()
    }

    async fn received(frames: &mut RowFrames) -> Result<Vec<u8>, Unread> {
        let mut bytes = Vec::new();
        while let Some(frame) = poll_fn(|context| frames.poll_next(context)).await {
            bytes.extend_from_slice(&frame?);
        }
        Ok(bytes)
    }

    #[tokio::test]
    async fn the_frames_equal_the_encoded_response() {
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let by_key = SortTarget::Key;
        for keys in [1, 10, 3000] {
            let store = store(keys);
            // With a single key, this selects its first version.
            let revision = store.revision() / 2 + 1;
            let requests = [
                all.clone(),
                RangeRequest { limit: keys as i64 / 2, ..all.clone() },
                RangeRequest { keys_only: true, ..all.clone() },
                RangeRequest { revision, ..all.clone() },
                RangeRequest { sort_order: SortOrder::Descend, sort_target: by_key, ..all.clone() },
                RangeRequest { sort_order: SortOrder::Ascend, sort_target: SortTarget::Value, ..all.clone() },
            ];
            for request in requests {
                let view = store.view();
                let expected = whole(&view, &request);
                let selected = view.select(&request, None).unwrap().unwrap().unwrap();
                let (mut frames, mut writer) = lay_out(HEADER, &selected);
                writer.write().unwrap();
                drop(writer);
                assert_eq!(frames.message_len(), expected.len());
                let message = received(&mut frames).await.unwrap();
                assert_eq!(message[..5], [&[0][..], &(expected.len() as u32).to_be_bytes()].concat());
                assert!(message[5..] == expected, "{request:?}");
            }
        }
    }

    #[tokio::test]
    async fn the_frames_of_a_transaction_equal_its_encoded_response() {
        let view = store(1000).view();
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let range = |change: fn(&mut RangeRequest)| {
            let mut range = all.clone();
            change(&mut range);
            RequestOp::Range(range)
        };
        let txn = |success| TxnRequest { success, ..TxnRequest::default() };
        let (whole, absent) = (range(|_| {}), range(|it| it.key = "z".into()));
        let nested = RequestOp::Txn(txn(vec![
            range(|it| it.limit = 3),
            RequestOp::Txn(txn(Vec::new())),
            absent.clone(),
        ]));
        let mixed =
            vec![absent.clone(), range(|it| it.keys_only = true), nested, range(|it| it.count_only = true)];
        // These empty responses alone fill more than a frame.
        let late = [vec![absent; 10_000], vec![whole.clone()]].concat();
        for request in [vec![whole.clone()], [mixed.clone(), vec![whole], mixed].concat(), late].map(txn) {
            let expected = view.txn(&request).unwrap().unwrap();
            let (response, ranges) = view.select_txn(&request).unwrap().unwrap();
            let (mut frames, writers) = lay_out_txn(HEADER, response, &ranges);
            writers.into_iter().for_each(|mut writer| writer.write().unwrap());
            if let ResponseOp::Range(first) = &expected.responses[0] {
                assert_eq!(frames.operations[0].keys, first.kvs.len() as u64);
            }
            let expected = convert::txn_response(HEADER, expected).encode_to_vec();
            let message = received(&mut frames).await.unwrap();
            assert_eq!(message[..5], [&[0][..], &(expected.len() as u32).to_be_bytes()].concat());
            assert!(message[5..] == expected, "{} operations", request.success.len());
        }
    }

    #[tokio::test]
    async fn a_sliced_response_equals_the_encoded_response() {
        for (keys, limit) in [(1, 0), (3000, 0), (3000, 1000)] {
            let mut store = store(keys);
            let view = store.view();
            let range =
                RangeRequest { key: "0".into(), range_end: "\0".into(), limit, ..RangeRequest::default() };
            let expected = whole(&view, &range);
            let Ok(Planned::Measured(measured)) = view.plan_range(&range, 0, row_bytes).unwrap() else {
                panic!()
            };
            let lists = Lists::default();
            assert!(lists.find(&range, &view).unwrap().is_none());
            let first = lists.add(&range, &view, measured);
            let put = |key: &str| PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
            store.put(&put("!"), &|_| true).unwrap().result.unwrap();
            let second =
                lists.find(&range, &store.view()).unwrap().expect("nothing in the range has changed");
            let mut responses =
                [first, second].map(|rows| start_sliced(HEADER, rows)).map(|(frames, slices)| {
                    let (more, requested) = std::sync::mpsc::channel();
                    more.send(slices).unwrap();
                    (frames, more, requested, Vec::new(), 0)
                });
            loop {
                let mut ended = 0;
                for (frames, more, requested, message, read) in &mut responses {
                    // A slice is read only after the previous slice was consumed.
                    if let Ok(mut slices) = requested.try_recv() {
                        assert!(requested.try_recv().is_err());
                        let more = more.clone();
                        let ready = slices.take_ready();
                        *read += usize::from(ready.is_none());
                        let slice = ready.unwrap_or_else(|| slices.read().unwrap());
                        slices.send(slice, move |rest| more.send(rest).unwrap());
                    }
                    match poll_fn(|context| frames.poll_next(context)).await {
                        Some(frame) => message.extend_from_slice(&frame.unwrap()),
                        None => ended += 1,
                    }
                }
                if ended == responses.len() {
                    break;
                }
            }
            for (frames, _, _, message, _) in &responses {
                assert_eq!(frames.message_len(), expected.len());
                assert!(message[5..] == expected, "{keys}, {limit}");
            }
            assert!(responses[0].4 > 0 && responses[1].4 == 0, "the second response uses only cached slices");
            drop(responses);
            assert!(lists.find(&range, &view).unwrap().is_none(), "no response is in progress");
        }
    }

    /// Takes all slices of a response. Returns them, and the number of its reads.
    fn slices_of(rows: &Arc<SharedRows>) -> (Vec<Bytes>, usize) {
        let (mut frames, first) = start_sliced(HEADER, rows.clone());
        let (resume, resumed) = std::sync::mpsc::channel();
        resume.send(first).unwrap();
        let (mut taken, mut reads) = (Vec::new(), 0);
        while let Ok(mut slices) = resumed.try_recv() {
            let slice = slices.take_ready().unwrap_or_else(|| {
                reads += 1;
                slices.read().unwrap()
            });
            let resume = resume.clone();
            slices.send(slice, move |rest| resume.send(rest).unwrap());
            taken.push(frames.frames.try_recv().unwrap().take());
        }
        (taken, reads)
    }

    #[test]
    fn responses_divide_the_read_ahead_and_get_the_same_slices() {
        let view = store(6000).view();
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let Ok(Planned::Measured(measured)) = view.plan_range(&all, 0, row_bytes).unwrap() else { panic!() };
        let beside = |others: usize| {
            let lists = Lists::default();
            let start = |_| start_sliced(HEADER, lists.add(&all, &view, measured));
            let _others: Vec<_> = (0..others).map(start).collect();
            slices_of(&lists.add(&all, &view, measured))
        };
        let [(alone, few_reads), (among_six, more_reads), (among_many, most_reads)] = [0, 5, 100].map(beside);
        assert!(alone == among_six && alone == among_many);
        assert!(1 < few_reads && 4 * few_reads < more_reads && 2 * more_reads < most_reads);
        assert_eq!(most_reads, alone.len());
    }

    #[tokio::test]
    async fn a_response_ends_with_an_error_if_the_writer_stops() {
        let view = store(10).view();
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let selected = view.select(&all, None).unwrap().unwrap().unwrap();
        let (mut frames, writer) = lay_out(HEADER, &selected);
        drop(writer);
        let error = received(&mut frames).await.unwrap_err().to_string();
        assert!(error.ends_with("bytes of the response could not be read"), "{error}");
    }

    #[tokio::test]
    async fn a_sliced_response_that_the_member_ends_releases_its_view_before_the_client_reads() {
        let view = store(3000).view();
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let Ok(Planned::Measured(measured)) = view.plan_range(&all, 0, row_bytes).unwrap() else { panic!() };
        let lists = Lists::default();
        let (mut frames, mut slices) = start_sliced(HEADER, lists.add(&all, &view, measured));
        let first = slices.read().unwrap();
        slices.send(first, |_| panic!("the response continues"));

        assert_eq!(view.readers().end_oldest(), 1);
        assert!(lists.find(&all, &view).unwrap().is_none());
        assert!(received(&mut frames).await.is_err());
    }

    #[test]
    fn nothing_is_read_for_a_disconnected_client() {
        let view = store(3000).view();
        let all = RangeRequest { key: "0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let selected = view.select(&all, None).unwrap().unwrap().unwrap();
        let (frames, mut writer) = lay_out(HEADER, &selected);
        drop(frames);
        assert!(writer.put(0, &vec![0; selected.row(0).value_len]).is_break());
    }
}
