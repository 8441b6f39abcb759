//! Runs a process's reads and jobs through the core's scheduler. A job takes as long as the member's disk does, so it is
//! slow or hangs with that disk, and keeps its slots meanwhile.

use std::collections::BTreeSet;

use cairn_core::error::Error;
use cairn_core::node::{Input, Job, ReadStep, ReadTask};
use cairn_core::scheduler::{Budgets, Lane, Scheduler};
use cairn_core::types::MemberId;

use super::Cluster;
use crate::checks::turns::{Sender, Turns};
use crate::coverage::Point;
use crate::history::Reply;
use crate::world::{Event, RunningJob, World};

/// The sender of the node's own jobs and of the operator's reads.
const MEMBER: Sender = (0, 0);
/// The clients connect from this many addresses.
const ADDRESSES: u64 = 2;

/// The scheduled work of one process.
#[derive(Debug)]
pub(super) struct Reads {
    scheduler: Scheduler<u64, (Lane, Sender, Work)>,
    turns: Turns,
    /// The numbers of the jobs that wait for the disk.
    waiting: BTreeSet<u64>,
    last_number: u64,
}

#[derive(Debug)]
enum Work {
    Read { request: u64, task: Box<ReadTask> },
    Job(Box<Job>),
}

impl Reads {
    pub(super) fn new(budgets: Budgets) -> Self {
        Self {
            scheduler: Scheduler::new(budgets),
            turns: Turns::default(),
            waiting: BTreeSet::new(),
            last_number: 0,
        }
    }

    /// Returns a number that stays the same between calls only while one job waits for the disk.
    pub(super) fn generation(&mut self) -> u64 {
        self.last_number += 1;
        self.waiting.first().copied().unwrap_or(self.last_number)
    }
}

impl Cluster {
    pub(super) fn queue_read(&mut self, world: &mut World, id: MemberId, request: u64, task: ReadTask) {
        let op = self.members.process(id).and_then(|process| process.calls.pending.get(&request));
        let client = op.and_then(|op| op.client).map(|client| client as u64);
        let sender = client.map_or(MEMBER, |client| (1 + client % ADDRESSES, client));
        self.queue_work(world, id, task.lane(), sender, Work::Read { request, task: Box::new(task) });
    }

    pub(super) fn queue_job(&mut self, world: &mut World, id: MemberId, boot: u64, job: Job) {
        world.coverage.add(Point::Prefetched, u64::from(job.lane() == Some(Lane::Command)));
        if let Some(lane) = job.lane() {
            return self.queue_work(world, id, lane, MEMBER, Work::Job(Box::new(job)));
        }
        let delay = self.slowdowns.disk_delay(world, id, world.options.flush);
        world.schedule(delay, Event::JobDone { member: id, boot, running: None, job: Box::new(job) });
    }

    /// Runs a background read and returns its reply, unless the read continues in another lane or the process has ended.
    pub(crate) fn finish_read(
        &mut self,
        world: &mut World,
        (id, boot): (MemberId, u64),
        running: RunningJob,
        request: u64,
        task: ReadTask,
    ) -> Option<Reply> {
        let is_damaged = self.members.get(&id)?.damage.is_some();
        self.members.process_of_boot(id, boot)?;
        self.release(world, id, running);
        let process = self.members.process_mut(id)?;
        let reply = match task.run_within(usize::MAX) {
            Ok(ReadStep::Done(reply)) => reply,
            Ok(ReadStep::NeedsRows) => {
                self.queue_read(world, id, request, task.enlarge());
                return None;
            }
            Ok(ReadStep::NeedsBytes(_)) => unreachable!("no response exceeds usize::MAX bytes"),
            Err(_) if is_damaged && process.node.is_read_only() => Err(Error::Corrupt),
            Err(fatal) => {
                self.exit(world, id, &fatal);
                return None;
            }
        };
        process.calls.background_reads -= 1;
        Some(reply)
    }

    /// Runs a background job and passes its result to the node, unless the process has ended.
    pub(crate) fn finish_job(
        &mut self,
        world: &mut World,
        (id, boot): (MemberId, u64),
        running: Option<RunningJob>,
        job: Job,
    ) {
        if self.members.process_of_boot(id, boot).is_none() {
            return;
        }
        if let Some(running) = running {
            self.release(world, id, running);
        }
        match job.run() {
            Ok(Some(done)) => self.feed(world, id, boot, Input::JobDone { done }),
            Ok(None) => {}
            Err(fatal) => self.exit(world, id, &fatal),
        }
    }

    fn queue_work(&mut self, world: &mut World, id: MemberId, lane: Lane, sender: Sender, work: Work) {
        let Some(process) = self.members.process_mut(id) else { return };
        process.reads.turns.record_queued(lane, sender);
        process.reads.scheduler.submit(lane, sender.0, sender.1, (lane, sender, work));
        self.start_work(world, id);
    }

    fn release(&mut self, world: &mut World, id: MemberId, running: RunningJob) {
        let Some(process) = self.members.process_mut(id) else { return };
        let RunningJob { number, lane, slot } = running;
        let has_waited = process.reads.waiting.remove(&number);
        process.reads.turns.record_end(lane, has_waited);
        process.reads.scheduler.finish(slot);
        self.start_work(world, id);
    }

    fn start_work(&mut self, world: &mut World, id: MemberId) {
        let Some(process) = self.members.process_mut(id) else { return };
        let (boot, reads, budgets) = (process.boot, &mut process.reads, world.options.limits.reads);
        while let Some((mut slot, (lane, sender, work))) = reads.scheduler.start() {
            reads.last_number += 1;
            let number = reads.last_number;
            let is_cold = lane == Lane::Command || matches!(&work, Work::Read { task, .. } if task.is_cold());
            // Some jobs never learn that they wait, as on a file system that cannot tell.
            let waits = is_cold || world.rng.chance(1, 2);
            if waits {
                reads.scheduler.begin_wait(&mut slot);
                reads.waiting.insert(number);
            }
            if let Err(violation) = reads.turns.check_start(budgets, lane, sender, waits) {
                return world.fail(violation);
            }
            let latency = if lane == Lane::Command { world.options.append } else { world.options.flush };
            let (delay, running) =
                (self.slowdowns.disk_delay(world, id, latency), RunningJob { number, lane, slot });
            let done = match work {
                Work::Read { request, task } => Event::ReadDone { member: id, boot, running, request, task },
                Work::Job(job) => Event::JobDone { member: id, boot, running: Some(running), job },
            };
            world.schedule(delay, done);
        }
        if let Err(violation) = reads.turns.check_busy(budgets) {
            world.fail(violation);
        }
    }
}
