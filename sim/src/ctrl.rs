//! The targeted corruption experiment of *Protocol-Aware Recovery* (CTRL, FAST'18, section 5.1): three members,
//! four committed entries, and every combination of corrupt copies among the twelve.
//!
//! If each entry has an intact copy, the cluster must recover. Otherwise it must stay unavailable, and never serve
//! reads without the lost entry.
//!
//! The members use the real log format on in-memory disks, and a corruption flips one bit of an entry in its file.
//! They run on [`TestCluster`], so every message arrives and nothing else fails.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{PutRequest, RangeRequest, Request, ResponseBody};
use cairn_core::backend::mem::MemBackend;
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::disk::MemDisk;
use cairn_core::node::bootstrap_batch;
use cairn_core::testing::{TestCluster, bootstrap, membership};
use cairn_core::types::{MemberId, Term};
use cairn_core::wal::{Append, EntryKind, HardState, LogEntry, LogStart, Metadata, Wal, WalOptions};

/// The number of members.
pub const MEMBERS: usize = 3;
/// The number of entries whose copies may be corrupted.
pub const ENTRIES: usize = 4;
/// How long the reads may take before the cluster counts as unavailable.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(50);
const OPTIONS: WalOptions = WalOptions { segment_bytes: 64 << 10, block_bytes: 512, fsync: true };

/// The number of cases with each outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// Each entry had an intact copy, and the cluster recovered.
    pub recovered: usize,
    /// Each entry had an intact copy, but the cluster did not recover.
    pub given_up: usize,
    /// An entry had no intact copy, and the cluster stayed unavailable.
    pub unavailable: usize,
    /// A read missed an entry or returned a wrong value.
    pub unsafe_cases: usize,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let recoverable = self.recovered + self.given_up;
        writeln!(f, "| Cases | | Recovered | Unavailable | Unsafe |")?;
        writeln!(f, "|---|---|---|---|---|")?;
        writeln!(f, "| recoverable | {recoverable} | {} | {} | |", self.recovered, self.given_up)?;
        writeln!(f, "| not recoverable | {} | | {} | |", self.unavailable, self.unavailable)?;
        write!(f, "| all | {} | | | {} |", self.all(), self.unsafe_cases)
    }
}

impl Table {
    fn all(&self) -> usize {
        self.recovered + self.given_up + self.unavailable + self.unsafe_cases
    }

    /// Returns whether every case had the required outcome.
    pub fn is_right(&self) -> bool {
        let all = 1 << (MEMBERS * ENTRIES);
        self.all() == all && self.given_up == 0 && self.unsafe_cases == 0
    }
}

fn value(entry: usize) -> String {
    format!("the value of entry {entry}")
}

type Cluster = TestCluster<Wal<MemDisk>>;

/// Returns each member's disk after all entries have been committed.
fn intact_disks() -> BTreeMap<MemberId, MemDisk> {
    let membership = membership(MEMBERS);
    let (_, start) = bootstrap_batch(&membership);
    let ids: Vec<MemberId> = membership.members().map(|member| member.id).collect();
    ids.iter().map(|id| (*id, write_log(*id, membership.id(), ids[0], start))).collect()
}

/// Starts the members from copies of `disks`, with the corruptions that `case` selects.
fn start(disks: &BTreeMap<MemberId, MemDisk>, case: u32) -> Cluster {
    // The logged commands have boot number 1, and a member must never reuse a command ID.
    let mut cluster = Cluster::stopped(MEMBERS, |config| config.boot = 2);
    cluster.faults.allow_fatal_errors = true;
    cluster.seed = u64::from(case);
    for (member, (id, disk)) in disks.iter().enumerate() {
        let disk = disk.duplicate();
        for entry in (0..ENTRIES).filter(|entry| is_corrupt(case, member, *entry)) {
            corrupt(&disk, entry);
        }
        let backend = Arc::new(MemBackend::new());
        bootstrap(&cluster.membership, &*backend);
        // A member that cannot open its log or start from it stays down, and the case counts as not recovered.
        if let Ok((wal, found)) = Wal::open(disk, OPTIONS) {
            let _ = cluster.try_start(*id, found.into(), wal, backend);
        }
    }
    cluster
}

