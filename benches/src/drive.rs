//! Schedules operations and measures their latency.
//!
//! In a closed loop, a client starts its next operation when the previous one has finished. A slow server
//! therefore receives fewer requests, and a stall is sampled only once (coordinated omission). In an open
//! loop, operation `n` is due at `start + n / rate` regardless of earlier operations. `latency` counts from
//! that due time, even if the operation had to wait for a free client, and `service` counts from when the
//! operation was sent.
//!
//! Invariant: an open loop's latency always includes the time that an operation waited to be sent.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::error::BenchError;

/// How long an open loop continues after its last operation was due.
const BACKLOG_MAX: Duration = Duration::from_secs(10);
/// The pacer's longest sleep, which keeps it from missing a due time by much.
const PACE_MAX: Duration = Duration::from_millis(1);

/// One client of a load.
pub trait Worker: Send + 'static {
    /// Performs operation `number` and waits for its response.
    fn operate(&mut self, number: u64) -> impl Future<Output = Result<(), Status>> + Send;

    /// Learns the latency of the operation that has just finished, or `None` if it failed.
    fn observe(&self, _latency: Option<Duration>) {}
}

/// The length and rate of a load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Plan {
    /// The maximum number of operations.
    pub total: Option<u64>,
    /// The maximum duration.
    pub duration: Option<Duration>,
    /// Operations per second, or `None` for a closed loop.
    pub rate: Option<f64>,
}

/// The measurements of a load. The histograms are in microseconds.
#[derive(Clone, Debug)]
pub struct Measurements {
    /// The time from an operation's due time (in a closed loop, from sending) to its response.
    pub latency: Histogram<u64>,
    /// The time from sending an operation to its response.
    pub service: Histogram<u64>,
    /// The number of failures by error message.
    pub errors: BTreeMap<String, u64>,
    /// The time from the first operation's start to the last response.
    pub elapsed: Duration,
    /// The number of successful operations in each second.
    pub per_second: Vec<u64>,
}

/// Returns an empty histogram that covers one microsecond to ten minutes with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 600_000_000, 3).expect("the bounds are valid")
}

/// Records a time in microseconds.
pub fn record(histogram: &mut Histogram<u64>, time: Duration) {
    histogram.saturating_record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1));
}

impl Measurements {
    fn new() -> Self {
        Self {
            latency: histogram(),
            service: histogram(),
            errors: BTreeMap::new(),
            elapsed: Duration::ZERO,
            per_second: Vec::new(),
        }
    }

    /// Returns the number of successful operations.
    pub fn done(&self) -> u64 {
        self.latency.len()
    }

    /// Returns the measurements if no operation failed, and the first error otherwise.
    pub(crate) fn checked(self) -> Result<Self, BenchError> {
        match self.errors.first_key_value() {
            None => Ok(self),
            Some((text, count)) => Err(BenchError::Failed(format!("{count} operations failed: {text}"))),
        }
    }

    fn add(&mut self, other: &Measurements) {
        self.latency.add(&other.latency).expect("all histograms have the same bounds");
        self.service.add(&other.service).expect("all histograms have the same bounds");
        for (text, count) in &other.errors {
            *self.errors.entry(text.clone()).or_default() += count;
        }
        self.elapsed = self.elapsed.max(other.elapsed);
        if self.per_second.len() < other.per_second.len() {
            self.per_second.resize(other.per_second.len(), 0);
        }
        for (sum, count) in self.per_second.iter_mut().zip(&other.per_second) {
            *sum += count;
        }
    }

    fn record_result(&mut self, start: Instant, due: Instant, sent: Instant, result: Result<(), Status>) {
        let now = Instant::now();
        self.elapsed = now - start;
        match result {
            Ok(()) => {
                record(&mut self.latency, now.saturating_duration_since(due));
                record(&mut self.service, now - sent);
                let second = self.elapsed.as_secs() as usize;
                if self.per_second.len() <= second {
                    self.per_second.resize(second + 1, 0);
                }
                self.per_second[second] += 1;
            }
            Err(status) => {
                *self.errors.entry(format!("{:?}: {}", status.code(), status.message())).or_default() += 1;
            }
        }
    }
}

