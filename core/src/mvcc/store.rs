//! The store's writer. It applies puts, deletions and lease revocations, keeps the index and the lease
//! attachments consistent with the history, and prepares flushes.
//!
//! All data lives in rows of the overlay and the backend. The store knows leases only by ID, and the caller
//! decides whether a lease exists. The store never commits: the driver takes a batch and reports when it is
//! durable.
//!
//! **Invariant:** a request either fails without any change, or makes all its changes at one main revision,
//! the successor of [`Store::revision`]. Only [`Error::ResponseTooLarge`] comes with changes.

mod copied;
mod limits;

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::account::Account;
use super::compact::Compaction;
use super::counts::{ReadCounts, StoreCounts};
use super::meta::{
    META_COMPACT_REVISION, META_COMPACTED, META_KEYS, META_REVISION, is_compact, meta_number, meta_row,
};
use super::readers::Readers;
use super::recent_counts::KeyCounts;
use super::record::{IndexRow, Meta, Record, corrupt, to_u32};
use super::slices::{Bounded, ByteBudget};
use super::view::{Change, StoreView, Version};
use crate::api::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, ResponseBody};
use crate::backend::overlay::{Flush, Overlay, OverlayView, Pending, RetiredRows};
use crate::backend::small_bytes::SmallBytes;
use crate::backend::{Backend, Table};
use crate::compression;
use crate::error::{Error, Fatal};
use crate::prefix_table::ByPrefix;
use crate::types::{EventKind, KeyRange, KeyValue, LeaseId, Revision};
use crate::work;

pub(super) use limits::load_accounts;
pub use limits::uncounted_row;

/// The result of applying a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The response for the client.
    pub result: Result<ResponseBody, Error>,
    /// The changes, all at one main revision; empty if the revision did not advance.
    pub changes: Vec<Change>,
}

impl Outcome {
    pub(super) fn failed(error: Error) -> Self {
        Self { result: Err(error), changes: Vec::new() }
    }
}

/// The multi-version store.
#[derive(Clone, Debug)]
pub struct Store {
    backend: Arc<dyn Backend>,
    overlay: Overlay,
    revision: i64,
    pub(super) compact_revision: i64,
    /// The (revision, compact revision) in the backend. `flushing` has the same pair for the flush in
    /// progress.
    flushed: (i64, i64),
    flushing: Option<(i64, i64)>,
    pub(super) compacted: i64,
    compacting: bool,
    /// Whether new rows get the compact format.
    is_compact: bool,
    keys: i64,
    accounts: ByPrefix<Account>,
    writes: StoreCounts,
    pub(super) reads: ReadCounts,
    key_counts: KeyCounts,
    readers: Readers,
}

pub(super) fn lease_key(lease: LeaseId, key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(8 + key.len());
    out.put_i64(lease);
    out.put_slice(key);
    out.freeze()
}

/// The changes that one request has made so far.
pub(super) struct WriteSet {
    main: i64,
    pub(super) changes: Vec<Change>,
    /// The keys and values that ranges and deletions add to the response.
    pub(super) response: ByteBudget,
}

impl WriteSet {
    fn next(&self) -> Revision {
        Revision::new(self.main, self.changes.len() as i64)
    }

    /// Records the next change, which replaces the row `live`.
    fn push(&mut self, kind: EventKind, kv: KeyValue, live: Option<IndexRow>) {
        let prev_len = live.map(|row| {
            // A transaction may change a key twice.
            let own = self.changes.get(row.latest.sub as usize).filter(|_| row.latest.main == self.main);
            own.map_or(row.value_len, |change| change.prev_len.unwrap_or(0))
        });
        let prev = live.map(|row| row.latest);
        self.changes.push(Change { revision: self.next(), kind, kv, prev, prev_len });
    }
}

