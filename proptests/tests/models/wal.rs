//! The write-ahead log against a log in memory, with power failures at any step, including during recovery.

use cairn_core::disk::{Disk, MemDisk};
use cairn_core::rng::Rng;
use cairn_core::testing::{Log, MemLog};
use cairn_core::types::{Index, MemberId};
use cairn_core::wal::{
    Append, EntryKind, HardState, LogEntry, LogStart, Metadata, TailReport, Wal, WalError, WalOptions,
};
use cairn_proptests::{Coverage, check, config, operations};
use proptest::prelude::*;
use proptest::sample::{self, select};

const METADATA: Metadata = Metadata { cluster_id: 0xc1, member_id: MemberId(0xa1) };

/// Where an append starts.
#[derive(Clone, Debug)]
enum Position {
    End,
    /// A new leader overwrites some of the uncommitted entries.
    Overwrite {
        from: sample::Index,
        vote: u64,
    },
    /// A snapshot replaces the log, this many entries after the commit index.
    Snapshot(u64),
}

/// Describes an append relative to the log's current state, so that it is valid in every state.
#[derive(Clone, Debug)]
struct AppendPlan {
    position: Position,
    /// The kind and the payload length of each entry.
    entries: Vec<(EntryKind, usize)>,
    /// How far the commit index advances, if it does.
    commit: Option<sample::Index>,
    /// Whether the hard state is written even if it is unchanged.
    rewrite_hard_state: bool,
}

impl AppendPlan {
    /// Returns the append. `seed` determines the payload bytes.
    fn resolve(&self, log: &MemLog, seed: u64) -> Append {
        let mut state = log.hard_state;
        let mut last = log.start.index + log.entries.len() as u64;
        let (mut first, mut log_start) = (last + 1, None);
        match self.position {
            Position::Snapshot(ahead) => {
                let index = state.commit + ahead;
                let term = log.entries.last().map_or(log.start.term, |entry| entry.term).max(state.term);
                log_start = Some(LogStart { index, term });
                state = HardState { term, vote: state.vote, commit: index };
                (first, last) = (index + 1, index);
            }
            Position::Overwrite { from, vote } if last > state.commit => {
                first = state.commit + 1 + from.index((last - state.commit) as usize) as u64;
                state = HardState { term: state.term.next(), vote: MemberId(vote), commit: state.commit };
            }
            Position::End | Position::Overwrite { .. } => {}
        }
        let mut rng = Rng::new(seed);
        let entry = |(index, (kind, length)): (u64, &(EntryKind, usize))| {
            let data = (0..*length).map(|_| rng.next_u64() as u8).collect();
            LogEntry { term: state.term, index: Index(index), kind: *kind, data }
        };
        let entries: Vec<LogEntry> = (first.0..).zip(&self.entries).map(entry).collect();
        let last = entries.last().map_or(last, |entry| entry.index);
        if let Some(commit) = self.commit {
            state.commit += commit.index((last - state.commit + 1) as usize) as u64;
        }
        let hard_state = (state != log.hard_state || self.rewrite_hard_state).then_some(state);
        Append { log_start, entries, hard_state, ..Append::default() }
    }
}

/// How the process ends after its disk has stopped working. The seeds select the unsynced writes that are lost.
#[derive(Clone, Debug)]
struct Crash {
    /// How many more writes and syncs succeed first.
    after_changes: u64,
    /// With `None` only the process dies, and the page cache survives.
    power_failure: Option<u64>,
    /// Further power failures during recovery: the number of changes before each, and its seed.
    during_recovery: Vec<(u64, u64)>,
}

#[derive(Clone, Debug)]
enum Op {
    Append(AppendPlan),
    Seal,
    PrepareNext,
    /// Lends the next segment's file, or fills and returns the file that is on loan.
    ToggleLoan,
    /// Releases the log up to a committed entry.
    Release(sample::Index),
    /// Schedules a crash, unless one is already scheduled.
    ScheduleCrash(Crash),
}

