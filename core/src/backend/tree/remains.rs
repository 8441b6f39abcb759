//! Reads what is left of a damaged database, for a salvage. It needs only one copy of one head, and never
//! writes.
//!
//! **Invariant:** every row of the commit is either returned intact or lies in a reported gap.

use bytes::Bytes;

use super::fatal;
use super::head::Head;
use super::node::Pointer;
use super::pages::{Pages, check_level};
use crate::backend::Table;
use crate::disk::DiskFile;
use crate::error::Fatal;

/// A range of a table's keys whose rows cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first key, which is empty at the start of the table.
    pub from: Bytes,
    /// The first key after the gap, or `None` at the end of the table.
    pub to: Option<Bytes>,
    /// The error, with its file offset.
    pub error: String,
}

impl Gap {
    /// Returns whether the gap contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from.as_ref() <= key && self.to.as_ref().is_none_or(|to| key < to.as_ref())
    }
}

/// The last readable commit of a database that may be damaged.
#[derive(Debug)]
pub struct Remains {
    pages: Pages,
    head: Head,
}

type Visit<'a> = dyn FnMut(Bytes, Bytes) -> Result<(), Fatal> + 'a;

impl Remains {
    /// Opens a database file.
    ///
    /// # Errors
    /// No copy of a head is readable.
    pub fn open(file: impl DiskFile + 'static) -> Result<Self, Fatal> {
        let (head, _) = Head::find(&file).map_err(|error| fatal("opening", &error))?;
        Ok(Self { pages: Pages::new(Box::new(file), 0), head })
    }

    /// Passes a table's readable rows to `visit` in ascending order, and returns the gaps between them.
    ///
    /// # Errors
    /// The error that `visit` returns.
    pub fn rows(&self, table: Table, visit: &mut Visit<'_>) -> Result<Vec<Gap>, Fatal> {
        let mut gaps = Vec::new();
        if let Some(root) = self.head.roots[table as usize] {
            self.walk((root, None), (b"", None), visit, &mut gaps)?;
        }
        Ok(gaps)
    }

    fn walk(
        &self,
        (at, level): (Pointer, Option<u8>),
        (from, to): (&[u8], Option<&[u8]>),
        visit: &mut Visit<'_>,
        gaps: &mut Vec<Gap>,
    ) -> Result<(), Fatal> {
        let read = self
            .pages
            .read(at)
            .and_then(|node| check_level(at, node.level(), level.unwrap_or(node.level())).map(|()| node));
        let node = match read {
            Ok(node) => node,
            Err(error) => {
                let (from, to) = (Bytes::copy_from_slice(from), to.map(Bytes::copy_from_slice));
                match gaps.last_mut() {
                    Some(last) if last.to.as_ref() == Some(&from) => last.to = to,
                    _ => gaps.push(Gap { from, to, error: error.to_string() }),
                }
                return Ok(());
            }
        };
        for item in 0..node.len() {
            if let Some(below) = node.level().checked_sub(1) {
                let from = if item == 0 { from } else { node.key(item) };
                let to = if item + 1 < node.len() { Some(node.key(item + 1)) } else { to };
                self.walk((node.pointer(item), Some(below)), (from, to), visit, gaps)?;
            } else {
                let (key, value) = node.row(item);
                visit(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))?;
            }
        }
        Ok(())
    }
}