impl Store {
    /// Opens the store in `backend`, or an empty store at revision 1. Reads only a few rows, whatever the
    /// store's size.
    ///
    /// # Errors
    /// The backend cannot be read, or its revisions are inconsistent.
    pub fn open(backend: Arc<dyn Backend>) -> Result<Self, Fatal> {
        let overlay = Overlay::new(&*backend)?;
        let read = |key, empty| meta_number(overlay.view(), key).map(|number| number.unwrap_or(empty));
        let (revision, compact_revision) = (read(META_REVISION, 1)?, read(META_COMPACT_REVISION, -1)?);
        let compacted = read(META_COMPACTED, -1)?;
        if !(compacted <= compact_revision && compact_revision <= revision && revision >= 1) {
            return Err(corrupt(
                Table::Meta,
                META_REVISION,
                &format!(
                    "inconsistent revisions: revision {revision}, compact revision {compact_revision}, \
                 compacted {compacted}"
                ),
            ));
        }
        let keys = read(META_KEYS, 0)?;
        Ok(Self {
            accounts: load_accounts(overlay.view())?,
            is_compact: is_compact(overlay.view())?,
            backend,
            overlay,
            revision,
            compact_revision,
            flushed: (revision, compact_revision),
            flushing: None,
            compacted,
            compacting: false,
            keys,
            writes: StoreCounts::default(),
            reads: ReadCounts::default(),
            key_counts: KeyCounts::default(),
            readers: Readers::default(),
        })
    }

    /// Gives new rows the compact format. The caller records the feature in the same flush.
    pub(crate) fn begin_compact_format(&mut self) {
        self.is_compact = true;
    }

    /// Returns the revision of the last write, or 1 if there was none.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the revision of the last finished physical compaction, or -1 if there was none.
    pub fn compacted_revision(&self) -> i64 {
        self.compacted
    }

    /// Returns the compact revision, or -1 if there was no compaction.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// Returns an immutable snapshot of the current state.
    pub fn view(&self) -> StoreView {
        StoreView {
            rows: self.overlay.view().clone(),
            revision: self.revision,
            compact_revision: self.compact_revision,
            keys: self.keys,
            counts: self.reads.clone(),
            key_counts: self.key_counts.clone(),
            readers: self.readers.clone(),
        }
    }

    /// Returns the register of the waiting readers.
    pub(crate) fn readers(&self) -> &Readers {
        &self.readers
    }

    pub(crate) fn backend(&self) -> &Arc<dyn Backend> {
        &self.backend
    }

    /// Returns the memory of the flushed rows that views keep.
    pub(crate) fn pinned_memory(&self) -> usize {
        self.overlay.pinned_bytes()
    }

    /// Returns a copy of the store for another thread to write to. This store must not be written or flushed
    /// until it has adopted the branch.
    pub fn branch(&self) -> Self {
        self.clone()
    }

    /// Atomically takes over the writes made to a branch.
    pub fn adopt(&mut self, branch: Self) {
        self.overlay.adopt(branch.overlay);
        self.accounts = branch.accounts;
        (self.revision, self.keys, self.writes) = (branch.revision, branch.keys, branch.writes);
    }

    /// Returns the operation counters.
    pub fn counts(&self) -> StoreCounts {
        let (ranges, txns) = (self.reads.ranges(), self.reads.txns());
        StoreCounts { keys: self.keys, ranges, txns, ..self.writes }
    }

    /// Continues with the counters and the readers of the store that this one replaces.
    pub fn inherit_from(&mut self, replaced: &Store) {
        self.readers = replaced.readers.clone();
        self.overlay.inherit_pinned(&replaced.overlay);
        (self.writes, self.reads) = (replaced.writes, replaced.reads.clone());
    }

    pub(super) fn begin_write(&self) -> WriteSet {
        WriteSet { main: self.revision + 1, changes: Vec::new(), response: ByteBudget::new(usize::MAX) }
    }

    /// Finishes a request, advancing the revision if anything changed.
    pub(super) fn finish(&mut self, writing: WriteSet, body: ResponseBody) -> Outcome {
        if !writing.changes.is_empty() {
            self.revision = writing.main;
        }
        if self.has_limits() {
            self.charge(&writing.changes);
        }
        Outcome { result: writing.response.finish(body).map(Bounded::unbounded), changes: writing.changes }
    }

