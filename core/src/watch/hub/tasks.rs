//! Parks the streams whose history must be read on another thread, and starts their tasks in order.
//!
//! A stream waits for one task at a time, so the streams take turns, and their number bounds the queue.
//!
//! Invariant: a parked stream resumes when its task finishes or is dropped.

use std::collections::{BTreeMap, VecDeque};

use super::super::HistoryReader;
use super::super::catch_up::Window;
use super::super::task::{Found, Read, RetiredWindows, Task, TaskKey, TaskResult, WindowResult, WindowTask};
use super::super::watcher::Interest;
use super::WatchHub;

/// The maximum number of groups that one task builds events for.
const TASK_GROUPS_MAX: usize = 4096;

/// The work for other threads, by stage.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// The streams that wait for each unfinished task.
    parked: BTreeMap<TaskKey, Vec<u64>>,
    queued: VecDeque<WindowTask>,
    /// The started tasks that the node has not taken yet.
    started: VecDeque<Task>,
    arrived: VecDeque<WindowResult>,
    pub(super) retired: RetiredWindows,
}

impl Tasks {
    pub(super) fn has_results(&self) -> bool {
        !self.arrived.is_empty()
    }

    pub(super) fn is_parked(&self, stream: u64) -> bool {
        self.parked.values().any(|streams| streams.contains(&stream))
    }

    /// Returns the number of tasks that have started, and whose streams have not been served yet.
    pub(super) fn running(&self) -> usize {
        self.parked.len() - self.queued.len()
    }
}

impl WatchHub {
    /// Takes a task for another thread. Run it on the store of the last call to [`WatchHub::work`], and pass its result to
    /// [`WatchHub::handle_result`].
    pub fn take_task(&mut self) -> Option<Task> {
        self.tasks.started.pop_front()
    }

    /// Takes the windows that another thread should free.
    pub fn take_retired(&mut self) -> Option<RetiredWindows> {
        Some(std::mem::take(&mut self.tasks.retired)).filter(|retired| !retired.0.is_empty())
    }

    /// Accepts a task's result. A later slice serves the parked streams.
    pub fn handle_result(&mut self, result: TaskResult) {
        match result.0 {
            Found::Window(result) => self.tasks.arrived.push_back(result),
            Found::Previous { stream, values } => self.finish_previous_task(stream, &values),
        }
    }

    /// Parks a stream until the task with this key has finished. `window` has the task's rows, if they are known.
    pub(super) fn park(&mut self, stream: u64, key: TaskKey, window: Option<&Window>) {
        if !self.tasks.parked.contains_key(&key) {
            // A task that has to queue reads its rows again, so that the queue holds no ordinary windows.
            let has_to_queue = self.tasks.parked.len() >= self.options.tasks_max;
            let window = window.filter(|window| !has_to_queue || window.is_large(&self.options));
            let (options, groups) = (self.options.clone(), self.groups_of_task(stream, key));
            let window = window.map(Window::share);
            let task = WindowTask { key, options, window, groups };
            self.tasks.queued.push_back(task);
        }
        self.tasks.parked.entry(key).or_default().push(stream);
        let state = self.streams.get_mut(&stream).expect("an unsynced watcher has a stream");
        assert!(!state.parked, "a stream waits for one task at a time");
        state.parked = true;
        state.cold_group = key.cold_group.or(state.cold_group);
        self.refresh(stream);
    }

    /// Starts the queued tasks that fit. A task whose streams are closed, or whose position is compacted, is dropped.
    pub(super) fn start_tasks(&mut self, store: &dyn HistoryReader) {
        while let Some(task) = self.start_previous_task(store) {
            self.tasks.started.push_back(Task(Read::Previous(task)));
        }
        while self.tasks.running() < self.options.tasks_max
            && let Some(task) = self.tasks.queued.pop_front()
        {
            let is_awaited = self.tasks.parked[&task.key].iter().any(|id| self.streams.contains_key(id));
            if is_awaited && task.key.from >= store.compact_revision() {
                self.tasks.started.push_back(Task(Read::Window(Box::new(task))));
            } else {
                self.tasks.retired.0.extend(task.window);
                self.unpark(task.key).into_iter().for_each(|stream| self.refresh(stream));
            }
        }
    }

    /// Returns the oldest result, with the streams that have waited for it. The caller must refresh those streams.
    pub(super) fn take_result(&mut self) -> Option<(WindowResult, Vec<u64>)> {
        let result = self.tasks.arrived.pop_front()?;
        let streams = self.unpark(result.key);
        Some((result, streams))
    }

    fn unpark(&mut self, key: TaskKey) -> Vec<u64> {
        let streams = self.tasks.parked.remove(&key).expect("each task ends once");
        for stream in &streams {
            if let Some(state) = self.streams.get_mut(stream) {
                state.parked = false;
            }
        }
        streams
    }

    /// Returns the groups that a task should build events for, starting with those of `stream`.
    fn groups_of_task(&self, stream: u64, key: TaskKey) -> BTreeMap<u64, (Interest, bool)> {
        let TaskKey { from, cold_group } = key;
        let others = self.lagging.range((from, 0)..=(from, u64::MAX)).map(|&(_, other)| other);
        let states = std::iter::once(stream).chain(others).map(|reader| &self.streams[&reader]);
        let mut watchers = states.flat_map(|state| {
            state.unsynced.range((from, i64::MIN)..=(from, i64::MAX)).map(|(_, id)| &state.watchers[id])
        });
        if let Some(serial) = cold_group {
            let watcher = watchers.find(|watcher| self.groups.serial(watcher.group) == serial);
            let group = watcher.expect("the stream has a watcher of its cold group").group;
            // A watcher that wants fragments may join the task later.
            return BTreeMap::from([(serial, (self.groups.interest(group).clone(), true))]);
        }
        let mut groups = BTreeMap::new();
        while groups.len() < TASK_GROUPS_MAX
            && let Some(watcher) = watchers.next()
        {
            let (_, fragment) = groups
                .entry(self.groups.serial(watcher.group))
                .or_insert_with(|| (self.groups.interest(watcher.group).clone(), false));
            *fragment |= watcher.fragment;
        }
        groups
    }
}
