//! Lets any row of a database miss the caches.
//!
//! The tables of a run are so small that most consist of their root, which a view keeps in memory. Misses of the file
//! alone would therefore be rare.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::backend::{Backend, Batch, Row, Size, Table, View, Visit, no_wait};
use cairn_core::error::Fatal;

use super::device::SimDisk;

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
}

impl Cold<dyn View> {
    fn load(&self) -> Result<(), Fatal> {
        if self.disk.is_cached() { Ok(()) } else { Ok(no_wait::permit_wait()?) }
    }
}

impl View for Cold<dyn View> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.load()?;
        self.inner.get(table, key)
    }

    fn inspect(&self, table: Table, key: &[u8], inspect: &mut dyn FnMut(&[u8])) -> Result<(), Fatal> {
        self.load()?;
        self.inner.inspect(table, key, inspect)
    }

    fn range<'a>(
        &'a self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Row> + 'a>, Fatal> {
        Ok(Box::new(self.inner.range(table, start, end)?.map(|row| self.load().and(row))))
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fatal> {
        self.inner.scan(table, start, end, &mut |key, value| {
            self.load()?;
            visit(key, value)
        })
    }
}