    /// Applies a put.
    ///
    /// # Errors
    /// The backend failed or a row is corrupt. Errors for the client are in the outcome.
    pub fn put(
        &mut self,
        request: &PutRequest,
        lease_exists: &dyn Fn(LeaseId) -> bool,
    ) -> Result<Outcome, Fatal> {
        if self.exceeds_limit(std::iter::once(request))? {
            return Ok(Outcome::failed(Error::NoSpace));
        }
        if request.lease != 0 && !lease_exists(request.lease) {
            return Ok(Outcome::failed(Error::LeaseNotFound));
        }
        let row = self.index(&request.key)?;
        let live = row.is_some_and(|row| !row.meta.tombstone);
        if (request.ignore_value || request.ignore_lease) && !live {
            return Ok(Outcome::failed(Error::KeyNotFound));
        }
        let mut writing = self.begin_write();
        let response = self.write_put(request, row, &mut writing)?;
        Ok(self.finish(writing, ResponseBody::Put(response)))
    }

    /// Returns a key's index row, without the cost of creating a view.
    pub(super) fn index(&self, key: &[u8]) -> Result<Option<IndexRow>, Fatal> {
        self.overlay.view().decode(Table::Index, key, |row| IndexRow::decode(key, row))
    }

    /// Writes a validated put. `row` is the key's current index row.
    pub(super) fn write_put(
        &mut self,
        request: &PutRequest,
        row: Option<IndexRow>,
        writing: &mut WriteSet,
    ) -> Result<PutResponse, Fatal> {
        let at = writing.next();
        let live = row.filter(|row| !row.meta.tombstone);
        let (create_revision, version, old_lease) = match live {
            Some(row) => (row.meta.create_revision, row.meta.version + 1, row.meta.lease),
            None => (at.main, 1, 0),
        };
        let lease = if request.ignore_lease { old_lease } else { request.lease };
        let prev_kv = match live {
            Some(row) if request.prev_kv || request.ignore_value => {
                Some(self.current(request.key.clone(), row)?)
            }
            _ => None,
        };
        let (value, compressed) = match &prev_kv {
            Some(prev) if request.ignore_value => (&prev.value, self.compress(&prev.value)),
            _ => (&request.value, request.compressed.0.clone().filter(|_| self.is_compact)),
        };
        let meta =
            Meta { create_revision, version, lease, tombstone: false, prev: row.map(|row| row.latest) };
        // The change shares the row's memory, so that the request's buffer can be freed.
        let mut key = self.write(&request.key, value, compressed.as_deref(), at, meta)?;
        let stored = key.split_off(request.key.len());
        let value = if compressed.is_some() { value.clone() } else { stored };
        self.keys += i64::from(live.is_none());
        self.writes.puts += 1;
        self.writes.put_bytes += (request.key.len() + value.len()) as u64;
        if lease != old_lease {
            self.detach(old_lease, &request.key);
            if lease != 0 {
                self.overlay.set(Table::LeaseKeys, lease_key(lease, &request.key), Some(Bytes::new()));
            }
        }
        let kv = KeyValue { key, create_revision, mod_revision: at.main, version, value, lease };
        writing.push(EventKind::Put, kv, live);
        Ok(PutResponse { prev_kv: prev_kv.filter(|_| request.prev_kv) })
    }

    /// Compresses a value that the log does not have in its stored form.
    fn compress(&self, value: &[u8]) -> Option<Bytes> {
        self.is_compact.then(|| compression::compress(value))?.map(Bytes::from)
    }

    /// Writes the history row and the index row of a change. Returns the stored key, followed by the stored value.
    fn write(
        &mut self,
        key: &Bytes,
        value: &[u8],
        compressed: Option<&[u8]>,
        at: Revision,
        meta: Meta,
    ) -> Result<Bytes, Fatal> {
        work::add(30 + value.len() / 512);
        let record = match compressed {
            Some(stored) => Record::encode_compressed(key, stored, value.len(), &meta),
            None => Record::encode(key, value, &meta),
        };
        let stored = record.slice(record.len() - key.len() - compressed.unwrap_or(value).len()..);
        let row =
            self.encode_index_row(key, IndexRow { latest: at, meta, value_len: to_u32(value.len()) })?;
        self.overlay.insert(
            Table::History,
            SmallBytes::copy(&at.to_bytes()),
            Some(SmallBytes::Shared(record)),
        );
        self.overlay.insert(Table::Index, SmallBytes::share(key), Some(row));
        Ok(stored)
    }

