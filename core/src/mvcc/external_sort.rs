//! An external merge sort for more rows than fit in memory.
//!
//! An import receives rows in revision order and needs them in key order. Rows collect in a buffer of
//! [`RUN_BYTES`]. A full buffer is sorted and appended to a scratch file as a run, and the runs are merged as
//! they are read. Input that fits in one buffer never touches the file.
//!
//! **Invariant:** memory holds one buffer, plus [`READ_BYTES`] per run during the merge.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

use bytes::{Buf as _, Bytes};

use crate::disk::DiskFile;
use crate::error::Fatal;

/// The size of the sort buffer.
const RUN_BYTES: usize = 8 << 20;
/// The read size for a run.
const READ_BYTES: u64 = 64 << 10;
/// The size of a row's header, which holds the key and payload lengths.
const HEADER_BYTES: usize = 8;

/// The temporary file that holds the runs.
#[derive(Debug)]
pub(super) struct Scratch {
    file: Box<dyn DiskFile>,
    end: Cell<u64>,
}

impl Scratch {
    pub(super) fn new(file: impl DiskFile + 'static) -> Self {
        Self { file: Box::new(file), end: Cell::new(0) }
    }
}

fn failed(error: &io::Error) -> Fatal {
    Fatal::io("cannot sort the rows of an import on the disk", error)
}

/// A key and its payload. Rows sort by key, then by payload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortedRow {
    pub(super) key: Bytes,
    pub(super) payload: Bytes,
}

/// Collects rows in any order.
#[derive(Debug)]
pub(super) struct Sorter<'a> {
    scratch: &'a Scratch,
    run_bytes: usize,
    rows: Vec<u8>,
    /// The offset of each row in `rows`.
    offsets: Vec<usize>,
    runs: Vec<Run<'a>>,
}

impl<'a> Sorter<'a> {
    pub(super) fn new(scratch: &'a Scratch) -> Self {
        Self { scratch, run_bytes: RUN_BYTES, rows: Vec::new(), offsets: Vec::new(), runs: Vec::new() }
    }

    pub(super) fn push(&mut self, key: &[u8], payload: &[u8]) -> Result<(), Fatal> {
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a key is far below 4 GiB").to_le_bytes();
        if self.rows.len() + HEADER_BYTES + key.len() + payload.len() > self.run_bytes
            && !self.rows.is_empty()
        {
            self.write_run()?;
        }
        self.offsets.push(self.rows.len());
        self.rows.extend_from_slice(&len(key));
        self.rows.extend_from_slice(&len(payload));
        self.rows.extend_from_slice(key);
        self.rows.extend_from_slice(payload);
        Ok(())
    }

    /// Takes the buffered rows and returns them sorted.
    fn take_sorted(&mut self) -> Vec<u8> {
        let rows = std::mem::take(&mut self.rows);
        let mut offsets = std::mem::take(&mut self.offsets);
        let parts = |at: usize| {
            let (key, payload) = lengths(&rows[at..]);
            rows[at + HEADER_BYTES..at + HEADER_BYTES + key + payload].split_at(key)
        };
        offsets.sort_unstable_by(|left, right| parts(*left).cmp(&parts(*right)));
        let mut sorted = Vec::with_capacity(rows.len());
        for at in offsets {
            let (key, payload) = lengths(&rows[at..]);
            sorted.extend_from_slice(&rows[at..at + HEADER_BYTES + key + payload]);
        }
        sorted
    }

    fn write_run(&mut self) -> Result<(), Fatal> {
        let sorted = self.take_sorted();
        let start = self.scratch.end.get();
        self.scratch.file.write_all_at(start, &sorted).map_err(|error| failed(&error))?;
        let end = start + sorted.len() as u64;
        self.scratch.end.set(end);
        self.runs.push(Run { scratch: self.scratch, chunk: Bytes::new(), next: start, end });
        Ok(())
    }

