//! Runs large and cold reads on thread pools over immutable views, so that they never block the node.
//!
//! Large reads use the CPU, and share a few threads. Cold reads wait for the disk, and get a thread each.
//!
//! A response that can be sent in frames reserves its memory from a [`Budget`] until the client has read it.
//! A response that is too large, or does not fit into the remaining budget, is read in slices while it is
//! sent. The threads that read slices pause often, to leave the CPU to other work.
//!
//! Invariant: these threads never wait for a client.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use cairn_core::api::{Header, RangeResponse, Response, ResponseBody, V2Result};
use cairn_core::error::{Error, Fatal};
use cairn_core::mvcc::{Bounded, Planned};
use cairn_core::node::{Input, Job, ReadTask};
use cairn_core::v2::KeyNode;
use cairn_datadir::open_reads::mark_thread_as_fetching;
use cairn_net::budget::{Budget, Claim, UNCLAIMED_BYTES_MAX};
use cairn_net::fair::Source;
use cairn_net::fair::thresholds::READ_PAUSE_AFTER;
use cairn_net::reply::{DeferredReply, LargeReply, Reply, ReplySender};
use cairn_net::row_frames::{self as rows, Lists, RowSlices, SharedRows, Slice};
use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::fetch_pool::{self, FetchPool, Reservation};
use super::pacer::Pacer;
use super::{Event, Inbox, Stopped};
use crate::metrics::Metrics;

/// The maximum number of queued reads. Further reads are rejected with "too many requests".
pub(crate) const QUEUE_MAX: usize = 1024;
/// The same limit for cold reads, each of which is small.
const COLD_QUEUE_MAX: usize = 50_000;
/// A larger response is read in slices.
const WHOLE_BYTES_MAX: usize = 8 << 20;
/// The same limit while no other response holds memory. Slices can be shared, but they take up to twice the CPU time,
/// because few values of one slice are neighbours in the history.
const LONE_WHOLE_BYTES_MAX: usize = 16 << 20;
/// The memory per byte of a response that is not sent in frames: the response and its encoding.
const BODY_COPIES: usize = 2;

/// A read and the ID of its request.
pub(super) struct ReadJob {
    id: u64,
    task: ReadTask,
    /// Whether a large range may be sent in frames.
    in_frames: bool,
    /// The connection that the read and its frames are charged to.
    source: Option<Source>,
    /// The reserved memory and the reply channel, if the read had to wait for memory.
    granted: Option<(Claim, ReplySender)>,
}

/// A small thread pool for reads. Clones share the threads.
#[derive(Clone)]
pub(crate) struct ReadPool(Arc<Shared>);

struct Shared {
    jobs: Sender<ReadJob>,
    /// A hash can take minutes, so it must not occupy a thread that lists need.
    hashes: Sender<ReadJob>,
    slices: Sender<RowSlices>,
    cold_reads: FetchPool,
    pacer: Pacer,
    /// Commands have their own pool, because every write and every linearizable read waits for them.
    prefetches: FetchPool,
    /// The longest time that a cold read waits for a thread.
    request_timeout: Duration,
    events: Inbox,
    budget: Budget,
    lists: Lists,
}

pub(super) fn whole_reply(response: Response) -> Reply {
    Reply { response, view: None, large: None }
}

/// Builds a reply whose body is delivered through a [`LargeReply`].
fn large_reply(header: Header, large: LargeReply) -> Reply {
    let body = ResponseBody::Range(RangeResponse::default());
    Reply { large: Some(large), ..whole_reply(Response { header, body }) }
}

/// Returns the memory of a v2 node with its descendants.
fn listing_bytes(node: &KeyNode) -> usize {
    let own =
        size_of::<KeyNode>() + node.key.as_bytes().len() + node.value.as_ref().map_or(0, |value| value.len());
    own + node.nodes.iter().map(listing_bytes).sum::<usize>()
}

impl ReadJob {
    pub(super) fn new(id: u64, task: ReadTask, in_frames: bool, source: Option<Source>) -> Self {
        Self { id, task, in_frames, source, granted: None }
    }
}

