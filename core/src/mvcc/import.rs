//! Builds a store from the changes of another store, such as an etcd snapshot file.
//!
//! Changes keep their revisions, create revisions, versions and leases. Rows that the source has compacted
//! are missing here too. The caller supplies the changes in revision order, twice. The store needs each
//! change's predecessor and each key's latest change, so the first pass sorts all changes by key. Every table
//! is then written once, sequentially, which is several times faster than random updates.
//!
//! **Invariant:** memory use is limited to a few buffers, whatever the source's size. The rest goes to the
//! scratch file.

use bytes::Bytes;

use super::external_sort::{Merge, Scratch, SortedRow, Sorter};
use super::meta::{META_COMPACT_REVISION, META_COMPACTED, META_KEYS, META_REVISION, is_compact, meta_row};
use super::record::{IndexRow, Meta, Record};
use super::store::lease_key;
use crate::backend::{Backend, Batch, Table};
use crate::compression;
use crate::disk::DiskFile;
use crate::error::Fatal;
use crate::feature::Feature;
use crate::types::{KeyValue, Revision};

/// The size at which a batch is committed.
const BATCH_BYTES: usize = 4 << 20;

/// Commits rows to the backend in batches. Rows must be added in ascending order.
#[derive(Debug)]
struct Writer<'a> {
    backend: &'a dyn Backend,
    batch: Batch,
    bytes: usize,
}

impl Writer<'_> {
    fn add(&mut self, table: Table, key: Bytes, value: Bytes) -> Result<(), Fatal> {
        self.bytes += key.len() + value.len() + 64;
        self.batch.changes.push((table, key, Some(value)));
        if self.bytes >= BATCH_BYTES { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), Fatal> {
        self.bytes = 0;
        self.backend.commit(&std::mem::take(&mut self.batch))
    }
}

/// An import into a backend that has no keys yet. It compresses if the backend records that feature.
#[derive(Debug)]
pub struct Import<'a> {
    backend: &'a dyn Backend,
    scratch: Scratch,
}

impl<'a> Import<'a> {
    /// Creates an import. `scratch` is an empty temporary file for sorting.
    pub fn new(backend: &'a dyn Backend, scratch: impl DiskFile + 'static) -> Self {
        Self { backend, scratch: Scratch::new(scratch) }
    }

    /// Validates a change that follows the change at `last`, without importing it.
    ///
    /// # Errors
    /// The change is out of order or inconsistent.
    pub fn check(last: Revision, at: Revision, tombstone: bool, kv: &KeyValue) -> Result<(), Fatal> {
        let valid =
            if kv.key.is_empty() { !tombstone && kv.is_bump_marker() } else { tombstone || kv.version > 0 };
        if at <= last || at.sub < 0 || kv.create_revision < 0 || !valid {
            return Err(Fatal::corrupt(format!(
                "the change at revision {}.{} is not valid",
                at.main, at.sub
            )));
        }
        Ok(())
    }

    /// Starts the first pass.
    pub fn keys(&self) -> KeyPass<'_> {
        let last = Revision::new(0, 0);
        KeyPass { backend: self.backend, scratch: &self.scratch, changes: Sorter::new(&self.scratch), last }
    }
}

/// The first pass, which records when each key changed.
#[derive(Debug)]
pub struct KeyPass<'a> {
    backend: &'a dyn Backend,
    scratch: &'a Scratch,
    changes: Sorter<'a>,
    last: Revision,
}

impl<'a> KeyPass<'a> {
    /// Adds the next change. For a deletion, only the key matters.
    ///
    /// # Errors
    /// The change is invalid, or the scratch file cannot be written.
    pub fn change(&mut self, at: Revision, tombstone: bool, kv: &KeyValue) -> Result<(), Fatal> {
        Import::check(self.last, at, tombstone, kv)?;
        self.last = at;
        self.changes.push(&kv.key, &ChangeSummary::new(at, tombstone, kv).encode())
    }

