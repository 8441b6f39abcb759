//! Cairn's write-ahead log and the commands in its entries. The offsets are those of `core/src/wal/codec.rs`.

use cairn_core::api::{AuthOp, PutRequest, RangeRequest, RequestOp, TxnRequest};
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, MemberChange, Op};
use cairn_core::disk::{Disk as _, MemDisk};
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::{Append, HardState, LogEntry, LogStart, Metadata, Remains, Run, Wal, WalOptions};

use super::Format;
use super::input::{damage, integer, join, padded, put, split};

/// Edits for [`damage`], then segment headers and batches.
pub(super) const SEGMENTS: Format = Format { seeds: segment_seeds, run: open };
/// The data of one entry.
pub(super) const COMMAND: Format = Format { seeds: command_seeds, run: decode };

const SECTOR: usize = 512;
const HEAD_BYTES: usize = 96;
const ROW: usize = 28;
const TAIL: usize = 36;
const OPTIONS: WalOptions =
    WalOptions { segment_bytes: 7 * SECTOR as u64, block_bytes: SECTOR as u64, fsync: false };

fn append(term: u64, indexes: &[u64]) -> Append {
    let entry = |&index| LogEntry {
        term: Term(term),
        index: Index(index),
        data: "data".into(),
        ..LogEntry::default()
    };
    let hard_state = Some(HardState { term: Term(term), vote: MemberId(1), commit: Index(1) });
    Append { entries: indexes.iter().map(entry).collect(), hard_state, ..Append::default() }
}

/// The parts of a log with these appends.
fn written(appends: &[Append]) -> Vec<Vec<u8>> {
    let disk = MemDisk::new();
    let mut wal = Wal::create(disk.clone(), Metadata::default(), &appends[0], OPTIONS).unwrap();
    for append in &appends[1..] {
        wal.append(append).unwrap();
    }
    wal.append(&Append::default()).unwrap();
    let mut parts = vec![vec![0; 4]];
    for name in disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")) {
        let file = disk.bytes(&name).unwrap();
        parts.push(file[..84].to_vec());
        let batches = file.chunks(SECTOR).filter(|sector| sector.starts_with(b"CBAT"));
        parts.extend(batches.map(|batch| batch[..integer(batch, 40, 8)].to_vec()));
    }
    parts
}

fn segment_seeds() -> Vec<Vec<u8>> {
    let snapshot =
        Append { log_start: Some(LogStart { index: Index(9), term: Term(2) }), ..append(3, &[10]) };
    let appends = [append(1, &[1, 2]), append(2, &[2]), append(2, &[3]), append(3, &[3]), snapshot];
    let mut seeds = Vec::new();
    for mut parts in [written(&appends[..1]), written(&appends)] {
        // No damage, and damage to the first batch's head, entry and trailer.
        for edit in [[0, 0, 0, 0], [0, 50, 4, 1], [0, 129, 4, 1], [0, 170, 4, 1]] {
            parts[0] = edit.to_vec();
            seeds.push(join(&parts));
        }
    }
    seeds
}

/// Sets the checksums of a batch and the trailer's copies of other fields. Returns the next chain value.
fn repair_batch(batch: &mut [u8], chain: [u8; 4], segment: [u8; 4]) -> Option<[u8; 4]> {
    let crc = |first: &[u8], second: &[u8]| crc32fast::hash(&[first, second].concat()).to_le_bytes();
    // A zero checksum in the input leaves the copies as they are, so that they can differ.
    let copies = batch[4] != 0;
    put(batch, 24, &[chain, segment].concat());
    put(batch, 4, &crc(&batch[8..HEAD_BYTES], &[]));
    let (count, end) = (integer(batch, 36, 4), integer(batch, 40, 8).min(batch.len()));
    let trailer = end.checked_sub(count * ROW + TAIL)?;
    let mut at = HEAD_BYTES;
    for row in (trailer..).step_by(ROW).take(count) {
        let next = (at + 32).saturating_add(integer(batch, at + 16, 8));
        if next > trailer {
            break;
        }
        let sum = crc(&batch[at..at + 28], &batch[at + 32..next]);
        put(batch, at + 28, &sum);
        put(batch, row + 24, &sum);
        if copies {
            batch.copy_within(at..at + 16, row);
        }
        at = next;
    }
    if copies {
        batch.copy_within(72..HEAD_BYTES, end - TAIL);
    }
    let chain = crc(&batch[..HEAD_BYTES], &batch[trailer..end - 4]);
    put(batch, end - 4, &chain);
    Some(chain)
}

fn disk(input: &[u8]) -> MemDisk {
    let parts = split(input);
    let (mut names, mut files) = (Vec::new(), Vec::<Vec<u8>>::new());
    let (mut chain, mut segment) = ([0; 4], [0; 4]);
    for mut part in parts[1..].iter().map(|part| padded(part, SECTOR)) {
        if part.starts_with(b"CAIRN") {
            put(&mut part, 84, &chain);
            segment = crc32fast::hash(&part[..88]).to_le_bytes();
            chain = segment;
            put(&mut part, 88, &segment);
            let (seq, first) = (integer(&part, 12, 8), integer(&part, 60, 8).wrapping_add(1));
            names.push(format!("{seq:016x}-{first:016x}.wal"));
            files.push(part.repeat(2));
        } else if let Some(file) = files.last_mut() {
            let is_end_marker = part[32] == 2;
            chain = repair_batch(&mut part, chain, segment).filter(|_| !is_end_marker).unwrap_or(chain);
            file.append(&mut part);
        }
    }
    // A segment is extended ahead of its batches.
    files.iter_mut().for_each(|file| file.extend([0; SECTOR]));
    damage(&mut files, parts[0]);
    let disk = MemDisk::new();
    for (name, file) in names.iter().zip(files) {
        // Creates the file, then fills it without the cost of tracking dirty sectors.
        disk.create(name).unwrap();
        disk.damage(name, |bytes| bytes.clone_from(&file));
    }
    disk
}

