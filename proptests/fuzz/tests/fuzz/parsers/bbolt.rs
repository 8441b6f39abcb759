//! etcd's database: the pages of a bbolt file, and the import of its rows.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::auth::Auth;
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::{Backend as _, Batch, Table};
use cairn_core::bolt::read::{ReadError, Reader};
use cairn_core::bolt::rows;
use cairn_core::export::{auth, v2};
use cairn_core::lease::Lease;
use cairn_core::mvcc::{Import, Store};
use cairn_core::types::Revision;

use super::Format;
use super::input::{damage, integers, join, message, padded, put, split};
use super::memory_file::MemoryFile;
use super::rows::read_keys;

/// Edits for [`damage`], then the pages of the file.
pub(super) const PAGES: Format = Format { seeds: page_seeds, run: |input| read(input).is_ok() };
/// Rows, each prefixed with a letter that selects its bucket.
pub(super) const ROWS: Format = Format { seeds: || vec![valid_rows()], run: |input| import(input).is_some() };

/// The smallest page size keeps inputs short.
const PAGE: usize = 512;
const BRANCH: usize = 1;
const LEAF: usize = 2;

/// An element is a key, a value, and the flags (in a leaf) or the child (in a branch).
fn page(id: usize, kind: usize, elements: &[(&str, &[u8], usize)]) -> Vec<u8> {
    let (mut page, mut data) = (integers(&[(id, 8), (kind, 2), (elements.len(), 2), (0, 4)]), Vec::new());
    for (at, &(key, value, tag)) in elements.iter().enumerate() {
        let position = (elements.len() - at) * 16 + data.len();
        page.extend(match kind {
            LEAF => integers(&[(tag, 4), (position, 4), (key.len(), 4), (value.len(), 4)]),
            _ => integers(&[(position, 4), (key.len(), 4), (tag, 8)]),
        });
        data.extend([key.as_bytes(), value].concat());
    }
    [page, data].concat()
}

fn page_seeds() -> Vec<Vec<u8>> {
    let meta = |id| {
        let body = [(0xed0c_daed, 4), (2, 4), (PAGE, 8), (2, 8), (0, 8), (0, 8), (7, 8), (id, 8)];
        [page(id, 4, &[]), integers(&body)].concat()
    };
    let inline = |key: &str, value: &[u8]| [vec![0; 16], page(0, LEAF, &[(key, value, 0)])].concat();
    let (v2_bucket, meta_bucket) = (inline("0", &[8, 1]), inline("consistent_index", &[0; 8]));
    vec![join(&[
        vec![0; 4],
        meta(0),
        meta(1),
        page(
            2,
            LEAF,
            &[
                (v2::BUCKET, &v2_bucket, 1),
                ("key", &integers(&[(3, 8), (0, 8)]), 1),
                ("meta", &meta_bucket, 1),
            ],
        ),
        page(3, BRANCH, &[("a", b"", 4)]),
        page(4, BRANCH, &[("a", b"", 5), ("c", b"", 6)]),
        page(5, LEAF, &[("a", b"1", 0), ("b", b"2", 0)]),
        page(6, LEAF, &[("c", b"3", 0)]),
    ])]
}

fn read(input: &[u8]) -> Result<(), ReadError> {
    let parts = split(input);
    let mut pages: Vec<_> = parts[1..].iter().map(|part| padded(part, PAGE)).collect();
    for meta in pages.iter_mut().take(2) {
        let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let sum = meta[16..72].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
        put(meta, 72, &sum.to_le_bytes());
    }
    damage(&mut pages, parts[0]);
    let file = pages.concat();
    let reader = Reader::open(&file[..])?;
    assert!(reader.database_size() <= file.len() as u64);
    let _ = v2::Header::read(&reader);
    for name in reader.buckets()? {
        let last = reader.last_key(&String::from_utf8_lossy(&name));
        let rows = reader.bucket(&String::from_utf8_lossy(&name))?.into_iter().flatten();
        let rows = rows.collect::<Result<Vec<_>, _>>()?;
        assert!(rows.is_sorted_by(|left, right| left.0 < right.0));
        assert_eq!(last, Ok(rows.last().map(|row| row.0.clone())));
    }
    Ok(())
}

