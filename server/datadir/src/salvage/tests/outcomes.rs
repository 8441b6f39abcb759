//! Compares salvages with the original runs of seeded workloads.

use std::collections::BTreeSet;

use cairn_core::api::{AlarmAction, AlarmKind};
use cairn_core::types::{KeyValue, LeaseId};

use super::*;

/// The number of runs, unless `CAIRN_SALVAGE_SEEDS` has another.
const SEEDS: u64 = 150;
const KEYS: u64 = 24;
const STORED_ENTRIES: u64 = 50;
const LOGGED_ENTRIES: u64 = 40;
/// The start of each value, which only the leaves of the history contain.
const MARK: &str = "<value>";

/// The value and the lease of each key.
type State = BTreeMap<Bytes, (Bytes, LeaseId)>;

/// The requests that the clients make.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mix {
    /// Updates of what a client has just read, races between such updates, and writes under a lock.
    Careful,
    /// Also any other request that compares no value.
    WithoutValues,
    All,
}

/// A member with a flushed database, and the entries that it has logged since.
struct Original {
    offline: OfflineState,
    rng: Rng,
    database: Vec<u8>,
    log: Log,
    flushed: Index,
    /// The last entry, apart from revocations, that has changed each key.
    written: BTreeMap<Bytes, Index>,
    /// The keys that each entry has changed.
    changed: BTreeMap<Index, Vec<Bytes>>,
}

fn seeds() -> u64 {
    std::env::var("CAIRN_SALVAGE_SEEDS").map_or(SEEDS, |count| count.parse().unwrap())
}

fn equal(key: &Bytes, target: CompareTarget) -> Compare {
    Compare { result: CompareResult::Equal, target, key: key.clone(), range_end: Bytes::new() }
}

fn guarded(compare: Compare, op: RequestOp) -> TxnRequest {
    TxnRequest { compare: vec![compare], success: vec![op], failure: Vec::new() }
}

fn state_of(view: &StoreView) -> State {
    keys_of(view).into_iter().map(|kv| (kv.key, (kv.value, kv.lease))).collect()
}

impl Original {
    fn new(seed: u64, mix: Mix) -> Self {
        let backend = Arc::new(TreeBackend::in_memory(backend_file::options(false)).unwrap());
        let start = LogStart { index: Index(9), term: Term(2) };
        backend.commit(&cairn_core::node::cluster_batch(&Cluster::default(), start)).unwrap();
        let log = Log { last: start.index, ..Log::default() };
        let mut original = Self {
            offline: OfflineState::open(log.ids, backend).unwrap(),
            rng: Rng::new(seed),
            database: Vec::new(),
            log,
            flushed: start.index,
            written: BTreeMap::new(),
            changed: BTreeMap::new(),
        };
        original.run(STORED_ENTRIES, mix);
        original.flush();
        original
    }

    /// Stores the state in a new database, and releases the log.
    fn flush(&mut self) {
        let disk = MemDisk::new();
        let backend = TreeBackend::open(disk.create("db").unwrap(), backend_file::options(false)).unwrap();
        self.flushed = self.log.last;
        flush(&backend, &self.offline.pin(), self.flushed.0);
        backend.seal().unwrap();
        self.database = disk.bytes("db").unwrap();
        self.log.entries.clear();
        self.log.start = Some(LogStart { index: self.flushed, term: Term(2) });
    }

    fn view(&self) -> StoreView {
        self.offline.state().store().view()
    }

    fn apply(&mut self, op: Op) -> Index {
        self.log.last += 1;
        let index = self.log.last;
        let is_revocation = matches!(op, Op::LeaseRevoke { .. });
        let command = Command { id: CommandId::default(), caller: Caller::Internal, op };
        let entry = LogEntry { term: Term(2), index, data: command.encode().into(), ..LogEntry::default() };
        let applied = self.offline.apply(entry.position(), command).unwrap();
        let keys = Vec::from_iter(applied.changes.into_iter().map(|change| change.kv.key));
        self.written.extend(keys.iter().filter(|_| !is_revocation).map(|key| (key.clone(), index)));
        self.changed.insert(index, keys);
        self.log.entries.push(entry);
        index
    }

