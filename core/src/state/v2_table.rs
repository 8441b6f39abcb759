//! Gives the v2 store access to its table in the database.

use std::ops::Bound;

use bytes::Bytes;

use crate::backend::overlay::OverlayView;
use crate::backend::{Table, Visit};
use crate::error::Fatal;
use crate::mvcc::Store;
use crate::v2::{Rows, RowsMut};

impl Rows for OverlayView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.get(Table::V2, key)
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.scan(Table::V2, start, end, visit)
    }
}

impl Rows for Store {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.tables().get(Table::V2, key)
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.tables().scan(Table::V2, start, end, visit)
    }
}

impl RowsMut for Store {
    fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        self.set(Table::V2, key, value);
    }
}