/// A row of the bucket `key`; version 0 makes a tombstone.
fn change(at: Revision, key: &str, created: i64, version: i64) -> Vec<u8> {
    let value =
        message(&[(2, created), (3, at.main), (4, version), (6, 7)], &[(1, key.as_bytes()), (5, b"v")]);
    [vec![if version == 0 { b't' } else { b'k' }], rows::revision_key(at, version == 0), value].concat()
}

pub(super) fn valid_rows() -> Vec<u8> {
    let row = |bucket, value| [vec![bucket], value].concat();
    join(&[
        change(Revision::new(2, 0), "a", 2, 1),
        change(Revision::new(2, 1), "b", 2, 1),
        change(Revision::new(3, 0), "a", 2, 2),
        change(Revision::new(4, 0), "b", 0, 0),
        row(b'c', rows::revision_key(Revision::new(2, 0), false)),
        row(b'l', message(&[(1, 7), (2, 60), (3, 30)], &[])),
        row(b'a', message(&[(1, 1), (2, 1)], &[])),
        row(b'u', message(&[], &[(1, b"user"), (2, b"hash"), (3, b"role"), (4, &[8, 0])])),
        row(b'r', message(&[], &[(1, b"role"), (2, &message(&[(1, 2)], &[(2, b"a"), (3, b"c")]))])),
        br#"m{"id":1,"peerURLs":["http://a:2380"],"name":"a","isLearner":true}"#.to_vec(),
    ])
}

/// Imports the rows. The keys of an accepted import must be readable.
pub(super) fn import(input: &[u8]) -> Option<Arc<MemBackend>> {
    let backend = Arc::new(MemBackend::new());
    let (mut changes, mut users, mut roles, mut compacted) = (Vec::new(), Vec::new(), Vec::new(), -1);
    for part in split(input) {
        let (bucket, row) = part.split_first()?;
        match bucket {
            b'k' | b't' => {
                let (key, value) = row.split_at_checked(17 + usize::from(*bucket == b't'))?;
                let (at, tombstone) = rows::parse_revision_key(key)?;
                changes.push((at, tombstone, rows::decode_key_value(&Bytes::copy_from_slice(value)).ok()?));
            }
            b'c' => compacted = rows::parse_revision_key(row)?.0.main.max(compacted),
            b'l' => {
                let rows::LeaseRow { id, ttl, remaining } = rows::decode_lease(row).ok()?;
                let changes = vec![Lease { id, ttl, remaining_ttl: remaining }.row()];
                backend.commit(&Batch { changes }).unwrap();
            }
            b'a' => _ = rows::parse_alarm_key(row).ok()?,
            b'v' => _ = v2::decode_row(&Bytes::copy_from_slice(row)).ok()?,
            b'u' => users.push(auth::decode_user(row, 1).ok()?),
            b'r' => roles.push(auth::decode_role(row).ok()?),
            _ => _ = rows::decode_member(row).ok()?,
        }
    }
    for (key, value) in Auth::from_parts(true, 1, users, roles).rows() {
        backend.commit(&Batch { changes: vec![(Table::Auth, key, value)] }).unwrap();
    }
    let import = Import::new(&*backend, MemoryFile::new(Vec::new()));
    let mut keys = import.keys();
    changes.iter().try_for_each(|(at, tombstone, kv)| keys.change(*at, *tombstone, kv)).ok()?;
    let mut history = keys.finish().ok()?;
    changes.iter().try_for_each(|(at, tombstone, kv)| history.change(*at, *tombstone, kv)).ok()?;
    history.finish(changes.last().map_or(1, |(at, ..)| at.main).max(compacted), compacted).ok()?;
    read_keys(&Store::open(backend.clone()).unwrap(), 0).unwrap();
    Some(backend.clone())
}

#[test]
fn revisions_that_the_store_cannot_read_are_not_imported() {
    for (main, sub, created) in [(2, -1, 2), (2, 0, -1)] {
        assert!(import(&change(Revision::new(main, sub), "a", created, 1)).is_none());
    }
}