/// Hands out operations to the clients.
struct Tickets {
    start: Instant,
    next: AtomicU64,
    /// The total number of operations. It is lowered to end a load early.
    total: AtomicU64,
    deadline: Option<Instant>,
    open: Option<Open>,
}

struct Open {
    rate: f64,
    /// Has one permit for each operation that is due and not yet taken. At the end, each client gets one more
    /// permit so that it can exit.
    due: Semaphore,
}

impl Tickets {
    /// Returns the next operation's number and due time, or `None` when the load is over.
    async fn take(&self) -> Option<(u64, Instant)> {
        if let Some(open) = &self.open {
            open.due.acquire().await.ok()?.forget();
        }
        let now = Instant::now();
        if self.deadline.is_some_and(|deadline| now >= deadline) {
            return None;
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        if number >= self.total.load(Ordering::Relaxed) {
            return None;
        }
        let due = match &self.open {
            Some(open) => self.start + Duration::from_secs_f64(number as f64 / open.rate),
            None => now,
        };
        Some((number, due))
    }

    /// Releases operations at their due times. Runs on its own thread, because tokio's timers have a
    /// resolution of one millisecond.
    fn pace(&self, clients: usize) {
        let Some(open) = &self.open else { return };
        let mut released = 0;
        loop {
            let total = self.total.load(Ordering::Relaxed);
            if released >= total {
                break;
            }
            let elapsed = self.start.elapsed().as_secs_f64();
            let due = ((elapsed * open.rate) as u64 + 1).min(total);
            open.due.add_permits(usize::try_from(due - released).unwrap_or(0));
            released = due;
            let next = Duration::from_secs_f64(released as f64 / open.rate);
            std::thread::sleep(next.saturating_sub(self.start.elapsed()).min(PACE_MAX));
        }
        open.due.add_permits(clients);
    }
}

/// Runs the workers until the plan is complete. Worker `n` runs on `runtime(n)`.
pub async fn drive<'a, W: Worker>(
    workers: Vec<W>,
    runtime: impl Fn(usize) -> &'a Handle,
    plan: Plan,
) -> Measurements {
    drive_until(workers, runtime, plan, std::future::pending()).await
}

