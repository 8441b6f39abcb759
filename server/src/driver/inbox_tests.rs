//! Tests of the inbox on real threads.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use cairn_net::fair::thresholds::BATCH_MAX;

use super::inbox::*;

/// Checks that each source's numbers arrive in order, and forwards them.
struct Counting {
    last: BTreeMap<u64, u64>,
    batch: Vec<(u64, u64)>,
    done: mpsc::Sender<(u64, u64)>,
    wakeup: Option<Instant>,
    delayed: usize,
    is_eager: bool,
    stopped: bool,
}

enum Event {
    Wakeup,
    Number(u64, u64),
    WakeAt(Instant),
    /// Ends deferring, just after a number was sent lazily through this inbox.
    BecomeEager(Inbox<Counting>, u64),
    /// Reports the name of its thread.
    ReadDisk(mpsc::Sender<Option<String>>),
    Stop,
}

impl Machine for Counting {
    type Event = Event;
    type Client = u64;
    fn wakeup() -> Event {
        Event::Wakeup
    }
    fn queue_key(&self, event: &Event) -> Option<QueueKey<u64>> {
        let Event::Number(source, _) = event else { return None };
        Some(QueueKey { client: source % 2, connection: *source, urgent: *source == 3 })
    }
    fn note_delayed(&mut self, count: usize) {
        self.delayed += count;
    }
    fn may_block_thread() -> bool {
        false
    }
    fn needs_own_thread(&self, events: &[Event]) -> bool {
        events.iter().any(|event| matches!(event, Event::ReadDisk(_)))
    }
    fn may_defer(&self) -> bool {
        !self.is_eager
    }
    fn accept(&mut self, event: Event) {
        match event {
            Event::Wakeup => {
                if self.wakeup.take_if(|at| *at <= Instant::now()).is_some() {
                    self.batch.push((u64::MAX, 0));
                }
            }
            Event::Number(source, number) => self.batch.push((source, number)),
            Event::WakeAt(at) => self.wakeup = Some(at),
            Event::BecomeEager(inbox, number) => {
                inbox.send_lazily(Event::Number(1, number)).unwrap();
                self.is_eager = true;
            }
            Event::ReadDisk(name) => name.send(thread::current().name().map(str::to_owned)).unwrap(),
            Event::Stop => self.stopped = true,
        }
    }
    fn drain(&mut self) {
        for (source, number) in self.batch.drain(..) {
            let last = self.last.insert(source, number);
            assert!(last.is_none_or(|last| last < number || source == u64::MAX), "{source}: {number}");
            self.done.send((source, number)).unwrap();
        }
    }
    fn next_wakeup(&self) -> Option<Instant> {
        self.wakeup
    }
    fn has_stopped(&self) -> bool {
        self.stopped
    }
}

fn start() -> (Inbox<Counting>, mpsc::Receiver<(u64, u64)>, thread::JoinHandle<()>) {
    start_with([])
}

/// Starts a machine with these events already queued.
fn start_with(
    events: impl IntoIterator<Item = Event>,
) -> (Inbox<Counting>, mpsc::Receiver<(u64, u64)>, thread::JoinHandle<()>) {
    let (done, results) = mpsc::channel();
    let last = BTreeMap::new();
    let inbox = Inbox::new();
    events.into_iter().for_each(|event| inbox.send(event).unwrap());
    let machine =
        Counting { last, batch: Vec::new(), done, wakeup: None, delayed: 0, is_eager: false, stopped: false };
    let thread = inbox.start("machine", machine).unwrap();
    (inbox, results, thread)
}

#[test]
fn a_batch_that_may_wait_for_a_disk_runs_on_the_dedicated_thread() {
    let (inbox, results, dedicated) = start();
    let (name, names) = mpsc::channel();
    for number in 0..1000 {
        inbox.batch(&mut || {
            inbox.send(Event::Number(1, number)).unwrap();
            inbox.send(Event::ReadDisk(name.clone())).unwrap();
        });
        assert_eq!(names.recv().unwrap().as_deref(), Some("machine"));
        assert_eq!(results.recv().unwrap(), (1, number));
    }
    inbox.send(Event::Stop).unwrap();
    dedicated.join().unwrap();
}