    /// Encodes the row that replaces a key's index row.
    fn encode_index_row(&self, key: &[u8], row: IndexRow) -> Result<SmallBytes, Fatal> {
        let continued = |old: &[u8]| {
            let (old, trail) = IndexRow::decode_with_trail(key, old)?;
            Ok(row.encode_after(&old, trail, self.compact_revision))
        };
        let has_trail = self.is_compact && row.meta.version > 1;
        let continued =
            if has_trail { self.overlay.view().decode(Table::Index, key, continued)? } else { None };
        Ok(continued.unwrap_or_else(|| row.encode(self.is_compact)))
    }

    fn detach(&mut self, lease: LeaseId, key: &[u8]) {
        if lease != 0 {
            self.overlay.set(Table::LeaseKeys, lease_key(lease, key), None);
        }
    }

    /// Returns a live key's current version.
    fn current(&self, key: Bytes, row: IndexRow) -> Result<KeyValue, Fatal> {
        Ok(KeyValue {
            key,
            create_revision: row.meta.create_revision,
            mod_revision: row.latest.main,
            version: row.meta.version,
            value: self.view().value(row.latest)?,
            lease: row.meta.lease,
        })
    }

    /// Applies a deletion.
    ///
    /// # Errors
    /// As [`Store::put`].
    pub fn delete_range(&mut self, request: &DeleteRangeRequest) -> Result<Outcome, Fatal> {
        let mut writing = self.begin_write();
        let response = self.write_delete_range(request, &mut writing)?;
        Ok(self.finish(writing, ResponseBody::DeleteRange(response)))
    }

