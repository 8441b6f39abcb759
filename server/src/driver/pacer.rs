//! Spreads the responses of cold connections over time, so that their reads leave the cores to other clients.
//!
//! Clients that wait for the same disk form a convoy: their reads complete together, their next requests arrive together,
//! and each such burst fills all cores for milliseconds. A low thread priority would help too, but a busy host would then
//! starve these threads while they hold locks.
//!
//! Invariant: connections take turns, and a late wake-up does not lower the rate.

use std::num::NonZero;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use cairn_net::fair::thresholds::{PACE_INTERVAL, PACED_RATE_PER_CORE};
use cairn_net::fair::{Counts, Source};
use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::round_robin::RoundRobin;

/// A thread that waits until this value is dropped.
struct Turn {
    source: Source,
    _waiting: Sender<()>,
}

/// Clones share the thread, which exits when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Pacer(Sender<Turn>);

impl Pacer {
    pub(super) fn start(counts: Arc<Counts>) -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let spacing = Duration::from_secs(1) / PACED_RATE_PER_CORE / u32::try_from(cores).unwrap_or(1);
        // The number of `fetch` threads bounds this queue.
        let (sender, turns) = unbounded();
        thread::Builder::new()
            .name("fetch-pacer".to_owned())
            .spawn(move || grant(&turns, spacing, &counts))?;
        Ok(Self(sender))
    }

    /// Blocks until a response may be sent to `source`.
    pub(super) fn await_turn(&self, source: &Source) {
        let (waiting, granted) = bounded(0);
        // A turn that cannot be sent is dropped, which grants it.
        drop(self.0.send(Turn { source: source.clone(), _waiting: waiting }));
        let _ = granted.recv();
    }
}

/// Grants one turn for each `spacing`, on average.
fn grant(turns: &Receiver<Turn>, spacing: Duration, counts: &Counts) {
    let (mut waiting, mut due) = (RoundRobin::default(), Instant::now());
    while let Ok(first) = turns.recv() {
        // An idle time earns at most the turns of one interval.
        due += due.elapsed().saturating_sub(PACE_INTERVAL);
        let mut first = Some(first);
        loop {
            let has_slept = first.is_none();
            for turn in first.take().into_iter().chain(turns.try_iter()) {
                waiting.push(turn.source.address(), turn.source.number(), turn);
            }
            let now = Instant::now();
            while due <= now && waiting.pop().is_some() {
                due += spacing;
                Counts::add(&counts.queued, has_slept.into());
            }
            if waiting.is_empty() {
                break;
            }
            thread::sleep(PACE_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::TryRecvError;

    use super::*;

    fn queue(sender: &Sender<Turn>, source: &Source, count: usize) -> Receiver<()> {
        let (waiting, granted) = bounded(0);
        for _ in 0..count {
            assert!(sender.send(Turn { source: source.clone(), _waiting: waiting.clone() }).is_ok());
        }
        granted
    }

    #[test]
    fn all_turns_are_granted_within_the_rate() {
        let (sender, turns) = unbounded();
        let granted = queue(&sender, &Source::new(None), 101);
        drop(sender);
        let started = Instant::now();
        grant(&turns, Duration::from_micros(200), &Counts::default());
        assert!(started.elapsed() >= Duration::from_millis(20));
        assert_eq!(granted.try_recv(), Err(TryRecvError::Disconnected));
    }

    #[test]
    fn a_connection_overtakes_the_backlog_of_another() {
        let (sender, turns) = unbounded();
        let backlog = queue(&sender, &Source::new(None), 10_000);
        let single = queue(&sender, &Source::new(None), 1);
        thread::spawn(move || grant(&turns, Duration::from_millis(10), &Counts::default()));
        single.recv().unwrap_err();
        assert_eq!(backlog.try_recv(), Err(TryRecvError::Empty));
    }
}
