//! The watch hub against the nine guarantees of etcd's robustness tests: filter, ordered, unique, atomic,
//! bookmarkable, resumable, reliable, prevKV and isCreate.
//!
//! The operations interleave writes, compactions, snapshots, slow clients and the hub's background work, with limits
//! so small that watchers often fall behind. [`client`] checks the responses.

mod client;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::api::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchFilter, WatchResponse,
};
use cairn_core::backend::mem::MemBackend;
use cairn_core::backend::no_wait;
use cairn_core::error::Fatal;
use cairn_core::mvcc::{Change, Changes, HistoryLimits, Store, StoreView};
use cairn_core::scheduler::Lane;
use cairn_core::time::Time;
use cairn_core::types::{KeyRange, KeyValue, Revision};
use cairn_core::watch::{HistoryReader, LargeRevision, Positions, TaskResult, WatchHub, WatchOptions};
use cairn_proptests::{Coverage, check, config, operations};
use proptest::bool::weighted;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use self::client::{Client, History};

const KEYS: [&str; 6] = ["a", "ab", "b", "ba", "c", "d"];

/// A transaction: for each key, the length of its new value, or `None` to delete it.
type Writes = std::collections::BTreeMap<&'static str, Option<usize>>;

#[derive(Clone, Debug)]
enum Op {
    Write(Writes),
    /// A write that is applied on another thread.
    LargeWrite(Writes),
    Open,
    /// An operation on one of the open streams.
    Stream(Index, StreamOp),
    /// Runs one slice of the hub's work. With `finish_read`, a pending background read completes first.
    Work {
        finish_read: bool,
    },
    /// Delivers up to this many batches of responses.
    Deliver(usize),
    SleepMillis(u64),
    /// Compacts at a revision between the compact revision and the current one.
    Compact(Index),
    /// Installs a snapshot: the store changes without notifying the hub. It may also be compacted, this many revisions
    /// before the current one.
    Restore {
        writes: Vec<Writes>,
        compact_behind: Option<i64>,
    },
    /// Lets all clients read until the hub is idle, and checks that they have missed nothing.
    Settle,
}

#[derive(Clone, Debug)]
enum StreamOp {
    /// Creates a watcher. With `start_offset`, it starts that far from the current revision.
    Create {
        request: WatchCreateRequest,
        start_offset: Option<i64>,
    },
    /// Cancels the watcher with the lowest ID.
    Cancel,
    RequestProgress,
    /// Returns the credit for some of the unread responses.
    Read(Index),
    Close,
}

fn writes() -> impl Strategy<Value = Writes> {
    prop::collection::btree_map(select(&KEYS[..]), prop::option::weighted(0.67, 0..120_usize), 1..4)
}

fn create() -> impl Strategy<Value = StreamOp> {
    let range = (select(&KEYS[..]), select(&["", "", "\0", "c"][..]));
    let filter = prop::option::weighted(0.33, select(&[WatchFilter::NoPut, WatchFilter::NoDelete][..]));
    let watch_id = prop_oneof![3 => Just(0), 1 => 1..=5_i64];
    let request = (range, filter, watch_id, weighted(0.33), any::<bool>(), any::<bool>()).prop_map(
        |((key, range_end), filter, watch_id, progress_notify, prev_kv, fragment)| WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: 0,
            progress_notify,
            filters: filter.into_iter().collect(),
            prev_kv,
            watch_id,
            fragment,
        },
    );
    (request, prop::option::of(-12..4_i64))
        .prop_map(|(request, start_offset)| StreamOp::Create { request, start_offset })
}

fn op() -> impl Strategy<Value = Op> {
    let stream_op = prop_oneof![
        8 => create(),
        2 => Just(StreamOp::Cancel),
        4 => Just(StreamOp::RequestProgress),
        16 => any::<Index>().prop_map(StreamOp::Read),
        1 => Just(StreamOp::Close),
    ];
    let restore = (prop::collection::vec(writes(), 0..10), prop::option::weighted(0.25, 0..2_i64));
    prop_oneof![
        75 => writes().prop_map(Op::Write),
        15 => writes().prop_map(Op::LargeWrite),
        9 => Just(Op::Open),
        93 => (any::<Index>(), stream_op).prop_map(|(stream, op)| Op::Stream(stream, op)),
        48 => any::<bool>().prop_map(|finish_read| Op::Work { finish_read }),
        36 => (0..6_usize).prop_map(Op::Deliver),
        15 => (0..60_u64).prop_map(Op::SleepMillis),
        1 => any::<Index>().prop_map(Op::Compact),
        3 => restore.prop_map(|(writes, compact_behind)| Op::Restore { writes, compact_behind }),
        1 => Just(Op::Settle),
    ]
}

