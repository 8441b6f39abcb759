//! Lays out the response to a read-only transaction, whose ranges are then written one after the other.
//!
//! Invariant: the concatenated frames equal the encoding of `convert::txn_response`.

use std::collections::VecDeque;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::response_op::Response;
use cairn_core::api::{Header, TxnResponse};
use cairn_core::bolt::message::put_varint;
use cairn_core::mvcc::Selected;
use cairn_usage::Returned;
use prost::Message;
use tokio::sync::mpsc;

use super::{RowFrames, RowWriter, row_bytes};
use crate::convert;
use crate::respond::framing::{PREFIX_BYTES, put_prefix};

/// Protobuf tags: of an operation in a transaction's response, and of the two responses that such an operation may have.
const OPERATION: u8 = 3 << 3 | 2;
const RANGE: u8 = 1 << 3 | 2;
const TXN: u8 = 4 << 3 | 2;

type Ranges<'a> = std::slice::Iter<'a, Selected<'a>>;

/// An encoded message, except for its rows.
#[derive(Default)]
struct Outline<'a> {
    pieces: VecDeque<Piece<'a>>,
    len: usize,
    rows: usize,
}

enum Piece<'a> {
    Encoded(Vec<u8>),
    Rows(&'a Selected<'a>),
}

impl<'a> Outline<'a> {
    fn push(&mut self, fields: &impl Message) {
        self.len += fields.encoded_len();
        self.pieces.push_back(Piece::Encoded(fields.encode_to_vec()));
    }

    fn append(&mut self, mut other: Self) {
        self.pieces.append(&mut other.pieces);
        (self.len, self.rows) = (self.len + other.len, self.rows + other.rows);
    }

    /// Makes the message a field of another.
    fn into_field(mut self, tag: u8) -> Self {
        let mut head = vec![tag];
        put_varint(&mut head, self.len as u64);
        self.len += head.len();
        self.pieces.push_front(Piece::Encoded(head));
        self
    }

    fn of_range(mut range: pb::RangeResponse, selected: &'a Selected<'a>) -> Self {
        let mut outline = Self { rows: selected.len(), ..Self::default() };
        outline.push(&pb::RangeResponse { header: range.header.take(), ..Default::default() });
        outline.len += (0..selected.len()).map(|row| row_bytes(&selected.row(row))).sum::<usize>();
        outline.pieces.extend((!selected.is_empty()).then_some(Piece::Rows(selected)));
        outline.push(&range);
        outline
    }

    /// Also returns the size of each operation.
    fn of_txn(mut txn: pb::TxnResponse, ranges: &mut Ranges<'a>) -> (Self, Vec<Returned>) {
        let (operations, mut outline, mut sizes) =
            (std::mem::take(&mut txn.responses), Self::default(), Vec::new());
        outline.push(&txn);
        for operation in operations {
            let response = match operation.response {
                Some(Response::ResponseRange(range)) => {
                    Self::of_range(range, ranges.next().expect("each range has its rows")).into_field(RANGE)
                }
                Some(Response::ResponseTxn(txn)) => Self::of_txn(txn, ranges).0.into_field(TXN),
                _ => unreachable!("the transaction only reads"),
            };
            let keys = response.rows as u64;
            sizes.push(Returned { keys, visited: keys, bytes: response.len as u64, has_failed: false });
            outline.append(response.into_field(OPERATION));
        }
        (outline, sizes)
    }
}

/// Lays out a response of at least one row. `response` lacks the rows, which `ranges` has in the response's order. Returns the frames
/// to send, and the writers that fill them in turn.
pub fn lay_out_txn<'a>(
    header: Header,
    response: TxnResponse,
    ranges: &'a [Selected<'a>],
) -> (RowFrames, Vec<RowWriter<'a>>) {
    let txn = convert::txn_response(header, response);
    let head_len = PREFIX_BYTES + pb::TxnResponse { header: txn.header, ..Default::default() }.encoded_len();
    let (outline, operations) = Outline::of_txn(txn, &mut ranges.iter());
    let (mut parts, mut pending) = (Vec::new(), Vec::new());
    // A message whose length overflows is rejected before it is sent.
    put_prefix(&mut pending, outline.len as u32);
    for piece in outline.pieces {
        match piece {
            Piece::Encoded(bytes) => pending.extend(bytes),
            Piece::Rows(selected) => parts.push((std::mem::take(&mut pending), selected, Vec::new())),
        }
    }
    parts.last_mut().expect("the response has a row").2 = pending;
    let (ready, received) = mpsc::unbounded_channel();
    let writers =
        parts.into_iter().map(|(head, selected, tail)| RowWriter::new(head, selected, tail, ready.clone()));
    (
        RowFrames { operations, ..RowFrames::new(outline.len, head_len, outline.rows, received) },
        writers.collect(),
    )
}