fn is_corrupt(case: u32, member: usize, entry: usize) -> bool {
    case >> (member * ENTRIES + entry) & 1 == 1
}

/// Writes a log in which each entry is committed and has its own batch.
fn write_log(id: MemberId, cluster: u64, leader: MemberId, start: LogStart) -> MemDisk {
    let disk = MemDisk::new();
    let metadata = Metadata { cluster_id: cluster, member_id: id };
    let state = |commit| HardState { term: Term(2), vote: leader, commit };
    let first = Append { log_start: Some(start), hard_state: Some(state(start.index)), ..Append::default() };
    let mut wal = Wal::create(disk.clone(), metadata, &first, OPTIONS).expect("the disk is empty");
    for entry in 0..ENTRIES {
        let put = PutRequest {
            key: format!("k{entry}").into(),
            value: value(entry).into(),
            ..PutRequest::default()
        };
        let command = CommandId { origin: leader, boot: 1, seq: entry as u64 + 1 };
        let data = Command { id: command, caller: Caller::Anonymous, op: Op::Put(put) }.encode().into();
        let index = start.index + 1 + entry as u64;
        let entries = vec![LogEntry { term: Term(2), index, kind: EntryKind::Normal, data }];
        let append = Append { entries, hard_state: Some(state(index)), ..Append::default() };
        wal.append(&append).expect("the in-memory disk does not fail");
    }
    wal.seal().expect("the in-memory disk does not fail");
    disk
}

/// Flips one bit of an entry's value in the log file.
fn corrupt(disk: &MemDisk, entry: usize) {
    let value = value(entry).into_bytes();
    let name = format!("{:016x}-{:016x}.wal", 1, 1);
    disk.damage(&name, |bytes| {
        let at = bytes.windows(value.len()).position(|window| window == value);
        bytes[at.expect("the log holds the entry") + 4] ^= 1;
    });
}

/// Reads every entry's key from every running member, linearizably. Returns the entry and the value for each read
/// that succeeded in time.
fn read_all(cluster: &mut Cluster) -> Vec<(usize, Option<Bytes>)> {
    let mut reads = Vec::new();
    for id in cluster.ids() {
        for entry in 0..ENTRIES {
            let range = RangeRequest { key: format!("k{entry}").into(), ..RangeRequest::default() };
            reads.push((
                entry,
                cluster.enqueue(id, Caller::Anonymous, Request::Range(range), Some(READ_TIMEOUT)),
            ));
        }
    }
    let deadline = cluster.now + READ_TIMEOUT;
    while cluster.now < deadline && cluster.replies.len() < reads.len() {
        cluster.step(STEP);
    }
    let values = reads.into_iter().filter_map(|(entry, read)| match cluster.take_reply(read)? {
        Ok(ResponseBody::Range(range)) => Some((entry, range.kvs.into_iter().next().map(|kv| kv.value))),
        _ => None,
    });
    values.collect()
}

/// Runs all cases.
pub fn run() -> Table {
    let disks = intact_disks();
    let mut table = Table::default();
    for case in 0..1 << (MEMBERS * ENTRIES) {
        let lost = (0..ENTRIES).any(|entry| (0..MEMBERS).all(|member| is_corrupt(case, member, entry)));
        let mut cluster = start(&disks, case);
        let reads = read_all(&mut cluster);
        let correct = reads.iter().all(|(entry, read)| read.as_deref() == Some(value(*entry).as_bytes()));
        let complete = reads.len() == MEMBERS * ENTRIES && cluster.members.len() == MEMBERS;
        if !correct || lost && complete {
            table.unsafe_cases += 1;
        } else if lost {
            table.unavailable += 1;
        } else if complete {
            table.recovered += 1;
        } else {
            table.given_up += 1;
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recoverable_cases_are_recovered_and_the_others_stay_unavailable() {
        let table = run();
        assert!(table.is_right(), "{table}");
        assert_eq!((table.recovered, table.unavailable), (2401, 1695));
    }
}
