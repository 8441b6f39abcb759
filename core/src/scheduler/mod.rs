//! Decides which reads run on other threads, and when. The driver owns the threads, and the memory of the responses.
//!
//! A job belongs to a [`Lane`], by the most that it may cost, so a cheap job never waits for an expensive one. Within a
//! lane, clients take turns. A job starts when its lane has a free *disk slot* and a free *CPU slot*. It keeps the disk slot
//! until it ends, and lends the CPU slot to the next job while it waits for the disk. Jobs on cached data therefore run
//! one per core, and cold jobs overlap.
//!
//! A job that returns from the disk continues at once, even if its CPU slot is taken. Suspending it would only keep its
//! memory for longer.
//!
//! **Invariant:** a lane never has more running jobs than disk slots, and a queued job can start whenever its lane has
//! both kinds of slots. The producers of the jobs bound the queues.

mod round_robin;

pub use round_robin::RoundRobin;

/// The number of small reads that may wait for the disk together. Linux queues this many requests for a device by default.
pub const DISK_SLOTS: usize = 128;
/// More cores raise no budget, because each running list holds memory.
const CORES_MAX: usize = 16;

/// A class of jobs with budgets of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The prefetch of a command, for which all writes and linearizable reads wait.
    Command,
    /// A read of a bounded number of rows. Nearly all reads start here, and move on if they exceed the bound.
    Small,
    /// The next part of a stream: a slice of a large response, or a window of a watcher's history.
    Part,
    /// A range that visits any number of rows, but holds a bounded number.
    List,
    /// A read that holds all its rows at once, such as a sorted range.
    Whole,
    /// A hash, which reads the whole database.
    Hash,
}

impl Lane {
    /// All lanes, in the order in which their jobs get a thread.
    pub const ALL: [Self; 6] = [Self::Command, Self::Small, Self::Part, Self::List, Self::Whole, Self::Hash];
}

/// The slots of each lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// The CPU slots of each lane.
    pub cpu_slots: usize,
    /// The disk slots of [`Lane::Small`].
    pub small_disk_slots: usize,
}

impl Budgets {
    /// Returns the budgets of a machine. A lane has at least two CPU slots, so that one long job does not stop it.
    pub fn for_cores(cores: usize) -> Self {
        Self { cpu_slots: cores.clamp(2, CORES_MAX), small_disk_slots: DISK_SLOTS }
    }

    /// Returns the number of jobs that may run in a lane. The more memory its jobs hold, the fewer overlap.
    pub fn disk_slots(self, lane: Lane) -> usize {
        match lane {
            Lane::Command => DISK_SLOTS,
            Lane::Small => self.small_disk_slots,
            Lane::Part => 16 * self.cpu_slots,
            Lane::List => 4 * self.cpu_slots,
            Lane::Whole | Lane::Hash => self.cpu_slots,
        }
    }
}

/// The slots of a running job, which [`Scheduler::finish`] takes back.
#[derive(Debug)]
#[must_use]
pub struct Slot {
    lane: Lane,
    is_waiting: bool,
}

/// The queued jobs `J` of clients `C`, and the slots of the running jobs.
#[derive(Debug)]
pub struct Scheduler<C, J> {
    budgets: Budgets,
    lanes: [LaneState<C, J>; Lane::ALL.len()],
}

#[derive(Debug)]
struct LaneState<C, J> {
    queue: RoundRobin<C, u64, J>,
    running: usize,
    /// The running jobs that wait for the disk.
    waiting: usize,
}

impl<C: Clone + Ord, J> Scheduler<C, J> {
    /// Creates a scheduler without jobs.
    pub fn new(budgets: Budgets) -> Self {
        assert!(budgets.cpu_slots > 0 && budgets.small_disk_slots > 0, "each lane can run a job");
        let lanes = Lane::ALL.map(|_| LaneState { queue: RoundRobin::default(), running: 0, waiting: 0 });
        Self { budgets, lanes }
    }

    /// Queues a job of a client's connection.
    pub fn submit(&mut self, lane: Lane, client: C, connection: u64, job: J) {
        self.lanes[lane as usize].queue.push(client, connection, job);
    }

    /// Returns whether [`Self::start`] would return a job.
    pub fn can_start(&self) -> bool {
        self.ready_lane().is_some()
    }

