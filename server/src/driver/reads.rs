//! Turns the node's reads and jobs into jobs of the scheduler, and builds the replies within the budget of response bytes.
//!
//! A response that can be sent in frames reserves its memory from a [`Budget`] until the client has read it.
//! A response that is too large, or does not fit into the remaining budget, is read in slices while it is
//! sent. Each slice is a job. Long reads pause often, to leave the CPU to other work.
//!
//! Invariant: a job never waits for a client, and a read parks its view while it waits for memory.

use std::num::NonZero;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use cairn_core::api::{
    Header, RangeRequest, RangeResponse, Response, ResponseBody, Tenant, TxnRequest, V2Result,
};
use cairn_core::error::{Error, Fatal};
use cairn_core::mvcc::{Planned, StoreView};
use cairn_core::node::{Input, Job, JobDone, ReadStep, ReadTask};
use cairn_core::scheduler::{Budgets, Lane};
use cairn_core::v2::KeyNode;
use cairn_datadir::open_reads::mark_thread_as_fetching;
use cairn_net::fair::Source;
use cairn_net::fair::thresholds::READ_PAUSE_AFTER;
use cairn_net::respond::budget::{Budget, Claim, UNCLAIMED_BYTES_MAX};
use cairn_net::respond::reply::{DeferredReply, LargeReply, Reply, ReplySender};
use cairn_net::respond::row_frames::{self as rows, Lists, RowSlices, SharedRows, Slice};

use super::read_threads::{Awaited, Queued, ReadThreads, Turn};
use super::requester::{Recipient, Requester};
use super::{Event, Inbox};
use crate::metrics::Metrics;

/// A larger response is read in slices.
const WHOLE_BYTES_MAX: usize = 8 << 20;
/// The memory per byte of a response that is not sent in frames: the response and its encoding.
const BODY_COPIES: usize = 2;

/// A client's read.
pub(super) struct Read {
    pub(super) task: ReadTask,
    /// Whether a large range or transaction may be sent in frames.
    pub(super) in_frames: bool,
    /// The connection that the read and its frames are charged to.
    pub(super) source: Option<Source>,
    pub(super) requester: Arc<Requester>,
}

/// What remains of a read after one job.
enum Next {
    /// The requester has its reply.
    Nothing,
    /// The read starts again with a larger bound on rows.
    Enlarge,
    /// The read starts again when it has claimed this many bytes.
    Claim(usize),
    /// The rows are sent in slices.
    Slices(Arc<SharedRows>),
}

/// Runs reads and jobs on other threads. Clones share the threads, which exit when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct ReadPool(Arc<Shared>);

struct Shared {
    threads: ReadThreads,
    /// The longest time that a cold read waits for its turn.
    request_timeout: Duration,
    events: Inbox,
    budget: Budget,
    lists: Lists,
    metrics: Arc<Metrics>,
}

impl ReadPool {
    /// Starts the first thread. Large responses reserve memory from `budget`.
    pub(crate) fn start(
        request_timeout: Duration,
        budget: Budget,
        events: &Inbox,
        metrics: &Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let threads = ReadThreads::start(Budgets::for_cores(cores))?;
        metrics.track_response_budget(budget.clone());
        let (events, lists, metrics) = (events.clone(), Lists::default(), metrics.clone());
        Ok(Self(Arc::new(Shared { threads, request_timeout, events, budget, lists, metrics })))
    }

    /// Returns whether a read of many rows waits for the disk.
    pub(crate) fn has_cold_lists(&self) -> bool {
        [Lane::Part, Lane::List, Lane::Whole].into_iter().any(|lane| self.0.threads.waiting(lane) > 0)
    }

    /// Returns the inbox that receives the ends of reads.
    pub(super) fn events(&self) -> Inbox {
        self.0.events.clone()
    }

    /// Ends the queued reads that no client waits for any more.
    pub(super) fn sweep(&self) {
        self.0.threads.sweep(Instant::now());
    }

    /// Runs a job of the node, in its lane or else on a thread of its own.
    pub(super) fn run_job(&self, job: Job) {
        let events = self.events();
        if let Some(lane) = job.lane() {
            let run = move |turn: &Turn| report(&events, turn.read(|| job.run()).map(Option::flatten));
            return self
                .0
                .threads
                .submit(None, Queued { is_cold: lane == Lane::Command, ..Queued::new(lane, run) });
        }
        let run = move || {
            let done = if job.is_background() {
                cairn_platform::background::run(READ_PAUSE_AFTER, || job.run())
            } else {
                mark_thread_as_fetching();
                job.run()
            };
            report(&events, done);
        };
        if let Err(error) = thread::Builder::new().name("job".to_owned()).spawn(run) {
            let fatal = Fatal::io("cannot start a thread for a large command", &error);
            let _ = self.0.events.send_without_running(Event::Fatal(fatal));
        }
    }

