//! Runs the inbox under `shuttle`, which chooses the next thread at every lock, atomic operation and channel operation.
//! All operations are sequentially consistent there, so a memory ordering that is too weak is not found.

use std::sync::Arc;

use shuttle::rand::{Rng as _, thread_rng};
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, FailurePersistence, Runner, thread};

use self::inbox::{Inbox, Machine, QueueKey};
use self::sync::{Instant, Receiver, Sender, unbounded};

#[expect(clippy::duplicate_mod, reason = "this copy uses the `sync` module below")]
#[allow(dead_code)]
#[path = "inbox.rs"]
mod inbox;

mod sync {
    use std::time::Duration;

    use shuttle::rand::{Rng as _, thread_rng};
    pub(super) use shuttle::sync::atomic::{AtomicBool, AtomicUsize};
    pub(super) use shuttle::sync::mpsc::{Receiver, Sender, channel as unbounded};
    pub(super) use shuttle::sync::{Condvar, Mutex, MutexGuard};
    pub(super) use shuttle::{thread, thread_local};

    /// A clock at which every timer is due, and on which a caller's budget ends at random.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) struct Instant;

    impl Instant {
        pub(super) fn now() -> Self {
            Self
        }

        pub(super) fn elapsed(self) -> Duration {
            if thread_rng().gen_bool(0.5) { Duration::MAX } else { Duration::ZERO }
        }
    }

    impl std::ops::Sub for Instant {
        type Output = Duration;

        fn sub(self, _: Self) -> Duration {
            Duration::ZERO
        }
    }
}

const SCHEDULES: usize = 20_000;
const SENDERS: usize = 2;
const CALLS: usize = 3;

enum Event {
    Wakeup,
    /// Its reply waits for a timer if `is_delayed`.
    Call {
        sender: usize,
        number: usize,
        is_delayed: bool,
        reply: Sender<()>,
    },
    Stop,
}

/// Checks that each sender's calls arrive once and in order, and replies to them.
#[derive(Default)]
struct Node {
    next: [usize; SENDERS],
    due: Vec<Sender<()>>,
    delayed: Vec<Sender<()>>,
    has_stopped: bool,
}

impl Machine for Node {
    type Event = Event;
    type Client = usize;

    fn wakeup() -> Event {
        Event::Wakeup
    }

    fn queue_key(&self, _: &Event) -> Option<QueueKey<usize>> {
        None
    }

    fn accept(&mut self, event: Event) {
        match event {
            Event::Wakeup => self.due.append(&mut self.delayed),
            Event::Call { sender, number, is_delayed, reply } => {
                assert_eq!(std::mem::replace(&mut self.next[sender], number + 1), number);
                if is_delayed { &mut self.delayed } else { &mut self.due }.push(reply);
            }
            Event::Stop => self.has_stopped = true,
        }
    }

    fn may_block_thread() -> bool {
        false
    }
    fn needs_own_thread(&self, _: &[Event]) -> bool {
        thread_rng().gen_bool(0.2)
    }
    fn note_delayed(&mut self, _: usize) {}

    fn drain(&mut self) {
        self.due.drain(..).for_each(|reply| reply.send(()).unwrap());
    }

    fn next_wakeup(&self) -> Option<Instant> {
        (!self.delayed.is_empty()).then(Instant::now)
    }

    fn has_stopped(&self) -> bool {
        self.has_stopped
    }
}

/// Sends calls in all three ways, and returns the number of replies. A lost call blocks forever, which `shuttle` reports.
fn call(inbox: &Inbox<Node>, sender: usize) -> usize {
    let send = |number| -> Receiver<()> {
        let (reply, replied) = unbounded();
        let event = Event::Call { sender, number, is_delayed: thread_rng().gen_bool(0.3), reply };
        match thread_rng().gen_range(0..3) {
            0 => drop(inbox.send(event)),
            1 => drop(inbox.send_without_running(event)),
            _ => {
                let mut event = Some(event);
                inbox.batch(&mut || drop(inbox.send(event.take().unwrap())));
            }
        }
        replied
    };
    let replies: Vec<_> = (0..CALLS).map(send).collect();
    replies.iter().filter(|replied| replied.recv().is_ok()).count()
}

/// Every call gets its reply. If the node stops meanwhile, every caller learns that.
fn scenario() {
    let inbox = Arc::new(Inbox::new());
    let start = |sender| {
        let inbox = inbox.clone();
        thread::spawn(move || call(&inbox, sender))
    };
    let senders: Vec<_> = (0..SENDERS).map(start).collect();
    let dedicated = inbox.start("node", Node::default()).unwrap();
    let stops_early = thread_rng().gen_bool(0.5);
    if stops_early {
        inbox.send(Event::Stop).unwrap();
    }
    let replies: usize = senders.into_iter().map(|sender| sender.join().unwrap()).sum();
    if !stops_early {
        assert_eq!(replies, SENDERS * CALLS);
        inbox.send(Event::Stop).unwrap();
    }
    dedicated.join().unwrap();
}

#[test]
fn no_schedule_loses_or_reorders_an_event() {
    let mut config = Config::new();
    config.failure_persistence = FailurePersistence::None;
    config.silence_warnings = true;
    Runner::new(RandomScheduler::new_from_seed(1, SCHEDULES), config.clone()).run(scenario);
    // This scheduler can suspend a thread for long, which a random walk rarely does.
    Runner::new(PctScheduler::new_from_seed(1, 3, SCHEDULES), config).run(scenario);
}
