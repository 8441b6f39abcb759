//! Sorts more rows than memory holds: sorted runs in a scratch file, merged as they are read.
//!
//! An import needs its rows by key and has them by revision. Rows gather in a buffer of [`RUN_BYTES`]; a full one is
//! sorted and written behind the runs before it. What fits into one buffer never touches the file.
//!
//! **Invariant:** memory holds one buffer, and [`READ_BYTES`] for each run while they are merged.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;

use bytes::{Buf as _, Bytes};

use crate::disk::DiskFile;
use crate::error::Fatal;

/// Rows that are sorted at once.
const RUN_BYTES: usize = 8 << 20;
/// How much of a run is read at once.
const READ_BYTES: u64 = 64 << 10;
/// The lengths of key and payload before each row.
const HEAD: usize = 8;

/// The file that runs are written to. Nothing in it outlives the process.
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
    Fatal(format!("cannot sort the rows of an import on the disk: {error}"))
}

/// A key with what belongs to it. Rows order by key, then by payload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortedRow {
    pub(super) key: Bytes,
    pub(super) payload: Bytes,
}

/// Takes rows in any order.
#[derive(Debug)]
pub(super) struct Sorter<'a> {
    scratch: &'a Scratch,
    run_bytes: usize,
    rows: Vec<u8>,
    /// Where each row begins in `rows`.
    offsets: Vec<usize>,
    runs: Vec<Run<'a>>,
}

impl<'a> Sorter<'a> {
    pub(super) fn new(scratch: &'a Scratch) -> Self {
        Self { scratch, run_bytes: RUN_BYTES, rows: Vec::new(), offsets: Vec::new(), runs: Vec::new() }
    }

    pub(super) fn push(&mut self, key: &[u8], payload: &[u8]) -> Result<(), Fatal> {
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a key is far below 4 GiB").to_le_bytes();
        if self.rows.len() + HEAD + key.len() + payload.len() > self.run_bytes && !self.rows.is_empty() {
            self.write_run()?;
        }
        self.offsets.push(self.rows.len());
        self.rows.extend_from_slice(&len(key));
        self.rows.extend_from_slice(&len(payload));
        self.rows.extend_from_slice(key);
        self.rows.extend_from_slice(payload);
        Ok(())
    }

    /// The rows that wait, in order.
    fn take_sorted(&mut self) -> Vec<u8> {
        let rows = std::mem::take(&mut self.rows);
        let mut offsets = std::mem::take(&mut self.offsets);
        let parts = |at: usize| {
            let (key, payload) = lengths(&rows[at..]);
            rows[at + HEAD..at + HEAD + key + payload].split_at(key)
        };
        offsets.sort_unstable_by(|left, right| parts(*left).cmp(&parts(*right)));
        let mut sorted = Vec::with_capacity(rows.len());
        for at in offsets {
            let (key, payload) = lengths(&rows[at..]);
            sorted.extend_from_slice(&rows[at..at + HEAD + key + payload]);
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

    /// All rows in order.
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
    let length = |at: usize| u32::from_le_bytes(row[at..at + 4].try_into().expect("four bytes")) as usize;
    (length(0), length(4))
}

/// A sorted part: what was read of it, and where the rest lies.
#[derive(Debug)]
struct Run<'a> {
    scratch: &'a Scratch,
    chunk: Bytes,
    next: u64,
    end: u64,
}

impl Run<'_> {
    fn next_row(&mut self) -> Result<Option<SortedRow>, Fatal> {
        self.fill(HEAD)?;
        if self.chunk.is_empty() {
            return Ok(None);
        }
        let (key, payload) = lengths(&self.chunk);
        self.fill(HEAD + key + payload)?;
        self.chunk.advance(HEAD);
        let (key, payload) = (self.chunk.split_to(key), self.chunk.split_to(payload));
        Ok(Some(SortedRow { key, payload }))
    }

    /// Reads on until the chunk has so many bytes, or the run ends.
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

/// The rows of all runs in order.
#[derive(Debug)]
pub(super) struct Merge<'a> {
    runs: Vec<Run<'a>>,
    heads: BinaryHeap<Reverse<(SortedRow, usize)>>,
}

impl Merge<'_> {
    /// The row that comes next.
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