    /// Queues a read. `claim` is the memory that it has waited for.
    pub(super) fn submit(&self, read: Read, claim: Option<Claim>) {
        let (pool, source, is_cold) = (self.clone(), read.source.clone(), read.task.is_cold());
        let job = Queued {
            lane: read.task.lane(),
            tenant: read.task.tenant(),
            is_cold,
            requester: Some(read.requester.clone()),
            deadline: is_cold.then(|| Instant::now() + self.0.request_timeout),
            run: Box::new(move |turn| pool.run(read, claim, turn)),
        };
        self.0.threads.submit(source.as_ref(), job);
    }

    fn run(&self, read: Read, mut claim: Option<Claim>, turn: &Turn) {
        let _open = self.0.metrics.view_opened();
        let next = if read.task.is_cold() {
            turn.read(|| self.read_whole(&read, &mut claim))
        } else {
            let step = || match read.task.as_range().filter(|_| read.in_frames) {
                Some((range, view)) => self.read_in_frames(&read, range, view, &mut claim),
                None if let Some(txn) = read.task.as_txn().filter(|_| read.in_frames)
                    && let Some(claim) = claim.take() =>
                {
                    read_txn_in_frames(&read, txn, claim)
                }
                None => self.read_whole(&read, &mut claim),
            };
            cairn_platform::background::run(READ_PAUSE_AFTER, || turn.read(step))
        };
        match next {
            Ok(Some(Next::Nothing)) => {}
            // The claim stays with the read, because a reply can be deferred only once.
            Ok(Some(Next::Enlarge)) => self.submit(Read { task: read.task.enlarge(), ..read }, claim),
            Ok(Some(Next::Claim(bytes))) => self.wait_for_memory(read, bytes),
            Ok(Some(Next::Slices(rows))) => self.start_slices(read, rows),
            Ok(None) => read.requester.give_up(),
            Err(fatal) => self.fail(Some(read.requester), fatal),
        }
    }

    /// Reads a range whose frames are sent while its values are read.
    fn read_in_frames(
        &self,
        read: &Read,
        range: &RangeRequest,
        view: &StoreView,
        claim: &mut Option<Claim>,
    ) -> Result<Next, Fatal> {
        let Shared { budget, lists, .. } = &*self.0;
        let planned = if let Some(rows_max) = read.task.rows_max() {
            let Some(selected) = view.select(range, Some(rows_max))?.transpose() else {
                return Ok(Next::Enlarge);
            };
            selected.map(|selected| Planned::Selected(selected, None))
        } else if let Some(rows) = lists.find(range, view)? {
            return Ok(Next::Slices(rows));
        } else {
            view.plan_range(range, WHOLE_BYTES_MAX, rows::row_bytes)?
        };
        let in_slices = |measured| Ok(Next::Slices(lists.add(range, view, measured)));
        let (selected, measured) = match planned {
            Ok(Planned::Selected(selected, measured)) => (selected, measured),
            Ok(Planned::Measured(measured)) => return in_slices(measured),
            Err(error) => {
                read.requester.respond(Err(error));
                return Ok(Next::Nothing);
            }
        };
        let header = read.task.header();
        let bytes = || (0..selected.len()).map(|row| rows::row_bytes(&selected.row(row))).sum::<usize>();
        if selected.len() < rows::ROWS_MIN && bytes() <= UNCLAIMED_BYTES_MAX {
            let body = ResponseBody::Range(selected.response()?);
            read.requester.respond(Ok(whole_reply(Response { header, body })));
            return Ok(Next::Nothing);
        }
        let (frames, mut writer) = rows::lay_out(header, &selected);
        let bytes = frames.message_len();
        match (claim.take().or_else(|| budget.try_claim(read.source.as_ref(), bytes)), measured) {
            (Some(claim), _) => writer.claim(claim),
            (None, Some(measured)) => return in_slices(measured),
            // Only a large read measures its rows for slices.
            (None, None) if read.task.rows_max().is_some() => return Ok(Next::Enlarge),
            // The rows are not sorted by key, so they cannot be read in slices.
            (None, None) => return Ok(Next::Claim(bytes)),
        }
        read.requester.respond(Ok(large_reply(header, LargeReply::Frames(Box::new(frames)))));
        writer.write()?;
        Ok(Next::Nothing)
    }

    /// Runs a read whose response is built in one piece. A large response first waits for its memory.
    fn read_whole(&self, read: &Read, claim: &mut Option<Claim>) -> Result<Next, Fatal> {
        let bytes_max = if claim.is_some() { usize::MAX } else { UNCLAIMED_BYTES_MAX };
        let result = match read.task.run_within(bytes_max)? {
            ReadStep::NeedsRows => return Ok(Next::Enlarge),
            ReadStep::NeedsBytes(bytes) => return Ok(Next::Claim(BODY_COPIES * bytes)),
            ReadStep::Done(result) => result,
        };
        // The size of a v2 listing is known only after the read.
        if let Ok(Response { body: ResponseBody::V2(found), .. }) = &result
            && let V2Result::Event(event) = &found.result
            && let bytes = listing_bytes(&event.node)
            && bytes > bytes_max
            && read.source.is_some()
        {
            *claim = self.0.budget.try_claim(read.source.as_ref(), BODY_COPIES * bytes);
            if claim.is_none() {
                return Ok(Next::Claim(BODY_COPIES * bytes));
            }
        }
        let large = claim.take().map(LargeReply::Claimed);
        read.requester.respond(result.map(|response| Reply { large, ..whole_reply(response) }));
        Ok(Next::Nothing)
    }