/// Runs reads until the pool is dropped or the node stops.
fn run_reads(queue: Receiver<ReadJob>, shared: &Weak<Shared>, metrics: &Metrics) {
    mark_thread_as_fetching();
    for job in queue {
        let Some(pool) = shared.upgrade().map(ReadPool) else { return };
        let _open = metrics.view_opened();
        let id = Some(job.id);
        let done = cairn_background::run(READ_PAUSE_AFTER, || pool.run(job));
        if done.unwrap_or_else(|fatal| pool.0.events.send(Event::ReadFailed { id, fatal })).is_err() {
            return;
        }
    }
}

/// Reads slices until the pool is dropped or the node stops.
fn run_slices(queue: Receiver<RowSlices>, shared: &Weak<Shared>, metrics: &Metrics) {
    mark_thread_as_fetching();
    for rows in queue {
        let Some(pool) = shared.upgrade().map(ReadPool) else { return };
        let _open = metrics.view_opened();
        match rows.read() {
            Ok(slice) => pool.send_slice(rows, slice),
            Err(fatal) => {
                if pool.0.events.send(Event::ReadFailed { id: None, fatal }).is_err() {
                    return;
                }
            }
        }
        cairn_background::pause();
    }
}

impl ReadPool {
    /// Starts the threads, which exit when the last clone is dropped. Large responses reserve memory from
    /// `budget`.
    pub(crate) fn start_threads(
        threads: usize,
        request_timeout: Duration,
        budget: Budget,
        events: &Inbox,
        metrics: &Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let (jobs, queue) = bounded::<ReadJob>(QUEUE_MAX);
        let (hashes, hash_queue) = bounded::<ReadJob>(QUEUE_MAX);
        // Each response queues at most one slice at a time, and the budget bounds the number of responses.
        let (slices, slice_queue) = unbounded::<RowSlices>();
        metrics.track_response_budget(budget.clone());
        let (events, lists) = (events.clone(), Lists::default());
        let (cold_reads, prefetches) = (FetchPool::start("fetch")?, FetchPool::start("prefetch")?);
        let pool = Self(Arc::new(Shared {
            jobs,
            hashes,
            slices,
            cold_reads,
            pacer: Pacer::start(metrics.held_back().clone())?,
            prefetches,
            request_timeout,
            events,
            budget,
            lists,
        }));
        for number in 0..threads {
            for (kind, queue) in [("read", &queue), ("hash", &hash_queue)] {
                let (jobs, shared, count) = (queue.clone(), Arc::downgrade(&pool.0), metrics.clone());
                let name = format!("{kind}-{number}");
                thread::Builder::new().name(name).spawn(move || run_reads(jobs, &shared, &count))?;
            }
            let (jobs, shared, count) = (slice_queue.clone(), Arc::downgrade(&pool.0), metrics.clone());
            // These threads keep the normal priority. Otherwise a client would wait for every slice on a busy
            // machine.
            let run = move || cairn_background::run(Duration::ZERO, || run_slices(jobs, &shared, &count));
            thread::Builder::new().name(format!("slice-{number}")).spawn(run)?;
        }
        Ok(pool)
    }

    /// Runs a job of the node on a thread of its own. It must not queue behind reads, because the node applies
    /// nothing until the job is done.
    pub(super) fn run_job(&self, job: Job) {
        let events = self.0.events.clone();
        let pool = if job.is_prefetch() {
            Some(&self.0.prefetches)
        } else {
            job.is_cold_read().then_some(&self.0.cold_reads)
        };
        let run = move || {
            let done = if job.is_background() {
                cairn_background::run(READ_PAUSE_AFTER, || job.run())
            } else {
                mark_thread_as_fetching();
                job.run()
            };
            let event = match done {
                Ok(done) => done.map(|done| Event::Input(Input::JobDone { done })),
                Err(fatal) => Some(Event::Fatal(fatal)),
            };
            // A send error means that the node has stopped.
            let _ = event.map(|event| events.send(event));
        };
        if let Some(pool) = pool {
            pool.run(None, run);
        } else if let Err(error) = thread::Builder::new().name("job".to_owned()).spawn(run) {
            let fatal = Fatal::io("cannot start a thread for a large command", &error);
            let _ = self.0.events.send_without_running(Event::Fatal(fatal));
        }
    }