#[test]
fn a_lazy_event_waits_for_the_next_batch_unless_the_machine_needs_it() {
    let (inbox, results, dedicated) = start_with([Event::Number(1, 0)]);
    let next = || results.recv_timeout(Duration::from_secs(30)).unwrap().1;
    assert_eq!(next(), 0);
    inbox.send_lazily(Event::Number(1, 1)).unwrap();
    assert!(results.try_recv().is_err());
    inbox.send(Event::Number(1, 2)).unwrap();
    assert_eq!([next(), next()], [1, 2]);
    inbox.send(Event::BecomeEager(inbox.clone(), 3)).unwrap();
    assert_eq!(next(), 3);
    inbox.send_lazily(Event::Number(1, 4)).unwrap();
    assert_eq!(next(), 4);
    inbox.send(Event::Stop).unwrap();
    dedicated.join().unwrap();
    assert!(inbox.send_lazily(Event::Number(1, 5)).is_err());
}

#[test]
fn every_event_is_handled_once_and_in_its_senders_order() {
    const SOURCES: u64 = 4;
    const NUMBERS: u64 = 20_000;
    let (inbox, results, dedicated) = start();
    let sources: Vec<_> = (1..=SOURCES)
        .map(|source| {
            let inbox = inbox.clone();
            thread::spawn(move || {
                for number in 0..NUMBERS {
                    let event = Event::Number(source, number);
                    let sent =
                        if number % 7 == 0 { inbox.send_without_running(event) } else { inbox.send(event) };
                    sent.unwrap();
                }
            })
        })
        .collect();
    for source in sources {
        source.join().unwrap();
    }
    assert_eq!(results.iter().take((SOURCES * NUMBERS) as usize).count() as u64, SOURCES * NUMBERS);
    inbox.send(Event::Stop).unwrap();
    dedicated.join().unwrap();
    assert!(inbox.send(Event::Number(1, NUMBERS)).is_err());
    assert!(results.recv().is_err(), "the machine is dropped when it has stopped");
}

#[test]
fn a_batch_also_handles_events_from_other_threads() {
    let (inbox, results, dedicated) = start();
    inbox.batch(&mut || {
        inbox.send(Event::Number(1, 1)).unwrap();
        inbox.send(Event::Number(1, 2)).unwrap();
        let other = inbox.clone();
        thread::spawn(move || other.send(Event::Number(2, 1)).unwrap()).join().unwrap();
        inbox.batch(&mut || inbox.send(Event::Number(1, 3)).unwrap());
    });
    let mut done: Vec<_> = results.iter().take(4).collect();
    done.sort_unstable();
    assert_eq!(done, [(1, 1), (1, 2), (1, 3), (2, 1)]);
    inbox.send(Event::Stop).unwrap();
    dedicated.join().unwrap();
}

#[test]
fn a_backlog_delays_only_its_own_connection() {
    const BACKLOG: u64 = 10 * BATCH_MAX as u64;
    let waiting = [(1, BACKLOG), (2, 3), (3, 3)];
    let waiting = waiting.map(|(source, count)| (1..=count).map(move |number| Event::Number(source, number)));
    let (inbox, results, dedicated) = start_with(waiting.into_iter().flatten());
    let done: Vec<_> = results.iter().take(BACKLOG as usize + 6).collect();
    assert_eq!(done[..3], [(3, 1), (3, 2), (3, 3)], "urgent events go first");
    assert_eq!(done[3..9], [(1, 1), (2, 1), (1, 2), (2, 2), (1, 3), (2, 3)]);
    inbox.send(Event::Stop).unwrap();
    dedicated.join().unwrap();
}

#[test]
fn pending_events_are_dropped_when_the_machine_stops() {
    let numbers = (1..=10 * BATCH_MAX as u64).map(|number| Event::Number(1, number));
    let (inbox, results, dedicated) = start_with(numbers.chain([Event::Stop]));
    dedicated.join().unwrap();
    assert_eq!(results.iter().count(), BATCH_MAX);
    assert!(inbox.send(Event::Number(1, u64::MAX)).is_err());
}

#[test]
fn an_earlier_wakeup_replaces_a_later_one() {
    let (inbox, results, dedicated) = start();
    inbox.send(Event::WakeAt(Instant::now() + Duration::from_secs(600))).unwrap();
    inbox.send(Event::WakeAt(Instant::now() + Duration::from_millis(5))).unwrap();
    assert_eq!(results.recv().unwrap(), (u64::MAX, 0));
    inbox.send(Event::Stop).unwrap();
    dedicated.join().unwrap();
}