    /// Writes the key index and starts the second pass.
    ///
    /// # Errors
    /// The scratch file or the backend failed.
    pub fn finish(self) -> Result<HistoryPass<'a>, Fatal> {
        let mut writer = Writer { backend: self.backend, batch: Batch::default(), bytes: 0 };
        let is_compact = is_compact(&*self.backend.view()?)?;
        let mut before = Sorter::new(self.scratch);
        let mut leases = Sorter::new(self.scratch);
        let mut keys = 0;
        let mut changes = self.changes.finish()?;
        let mut latest: Option<IndexRow> = None;
        while let Some(SortedRow { key, payload }) = changes.next()? {
            let summary = ChangeSummary::decode(&payload);
            // The source may have compacted a tombstone's predecessor. Any earlier revision can stand in for
            // it.
            let prev = latest.map(|row| row.latest).or(summary.tombstone.then(|| Revision::new(1, 0)));
            if let Some(prev) = prev {
                before.push(&summary.at.to_bytes(), &prev.to_bytes())?;
            }
            let row = IndexRow { latest: summary.at, meta: summary.meta(prev), value_len: summary.value_len };
            if changes.peek().is_some_and(|next| next.key == key) {
                latest = Some(row);
                continue;
            }
            latest = None;
            keys += i64::from(!summary.tombstone && !key.is_empty());
            if key.is_empty() {
                writer.add(Table::Features, Feature::RevisionBump.name().into(), Bytes::new())?;
                writer.commit()?;
            }
            if row.meta.lease != 0 {
                leases.push(&lease_key(row.meta.lease, &key), &[])?;
            }
            writer.add(Table::Index, key, row.encode(is_compact).to_bytes())?;
        }
        let mut leases = leases.finish()?;
        while let Some(row) = leases.next()? {
            writer.add(Table::LeaseKeys, row.key, Bytes::new())?;
        }
        writer.commit()?;
        Ok(HistoryPass {
            writer,
            before: before.finish()?,
            last: self.last,
            written: Revision::new(0, 0),
            keys,
            is_compact,
        })
    }
}

/// The metadata of a change that the first pass keeps.
struct ChangeSummary {
    at: Revision,
    tombstone: bool,
    create_revision: i64,
    version: i64,
    lease: i64,
    value_len: u32,
}

impl ChangeSummary {
    const LEN: usize = 45;

    fn new(at: Revision, tombstone: bool, kv: &KeyValue) -> Self {
        if tombstone {
            return Self { at, tombstone, create_revision: 0, version: 0, lease: 0, value_len: 0 };
        }
        let KeyValue { create_revision, version, lease, ref value, .. } = *kv;
        let value_len = u32::try_from(value.len()).expect("a value is far below 4 GiB");
        // A stored row needs a version, which a bump marker lacks.
        Self { at, tombstone, create_revision, version: version.max(1), lease, value_len }
    }

    /// The revision comes first, so that a key's changes sort by it.
    fn encode(&self) -> [u8; Self::LEN] {
        let mut out = [0; Self::LEN];
        out[..16].copy_from_slice(&self.at.to_bytes());
        out[16] = u8::from(self.tombstone);
        out[17..25].copy_from_slice(&self.create_revision.to_be_bytes());
        out[25..33].copy_from_slice(&self.version.to_be_bytes());
        out[33..41].copy_from_slice(&self.lease.to_be_bytes());
        out[41..].copy_from_slice(&self.value_len.to_be_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Self {
        let number =
            |at: usize| i64::from_be_bytes(bytes[at..at + 8].try_into().expect("the slice has eight bytes"));
        Self {
            at: Revision::new(number(0), number(8)),
            tombstone: bytes[16] != 0,
            create_revision: number(17),
            version: number(25),
            lease: number(33),
            value_len: u32::from_be_bytes(bytes[41..].try_into().expect("the slice has four bytes")),
        }
    }

    fn meta(&self, prev: Option<Revision>) -> Meta {
        let Self { tombstone, create_revision, version, lease, .. } = *self;
        Meta { create_revision, version, lease, tombstone, prev }
    }
}

/// The second pass, which writes the changes with their values.
#[derive(Debug)]
pub struct HistoryPass<'a> {
    writer: Writer<'a>,
    before: Merge<'a>,
    last: Revision,
    written: Revision,
    keys: i64,
    is_compact: bool,
}

impl HistoryPass<'_> {
    /// Returns the number of live keys.
    pub fn live_keys(&self) -> i64 {
        self.keys
    }

