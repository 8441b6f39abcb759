//! The clients of the scenarios. They record in the report's history what the checkers of `cairn-checkers` need.
//!
//! A scenario runs either many fast writers, or the light register, append, lease, lock and watch workloads.
//!
//! **Invariant:** a client sends each recorded request once, and never writes a value twice.

mod append;
mod finish;
mod lease;
mod lock;
mod lock_service;
mod register;
mod session;
mod watch;
mod writer;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_checkers::Outcome;
use cairn_harness::client::{Client, prefix_range, retry};
use cairn_harness::figures::Figures;
use cairn_harness::{Deadline, Error, Result, TIMEOUT};
use tokio::sync::RwLockWriteGuard;
use tokio::task::JoinSet;

use self::session::{Session, Shared, TICK, body};
pub use self::writer::{Plan, WRITER_PREFIX};
use crate::endpoint::Endpoint;
use crate::{report, wire};

/// The prefix of all keys of the light workloads.
const ROOT: &str = "jepsen";
/// The prefix of those keys that are in the history.
pub const PREFIX: &str = "jepsen/";

/// A run proves too little if a workload achieves its purpose less often than once in this time.
const ACHIEVEMENT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Workload {
    Register,
    Append,
    Lease,
    Lock,
    LockService,
    Watch,
}

/// Each workload with its name, the numbers of its clients, and what it counts. The first count is its purpose.
const WORKLOADS: [(Workload, &str, Range<u64>, &[&str]); 6] = [
    (Workload::Register, "register", 0..4, &[register::WRITES]),
    (Workload::Append, "append", 4..6, &[append::APPENDS]),
    (Workload::Lease, "lease", 6..10, &[lease::RENEWALS, lease::EXPIRIES]),
    (Workload::Lock, "lock", 10..13, &[lock::ACCEPTED, lock::FENCED]),
    (Workload::Watch, "watch", 13..16, &[watch::EVENTS]),
    (Workload::LockService, "lock service", 16..19, &[lock_service::ACCEPTED, lock_service::REPEATED]),
];
/// The client number of the final write.
const CLOSER: u64 = 19;

/// The running clients. Dropping them cancels their requests.
#[derive(Debug)]
pub struct Workloads {
    begin: Instant,
    seed: u64,
    /// Whether the clients are writers instead of the light workloads.
    has_writers: bool,
    shared: Arc<Shared>,
    clients: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Workloads {
    /// Starts the light workloads. `repeats_locks` must be false with etcd, where a repeated call can lose its lock.
    pub fn start(endpoints: Vec<Endpoint>, seed: u64, repeats_locks: bool) -> Self {
        let shared = Arc::new(Shared::new(report::current(), endpoints));
        let (mut clients, mut watchers) = (JoinSet::new(), JoinSet::new());
        for (workload, _, numbers, _) in WORKLOADS {
            for number in numbers.clone() {
                let session = Session::new(shared.clone(), number, seed);
                match workload {
                    Workload::Watch => watchers.spawn(watch::run(session, number - numbers.start)),
                    _ => clients.spawn(run(workload, session, repeats_locks)),
                };
            }
        }
        Self { begin: Instant::now(), seed, has_writers: false, shared, clients, watchers }
    }

    /// Starts writers, which send their requests through `members`.
    pub fn start_writers(members: Vec<Client>, plan: Plan) -> Self {
        let (shared, seed) = (Arc::new(Shared::new(report::current(), Vec::new())), plan.seed);
        let (clients, watchers) = (JoinSet::new(), JoinSet::new());
        let mut started = Self { begin: Instant::now(), seed, has_writers: true, shared, clients, watchers };
        started.set_members(members);
        for number in 0..plan.writers {
            started
                .clients
                .spawn(writer::run(Session::new(started.shared.clone(), number.into(), seed), plan));
        }
        started
    }

    /// Sets the members that the clients choose from.
    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.shared.state().endpoints = endpoints;
    }

