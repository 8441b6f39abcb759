//! The compact format beside the earlier one. Clients must not be able to tell them apart.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::api::*;
use crate::backend::tree::{TreeBackend, TreeOptions};
use crate::backend::{Backend as _, Table};
use crate::caller::Caller;
use crate::command::{Command, CommandId, Op};
use crate::disk::{Disk as _, MemDisk};
use crate::feature::Feature;
use crate::rng::Rng;
use crate::types::Revision;
use crate::work;

struct Member {
    backend: Arc<TreeBackend>,
    store: Store,
}

impl Member {
    fn new() -> Self {
        let backend = Arc::new(TreeBackend::in_memory(TreeOptions::default()).unwrap());
        Self { store: Store::open(backend.clone()).unwrap(), backend }
    }

    fn compressing() -> Self {
        let mut member = Self::new();
        member.enable();
        member
    }

    fn enable(&mut self) {
        self.store.set(Table::Features, Feature::Compression.name().into(), Some(Bytes::new()));
        self.store.begin_compact_format();
    }

    /// Applies a transaction as it comes from the log of a cluster that compresses.
    fn apply(&mut self, compare: Vec<Compare>, success: Vec<RequestOp>) -> Outcome {
        let op = Op::Txn(TxnRequest { compare, success, failure: Vec::new() });
        let command = Command { id: CommandId::ETCD, caller: Caller::Internal, op };
        let logged =
            command.clone().encode_compressed().map_or(command, |data| Command::decode(&data).unwrap());
        self.store.txn(logged.op.txn().unwrap(), &|_| true).unwrap()
    }

    fn put(&mut self, key: String, value: Bytes) {
        let put = PutRequest { key: key.into(), value, ..PutRequest::default() };
        self.apply(Vec::new(), vec![RequestOp::Put(put)]).result.unwrap();
    }

    fn flush(&mut self) {
        if let Some(flush) = self.store.take_flush() {
            self.backend.commit(&flush.into_batch()).unwrap();
            self.store.finish_flush().unwrap();
        }
    }

    fn compact(&mut self, revision: i64) {
        self.store.compact(revision).unwrap().unwrap();
        self.flush();
        self.store.compaction_due().unwrap().run(&*self.backend, 50).unwrap();
        self.store.finish_compaction(revision).unwrap();
    }

    fn defragment(&mut self) {
        self.flush();
        let file = MemDisk::new().create("copy").unwrap();
        self.backend.replace(defragment(&self.backend, file, TreeOptions::default()).unwrap());
        self.store = Store::open(self.backend.clone()).unwrap();
    }
}

fn all(revision: i64) -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..RangeRequest::default() }
}

fn any_op(rng: &mut Rng, keys: std::ops::Range<u64>) -> (Bytes, Bytes, RequestOp) {
    let key = Bytes::from(format!("a/long/prefix/{}", keys.start + rng.below(keys.end - keys.start)));
    let len = [0, 20, 200, 5000][rng.below(4) as usize];
    let symbols = [1, 1, 2, 256][rng.below(4) as usize];
    let value = Bytes::from_iter((0..len).map(|_| rng.below(symbols) as u8));
    let put = PutRequest {
        key: key.clone(),
        prev_kv: true,
        lease: rng.below(12) as i64 / 11,
        ..Default::default()
    };
    let op = match rng.below(12) {
        0 => RequestOp::DeleteRange(DeleteRangeRequest {
            key: key.clone(),
            prev_kv: true,
            ..Default::default()
        }),
        1 => RequestOp::Put(PutRequest { ignore_value: true, ..put }),
        _ => RequestOp::Put(PutRequest { value: value.clone(), ..put }),
    };
    (key, value, op)
}

#[test]
fn every_read_gives_the_same_result_in_both_formats() {
    for seed in 0..6 {
        let mut rng = Rng::new(seed);
        let mut members = [Member::new(), Member::new(), Member::compressing()];
        for step in 0..600 {
            let ((key, value, first), (.., second)) = (any_op(&mut rng, 0..8), any_op(&mut rng, 8..40));
            let (target, result) = (CompareTarget::Value(value), CompareResult::Greater);
            let compare = rng.chance(1, 5).then(|| Compare { key, range_end: Bytes::new(), target, result });
            let outcomes = members.each_mut().map(|member| {
                member.apply(Vec::from_iter(compare.clone()), vec![first.clone(), second.clone()])
            });
            assert!(outcomes.iter().all(|outcome| *outcome == outcomes[0]), "seed {seed}, step {step}");
            match step {
                100 => members[1].enable(),
                200 | 400 => members.iter_mut().for_each(|it| it.compact(it.store.revision() - 90)),
                250 if seed % 2 == 0 => members[1].defragment(),
                _ if step % 70 == 0 => members.iter_mut().for_each(Member::flush),
                _ => {}
            }
        }
        let views = members.each_ref().map(|member| member.store.view());
        let (first, limits) =
            (views[0].compact_revision(), HistoryLimits { rows: 999, bytes: 1 << 30, revision_rows: 9 });
        for view in &views[1..] {
            for revision in (first..=view.revision()).step_by(3) {
                let by_value = RangeRequest { sort_target: SortTarget::Value, limit: 9, ..all(revision) };
                for range in [all(revision), by_value] {
                    assert_eq!(view.range(&range, None).unwrap(), views[0].range(&range, None).unwrap());
                }
            }
            let from = Revision::new(first, 0);
            assert_eq!(view.changes(from, limits).unwrap(), views[0].changes(from, limits).unwrap());
            assert_eq!(view.history(), views[0].history());
            assert_eq!(view.hash_kv(0).unwrap(), views[0].hash_kv(0).unwrap());
            assert_eq!(view.hash().unwrap(), views[2].hash().unwrap());
            assert_eq!(Readable::new(view).scan(&mut |_, _, _| Ok(())).unwrap(), []);
        }
    }
}

#[test]
fn the_saved_bytes_follow_flushes_compactions_and_defragmentations() {
    let mut member = Member::new();
    let write = |member: &mut Member| {
        (0..100).for_each(|key| member.put(key.to_string(), vec![b'v'; 8000].into()));
        member.flush();
        member.backend.size()
    };
    let plain = write(&mut member);
    member.enable();
    assert_eq!((plain.saved, write(&mut member).saved), (0, 700_000));
    member.defragment();
    let size = member.backend.size();
    assert!(size.saved == 1_400_000 && size.in_use < plain.in_use / 3, "{size:?}");
    member.put("last".into(), Bytes::new());
    member.compact(member.store.revision());
    assert_eq!(member.backend.size().saved, 700_000);
    member.backend.invariants();
}

#[test]
fn long_keys_with_a_common_prefix_are_stored_little_more_than_once() {
    let mut member = Member::compressing();
    for number in 0..5000 {
        member.put(format!("{:0>300}", number * 7919 % 5000), "v".into());
        if number % 500 == 0 {
            member.flush();
        }
    }
    member.flush();
    assert!(member.backend.size().in_use < 5000 * 390, "{:?}", member.backend.size());
}

#[test]
fn a_list_at_a_recent_revision_reads_only_its_own_values() {
    let costs = [0, 5].map(|later_versions| {
        let mut member = Member::compressing();
        for _ in 0..=later_versions {
            (0..500).for_each(|key| member.put(key.to_string(), "value".into()));
        }
        let before = work::done();
        member.store.view().range(&all(501), None).unwrap().unwrap();
        work::done() - before
    });
    assert_eq!(costs[0], costs[1]);
}