/// Generates the operations, the hub's limits and the hub's seed.
fn cases() -> impl Strategy<Value = (Vec<Op>, WatchOptions, u64)> {
    let total_bytes = prop_oneof![2 => Just(usize::MAX), 1 => 1..=3000_usize];
    let options =
        (60..360_usize, 1..=8_u32, 200..5200_usize, total_bytes, 1..=12_usize, 1..=9_usize, 1..=6_usize)
            .prop_map(|(fragment, credit, stream, total, rows, revision_rows, watchers)| WatchOptions {
                progress_interval: Duration::from_millis(50),
                fragment_bytes_max: fragment,
                stream_credit: credit,
                stream_bytes_max: stream,
                total_bytes_max: total,
                catch_up_rows_max: rows,
                revision_rows_max: revision_rows,
                catch_up_watchers_max: watchers,
                tasks_max: 2,
                control_max: 10_000,
            });
    (operations(op(), 600..=1200), options, any::<u64>())
}

struct Run<'a> {
    hub: WatchHub,
    store: Store,
    history: History,
    now: Time,
    /// The open streams, with their IDs.
    clients: Vec<(u64, Client)>,
    last_stream: u64,
    /// The results that the hub has not received yet. The newest arrives first.
    pending_reads: Vec<TaskResult>,
    /// Every response, with its stream.
    trace: Vec<(u64, WatchResponse)>,
    coverage: &'a Coverage,
}

/// A store in which the previous values of every third revision are not in memory.
#[derive(Debug)]
struct PartlyCold(StoreView);

impl HistoryReader for PartlyCold {
    fn revision(&self) -> i64 {
        self.0.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.0.compact_revision()
    }

    fn changes(&self, from: Revision, limits: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        self.0.changes(from, limits)
    }

    fn range_changes(
        &self,
        range: &KeyRange,
        from: i64,
        rows_max: usize,
    ) -> Result<Option<Vec<Change>>, Fatal> {
        // The windows of this model are so small that the index would serve no watcher with several changes.
        self.0.range_changes(range, from, 8 * rows_max)
    }

    fn prev_kv(&self, change: &Change) -> Result<Option<KeyValue>, Fatal> {
        if change.revision.main % 3 == 0 {
            no_wait::permit_wait().map_err(|error| Fatal::io("cold value", &error))?;
        }
        self.0.prev_kv(change)
    }

    fn pin(&self) -> Box<dyn HistoryReader + Send> {
        Box::new(Self(self.0.clone()))
    }
}