    /// Returns the next job that may run.
    pub fn start(&mut self) -> Option<(Slot, J)> {
        let lane = self.ready_lane()?;
        let state = &mut self.lanes[lane as usize];
        let job = state.queue.pop().expect("a ready lane has a job");
        state.running += 1;
        Some((Slot { lane, is_waiting: false }, job))
    }

    /// Lends a job's CPU slot to other jobs, because the job waits for the disk.
    pub fn begin_wait(&mut self, slot: &mut Slot) {
        assert!(!slot.is_waiting, "a job waits for one read at a time");
        slot.is_waiting = true;
        self.lanes[slot.lane as usize].waiting += 1;
    }

    /// Records that a job computes again.
    pub fn end_wait(&mut self, slot: &mut Slot) {
        assert!(slot.is_waiting, "only a waiting job continues");
        slot.is_waiting = false;
        self.lanes[slot.lane as usize].waiting -= 1;
    }

    /// Frees the slots of a job that has ended.
    pub fn finish(&mut self, slot: Slot) {
        let state = &mut self.lanes[slot.lane as usize];
        state.waiting -= usize::from(slot.is_waiting);
        state.running -= 1;
        assert!(state.waiting <= state.running, "each slot is returned to its own scheduler");
    }

    /// Removes the queued jobs that `is_over` selects, such as those whose requester is gone.
    pub fn remove(&mut self, mut is_over: impl FnMut(&J) -> bool) -> Vec<J> {
        self.lanes.iter_mut().flat_map(|state| state.queue.remove(&mut is_over)).collect()
    }

    /// Returns the number of a lane's running jobs that wait for the disk.
    pub fn waiting(&self, lane: Lane) -> usize {
        self.lanes[lane as usize].waiting
    }

    fn ready_lane(&self) -> Option<Lane> {
        Lane::ALL.into_iter().find(|&lane| {
            let LaneState { queue, running, waiting } = &self.lanes[lane as usize];
            let has_cpu_slot = running - waiting < self.budgets.cpu_slots;
            !queue.is_empty() && has_cpu_slot && *running < self.budgets.disk_slots(lane)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a scheduler for two cores, with 1,000 jobs of one client in a lane.
    fn flooded(lane: Lane) -> Scheduler<&'static str, u32> {
        let mut scheduler = Scheduler::new(Budgets::for_cores(2));
        (0..1000).for_each(|job| scheduler.submit(lane, "greedy", 1, job));
        scheduler
    }

    /// Starts jobs that wait for the disk, until no more can start.
    fn start_cold(scheduler: &mut Scheduler<&str, u32>) -> Vec<Slot> {
        let mut slots = Vec::new();
        while let Some((mut slot, _)) = scheduler.start() {
            scheduler.begin_wait(&mut slot);
            slots.push(slot);
        }
        slots
    }

    #[test]
    fn cached_jobs_run_one_per_core_and_cold_jobs_overlap() {
        let mut scheduler = flooded(Lane::List);
        let cached = Vec::from_iter(std::iter::from_fn(|| scheduler.start()));
        assert_eq!(cached.len(), 2);
        cached.into_iter().for_each(|(slot, _)| scheduler.finish(slot));

        let mut cold = start_cold(&mut scheduler);
        assert_eq!(cold.len(), 8);
        cold[..3].iter_mut().for_each(|slot| scheduler.end_wait(slot));
        for can_start in [false, true] {
            scheduler.finish(cold.remove(0));
            assert_eq!(scheduler.can_start(), can_start);
        }
    }

    #[test]
    fn hung_jobs_of_one_lane_delay_no_other_lane() {
        for hung in Lane::ALL {
            let mut scheduler = flooded(hung);
            assert_eq!(start_cold(&mut scheduler).len(), Budgets::for_cores(2).disk_slots(hung));
            for other in Lane::ALL.into_iter().filter(|lane| *lane != hung) {
                scheduler.submit(other, "greedy", 1, 7777);
                assert_eq!(scheduler.start().map(|(_, job)| job), Some(7777));
            }
        }
    }

    #[test]
    fn the_jobs_of_a_requester_that_is_gone_never_start() {
        let mut scheduler = flooded(Lane::Small);
        assert_eq!(scheduler.remove(|job| *job != 500).len(), 999);
        assert_eq!(scheduler.start().map(|(_, job)| job), Some(500));
        assert!(!scheduler.can_start());
    }
}
