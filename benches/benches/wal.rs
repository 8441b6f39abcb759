//! Measures one group commit of 1, 16 or 256 entries of 256 bytes to the write-ahead log, including the
//! release of old segments and the preparation of the next segment. `elem/s` is entries per second.
//!
//! - `mem`: on `MemDisk`, which measures encoding, checksums and an in-memory map.
//! - `file`: real files in the temporary directory without syncs, which adds the copy into the kernel.
//! - `fsync`: real files with syncs, as a put needs them. This mostly measures the disk.

use std::time::Duration;

use cairn_core::disk::{Disk, MemDisk};
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::wal::{Append, HardState, LogEntry, Metadata, Wal, WalOptions};
use cairn_datadir::wal_disk::FsDisk;
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};

/// The number of entries that the log retains.
const KEPT: u64 = 20_000;
const GROUPS: [u64; 3] = [1, 16, 256];

fn append(first: u64, count: u64) -> Append {
    let entries = (first..first + count)
        .map(|index| LogEntry {
            term: Term(1),
            index: Index(index),
            data: vec![7; 256].into(),
            ..LogEntry::default()
        })
        .collect();
    let hard_state = Some(HardState { term: Term(1), vote: MemberId(1), commit: Index(first - 1) });
    Append { entries, hard_state, ..Append::default() }
}

fn group<D: Disk>(group: &mut BenchmarkGroup<'_, WallTime>, disk: impl Fn() -> D, fsync: bool) {
    group.sample_size(10).warm_up_time(Duration::from_millis(500));
    group.measurement_time(Duration::from_secs(3));
    for count in GROUPS {
        let metadata = Metadata { cluster_id: 1, member_id: MemberId(1) };
        let options = WalOptions { fsync, ..WalOptions::default() };
        let mut wal = Wal::create(disk(), metadata, &append(1, 1), options).expect("the disk works");
        let mut next = 2;
        group.throughput(Throughput::Elements(count));
        group.bench_function(count.to_string(), |b| {
            b.iter(|| {
                wal.append(&append(next, count)).expect("the disk works");
                next += count;
                if next / KEPT != (next - count) / KEPT {
                    wal.release(Index(next.saturating_sub(KEPT))).expect("the disk works");
                }
                wal.prepare_next().expect("the disk works");
            });
        });
    }
}

fn wal(criterion: &mut Criterion) {
    let mut mem = criterion.benchmark_group("wal/mem");
    group(&mut mem, MemDisk::new, true);
    mem.finish();
    for (name, fsync) in [("wal/file", false), ("wal/fsync", true)] {
        let directory = tempfile::tempdir().expect("there is a directory for temporary files");
        let number = std::cell::Cell::new(0);
        let open = || {
            number.set(number.get() + 1);
            FsDisk::open(&directory.path().join(number.get().to_string())).expect("the disk works")
        };
        let mut files = criterion.benchmark_group(name);
        group(&mut files, open, fsync);
        files.finish();
    }
}

criterion_group!(benches, wal);
criterion_main!(benches);