    pub(super) fn write_delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        writing: &mut WriteSet,
    ) -> Result<DeleteRangeResponse, Fatal> {
        self.writes.deletes += 1;
        let mut found = Vec::new();
        self.live_keys(&request.range(), &mut found)?;
        let mut response = DeleteRangeResponse { deleted: found.len() as i64, prev_kvs: Vec::new() };
        let bytes = found.iter().map(|(key, row)| key.len() + row.value_len as usize);
        let returns_values = request.prev_kv && writing.response.charge(bytes.sum());
        for (key, row) in found {
            if returns_values {
                response.prev_kvs.push(self.current(key.clone(), row)?);
            }
            self.write_delete(key, row, writing)?;
        }
        Ok(response)
    }

    fn live_keys(&self, range: &KeyRange, found: &mut Vec<(Bytes, IndexRow)>) -> Result<(), Fatal> {
        self.view().visit(range, i64::MAX, None, |key, version| {
            let key = Bytes::copy_from_slice(key);
            let Version { at, meta, value_len, .. } = version;
            found.push((key, IndexRow { latest: at, meta, value_len }));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(())
    }

    fn write_delete(&mut self, key: Bytes, row: IndexRow, writing: &mut WriteSet) -> Result<(), Fatal> {
        let at = writing.next();
        let meta = Meta { tombstone: true, prev: Some(row.latest), ..Meta::default() };
        self.write(&key, b"", None, at, meta)?;
        self.keys -= 1;
        self.detach(row.meta.lease, &key);
        let kv = KeyValue { key, mod_revision: at.main, ..KeyValue::default() };
        writing.push(EventKind::Delete, kv, Some(row));
        Ok(())
    }

    /// Deletes the keys attached to a lease, in ascending order and at one revision. The caller removes the
    /// lease itself.
    ///
    /// # Errors
    /// As [`Store::put`].
    pub fn revoke_lease(&mut self, lease: LeaseId) -> Result<Outcome, Fatal> {
        let mut writing = self.begin_write();
        let keys = self.view().lease_keys(lease, None)?.unwrap_or_default();
        self.writes.deletes += keys.len() as u64;
        self.reads.txn(keys.len());
        for key in keys {
            match self.index(&key)? {
                Some(row) if row.meta.lease == lease => self.write_delete(key, row, &mut writing)?,
                _ => {
                    let row = lease_key(lease, &key);
                    return Err(corrupt(Table::LeaseKeys, &row, "the key is not attached to the lease"));
                }
            }
        }
        Ok(self.finish(writing, ResponseBody::LeaseRevoke))
    }

    /// Compacts logically: revisions before `revision` can no longer be read. The rows are removed later.
    ///
    /// # Errors
    /// The inner error goes to the client.
    pub fn compact(&mut self, revision: i64) -> Result<Result<(), Error>, Fatal> {
        if revision <= self.compact_revision {
            return Ok(Err(Error::Compacted));
        }
        if revision > self.revision {
            return Ok(Err(Error::FutureRevision));
        }
        self.compact_revision = revision;
        self.compact_accounts(revision);
        Ok(Ok(()))
    }

    /// Returns the current contents of all tables.
    pub fn tables(&self) -> &OverlayView {
        self.overlay.view()
    }

    /// Writes a row of other replicated state, to be committed together with the store's own rows.
    pub fn set(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        self.overlay.set(table, key, value);
    }

    /// Reads a row.
    ///
    /// # Errors
    /// The backend failed.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.overlay.view().get(table, key)
    }

    /// Reads a whole (small) table.
    ///
    /// # Errors
    /// The backend failed.
    pub fn scan(&self, table: Table) -> Result<Vec<(Bytes, Bytes)>, Fatal> {
        self.overlay.view().range(table, Bound::Unbounded, Bound::Unbounded)?.collect()
    }

    /// Returns the amount of unflushed data.
    pub fn pending(&self) -> Pending {
        self.overlay.pending()
    }

    /// Returns the size of the rows that the backend lacks, including those of a flush in progress.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.overlay.unflushed_bytes() as u64
    }

    /// Freezes the writes since the last flush, together with the store's revisions, for the backend. Returns
    /// `None` if a flush is in progress or there is nothing to write.
    pub fn take_flush(&mut self) -> Option<Flush> {
        let now = (self.revision, self.compact_revision);
        if self.flushing.is_some() || (self.overlay.pending().entries == 0 && now == self.flushed) {
            return None;
        }
        let rows = [(META_REVISION, now.0), (META_COMPACT_REVISION, now.1), (META_KEYS, self.keys)];
        for (key, value) in rows.map(|(key, number)| meta_row(key, number)) {
            self.overlay.set(Table::Meta, key, value);
        }
        self.flushing = Some(now);
        self.overlay.take_flush()
    }

    /// Records that the last [`Store::take_flush`] is durable. Returns its rows if they are expensive to
    /// free.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn finish_flush(&mut self) -> Result<Option<RetiredRows>, Fatal> {
        self.flushed = self.flushing.take().expect("a flush is reported once, after it was taken");
        self.overlay.finish_flush(&*self.backend)
    }

    /// Returns the physical compaction that may run now. Its revision must be flushed, with every row up to
    /// it, so that a restart can never expose a revision whose rows are gone.
    pub fn compaction_due(&self) -> Option<Compaction> {
        let to = self.flushed.1;
        (!self.compacting && to > self.compacted).then(|| Compaction { from: self.compacted.max(0), to })
    }

    /// Records that a physical compaction is running. [`Store::compaction_due`] returns `None` until it
    /// finishes.
    pub fn compaction_started(&mut self) {
        self.compacting = true;
    }

    /// Records that the physical compaction up to `to` is durable.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn finish_compaction(&mut self, to: i64) -> Result<(), Fatal> {
        assert!(
            self.compacted < to && to <= self.flushed.1,
            "compaction to {to} does not match the store {self:?}"
        );
        (self.compacted, self.compacting) = (to, false);
        self.refresh()
    }

    /// Switches reads to the backend's last commit, for example after a defragmentation.
    ///
    /// # Errors
    /// The backend could not open a view.
    pub fn refresh(&mut self) -> Result<(), Fatal> {
        self.overlay.refresh(&*self.backend)
    }
}
