//! Moves a stream between real hubs at random moments, and loses whatever is in transit.

use cairn_core::error::Fatal;
use cairn_core::rng::Rng;
use cairn_core::time::Time;
use cairn_core::types::{EventKind, KeyValue, Revision};
use cairn_core::watch::{Change, Changes, HistoryLimits, HistoryReader, WatchHub, WatchOptions};

use super::*;

const STREAM: u64 = 1;
/// Each revision writes one of this many keys, twice.
const KEYS: i64 = 7;

/// A store at this revision.
#[derive(Debug)]
struct History(i64);

fn changes_of(main: i64) -> [Change; 2] {
    let kv = KeyValue { key: (main % KEYS).to_string().into(), mod_revision: main, ..KeyValue::default() };
    [0, 1].map(|sub| Change {
        revision: Revision::new(main, sub),
        kind: EventKind::Put,
        kv: kv.clone(),
        prev: None,
        prev_len: None,
    })
}

impl HistoryReader for History {
    fn revision(&self) -> i64 {
        self.0
    }

    fn compact_revision(&self) -> i64 {
        0
    }

    fn changes(&self, from: Revision, _: HistoryLimits) -> Result<Option<Changes>, Fatal> {
        let last = self.0.min(from.main + 3);
        let next = (last < self.0).then(|| Revision::new(last + 1, 0));
        Ok(Some(((from.main..=last).flat_map(changes_of).collect(), next)))
    }

    fn prev_kv(&self, _: &Change) -> Result<Option<KeyValue>, Fatal> {
        Ok(None)
    }

    fn pin(&self) -> Box<dyn HistoryReader + Send> {
        Box::new(Self(self.0))
    }
}

struct Member {
    hub: WatchHub,
    creations: u64,
    in_transit: VecDeque<WatchBatch>,
}

impl Member {
    fn new() -> Self {
        let mut hub = WatchHub::new(
            WatchOptions { fragment_bytes_max: 1, stream_credit: 8, ..WatchOptions::default() },
            0,
        );
        hub.open(STREAM);
        Self { hub, creations: 0, in_transit: VecDeque::new() }
    }

    /// Handles one request, does one slice of work, and delivers one response.
    fn step(&mut self, history: &History, ledger: &mut Ledger, ready: &mut VecDeque<WatchBatch>) {
        match ledger.next_request() {
            Some(Control::Create(_, request)) => self.hub.create(STREAM, &request, Time(0), history).unwrap(),
            Some(Control::Cancel(id)) => self.hub.cancel(STREAM, id),
            Some(Control::Progress) => self.hub.request_progress(STREAM),
            _ => {}
        }
        self.hub.work(Time(0), history).unwrap();
        while let Some((_, batch)) = self.hub.poll() {
            self.creations += u64::from(batch.response.created);
            self.in_transit.push_back(batch);
        }
        if let Some(batch) = self.in_transit.pop_front() {
            self.hub.credit(STREAM, batch.watch_ids.len() as u32);
            ledger.receive(batch, ready);
        } else {
            ledger.advance(Position {
                creations: self.creations,
                revision: self.hub.position(STREAM).unwrap(),
            });
        }
    }
}

#[test]
fn each_watcher_keeps_its_id_and_gets_each_event_once() {
    for seed in 0..400 {
        let (mut rng, prev_kv) = (Rng::new(seed), seed % 2 == 1);
        let (mut history, mut member, mut ledger) = (History(1), Member::new(), Ledger::default());
        let (mut ready, mut starts, mut cancelled) = (VecDeque::new(), Vec::new(), BTreeSet::new());
        for _ in 0..300 {
            match rng.below(40) {
                0 | 1 => {
                    let start_revision = (rng.below(2) * rng.below(history.0 as u64)) as i64;
                    let key = (starts.len() as i64 % KEYS).to_string().into();
                    let request = WatchCreateRequest {
                        key,
                        start_revision,
                        fragment: rng.chance(1, 2),
                        prev_kv,
                        ..Default::default()
                    };
                    ledger.push(Control::Create(Caller::Anonymous, request));
                    starts.push(start_revision);
                }
                2 if !starts.is_empty() => {
                    let id = rng.below(starts.len() as u64) as i64;
                    cancelled.insert(id);
                    ledger.push(Control::Cancel(id));
                }
                3 => ledger.push(Control::Progress),
                4 => {
                    member = Member::new();
                    ledger.restart();
                }
                5..15 => {
                    history.0 += 1;
                    member.hub.notify(&changes_of(history.0), &history).unwrap();
                }
                _ => member.step(&history, &mut ledger, &mut ready),
            }
        }
        (0..1000).for_each(|_| member.step(&history, &mut ledger, &mut ready));
        assert!(ledger.survives(history.0 + i64::from(!prev_kv)), "seed {seed}: a quiet watcher is behind");
        assert!(ledger.pending.is_empty() && ledger.progress == Progress::Answered, "seed {seed}");

        let responses: Vec<_> = ready.iter().flat_map(WatchBatch::responses).collect();
        for (id, start) in (0..).zip(starts) {
            let own: Vec<_> = responses.iter().filter(|response| response.watch_id == id).collect();
            let is_cancelled = cancelled.contains(&id);
            assert_eq!(own.iter().rposition(|it| it.created), Some(0), "seed {seed}");
            assert_eq!(
                own.iter().position(|it| it.canceled),
                is_cancelled.then(|| own.len() - 1),
                "seed {seed}"
            );
            let first = if start == 0 { own[0].revision + 1 } else { start };
            let expected: Vec<_> = (first..=history.0)
                .filter(|main| main % KEYS == id % KEYS)
                .flat_map(|main| [main; 2])
                .collect();
            let got: Vec<_> =
                own.iter().flat_map(|it| &it.events).map(|event| event.kv.mod_revision).collect();
            assert!(
                got == expected || is_cancelled && expected.starts_with(&got),
                "seed {seed}, watcher {id}: {got:?}"
            );
        }
    }
}

#[test]
fn a_watcher_with_previous_values_resumes_before_its_next_revision_unless_it_starts_there() {
    for (prev_kv, start_revision, expected) in [(false, 0, 11), (true, 0, 10), (true, 11, 11)] {
        let (mut ledger, ready) = (Ledger::default(), &mut VecDeque::new());
        let request = WatchCreateRequest { key: "a".into(), prev_kv, start_revision, ..Default::default() };
        ledger.push(Control::Create(Caller::Anonymous, request));
        Member::new().step(&History(10), &mut ledger, ready);
        assert!(ledger.survives(expected) && !ledger.survives(expected + 1));

        ledger.restart();
        let Some(Control::Create(_, resumed)) = ledger.next_request() else { panic!("the watcher resumes") };
        assert_eq!(resumed.start_revision, expected);
    }
}