    /// Like [`Self::set_endpoints`], with a client of each member.
    pub fn set_members(&self, members: Vec<Client>) {
        let endpoint = |client| Endpoint::of(client, self.shared.report.clone());
        self.set_endpoints(members.into_iter().map(endpoint).collect());
    }

    /// Lets each writer finish its operation, and pauses it until the result is dropped.
    pub async fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.shared.pause.write().await
    }

    /// Waits until `count` more operations have completed.
    ///
    /// # Errors
    /// The clients make too little progress. The message names `next_step`.
    pub async fn wait_for_operations(&self, count: usize, next_step: &str) -> Result<()> {
        let (goal, deadline) = (self.completed() + count, Deadline::after(TIMEOUT));
        while self.completed() < goal {
            deadline.pause_async(format!("{count} operations before {next_step}")).await?;
        }
        Ok(())
    }

    /// Waits until a write that starts after this call is acknowledged, and returns how long that took.
    ///
    /// # Errors
    /// No write is acknowledged in time.
    pub async fn wait_for_write(&self) -> Result<Duration> {
        let (report, deadline) = (&self.shared.report, Deadline::after(TIMEOUT));
        let (first, begin) = (self.completed(), report.now());
        loop {
            let acknowledged = report.history(|history| {
                let mut recent = history.operations[first..].iter();
                recent.find(|op| op.call > begin && writer::has_written(op)).map(|op| op.ret)
            });
            match acknowledged {
                Some(end) => return Ok(Duration::from_nanos(end - begin)),
                None => deadline.pause_async("an acknowledged write").await?,
            }
        }
    }

    /// Returns whether any write was acknowledged.
    pub fn has_written(&self) -> bool {
        self.shared.report.history(|history| history.operations.iter().any(writer::has_written))
    }

    /// Returns the longest time from the start of a failed attempt to the same client's next success.
    pub fn longest_failure(&self) -> Duration {
        let (mut failing, mut longest) = (BTreeMap::<u64, u64>::new(), 0);
        self.shared.report.history(|history| {
            for op in &history.operations {
                if body(op).is_none() {
                    failing.entry(op.client).or_insert(op.call);
                } else if let Some(since) = failing.remove(&op.client) {
                    longest = u64::max(longest, op.ret - since);
                }
            }
        });
        let now = self.shared.report.now();
        Duration::from_nanos(failing.into_values().map(|since| now - since).fold(longest, u64::max))
    }

    /// Formats the last `count` completed operations, one per line.
    pub fn tail(&self, count: usize) -> String {
        self.shared.report.history(|history| {
            let first = history.operations.len().saturating_sub(count);
            history.operations[first..].iter().map(|op| format!("  {op}\n")).collect()
        })
    }

    /// Lets the clients finish, and completes their history.
    ///
    /// # Errors
    /// A client has panicked, or has found a violation.
    pub async fn stop(&mut self) -> Result<()> {
        self.shared.stopped.store(true, Ordering::Relaxed);
        while let Some(finished) = self.clients.join_next().await {
            finished?;
        }
        for (name, mut events) in std::mem::take(&mut self.shared.state().locks) {
            events.sort_by_key(|(revision, _)| *revision);
            let events = events.into_iter().map(|(_, event)| event).collect();
            self.shared.report.history(|history| history.locks.insert(name, events));
        }
        self.shared.state().violations.first().map_or(Ok(()), |violation| Err(Error::new(violation)))
    }

    /// After [`Self::stop`], checks that only members of etcd have granted a lock whose key had expired. etcd 3.4 does not look
    /// for the key again when the wait ends (etcd #11456).
    ///
    /// # Errors
    /// Another member has done so.
    pub fn check_grants(&self, etcd_members: &[u64]) -> Result<()> {
        let state = self.shared.state();
        let grant = state.expired_grants.iter().find(|(member, _)| !etcd_members.contains(member));
        grant.map_or(Ok(()), |(_, violation)| Err(Error::new(violation)))
    }

    /// After [`Self::stop`], waits until all leases have expired and all watchers have received the last event.
    ///
    /// # Errors
    /// That does not happen in time.
    pub async fn settle(&mut self, endpoint: &Endpoint) -> Result<()> {
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let keys = retry("read all keys", || endpoint.client.range(prefix_range(ROOT))).await?.kvs;
            let Some(leased) = keys.iter().find(|kv| kv.lease != 0) else { break };
            deadline.pause_async(format!("the expiry of the lease of {leased:?}")).await?;
            tokio::time::sleep(TICK).await;
        }
        for attempt in 0.. {
            if endpoint
                .perform(CLOSER, wire::put(watch::END, format!("end{attempt}"), 0))
                .await
                .revision()
                .is_some()
            {
                break;
            }
            deadline.pause_async("the last write").await?;
        }
        while let Some(finished) = tokio::time::timeout(TIMEOUT, self.watchers.join_next())
            .await
            .map_err(|_| Error::new(format!("a watcher has not received the last event after {TIMEOUT:?}")))?
        {
            finished?;
        }
        Ok(())
    }

    /// Returns what each workload has done.
    pub fn figures(&self) -> Figures {
        if self.has_writers {
            return self.shared.report.history(|history| writer::figures(history));
        }
        let mut figures = Figures::default();
        for (workload, name, clients, counted) in WORKLOADS {
            let mut parts: Vec<String> =
                counted.iter().map(|what| format!("{} {what}", self.count(what))).collect();
            if workload != Workload::Watch {
                let [ok, refused, unknown] = self.outcomes(&clients);
                parts.push(format!("requests: {ok} succeeded, {refused} refused, {unknown} unknown"));
            }
            figures.add(format!("{name} workload"), parts.join("; "));
        }
        figures
    }

    /// Checks that every light workload has done enough for its checker's verdict to mean something.
    ///
    /// # Errors
    /// A workload has achieved its purpose too rarely, or most of its requests have failed.
    pub fn check_progress(&self) -> Result<()> {
        let least = (self.begin.elapsed().as_secs() / ACHIEVEMENT_INTERVAL.as_secs()).max(1);
        for (_, name, clients, counted) in WORKLOADS {
            let (count, [ok, refused, unknown]) = (self.count(counted[0]), self.outcomes(&clients));
            if count < least || ok < refused + unknown {
                let what = format!(
                    "the {name} workload did too little: it needs {least} {} and mostly successful requests",
                    counted[0]
                );
                return Err(Error::new(what));
            }
        }
        Ok(())
    }

    fn completed(&self) -> usize {
        self.shared.report.history(|history| history.operations.len())
    }

    fn count(&self, what: &str) -> u64 {
        self.shared.state().counts.get(what).copied().unwrap_or(0)
    }

    /// Counts the clients' successful, refused and unknown operations.
    fn outcomes(&self, clients: &Range<u64>) -> [u64; 3] {
        let mut counts = [0; 3];
        self.shared.report.history(|history| {
            for op in history.operations.iter().filter(|op| clients.contains(&op.client)) {
                match op.outcome {
                    Outcome::Ok { .. } => counts[0] += 1,
                    Outcome::Refused { .. } => counts[1] += 1,
                    Outcome::Unknown { .. } => counts[2] += 1,
                }
            }
        });
        counts
    }
}

async fn run(workload: Workload, mut session: Session, repeats_locks: bool) {
    while !session.is_stopped() {
        match workload {
            Workload::Register => register::step(&mut session).await,
            Workload::Append => append::step(&mut session).await,
            Workload::Lease => lease::step(&mut session).await,
            Workload::Lock => lock::step(&mut session).await,
            Workload::LockService => lock_service::step(&mut session, repeats_locks).await,
            Workload::Watch => unreachable!("a watcher sends no requests"),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_harness::{free_port, loopback_url};

    use super::*;

    #[tokio::test]
    async fn a_run_without_a_server_makes_too_little_progress() {
        let mut workloads = Workloads::start(vec![Endpoint::new(&loopback_url(free_port()))], 1, true);
        tokio::task::yield_now().await;
        workloads.stop().await.unwrap();
        assert!(
            workloads.check_progress().unwrap_err().to_string().contains("register workload did too little")
        );
    }
}
