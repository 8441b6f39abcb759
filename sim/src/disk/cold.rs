//! Lets any row of a database miss the caches.
//!
//! The tables of a run are so small that most consist of their root, which a view keeps in memory. Misses of the file
//! alone would therefore be rare.
//!
//! During the faults, a row may be evicted right after it was read, so that a prefetch is in vain. No bound of time could
//! hold with such a cache. After the faults, a member therefore keeps what it has read until it has applied its backlog.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::backend::{Backend, Batch, Row, Size, Table, View, Visit, no_wait};
use cairn_core::error::Fatal;

use super::device::{Page, SimDisk};

/// A backend or a view whose reads miss as often as those of `disk`.
#[derive(Debug)]
pub(crate) struct Cold<T: ?Sized> {
    pub(crate) inner: Arc<T>,
    pub(crate) disk: SimDisk,
}

impl Backend for Cold<dyn Backend> {
    fn view(&self) -> Result<Arc<dyn View>, Fatal> {
        Ok(Arc::new(Cold { inner: self.inner.view()?, disk: self.disk.clone() }))
    }

    fn commit(&self, batch: &Batch) -> Result<(), Fatal> {
        self.inner.commit(batch)
    }

    fn size(&self) -> Size {
        self.inner.size()
    }

    fn pinned_bytes(&self) -> u64 {
        self.inner.pinned_bytes()
    }

    fn reclaim(&self) {
        self.inner.reclaim();
    }
}

impl Cold<dyn View> {
    fn load(&self, table: Table, key: &[u8]) -> Result<(), Fatal> {
        let page = Page::Row(table as u8, crc32fast::hash(key));
        if !self.disk.is_cached(page) {
            no_wait::permit_wait()?;
        }
        self.disk.record_read(page);
        Ok(())
    }
}

impl View for Cold<dyn View> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.load(table, key)?;
        self.inner.get(table, key)
    }

    fn inspect(&self, table: Table, key: &[u8], inspect: &mut dyn FnMut(&[u8])) -> Result<(), Fatal> {
        self.load(table, key)?;
        self.inner.inspect(table, key, inspect)
    }

    fn range<'a>(
        &'a self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Row> + 'a>, Fatal> {
        let load = move |row: Row| row.and_then(|row| self.load(table, &row.0).map(|()| row));
        Ok(Box::new(self.inner.range(table, start, end)?.map(load)))
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        self.inner.scan(table, start, end, &mut |key, value| {
            self.load(table, key)?;
            visit(key, value)
        })
    }
}