    /// Starts a sliced response as soon as memory for its slices is available.
    fn start_slices(&self, read: Read, rows: Arc<SharedRows>) {
        let (pool, header, source) = (self.clone(), read.task.header(), read.source.clone());
        let tenant = read.task.tenant();
        let begin = move |rows, claim| {
            let (mut frames, slices) = rows::start_sliced(header, rows);
            frames.claim(claim);
            pool.slice(slices, source, tenant);
            large_reply(header, LargeReply::Frames(Box::new(frames)))
        };
        match self.0.budget.try_claim(read.source.as_ref(), rows::SLICED_BYTES) {
            Some(claim) => read.requester.respond(Ok(begin(rows, claim))),
            None => self.defer(&read, rows::SLICED_BYTES, rows, move |rows, claim, sender| {
                let _ = sender.send(Ok(begin(rows, claim)));
            }),
        }
    }

    /// Reruns a read when memory for its whole response is available.
    fn wait_for_memory(&self, read: Read, bytes: usize) {
        let (pool, in_frames, source) = (self.clone(), read.in_frames, read.source.clone());
        self.defer(&read, bytes, read.task.clone(), move |task, claim, sender| {
            let requester = Requester::new(Recipient::Deferred(sender));
            pool.submit(Read { task, in_frames, source, requester }, Some(claim));
        });
    }

    /// Defers the reply, so that the client's task waits for the memory. That task knows the deadline, and is
    /// dropped if the client goes away. Only `state` may hold a view meanwhile.
    fn defer<T: Send + 'static>(
        &self,
        read: &Read,
        bytes: usize,
        state: T,
        begin: impl FnOnce(T, Claim, ReplySender) + Send + 'static,
    ) {
        let view = read.task.view();
        let state = view.readers().park(view.revision(), state);
        let deferred =
            DeferredReply::new(self.0.budget.clone(), bytes, move |claim, sender| match state.resume() {
                Some(state) => begin(state, claim, sender),
                None => drop(sender.send(Err(Error::ReadTooSlow))),
            });
        read.requester.respond(Ok(large_reply(read.task.header(), LargeReply::Deferred(deferred))));
    }

    /// Sends the next slice immediately if it is cached, and otherwise queues its job. The budget bounds these jobs,
    /// because a response has one at a time.
    fn slice(&self, mut rows: RowSlices, source: Option<Source>, tenant: Option<Tenant>) {
        if let Some(slice) = rows.take_ready() {
            return self.send_slice(rows, slice, source, tenant);
        }
        let (pool, client) = (self.clone(), source.clone());
        let run = move |turn: &Turn| {
            let _open = pool.0.metrics.view_opened();
            // A list has many slices, so they pause from their start.
            match cairn_platform::background::run(Duration::ZERO, || turn.read(|| rows.read())) {
                Ok(slice) => pool.send_slice(rows, slice.expect("a slice has no requester"), source, tenant),
                Err(fatal) => pool.fail(None, fatal),
            }
        };
        self.0.threads.submit(client.as_ref(), Queued { tenant, ..Queued::new(Lane::Part, run) });
    }

    fn send_slice(&self, rows: RowSlices, slice: Slice, source: Option<Source>, tenant: Option<Tenant>) {
        let pool = self.clone();
        rows.send(slice, move |remaining| pool.slice(remaining, source, tenant));
    }

    fn fail(&self, requester: Option<Arc<Requester>>, fatal: Fatal) {
        // A send error means that the node has stopped.
        let _ = self.0.events.send_without_running(Event::ReadFailed { requester, fatal });
    }
}

/// Reads a transaction that was too large for a response without a claim. Its frames are sent while its values are read.
fn read_txn_in_frames(read: &Read, txn: &TxnRequest, mut claim: Claim) -> Result<Next, Fatal> {
    let (response, ranges) = read.task.view().select_txn(txn)?.expect("the same view has returned its size");
    let header = read.task.header();
    let (frames, writers) = rows::lay_out_txn(header, response.clone(), &ranges);
    let reply = whole_reply(Response { header, body: ResponseBody::Txn(response) });
    read.requester.respond(Ok(Reply { large: Some(LargeReply::Frames(Box::new(frames))), ..reply }));
    for mut writer in writers {
        writer.claim(claim.split(writer.bytes()));
        writer.write()?;
    }
    Ok(Next::Nothing)
}

/// Passes the result of a job to the node.
fn report(events: &Inbox, done: Result<Option<JobDone>, Fatal>) {
    let event = match done {
        Ok(done) => done.map(|done| Event::Input(Input::JobDone { done })),
        Err(fatal) => Some(Event::Fatal(fatal)),
    };
    // A send error means that the node has stopped.
    let _ = event.map(|event| events.send(event));
}

fn whole_reply(response: Response) -> Reply {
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