    fn run(&mut self, steps: u64, mix: Mix) {
        for _ in 0..steps {
            if mix == Mix::Careful || self.rng.chance(1, 3) {
                self.careful_step();
            } else {
                let op = self.any_op(mix);
                self.apply(op);
            }
        }
    }

    fn key(&mut self) -> Bytes {
        format!("k{:02}", self.rng.below(KEYS)).into()
    }

    fn current(&self, key: &Bytes) -> KeyValue {
        let request = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let RangeOutcome::Done(mut found) = self.view().range(&request, None).unwrap().unwrap() else {
            panic!()
        };
        found.kvs.pop().unwrap_or_default()
    }

    fn put(&mut self, key: &Bytes) -> PutRequest {
        let value = format!("{MARK}{:0width$}", self.log.last.0, width = 300 + self.rng.below(2) as usize);
        PutRequest { key: key.clone(), value: value.into(), ..PutRequest::default() }
    }

    fn careful_step(&mut self) {
        let key = self.key();
        let current = self.current(&key);
        let lock = Bytes::from("lock");
        let held = self.current(&lock);
        let compare = match self.rng.below(8) {
            0 => {
                self.apply(Op::Put(super::put("lock", "held".into())));
                return;
            }
            1 => equal(&lock, CompareTarget::Create(held.create_revision)),
            2 => equal(&lock, CompareTarget::Mod(held.mod_revision)),
            3 => equal(&key, CompareTarget::Version(current.version)),
            _ => equal(&key, CompareTarget::Mod(current.mod_revision)),
        };
        // The second client of a race has read the same state as the first.
        for _ in 0..1 + u64::from(self.rng.chance(1, 4)) {
            let write = RequestOp::Put(self.put(&key));
            self.apply(Op::Txn(guarded(compare.clone(), write)));
        }
    }

    fn any_op(&mut self, mix: Mix) -> Op {
        let id = 1 + self.rng.below(3) as i64;
        let key = self.key();
        match self.rng.below(20) {
            0 | 1 => Op::LeaseGrant { id, ttl: 60 },
            2 => Op::LeaseRevoke { id },
            3 => Op::Compact { revision: self.past_revision() },
            4..=10 => match self.write(&key) {
                RequestOp::Put(put) => Op::Put(put),
                RequestOp::DeleteRange(delete) => Op::DeleteRange(delete),
                _ => unreachable!(),
            },
            _ => Op::Txn(self.txn(&key, mix)),
        }
    }

    fn past_revision(&mut self) -> i64 {
        (self.view().revision() + 1 - self.rng.below(6) as i64).max(1)
    }

    fn write(&mut self, key: &Bytes) -> RequestOp {
        let delete = |range_end| DeleteRangeRequest { key: key.clone(), range_end, prev_kv: false };
        let put = self.put(key);
        match self.rng.below(16) {
            0 | 1 => RequestOp::DeleteRange(delete(Bytes::new())),
            2 => RequestOp::DeleteRange(delete(Bytes::from(vec![key[0], key[1], key[2] + 3]))),
            3 => RequestOp::Put(PutRequest { value: Bytes::new(), ignore_value: true, ..put }),
            4 => RequestOp::Put(PutRequest { ignore_lease: true, ..put }),
            5..=8 => RequestOp::Put(PutRequest { lease: 1 + self.rng.below(3) as i64, ..put }),
            _ => RequestOp::Put(put),
        }
    }

    fn txn(&mut self, key: &Bytes, mix: Mix) -> TxnRequest {
        let compare = Vec::from_iter((0..self.rng.below(3)).map(|_| self.compare(mix)));
        let mut branch = || match self.rng.below(8) {
            0 | 1 => Vec::new(),
            2 => vec![RequestOp::Txn(self.txn(key, mix))],
            3 => {
                let read = RangeRequest {
                    key: key.clone(),
                    revision: self.past_revision(),
                    ..RangeRequest::default()
                };
                vec![RequestOp::Range(read), self.write(key)]
            }
            _ => vec![self.write(key)],
        };
        TxnRequest { compare, success: branch(), failure: branch() }
    }