    /// Queues a large read. Returns false if the queue is full.
    pub(super) fn start(&self, job: ReadJob) -> bool {
        let queue = if job.task.is_hash() { &self.0.hashes } else { &self.0.jobs };
        queue.try_send(job).is_ok()
    }

    /// Returns whether a cold read may be queued.
    pub(super) fn has_room_for_fetch(&self) -> bool {
        self.0.cold_reads.unfinished() < fetch_pool::THREADS_MAX + COLD_QUEUE_MAX
    }

    pub(super) fn reserve_fetcher(&self) -> Option<Reservation> {
        self.0.cold_reads.reserve()
    }

    pub(super) fn pacer(&self) -> Pacer {
        self.0.pacer.clone()
    }

    /// Queues a cold read. `read` receives the deadline for its start.
    pub(super) fn fetch(&self, source: Option<&Source>, read: impl FnOnce(Instant, &Inbox) + Send + 'static) {
        let (deadline, events) = (Instant::now() + self.0.request_timeout, self.0.events.clone());
        self.0.cold_reads.run(source, move || {
            mark_thread_as_fetching();
            read(deadline, &events);
        });
    }

    fn run(&self, job: ReadJob) -> Result<Result<(), Stopped>, Fatal> {
        let Some((range, view)) = job.task.as_range().filter(|_| job.in_frames) else {
            return self.run_whole(job);
        };
        if let Some(rows) = self.0.lists.find(range, view)? {
            return Ok(self.start_slices(job, rows));
        }
        let bytes_max = if self.0.budget.is_unused() { LONE_WHOLE_BYTES_MAX } else { WHOLE_BYTES_MAX };
        let (selected, measured) = match view.plan_range(range, bytes_max, rows::row_bytes)? {
            Err(error) => {
                return Ok(self.respond(job.id, job.granted.map(|(_, sender)| sender), Err(error)));
            }
            Ok(Planned::Measured(measured)) => {
                let rows = self.0.lists.add(range, view, measured);
                return Ok(self.start_slices(job, rows));
            }
            Ok(Planned::Selected(selected, measured)) => (selected, measured),
        };
        // Another list may have started during the selection.
        if let Some(measured) = measured
            && measured.bytes > WHOLE_BYTES_MAX
            && !self.0.budget.is_unused()
        {
            let rows = self.0.lists.add(range, view, measured);
            return Ok(self.start_slices(job, rows));
        }
        let header = job.task.header();
        let bytes = || (0..selected.len()).map(|row| rows::row_bytes(&selected.row(row))).sum::<usize>();
        if selected.len() < rows::ROWS_MIN && bytes() <= UNCLAIMED_BYTES_MAX {
            let body = ResponseBody::Range(selected.response()?);
            let sender = job.granted.map(|(_, sender)| sender);
            return Ok(self.respond(job.id, sender, Ok(whole_reply(Response { header, body }))));
        }
        let (frames, mut writer) = rows::lay_out(header, &selected);
        let bytes = frames.message_len();
        let (claim, sender) = match job.granted {
            Some((claim, sender)) => (claim, Some(sender)),
            None => match (self.0.budget.try_claim(job.source.as_ref(), bytes), measured) {
                (Some(claim), _) => (claim, None),
                (None, Some(measured)) => {
                    let rows = self.0.lists.add(range, view, measured);
                    return Ok(self.start_slices(job, rows));
                }
                // The rows are not sorted by key, so they cannot be read in slices.
                (None, None) => return Ok(self.wait_for_memory(job, bytes)),
            },
        };
        writer.claim(claim);
        let sent =
            self.respond(job.id, sender, Ok(large_reply(header, LargeReply::Frames(Box::new(frames)))));
        writer.write()?;
        Ok(sent)
    }

