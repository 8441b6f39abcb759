//! Writes a log and a snapshot file in the formats that [`super::log`] and [`super::snap`] read.
//!
//! Numbers are written even if they are zero, as etcd does.

use std::io::{self, Write};

use cairn_core::bolt::message::{put_bytes, put_varint};
use cairn_core::state::Voters;
use cairn_core::wal::{HardState, LogStart, Metadata};

use super::log::{EtcdEntry, EtcdEntryKind, KIND_CRC, KIND_ENTRY, KIND_METADATA, KIND_SNAPSHOT, KIND_STATE};

/// The name of a log's first segment. It sorts before the names of Cairn's segments, whose numbers start at 1.
pub(crate) const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// The part of Raft's state that a log holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RaftState {
    pub(crate) ids: Metadata,
    pub(crate) hard_state: HardState,
    /// The last entry that the database has applied.
    pub(crate) start: LogStart,
    /// The configuration at `start`.
    pub(crate) voters: Voters,
    /// The entries after `start`.
    pub(crate) entries: Vec<EtcdEntry>,
}

/// Writes a whole log as one segment.
pub(crate) fn write_log(out: &mut impl Write, state: &RaftState) -> io::Result<()> {
    let mut sum = 0;
    let mut write = |kind: i64, data: &[u8]| {
        sum = crc32c::crc32c_append(sum, data);
        let mut record = numbers(&[(1, kind.cast_unsigned()), (2, sum.into())]);
        put_bytes(&mut record, 3, data);
        write_frame(out, &record)
    };
    write(KIND_CRC, &[])?;
    write(KIND_METADATA, &numbers(&[(1, state.ids.member_id.0), (2, state.ids.cluster_id)]))?;
    // Every log of etcd begins with an empty snapshot.
    write(KIND_SNAPSHOT, &numbers(&[(1, 0), (2, 0)]))?;
    if state.start != LogStart::default() {
        let mut snapshot = numbers(&[(1, state.start.index.0), (2, state.start.term.0)]);
        put_bytes(&mut snapshot, 3, &configuration(&state.voters));
        write(KIND_SNAPSHOT, &snapshot)?;
    }
    for entry in &state.entries {
        let kind = u64::from(entry.kind == EtcdEntryKind::ConfChange);
        let mut message = numbers(&[(1, kind), (2, entry.term.0), (3, entry.index.0)]);
        put_bytes(&mut message, 4, &entry.data);
        write(KIND_ENTRY, &message)?;
    }
    let HardState { term, vote, commit } = state.hard_state;
    write(KIND_STATE, &numbers(&[(1, term.0), (2, vote.0), (3, commit.0)]))
}

/// Returns the snapshot file for the start of a log. `store` is the JSON of the v2 store.
pub(crate) fn encode_snap(state: &RaftState, store: &str) -> Vec<u8> {
    let mut metadata = Vec::new();
    put_bytes(&mut metadata, 1, &configuration(&state.voters));
    metadata.extend(numbers(&[(2, state.start.index.0), (3, state.start.term.0)]));
    let mut snapshot = Vec::new();
    put_bytes(&mut snapshot, 1, store.as_bytes());
    put_bytes(&mut snapshot, 2, &metadata);
    let mut file = numbers(&[(1, crc32c::crc32c(&snapshot).into())]);
    put_bytes(&mut file, 2, &snapshot);
    file
}

fn write_frame(out: &mut impl Write, record: &[u8]) -> io::Result<()> {
    let padding = record.len().next_multiple_of(8) - record.len();
    let mut frame = (record.len() as u64).to_le_bytes();
    if padding > 0 {
        frame[7] = 0x80 | padding.to_le_bytes()[0];
    }
    out.write_all(&frame)?;
    out.write_all(record)?;
    out.write_all(&[0; 8][..padding])
}

fn configuration(Voters { voters, learners }: &Voters) -> Vec<u8> {
    const AUTO_LEAVE: (u64, u64) = (5, 0);
    let (voters, learners) = (voters.iter().map(|id| (1, id.0)), learners.iter().map(|id| (2, id.0)));
    numbers(&voters.chain(learners).chain([AUTO_LEAVE]).collect::<Vec<_>>())
}

/// Encodes integer fields, which are given by their numbers and values.
fn numbers(fields: &[(u64, u64)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (field, value) in fields {
        put_varint(&mut out, field << 3);
        put_varint(&mut out, *value);
    }
    out
}