    fn compare(&mut self, mix: Mix) -> Compare {
        let key = self.key();
        let current = self.current(&key);
        let error = [0, 0, 0, 0, -1, 1][self.rng.below(6) as usize];
        let target = match self.rng.below(if mix == Mix::All { 6 } else { 4 }) {
            0 => CompareTarget::Mod(current.mod_revision + error),
            1 => CompareTarget::Create(current.create_revision + error),
            2 => CompareTarget::Version(current.version + error),
            3 => CompareTarget::Lease(current.lease + error),
            _ if error == 0 => CompareTarget::Value(current.value),
            _ => CompareTarget::Value(self.put(&key).value),
        };
        let results = [CompareResult::NotEqual, CompareResult::Less, CompareResult::Greater];
        let result = results.get(self.rng.below(8) as usize).copied().unwrap_or(CompareResult::Equal);
        let range_end = if self.rng.chance(1, 6) { self.key() } else { Bytes::new() };
        Compare { result, target, key, range_end }
    }

    /// Zeroes one of the database's blocks that contain `text`.
    fn lose_block(&mut self, text: &str) {
        let has_text = |block: &&mut [u8]| block.windows(text.len()).any(|part| part == text.as_bytes());
        let mut blocks = Vec::from_iter(self.database.chunks_mut(BLOCK).filter(has_text));
        if !blocks.is_empty() {
            let chosen = self.rng.below(blocks.len() as u64) as usize;
            blocks[chosen].fill(0);
        }
    }

    /// Salvages without the entries `lost`. Returns the keys that differ from the original, with the salvaged state and the
    /// findings.
    fn salvage(&self, lost: &BTreeSet<Index>) -> (BTreeSet<Bytes>, State, String) {
        let mut log = self.log.clone();
        log.entries.retain(|entry| !lost.contains(&entry.index));
        let remains = Remains::open(Damaged { bytes: self.database.clone(), unreadable: 0..0 });
        let mut salvage = Salvage { remains, log, findings: Vec::new() };
        let found = state_of(&salvage.run(&|| Ok(MemDisk::new().create("scratch").unwrap()), true).unwrap());
        let expected = state_of(&self.view());
        let wrong = expected.keys().chain(found.keys()).filter(|key| expected.get(*key) != found.get(*key));
        (wrong.cloned().collect(), found, salvage.findings.join("\n"))
    }
}

fn is_named(key: &Bytes, findings: &str) -> bool {
    findings.contains(&format!("key \"{}\"", key.escape_ascii()))
}

fn is_in_named_range(key: &Bytes, findings: &str) -> bool {
    findings.lines().filter(|line| line.ends_with("may be missing")).any(|line| {
        let parts = Vec::from_iter(line.split('"').map(str::as_bytes));
        parts[1] <= &key[..] && parts.get(3).is_none_or(|to| &key[..] < *to)
    })
}

#[test]
fn every_wrong_key_is_named() {
    let mut named = 0;
    for seed in 0..seeds() {
        let mut original = Original::new(seed, Mix::All);
        original.run(LOGGED_ENTRIES, Mix::All);
        // The texts select a leaf of the history, any leaf with keys, and the block with the position.
        for (text, one_in) in [(MARK, 2), ("k1", 3), ("k0", 3), ("voters", 8)] {
            if original.rng.chance(1, one_in) {
                original.lose_block(text);
            }
        }
        let mut lost = BTreeSet::new();
        for _ in 0..original.rng.below(3) {
            let first = original.flushed + 1 + original.rng.below(LOGGED_ENTRIES);
            lost.extend(first.through((first + original.rng.below(3)).min(original.log.last)));
        }
        let (wrong, found, findings) = original.salvage(&lost);
        for key in &wrong {
            // The name of a key that only a lost entry has written is lost too.
            let last_write = original.written.get(key).copied().unwrap_or_default();
            let is_nameless = lost.range(last_write..).any(|index| original.changed[index].contains(key));
            let is_covered = !found.contains_key(key) && is_in_named_range(key, &findings);
            assert!(
                is_named(key, &findings) || is_covered || is_nameless,
                "seed {seed}: {key:?}:\n{findings}"
            );
            named += usize::from(is_named(key, &findings));
        }
    }
    assert!(named > 100, "the damage is too harmless: {named}");
}