/// Like [`drive`], but no further operation becomes due after `stop` has completed.
pub async fn drive_until<'a, W: Worker>(
    workers: Vec<W>,
    runtime: impl Fn(usize) -> &'a Handle,
    plan: Plan,
    stop: impl Future<Output = ()>,
) -> Measurements {
    let clients = workers.len();
    // Allocating the histograms of a thousand clients would delay the first operations.
    let workers: Vec<_> = workers.into_iter().map(|worker| (worker, Measurements::new())).collect();
    let start = Instant::now();
    let (mut total, mut deadline) = (plan.total.unwrap_or(u64::MAX), plan.duration.map(|time| start + time));
    if let Some(rate) = plan.rate {
        if let Some(time) = plan.duration {
            total = total.min((time.as_secs_f64() * rate).ceil() as u64);
        }
        deadline = Some(start + Duration::from_secs_f64(total as f64 / rate) + BACKLOG_MAX);
    }
    let open = plan.rate.map(|rate| Open { rate, due: Semaphore::new(0) });
    let tickets = Arc::new(Tickets { start, next: AtomicU64::new(0), total: total.into(), deadline, open });
    let tasks: Vec<_> = workers
        .into_iter()
        .enumerate()
        .map(|(number, (mut worker, mut measured))| {
            let tickets = tickets.clone();
            runtime(number).spawn(async move {
                while let Some((number, due)) = tickets.take().await {
                    let sent = Instant::now();
                    let result = worker.operate(number).await;
                    worker.observe(result.is_ok().then(|| due.elapsed()));
                    measured.record_result(start, due, sent, result);
                }
                measured
            })
        })
        .collect();
    let pacer = tokio::task::spawn_blocking({
        let tickets = tickets.clone();
        move || tickets.pace(clients)
    });
    let mut finished = pin!(async {
        let mut finished = Vec::with_capacity(clients);
        for task in tasks {
            finished.push(task.await.expect("a client does not panic"));
        }
        finished
    });
    let finished = tokio::select! {
        finished = &mut finished => finished,
        () = stop => {
            total = total.min(plan.rate.map_or(0, |rate| (start.elapsed().as_secs_f64() * rate) as u64 + 1));
            tickets.total.store(total, Ordering::Relaxed);
            finished.await
        }
    };
    let mut all = Measurements::new();
    finished.iter().for_each(|measured| all.add(measured));
    pacer.await.expect("the pacer does not panic");
    let unsent =
        tickets.open.as_ref().map_or(0, |_| total.saturating_sub(tickets.next.load(Ordering::Relaxed)));
    if unsent > 0 {
        all.errors.insert("not sent: the server cannot keep up with the rate".to_owned(), unsent);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Slow(Duration);

    impl Worker for Slow {
        async fn operate(&mut self, number: u64) -> Result<(), Status> {
            std::thread::sleep(self.0);
            if number == 3 { Err(Status::unavailable("three")) } else { Ok(()) }
        }
    }

    fn run(workers: Vec<Slow>, plan: Plan) -> Measurements {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        runtime.block_on(drive(workers, |_| runtime.handle(), plan))
    }

    #[test]
    fn a_closed_loop_ends_after_its_total_and_counts_errors_separately() {
        let plan = Plan { total: Some(10), duration: None, rate: None };
        let measured = run(vec![Slow(Duration::ZERO), Slow(Duration::ZERO)], plan);
        assert_eq!(measured.done(), 9);
        assert_eq!(measured.errors, BTreeMap::from([("Unavailable: three".to_owned(), 1)]));
        assert_eq!(measured.per_second.iter().sum::<u64>(), 9);
    }

    #[test]
    fn an_open_loop_counts_the_time_that_operations_waited_to_be_sent() {
        // One client needs 5 ms per operation at 1,000 per second, so the hundredth operation waits about 400
        // ms.
        let plan = Plan { total: Some(100), duration: None, rate: Some(1000.0) };
        let measured = run(vec![Slow(Duration::from_millis(5))], plan);
        assert_eq!(measured.done(), 99);
        assert!(measured.latency.max() >= 390_000, "{}", measured.latency.max());
        assert!(measured.latency.value_at_quantile(0.5) >= 150_000);
        // The service times of one client do not overlap, so the longer half of them fits into the run.
        let service = Duration::from_micros(measured.service.value_at_quantile(0.5));
        assert!(49 * service <= measured.elapsed, "{service:?} in {:?}", measured.elapsed);
    }

    #[tokio::test]
    async fn a_stopped_open_loop_ends_without_unsent_operations() {
        let plan = Plan { total: None, duration: Some(Duration::from_secs(3_600)), rate: Some(0.01) };
        let runtime = Handle::current();
        let measured = drive_until(vec![Slow(Duration::ZERO)], |_| &runtime, plan, async {}).await;
        assert_eq!((measured.done(), measured.errors.len()), (1, 0));
    }

    #[test]
    fn an_open_loop_sends_rate_times_duration_operations() {
        let plan = Plan { total: None, duration: Some(Duration::from_millis(100)), rate: Some(500.0) };
        let measured = run(vec![Slow(Duration::ZERO), Slow(Duration::ZERO)], plan);
        assert_eq!(measured.done() + measured.errors.values().sum::<u64>(), 50);
        assert!(measured.elapsed >= Duration::from_millis(97), "{:?}", measured.elapsed);
    }
}