    /// Adds the next change again.
    ///
    /// # Errors
    /// The change does not match the first pass, or the backend cannot be written.
    pub fn change(&mut self, at: Revision, tombstone: bool, kv: &KeyValue) -> Result<(), Fatal> {
        if at <= self.written || at > self.last {
            return Err(Fatal::other("the source changed during the import".to_owned()));
        }
        self.written = at;
        let key = Bytes::copy_from_slice(&at.to_bytes());
        let prev = match self.before.peek() {
            Some(row) if row.key == key => {
                self.before.next()?.and_then(|row| Revision::from_bytes(&row.payload))
            }
            _ => None,
        };
        let meta = ChangeSummary::new(at, tombstone, kv).meta(prev);
        let value: &[u8] = if tombstone { &[] } else { &kv.value };
        let row = match self.is_compact.then(|| compression::compress(value)).flatten() {
            Some(stored) => Record::encode_compressed(&kv.key, &stored, value.len(), &meta),
            None => Record::encode(&kv.key, value, &meta),
        };
        self.writer.add(Table::History, key, row)
    }

    /// Finishes the import at `revision`, which must be at least the last change's revision. `compacted`
    /// becomes the compact revision; -1 means none.
    ///
    /// # Errors
    /// The revisions are inconsistent, changes are missing, or the backend cannot be written.
    pub fn finish(mut self, revision: i64, compacted: i64) -> Result<(), Fatal> {
        if self.written != self.last {
            return Err(Fatal::other("the source changed during the import".to_owned()));
        }
        if revision < self.last.main.max(1) || compacted > revision {
            return Err(Fatal::corrupt(format!(
                "an import cannot end at revision {revision}, compacted up to {compacted}"
            )));
        }
        self.writer.commit()?;
        let mut changes: Vec<_> = [
            (META_REVISION, revision),
            (META_COMPACT_REVISION, compacted),
            // Rows that the source has not physically removed yet are removed after the member starts.
            (META_COMPACTED, -1),
            (META_KEYS, self.keys),
        ]
        .into_iter()
        .map(|(key, number)| {
            let (key, value) = meta_row(key, number);
            (Table::Meta, key, value)
        })
        .collect();
        changes.sort();
        self.writer.backend.commit(&Batch { changes })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::{DeleteRangeRequest, PutRequest, RangeRequest};
    use crate::backend::mem::MemBackend;
    use crate::disk::{Disk as _, MemDisk};
    use crate::mvcc::{RangeOutcome, Store};

    fn range(store: &Store, revision: i64) -> Vec<KeyValue> {
        let request =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..RangeRequest::default() };
        match store.view().range(&request, None).expect("readable").expect("valid") {
            RangeOutcome::Done(response) => response.kvs,
            RangeOutcome::TooLarge => panic!("there is no bound"),
        }
    }