/// An accepted log must be contiguous, have the same contents when it is reopened, and accept an append.
fn open(input: &[u8]) -> bool {
    let disk = disk(input);
    if let Ok(remains) = Remains::read(&disk) {
        for Run { start, entries, .. } in &remains.runs {
            assert!(
                entries
                    .iter()
                    .zip(start.index.next().through(Index::MAX))
                    .all(|(entry, index)| entry.index == index)
            );
        }
    }
    let Ok((_, log)) = Wal::open(disk.clone(), OPTIONS) else { return false };
    let first = log.log_start.index + 1;
    let next = first + log.entries.len() as u64;
    assert!(log.entries.iter().map(|entry| entry.index.0).eq(first.0..next.0));
    let (mut wal, again) = Wal::open(disk, OPTIONS).unwrap();
    assert_eq!((again.entries, again.hard_state), (log.entries, log.hard_state));
    wal.append(&Append { hard_state: None, ..append(log.hard_state.term.0, &[next.0]) }).unwrap();
    true
}

fn command_seeds() -> Vec<Vec<u8>> {
    let put = PutRequest { key: "key".into(), value: "value".into(), ..PutRequest::default() };
    let inner =
        TxnRequest { success: vec![RequestOp::Range(RangeRequest::default())], ..TxnRequest::default() };
    let ops = [
        Op::Put(put),
        Op::Txn(TxnRequest { failure: vec![RequestOp::Txn(inner)], ..TxnRequest::default() }),
        Op::LeaseRevoke { id: 7 },
        Op::Member(MemberChange::Update(MemberId(1), vec!["http://a:2380".to_owned()])),
        Op::Auth(AuthOp::RoleAdd { name: "role".to_owned() }),
    ];
    let command = |op| Command { id: CommandId::default(), caller: Caller::user("user", 1), op };
    let long =
        Op::Put(PutRequest { key: "key".into(), value: "value".repeat(30).into(), ..PutRequest::default() });
    let compressed = command(long).encode_compressed().unwrap().into();
    ops.map(|op| command(op).encode()).into_iter().chain([compressed]).collect()
}

fn decode(input: &[u8]) -> bool {
    let lease = Command::revoked_lease(input);
    let Ok(command) = Command::decode(input) else { return false };
    assert!(lease.is_none_or(|id| command.op == Op::LeaseRevoke { id }));
    assert_eq!(Command::decode(&command.encode()).unwrap().op, command.op);
    true
}

#[test]
fn invalid_logs_with_valid_checksums_are_refused() {
    let snapshot = Append { log_start: Some(LogStart::default()), ..append(1, &[]) };
    let valid = written(&[append(1, &[1, 2]), snapshot]);
    let cases = [
        ("gap between entries", 2, HEAD_BYTES + 36 + 8, 7),
        ("offset of an entry", 2, HEAD_BYTES + 72 + ROW + 16, u64::MAX),
        ("log start", 3, 48, u64::MAX),
        ("batch number", 3, 16, u64::MAX),
    ];
    for (what, part, at, value) in cases {
        let mut parts = valid.clone();
        put(&mut parts[part], at, &value.to_le_bytes());
        assert!(!open(&join(&parts)), "{what}");
    }
    let mut parts = valid.clone();
    put(&mut parts[2], 40, &[0xff; 8]);
    parts.remove(3);
    assert!(!open(&join(&parts)), "length of a batch without a successor");
    let mut parts = valid[..2].to_vec();
    put(&mut parts[1], 12, &[0xff; 8]);
    assert!(!open(&join(&parts)), "segment number");
}

#[test]
fn a_damaged_batch_before_a_torn_batch_survives_restarts() {
    let mut parts = written(&[append(1, &[1, 2]), append(1, &[3])]);
    // No empty batch at the end, and one changed bit in the data of each batch.
    parts.pop();
    parts[0] = vec![0, 129, 4, 1, 0, 129, 6, 1];
    let disk = disk(&join(&parts));
    for _ in 0..3 {
        let (_, log) = Wal::open(disk.clone(), OPTIONS).unwrap();
        assert_eq!((log.entries.len(), log.damaged.len(), log.hard_state.vote), (2, 1, MemberId(1)));
    }
}

#[test]
fn a_command_cannot_exhaust_memory_or_the_stack() {
    let put_with_huge_key = [&[1, 0, 0, 0, 0, 253][..], &(1_u64 << 60).to_le_bytes()].concat();
    assert!(!decode(&put_with_huge_key));
    let nested = |depth| [vec![1, 0, 0, 0, 2], [0, 1, 3].repeat(depth), vec![0; depth + 3]].concat();
    // The default stack size in a release build; unoptimised frames are much larger.
    let stack = if cfg!(debug_assertions) { 32 << 20 } else { 2 << 20 };
    let check = move || assert!(!decode(&nested(500_000)) && decode(&nested(127)));
    std::thread::Builder::new().stack_size(stack).spawn(check).unwrap().join().unwrap();
}