#[test]
fn a_lost_value_changes_no_outcome_of_a_transaction() {
    let mut lost = 0;
    for seed in 0..seeds() / 3 {
        let mut original = Original::new(seed, Mix::WithoutValues);
        let stored = state_of(&original.view());
        original.run(LOGGED_ENTRIES, Mix::WithoutValues);
        original.lose_block(MARK);
        let (wrong, _, findings) = original.salvage(&BTreeSet::new());
        for (key, (value, _)) in state_of(&original.view()) {
            let is_stored = stored.get(&key).is_some_and(|(stored, _)| *stored == value);
            assert!(is_stored || !is_named(&key, &findings), "seed {seed}: {key:?} is intact:\n{findings}");
        }
        assert!(wrong.iter().all(|key| is_named(key, &findings)), "seed {seed}: {wrong:?}:\n{findings}");
        assert!(!findings.contains("log entr"), "seed {seed}:\n{findings}");
        lost += wrong.len();
    }
    assert!(lost > 10, "the damage is too harmless: {lost}");
}

#[test]
fn careful_clients_lose_nothing_to_the_lost_entries_of_others() {
    for seed in 0..seeds() / 3 {
        let mut original = Original::new(seed, Mix::Careful);
        let mut lost = BTreeSet::new();
        for _ in 0..2 {
            for _ in 0..1 + original.rng.below(4) {
                // Only the put takes a revision.
                let ops = [Op::Put(put("other", String::new())), Op::LeaseGrant { id: 9, ttl: 60 }];
                let op = ops[original.rng.below(2) as usize].clone();
                lost.insert(original.apply(op));
            }
            original.run(LOGGED_ENTRIES / 2, Mix::Careful);
        }
        let (wrong, _, findings) = original.salvage(&lost);
        assert!(wrong.iter().all(|key| key == "other"), "seed {seed}: {wrong:?}:\n{findings}");
    }
}

#[test]
fn a_lost_update_costs_no_later_update_of_its_key() {
    let mut original = Original::new(0, Mix::Careful);
    let key = original.key();
    let mut update = || {
        let compare = equal(&key, CompareTarget::Mod(original.current(&key).mod_revision));
        let write = RequestOp::Put(original.put(&key));
        original.apply(Op::Txn(guarded(compare, write)))
    };
    let entries = [(); 4].map(|()| update());
    assert_eq!(original.salvage(&BTreeSet::from([entries[1]])).0, BTreeSet::new());
}

#[test]
fn a_write_that_is_refused_after_the_lost_end_of_an_alarm_is_named() {
    let alarm = |action| Op::Alarm { action, member_id: Default::default(), alarm: AlarmKind::NoSpace };
    let mut original = Original::new(0, Mix::Careful);
    original.apply(alarm(AlarmAction::Activate));
    let lost = original.apply(alarm(AlarmAction::Deactivate));
    original.apply(Op::Put(put("after", String::new())));
    let (_, _, findings) = original.salvage(&BTreeSet::from([lost]));
    assert!(findings.contains(r#"key "after" lacks the write"#), "{findings}");
}

#[test]
fn a_read_of_a_lost_revision_does_not_stop_the_replay() {
    let mut original = Original::new(0, Mix::Careful);
    let key = Bytes::from("gone");
    original.apply(Op::Put(put("gone", format!("{MARK}gone").repeat(7_000))));
    let revision = original.view().revision();
    original.apply(Op::DeleteRange(DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() }));
    original.flush();
    let read = RequestOp::Range(RangeRequest { key, revision, ..RangeRequest::default() });
    let success = vec![read, RequestOp::Put(put("after", String::new()))];
    original.apply(Op::Txn(TxnRequest { success, ..TxnRequest::default() }));
    original.lose_block(&format!("{MARK}gone"));
    assert_eq!(original.salvage(&BTreeSet::new()).0, BTreeSet::new());
}