    /// Returns a merge of all rows in sorted order.
    pub(super) fn finish(mut self) -> Result<Merge<'a>, Fatal> {
        let rest = Bytes::from(self.take_sorted());
        let mut runs = self.runs;
        runs.push(Run { scratch: self.scratch, chunk: rest, next: 0, end: 0 });
        let mut heads = BinaryHeap::with_capacity(runs.len());
        for (number, run) in runs.iter_mut().enumerate() {
            heads.extend(run.next_row()?.map(|row| Reverse((row, number))));
        }
        Ok(Merge { runs, heads })
    }
}

fn lengths(row: &[u8]) -> (usize, usize) {
    let length = |at: usize| {
        u32::from_le_bytes(row[at..at + 4].try_into().expect("the slice has four bytes")) as usize
    };
    (length(0), length(4))
}

/// A sorted run: the bytes already read, and the file range that remains.
#[derive(Debug)]
struct Run<'a> {
    scratch: &'a Scratch,
    chunk: Bytes,
    next: u64,
    end: u64,
}

impl Run<'_> {
    fn next_row(&mut self) -> Result<Option<SortedRow>, Fatal> {
        self.fill(HEADER_BYTES)?;
        if self.chunk.is_empty() {
            return Ok(None);
        }
        let (key, payload) = lengths(&self.chunk);
        self.fill(HEADER_BYTES + key + payload)?;
        self.chunk.advance(HEADER_BYTES);
        let (key, payload) = (self.chunk.split_to(key), self.chunk.split_to(payload));
        Ok(Some(SortedRow { key, payload }))
    }

    /// Reads until `chunk` has at least `bytes` bytes or the run ends.
    fn fill(&mut self, bytes: usize) -> Result<(), Fatal> {
        if self.chunk.len() >= bytes || self.next == self.end {
            return Ok(());
        }
        let more = (self.end - self.next).min(READ_BYTES.max(bytes as u64));
        let mut chunk = self.chunk.to_vec();
        let buffered = chunk.len();
        chunk.resize(buffered + usize::try_from(more).expect("a part of a run fits into memory"), 0);
        let mut done = buffered;
        while done < chunk.len() {
            let at = self.next + (done - buffered) as u64;
            match self.scratch.file.read_at(at, &mut chunk[done..]).map_err(|error| failed(&error))? {
                0 => return Err(failed(&io::ErrorKind::UnexpectedEof.into())),
                count => done += count,
            }
        }
        self.next += more;
        self.chunk = chunk.into();
        Ok(())
    }
}

/// Yields the rows of all runs in sorted order.
#[derive(Debug)]
pub(super) struct Merge<'a> {
    runs: Vec<Run<'a>>,
    heads: BinaryHeap<Reverse<(SortedRow, usize)>>,
}

impl Merge<'_> {
    /// Returns the next row without consuming it.
    pub(super) fn peek(&self) -> Option<&SortedRow> {
        self.heads.peek().map(|Reverse((row, _))| row)
    }

    pub(super) fn next(&mut self) -> Result<Option<SortedRow>, Fatal> {
        let Some(Reverse((row, run))) = self.heads.pop() else { return Ok(None) };
        self.heads.extend(self.runs[run].next_row()?.map(|row| Reverse((row, run))));
        Ok(Some(row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk as _, MemDisk};
    use crate::rng::Rng;

    #[test]
    fn rows_of_many_runs_come_in_order() {
        let scratch = Scratch::new(MemDisk::new().create("scratch").unwrap());
        let mut rng = Rng::new(7);
        for run_bytes in [1, 100, 5000, RUN_BYTES] {
            let mut sorter = Sorter { run_bytes, ..Sorter::new(&scratch) };
            let mut rows = Vec::new();
            for number in 0..500_u32 {
                let key = vec![b'k'; (rng.next_u64() % 40) as usize];
                let key = [&key[..], &(rng.next_u64() as u16).to_be_bytes()].concat();
                sorter.push(&key, &number.to_be_bytes()).unwrap();
                rows.push(SortedRow { key: key.into(), payload: number.to_be_bytes().to_vec().into() });
            }
            rows.sort();
            let mut merge = sorter.finish().unwrap();
            for row in rows {
                assert_eq!(merge.peek(), Some(&row));
                assert_eq!(merge.next().unwrap(), Some(row));
            }
            assert_eq!(merge.next().unwrap(), None);
        }
    }
}