fn op() -> impl Strategy<Value = Op> {
    let position = prop_oneof![
        8 => Just(Position::End),
        3 => (any::<sample::Index>(), 0..4_u64).prop_map(|(from, vote)| Position::Overwrite { from, vote }),
        1 => (0..12_u64).prop_map(Position::Snapshot),
    ];
    let kind = prop_oneof![7 => Just(EntryKind::Normal), 1 => Just(EntryKind::ConfChange)];
    let length = prop_oneof![29 => 0..500_usize, 1 => Just(9000)];
    let entries = prop::collection::vec((kind, length), 0..5);
    let append = (position, entries, any::<Option<sample::Index>>(), prop::bool::weighted(0.25)).prop_map(
        |(position, entries, commit, rewrite_hard_state)| AppendPlan {
            position,
            entries,
            commit,
            rewrite_hard_state,
        },
    );
    let during_recovery = prop::collection::vec((0..4_u64, any::<u64>()), 0..2);
    let crash = (0..20_u64, prop::option::weighted(0.83, any::<u64>()), during_recovery).prop_map(
        |(after_changes, power_failure, during_recovery)| Crash {
            after_changes,
            power_failure,
            during_recovery,
        },
    );
    prop_oneof![
        18 => append.prop_map(Op::Append),
        2 => Just(Op::Seal),
        2 => Just(Op::PrepareNext),
        2 => Just(Op::ToggleLoan),
        2 => any::<sample::Index>().prop_map(Op::Release),
        1 => crash.prop_map(Op::ScheduleCrash),
    ]
}

fn crash(disk: &MemDisk, crash: &Crash, options: WalOptions) {
    match crash.power_failure {
        Some(seed) => disk.crash(&mut Rng::new(seed)),
        None => disk.stop_after(u64::MAX),
    }
    for (changes, seed) in &crash.during_recovery {
        disk.stop_after(*changes);
        if let Err(error) = Wal::open(disk.clone(), options) {
            assert!(matches!(error, WalError::Io { .. }), "{error}");
        }
        disk.crash(&mut Rng::new(*seed));
    }
}

#[test]
fn every_acknowledged_append_survives_crashes() {
    let coverage = Coverage::default();
    let segment_bytes = select(&[4096_u64, 8192, 16_384][..]);
    let cases = (operations(op(), 100..=300), segment_bytes, select(&[512_u64, 4096][..]));
    check(config(300), cases, |(ops, segment_bytes, block_bytes)| {
        let options = WalOptions { segment_bytes, block_bytes, fsync: true };
        let disk = MemDisk::new();
        let mut wal = Wal::create(disk.clone(), METADATA, &Append::default(), options).unwrap();
        let mut model = MemLog::default();
        let (mut scheduled, mut lent) = (None, None);
        for (step, op) in (0..).zip(ops) {
            let mut append = Append::default();
            let result = match op {
                Op::Append(plan) => {
                    append = plan.resolve(&model, step);
                    wal.append(&append).map(drop)
                }
                Op::Seal => wal.seal(),
                Op::PrepareNext => wal.prepare_next().map(drop),
                Op::ToggleLoan => match lent.take() {
                    None => wal.lend_spare().map(|spare| lent = spare),
                    Some(spare) => wal.return_spare(spare.fill()).map(drop),
                },
                Op::Release(index) => {
                    let index = index.index(model.hard_state.commit.0 as usize + 1) as u64;
                    model.release(Index(index)).unwrap();
                    wal.release(Index(index))
                }
                Op::ScheduleCrash(crash) => {
                    if scheduled.is_none() {
                        disk.stop_after(crash.after_changes);
                        scheduled = Some(crash);
                    }
                    Ok(())
                }
            };
            let Err(error) = result else {
                model.append(&append).unwrap();
                continue;
            };
            drop(wal);
            coverage.add("a lent file", usize::from(lent.take().is_some()));
            let spares = disk.list().unwrap().iter().filter(|name| name.ends_with(".spare")).count();
            coverage.add("a spare segment", spares);
            crash(&disk, &scheduled.take().unwrap_or_else(|| panic!("{error}")), options);
            let recovered;
            (wal, recovered) = Wal::open(disk.clone(), options).unwrap();
            coverage.add("a torn tail", usize::from(recovered.tail != TailReport::Clean));
            assert_eq!(recovered.metadata, METADATA);
            // The interrupted append may have become durable.
            let mut with_append = model.clone();
            with_append.append(&append).unwrap();
            if with_append.matches(&recovered) {
                model = with_append;
            }
            assert!(model.matches(&recovered), "{model:?}\n{recovered:?}");
        }
    });
    coverage.require(20, &["a torn tail", "a lent file"]);
    coverage.require(100, &["a spare segment"]);
}
