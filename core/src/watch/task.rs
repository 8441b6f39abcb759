//! Reads history and previous values for watchers on another thread.
//!
//! A *shared* task reads a window, and builds the events that need nothing more from the disk. A group whose previous
//! values are not in memory gets a task of its own, so that no other group waits for those values.
//!
//! Invariant: a task's result has the events of each of its groups, or marks that group as cold.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::catch_up::Window;
use super::previous::{ColdValue, Gaps, RecentLengths, read_values};
use super::watcher::Interest;
use super::{HistoryLimits, HistoryReader, WatchOptions};
use crate::error::Fatal;
use crate::scheduler::Lane;

/// A read of the hub that any thread can run.
#[derive(Debug)]
pub struct Task(pub(super) Read);

#[derive(Debug)]
pub(super) enum Read {
    Window(Box<WindowTask>),
    Previous(PreviousTask),
}

/// The result of a [`Task`].
#[derive(Debug)]
pub struct TaskResult(pub(super) Found);

#[derive(Debug)]
pub(super) enum Found {
    Window(WindowResult),
    Previous { stream: u64, values: Vec<Arc<ColdValue>> },
}

impl Task {
    /// Returns the lane in which the task takes its turn.
    pub fn lane(&self) -> Lane {
        match self.0 {
            Read::Window(_) => Lane::Part,
            Read::Previous(_) => Lane::Small,
        }
    }

    /// Runs the task.
    ///
    /// # Errors
    /// The store could not be read.
    pub fn run(self, store: &dyn HistoryReader) -> Result<TaskResult, Fatal> {
        Ok(TaskResult(match self.0 {
            Read::Window(task) => Found::Window(task.run(store)?),
            Read::Previous(PreviousTask { stream, mut values, overlap, view }) => {
                values.truncate(read_values(&values, overlap, &*view)?);
                Found::Previous { stream, values }
            }
        }))
    }
}

/// The first previous values that one stream lacks.
#[derive(Debug)]
pub(super) struct PreviousTask {
    pub(super) stream: u64,
    pub(super) values: Vec<Arc<ColdValue>>,
    /// The number of reads that the task may start.
    pub(super) overlap: usize,
    pub(super) view: Box<dyn HistoryReader + Send>,
}

/// Identifies a [`WindowTask`]. All streams that need the same key wait for one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskKey {
    /// The position of the task's watchers.
    pub(super) from: i64,
    /// The serial number of the group whose previous values the task waits for; `None` for a shared task.
    pub(super) cold_group: Option<u64>,
}

/// A window or a large revision to read on another thread, with the groups whose watchers wait for it.
#[derive(Debug)]
pub(super) struct WindowTask {
    pub(super) key: TaskKey,
    pub(super) options: WatchOptions,
    /// The rows, if they have been read already.
    pub(super) window: Option<Window>,
    /// By serial number: a group's interest, and whether to build its fragments.
    pub(super) groups: BTreeMap<u64, (Interest, bool)>,
}

/// The result of a [`WindowTask`].
#[derive(Debug)]
pub(super) struct WindowResult {
    pub(super) key: TaskKey,
    pub(super) window: Window,
}

/// Windows that are expensive to free.
#[derive(Debug, Default)]
pub struct RetiredWindows(pub(super) Vec<Window>);

impl WindowTask {
    /// Reads the history and builds the events of the groups.
    fn run(self, store: &dyn HistoryReader) -> Result<WindowResult, Fatal> {
        let Self { key, options, window, groups } = self;
        let mut window = match window.filter(|window| window.covers(key.from, store)) {
            Some(window) => window,
            None => read_window(key.from, &options, store)?,
        };
        // Without lengths, the events have no gaps.
        let (bytes_max, lengths) = (options.fragment_bytes_max, RecentLengths::default());
        for (group, (interest, fragment)) in groups {
            let gaps = Gaps::new(&lengths, false);
            let built = match key.cold_group {
                Some(_) => Some(window.batch(group, &interest, key.from, bytes_max, gaps, store)?),
                None => window.try_batch(group, &interest, key.from, bytes_max, gaps, store)?,
            };
            if let Some((batch, _)) = built {
                batch.parts(fragment, bytes_max);
            }
        }
        Ok(WindowResult { key, window })
    }
}

/// A task waits for its turn of the disk and blocks no event loop, so it reads more rows than a slice, within the same bytes.
const TASK_SLICES: usize = 4;

/// Reads the rows of several slices, or else the large revision `from` alone.
fn read_window(from: i64, options: &WatchOptions, store: &dyn HistoryReader) -> Result<Window, Fatal> {
    if let Some(window) = Window::read(from, TASK_SLICES, options, store)? {
        return Ok(window);
    }
    let limits = HistoryLimits { rows: 1, bytes: 1, revision_rows: usize::MAX };
    Ok(Window::read_within(from, limits, store)?.expect("a read without a row limit always succeeds"))
}