    /// Runs a read whose response is built in one piece. A large response first waits for its memory.
    fn run_whole(&self, job: ReadJob) -> Result<Result<(), Stopped>, Fatal> {
        let (mut claim, sender) =
            job.granted.map(|(claim, sender)| (Some(claim), Some(sender))).unwrap_or_default();
        let bytes_max = if claim.is_some() { usize::MAX } else { UNCLAIMED_BYTES_MAX };
        let result = match job.task.run_within(bytes_max)? {
            Ok(Bounded::TooLarge(bytes)) => {
                let job = ReadJob { granted: None, ..job };
                return Ok(self.wait_for_memory(job, BODY_COPIES * bytes));
            }
            Ok(Bounded::Complete(response)) => {
                // The size of a v2 listing is known only after the read.
                if let ResponseBody::V2(found) = &response.body
                    && let V2Result::Event(event) = &found.result
                    && let bytes = listing_bytes(&event.node)
                    && bytes > bytes_max
                    && job.source.is_some()
                {
                    claim = self.0.budget.try_claim(job.source.as_ref(), BODY_COPIES * bytes);
                    if claim.is_none() {
                        return Ok(
                            self.wait_for_memory(ReadJob { granted: None, ..job }, BODY_COPIES * bytes)
                        );
                    }
                }
                Ok(Reply { large: claim.map(LargeReply::Claimed), ..whole_reply(response) })
            }
            Err(error) => Err(error),
        };
        Ok(self.respond(job.id, sender, result))
    }

    /// Sends a result: through the node, or directly if the node has already returned a deferred reply.
    fn respond(
        &self,
        id: u64,
        sender: Option<ReplySender>,
        result: Result<Reply, Error>,
    ) -> Result<(), Stopped> {
        match sender {
            None => self.0.events.send(Event::ReadDone { id, result }),
            Some(sender) => {
                // A send error means that the client has gone away.
                let _ = sender.send(result);
                Ok(())
            }
        }
    }

    /// Starts a sliced response as soon as memory for its slices is available.
    fn start_slices(&self, job: ReadJob, rows: Arc<SharedRows>) -> Result<(), Stopped> {
        let (pool, header) = (self.clone(), job.task.header());
        let begin = move |claim| {
            let (mut frames, slices) = rows::start_sliced(header, rows);
            frames.claim(claim);
            pool.slice(slices);
            large_reply(header, LargeReply::Frames(Box::new(frames)))
        };
        match self.0.budget.try_claim(job.source.as_ref(), rows::SLICED_BYTES) {
            Some(claim) => self.respond(job.id, None, Ok(begin(claim))),
            None => self.defer(job.id, header, rows::SLICED_BYTES, move |claim, sender| {
                let _ = sender.send(Ok(begin(claim)));
            }),
        }
    }

    /// Reruns a read when memory for its whole response is available.
    fn wait_for_memory(&self, job: ReadJob, bytes: usize) -> Result<(), Stopped> {
        let (pool, id, header) = (self.clone(), job.id, job.task.header());
        self.defer(id, header, bytes, move |claim, sender| {
            let job = ReadJob { granted: Some((claim, sender)), ..job };
            if let Err(full) = pool.0.jobs.try_send(job)
                && let Some((_, sender)) = full.into_inner().granted
            {
                let _ = sender.send(Err(Error::TooManyRequests));
            }
        })
    }

    /// Defers the reply, so that the client's task waits for the memory. That task knows the deadline, and is
    /// dropped if the client goes away.
    fn defer(
        &self,
        id: u64,
        header: Header,
        bytes: usize,
        begin: impl FnOnce(Claim, ReplySender) + Send + 'static,
    ) -> Result<(), Stopped> {
        let deferred = DeferredReply::new(self.0.budget.clone(), bytes, begin);
        self.respond(id, None, Ok(large_reply(header, LargeReply::Deferred(deferred))))
    }

    /// Sends the next slice immediately if it is cached, and otherwise queues it for a reader thread.
    fn slice(&self, rows: RowSlices) {
        match rows.recent() {
            Some(slice) => self.send_slice(rows, slice),
            // The threads are gone only when the process is exiting.
            None => drop(self.0.slices.send(rows)),
        }
    }

    fn send_slice(&self, rows: RowSlices, slice: Slice) {
        let pool = self.clone();
        rows.send(slice, move |remaining| pool.slice(remaining));
    }
}
