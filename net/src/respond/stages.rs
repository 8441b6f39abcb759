//! The time that a request spends in each stage inside the member.
//!
//! The driver returns the stages with each reply. The function that receives the reply is several calls
//! deeper than the code that logs the request, but no `await` lies in between. The stages therefore travel
//! through a thread-local: the last value recorded during a call's final poll belongs to that call
//! (`timed`).
//!
//! Invariant: this module does not read a clock, allocate or lock.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::{Duration, Instant};

/// The microseconds spent in each stage, in order. A stage that the request skipped is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stages {
    /// Until the node accepted the request.
    pub queue: u32,
    /// Until the command was appended to this member's log. A follower's command goes through the leader
    /// first.
    pub propose: u32,
    /// Until this member's log was durable.
    pub fsync: u32,
    /// Until a quorum had the command, or had confirmed the leader for a read.
    pub quorum: u32,
    /// Until the node had applied the command.
    pub apply: u32,
    /// Until the keys were read.
    pub read: u32,
}

impl Stages {
    /// Returns the time from submission to reply.
    pub fn total(&self) -> Duration {
        let Self { queue, propose, fsync, quorum, apply, read } = *self;
        Duration::from_micros([queue, propose, fsync, quorum, apply, read].map(u64::from).iter().sum())
    }

    /// Returns the time spent in Raft, excluding this member's own log sync.
    pub fn raft(&self) -> Duration {
        micros(self.propose) + micros(self.quorum)
    }
}

pub(crate) fn micros(count: u32) -> Duration {
    Duration::from_micros(count.into())
}

/// The timing of the last request that a call submitted to the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    pub(crate) at: Instant,
    /// The stages from submission to reply.
    pub(crate) stages: Stages,
}

thread_local! {
    static LAST: Cell<Option<Timing>> = const { Cell::new(None) };
}

/// Runs `call`, and also returns the timing of the last reply that it received in its final poll.
pub(crate) fn timed<F: Future + ?Sized>(
    mut call: Pin<&mut F>,
) -> impl Future<Output = (F::Output, Option<Timing>)> {
    poll_fn(move |context| {
        LAST.set(None);
        call.as_mut().poll(context).map(|output| (output, LAST.take()))
    })
}

/// Records the timing of a reply to a request that was submitted at `at`.
pub(crate) fn record(at: Instant, stages: Stages) {
    LAST.set(Some(Timing { at, stages }));
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn a_call_gets_the_timing_of_its_own_last_reply() {
        let start = Instant::now();
        let call = async |queue| {
            record(start, Stages::default());
            tokio::task::yield_now().await;
            if queue > 0 {
                record(start, Stages { queue, apply: 1, ..Stages::default() });
            }
            queue
        };
        let (first, second, third) = (pin!(call(10)), pin!(call(200)), pin!(call(0)));
        let (first, second, third) = tokio::join!(timed(first), timed(second), timed(third));
        assert_eq!((first.0, first.1.unwrap().stages.queue), (10, 10));
        assert_eq!((second.0, second.1.unwrap().stages.total()), (200, Duration::from_micros(201)));
        assert_eq!(third, (0, None), "its reply came before its final poll");
    }
}