    #[test]
    fn an_imported_store_returns_the_same_ranges_as_its_source() {
        let mut source = Store::open(Arc::new(MemBackend::new())).expect("empty");
        for round in 0..3 {
            for key in ["a", "b", "c"] {
                let lease = if key == "b" { 7 + round } else { 0 };
                let put = PutRequest {
                    key: key.into(),
                    value: format!("{round}").into(),
                    lease,
                    ..Default::default()
                };
                source.put(&put, &|_| true).expect("written");
            }
            let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
            source.delete_range(&delete).expect("written");
        }
        let backend = Arc::new(MemBackend::new());
        let import = Import::new(&*backend, MemDisk::new().create("scratch").expect("a file"));
        let mut keys = import.keys();
        for row in source.view().history() {
            keys.change(row.revision, row.tombstone, &row.kv).expect("valid");
        }
        let mut history = keys.finish().expect("written");
        for row in source.view().history() {
            history.change(row.revision, row.tombstone, &row.kv).expect("valid");
        }
        assert_eq!(history.live_keys(), 2);
        history.finish(source.revision(), -1).expect("written");
        let copy = Store::open(backend).expect("a store");
        for revision in 2..=source.revision() {
            assert_eq!(range(&copy, revision), range(&source, revision), "at revision {revision}");
        }
        assert_eq!(copy.view().lease_keys(9, None).expect("readable"), Some(vec![Bytes::from("b")]));
        assert_eq!(copy.view().lease_keys(8, None).expect("readable"), Some(Vec::new()));
    }

    #[test]
    fn bump_markers_are_hashed_as_in_etcd_and_hidden_from_clients() {
        use crate::api::SourceChange;
        use crate::bolt::rows::{encode_key_value, revision_key};

        let key = KeyValue {
            key: "a".into(),
            version: 1,
            create_revision: 2,
            mod_revision: 2,
            ..Default::default()
        };
        let rows = [(2, key.clone()), (100, KeyValue::default()), (200, KeyValue::default())];
        let at = |main| Revision::new(main, 0);
        let backend = Arc::new(MemBackend::new());
        let import = Import::new(&*backend, MemDisk::new().create("scratch").expect("a file"));
        let mut keys = import.keys();
        rows.iter().for_each(|(main, kv)| keys.change(at(*main), false, kv).expect("valid"));
        let mut history = keys.finish().expect("written");
        rows.iter().for_each(|(main, kv)| history.change(at(*main), false, kv).expect("valid"));
        assert_eq!(history.live_keys(), 1);
        history.finish(200, 200).expect("written");

        let mut copied = Store::open(Arc::new(MemBackend::new())).expect("empty");
        let change =
            |(mod_revision, kv)| SourceChange { sub: 0, deleted: false, kv: KeyValue { mod_revision, ..kv } };
        copied.copy(&rows.map(change)).expect("written");
        copied.advance_to(200);
        copied.compact(200).expect("readable").expect("valid");

        // The second marker supersedes the first.
        let hashed = [
            b"key".to_vec(),
            revision_key(at(2), false),
            encode_key_value(&key),
            revision_key(at(200), false),
        ];
        for store in [Store::open(backend).expect("a store"), copied] {
            assert_eq!(range(&store, 200), std::slice::from_ref(&key));
            let hash = store.view().hash_kv(0).expect("readable").expect("valid").hash;
            assert_eq!(hash, crc32c::crc32c(&hashed.concat()));
            assert_eq!(store.view().history()[2].kv, KeyValue::default(), "the row of a snapshot");
        }
    }

    #[test]
    fn a_history_is_compacted_up_to_its_end_at_most() {
        let end = |compacted| {
            let backend = MemBackend::new();
            let import = Import::new(&backend, MemDisk::new().create("scratch").expect("a file"));
            import.keys().finish().expect("written").finish(5, compacted)
        };
        assert!(end(5).is_ok() && end(6).is_err());
    }

    #[test]
    fn changes_must_ascend_and_match_in_both_passes() {
        let backend = MemBackend::new();
        let import = Import::new(&backend, MemDisk::new().create("scratch").expect("a file"));
        let mut keys = import.keys();
        let kv = KeyValue { key: "a".into(), version: 1, create_revision: 2, ..KeyValue::default() };
        keys.change(Revision::new(2, 0), false, &kv).expect("the first");
        assert!(keys.change(Revision::new(2, 0), false, &kv).is_err());
        let mut history = keys.finish().expect("written");
        assert!(history.change(Revision::new(3, 0), false, &kv).is_err());
        assert!(history.finish(2, -1).is_err(), "a change is missing");
    }
}