impl<'a> Run<'a> {
    /// Applies the operations and returns all responses.
    fn play(
        (ops, options, seed): (Vec<Op>, WatchOptions, u64),
        coverage: &'a Coverage,
    ) -> Vec<(u64, WatchResponse)> {
        let mut run = Self {
            hub: WatchHub::new(options, seed),
            store: Store::open(Arc::new(MemBackend::new())).unwrap(),
            history: History::default(),
            now: Time(0),
            clients: Vec::new(),
            last_stream: 0,
            pending_reads: Vec::new(),
            trace: Vec::new(),
            coverage,
        };
        for op in ops {
            run.apply(op);
            run.hub.invariants();
            if let Some(Positions { current, behind }) = run.hub.positions() {
                for (stream, _) in &run.clients {
                    assert_eq!(
                        behind.get(stream).copied().unwrap_or(Some(current)),
                        run.hub.position(*stream)
                    );
                }
            }
            coverage.add("slow watcher", run.hub.stats().slow_watchers);
        }
        run.settle();
        run.trace
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Write(writes) => {
                let changes = self.write(writes);
                self.hub.notify(&changes, &PartlyCold(self.store.view())).unwrap();
            }
            Op::LargeWrite(writes) => {
                let (changes, view) = (self.write(writes), PartlyCold(self.store.view()));
                let Some(mut large) = LargeRevision::new(changes, &view) else { return };
                if self.hub.plan_large(&mut large) {
                    large.build(&view).unwrap();
                    self.coverage.add("large revision", 1);
                }
                self.hub.notify_large(large, &view).unwrap();
            }
            Op::Open => {
                self.last_stream += 1;
                self.hub.open(self.last_stream);
                self.clients.push((self.last_stream, Client::default()));
            }
            Op::Stream(..) if self.clients.is_empty() => {}
            Op::Stream(which, op) => self.apply_to_stream(which.index(self.clients.len()), op),
            Op::Work { finish_read } => drop(self.work(finish_read)),
            Op::Deliver(batches) => self.deliver(batches),
            Op::SleepMillis(millis) => self.now = self.now + Duration::from_millis(millis),
            Op::Compact(position) => {
                let revisions = self.store.revision() - self.history.compact_revision + 1;
                self.compact(self.history.compact_revision + position.index(revisions as usize) as i64);
            }
            Op::Restore { writes, compact_behind } => {
                writes.into_iter().for_each(|writes| drop(self.write(writes)));
                if let Some(behind) = compact_behind {
                    self.compact(self.store.revision() - behind);
                }
                self.hub.handle_restore(&self.store.view());
                self.coverage.add("restore", 1);
            }
            Op::Settle => self.settle(),
        }
    }

    fn apply_to_stream(&mut self, position: usize, op: StreamOp) {
        let (stream, client) = &mut self.clients[position];
        let stream = *stream;
        match op {
            StreamOp::Create { mut request, start_offset } => {
                request.start_revision = start_offset.map_or(0, |offset| self.store.revision() + offset);
                self.hub.create(stream, &request, self.now, &self.store.view()).unwrap();
                client.creating.push_back(request);
            }
            StreamOp::Cancel => {
                if let Some(&id) = client.watchers.keys().next() {
                    client.canceled.insert(id);
                    self.hub.cancel(stream, id);
                }
            }
            StreamOp::RequestProgress => self.hub.request_progress(stream),
            StreamOp::Read(count) => {
                let count = count.index(client.unread as usize + 1) as u32;
                client.unread -= count;
                self.hub.credit(stream, count);
            }
            StreamOp::Close => {
                self.hub.close(stream);
                self.clients.remove(position);
            }
        }
    }

    fn write(&mut self, writes: Writes) -> Vec<Change> {
        let op = |(key, length): (&'static str, Option<usize>)| match length {
            Some(length) => RequestOp::Put(PutRequest {
                key: key.into(),
                value: "v".repeat(length).into(),
                ..Default::default()
            }),
            None => RequestOp::DeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() }),
        };
        let txn = TxnRequest { success: writes.into_iter().map(op).collect(), ..TxnRequest::default() };
        let changes = self.store.txn(&txn, &|_| true).unwrap().changes;
        self.history.changes.extend_from_slice(&changes);
        changes
    }

    fn compact(&mut self, revision: i64) {
        if revision > self.history.compact_revision {
            self.store.compact(revision).unwrap().unwrap();
            self.history.compact_revision = revision;
        }
    }

    /// Runs one slice, and returns whether the hub has more work.
    fn work(&mut self, finish_read: bool) -> bool {
        if let Some(result) = self.pending_reads.pop_if(|_| finish_read) {
            self.hub.handle_result(result);
            self.coverage.add("background read", 1);
        }
        let more = self.hub.work(self.now, &PartlyCold(self.store.view())).unwrap();
        self.hub.take_retired();
        while let Some(task) = self.hub.take_task() {
            self.coverage.add("cold previous value", usize::from(task.lane() == Lane::Small));
            self.pending_reads.push(task.run(&PartlyCold(self.store.view())).unwrap());
        }
        more || !self.pending_reads.is_empty()
    }

    fn deliver(&mut self, batches: usize) {
        for (stream, batch) in std::iter::from_fn(|| self.hub.poll()).take(batches) {
            let (_, client) =
                self.clients.iter_mut().find(|(id, _)| *id == stream).expect("the stream is open");
            for response in batch.responses() {
                self.trace.push((stream, response.clone()));
                client.receive(response, &self.history, self.coverage);
            }
        }
    }

    fn settle(&mut self) {
        loop {
            let more = self.work(true);
            self.deliver(usize::MAX);
            let mut read = 0;
            for (stream, client) in &mut self.clients {
                read += client.unread;
                self.hub.credit(*stream, std::mem::take(&mut client.unread));
            }
            self.hub.invariants();
            if !more && read == 0 {
                break;
            }
        }
        let mut watchers = 0;
        for (_, client) in &self.clients {
            assert!(client.creating.is_empty() && client.partial.is_none());
            for watcher in client.watchers.values() {
                watchers += 1;
                let missing = watcher.missing(&self.history, self.store.revision());
                assert!(missing.is_empty(), "{watcher:?} never received {missing:?}");
            }
        }
        assert_eq!((self.hub.stats().watchers, self.hub.stats().slow_watchers), (watchers, 0));
    }
}

#[test]
fn the_nine_guarantees_hold_under_random_schedules() {
    let coverage = Coverage::default();
    check(config(200), cases(), |case| drop(Run::play(case, &coverage)));
    coverage.require(30_000, &["event"]);
    coverage.require(6_000, &["previous value"]);
    coverage.require(150, &["fragment", "slow watcher", "restore", "background read", "cold previous value"]);
    coverage.require(150, &["canceled by the client", "canceled by a compaction"]);
    coverage.require(150, &["requested progress", "periodic progress", "large revision"]);
}

#[test]
fn the_same_calls_produce_the_same_responses() {
    let coverage = Coverage::default();
    check(config(20), cases(), |case| {
        assert_eq!(Run::play(case.clone(), &coverage), Run::play(case, &coverage))
    });
}
