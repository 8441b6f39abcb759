//! The v2 store's commands and its event history.
//!
//! The in-memory state is small and can be rebuilt from the rows: the index, the counters, the next expiry,
//! and a summary of each event for matching watches.
//!
//! **Invariant:** each change takes the next index and produces one event. The history covers the last
//! [`HISTORY_INDEXES`] indexes.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::event::{Action, Event, KeyNode, UnixNanos, expiry};
use super::rows::{self, Head, Rows, RowsMut, Stats, StoredNode};
use super::{Code, Path, V2Error, tree};
use crate::error::Fatal;

/// The approximate overhead of a row, in addition to its key and value.
const ROW_BYTES: usize = 32;
/// The number of indexes that the history covers.
pub(super) const HISTORY_INDEXES: u64 = 1000;

/// The precondition of a conditional change. An empty value or an index of 0 is not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expected {
    /// The key's expected value.
    pub value: Bytes,
    /// The expected index of the key's last change.
    pub index: u64,
}

/// A change to the tree. TTLs are in seconds from the command's time, and `None` means no expiry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Command {
    /// Writes a key whether or not it exists, or creates a directory. A refresh requires an existing key,
    /// keeps its value and does not notify watchers.
    Set { path: Path, dir: bool, value: Bytes, ttl: Option<u64>, refresh: bool },
    /// Creates a key or a directory, which must not exist.
    Create { path: Path, dir: bool, value: Bytes, ttl: Option<u64> },
    /// Creates a node under `path`, named after its index so that names sort in creation order.
    CreateInOrder { path: Path, dir: bool, value: Bytes, ttl: Option<u64> },
    /// Writes an existing key, or the TTL of a directory.
    Update { path: Path, value: Bytes, ttl: Option<u64>, refresh: bool },
    /// Writes a key if it matches `expected`.
    CompareAndSwap { path: Path, expected: Expected, value: Bytes, ttl: Option<u64>, refresh: bool },
    /// Removes a key or a directory. `dir` allows an empty directory, and `recursive` allows any directory.
    Delete { path: Path, dir: bool, recursive: bool },
    /// Removes a key if it matches `expected`.
    CompareAndDelete { path: Path, expected: Expected },
    /// Removes up to `max` expired nodes, earliest first.
    Expire { max: u32 },
}

impl Command {
    /// Returns the key or directory that the command changes, or the root for an expiry.
    pub fn path(&self) -> &Path {
        static ROOT: Path = Path::ROOT;
        match self {
            Self::Set { path, .. }
            | Self::Create { path, .. }
            | Self::CreateInOrder { path, .. }
            | Self::Update { path, .. }
            | Self::CompareAndSwap { path, .. }
            | Self::Delete { path, .. }
            | Self::CompareAndDelete { path, .. } => path,
            Self::Expire { .. } => &ROOT,
        }
    }

    /// Returns the size of the path and value that the command writes, or 0 if it writes none.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Set { path, value, .. }
            | Self::Create { path, value, .. }
            | Self::CreateInOrder { path, value, .. }
            | Self::Update { path, value, .. }
            | Self::CompareAndSwap { path, value, .. } => path.as_bytes().len() + value.len(),
            Self::Delete { .. } | Self::CompareAndDelete { .. } | Self::Expire { .. } => 0,
        }
    }

    /// Returns the bytes that the command may add to the database, or 0 if the quota does not apply to it.
    pub fn space_needed(&self) -> u64 {
        match self.bytes() {
            0 => 0,
            // The data is stored twice: in the node and in the history.
            bytes => 2 * (bytes + ROW_BYTES) as u64,
        }
    }
}

/// A key or a directory copied from another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedNode {
    /// The node's path.
    pub path: Path,
    /// `None` for a directory.
    pub value: Option<Bytes>,
    /// The remaining seconds, if the node expires.
    pub ttl: Option<u64>,
    /// The index at which the node was created.
    pub created: u64,
    /// The index of the node's last change.
    pub modified: u64,
}

impl CopiedNode {
    /// Returns the size of the path and the value.
    pub fn bytes(&self) -> usize {
        self.path.as_bytes().len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The parts of an event that decide which watches match it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EventSummary {
    pub(super) index: u64,
    pub(super) key: Path,
    /// Whether the event removed a directory and its contents.
    pub(super) removes_directory: bool,
    pub(super) refresh: bool,
}

impl EventSummary {
    pub(super) fn of(event: &Event) -> Self {
        Self {
            index: event.index(),
            key: event.node.key.clone(),
            removes_directory: event.removes_directory(),
            refresh: event.refresh,
        }
    }
}

/// A watch for the first change at or after an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The watched key or directory.
    pub path: Path,
    /// Whether the watch includes descendants, except for hidden names.
    pub recursive: bool,
    /// The first index of interest.
    pub since: u64,
}

impl Watch {
    /// Returns whether the event matches this watch. Removing a directory matches every watch below it.
    pub(super) fn wants(&self, summary: &EventSummary) -> bool {
        let below =
            || self.recursive && summary.key.is_below(&self.path) && !summary.key.is_hidden_from(&self.path);
        let gone = || summary.removes_directory && self.path.is_below(&summary.key);
        summary.index >= self.since && !summary.refresh && (summary.key == self.path || below() || gone())
    }
}

/// The result of searching the history for a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistorySearch {
    /// The first matching event.
    Event(Box<Event>),
    /// No event matches yet.
    Nothing,
}

/// The in-memory part of the v2 store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Store {
    head: Head,
    next_expiry: Option<UnixNanos>,
    history: VecDeque<EventSummary>,
    /// Events up to this index happened in another cluster and are not in the history.
    copied_index: u64,
}

/// A change in progress, before it is recorded in the history.
struct Change<'a> {
    rows: &'a mut dyn RowsMut,
    now: UnixNanos,
    /// The index that the change will have.
    index: u64,
}

type Outcome = Result<Result<Event, V2Error>, Fatal>;

impl V2Store {
    /// Loads the store from its rows, which may be empty.
    ///
    /// # Errors
    /// The backend failed, or a row is damaged.
    pub fn load(rows: &dyn Rows) -> Result<Self, Fatal> {
        let mut history = VecDeque::new();
        rows::scan_events(rows, |event: Event| history.push_back(EventSummary::of(&event)))?;
        let next_expiry = rows::first_expiry(rows)?.map(|(at, _)| at);
        let copied_index = rows::read(rows, rows::COPIED_INDEX_KEY)?.unwrap_or(0);
        Ok(Self { head: tree::head(rows)?, next_expiry, history, copied_index })
    }

    /// Returns the index of the last change.
    pub fn index(&self) -> u64 {
        self.head.index
    }

    /// Returns the operation counters.
    pub fn stats(&self) -> Stats {
        self.head.stats
    }

    /// Returns the time at which the next node expires.
    pub fn next_expiry(&self) -> Option<UnixNanos> {
        self.next_expiry
    }

    /// Applies a command at time `now`. Returns its event, or one event per expired node.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error goes to the client; in that case only a counter
    /// has changed.
    pub fn apply(
        &mut self,
        rows: &mut dyn RowsMut,
        command: &Command,
        now: UnixNanos,
    ) -> Result<Result<Vec<Event>, V2Error>, Fatal> {
        let result = match command {
            Command::Expire { max } => Ok(self.expire(rows, *max, now)?),
            command => {
                let index = self.head.index + 1;
                let event = Change { rows, now, index }.make(command)?;
                if let Ok(event) = &event {
                    self.record(rows, event);
                }
                event.map(|event| vec![event])
            }
        };
        let events = result.as_deref().unwrap_or_default();
        self.count(command, events.len() as u64);
        rows.set(rows::head_key(), Some(rows::encode(&self.head, 0)));
        if events.iter().any(Event::affects_expiry) {
            self.next_expiry = rows::first_expiry(rows)?.map(|(at, _)| at);
        }
        Ok(result)
    }

    /// Adds nodes of another cluster and continues from that cluster's index. Existing nodes stay unchanged. Returns
    /// false if an index is out of range or a node has no directory.
    ///
    /// # Errors
    /// The backend failed, or a row is damaged.
    pub fn copy(
        &mut self,
        rows: &mut dyn RowsMut,
        index: u64,
        nodes: &[CopiedNode],
        now: UnixNanos,
    ) -> Result<bool, Fatal> {
        if i64::try_from(index).is_err() {
            return Ok(false);
        }
        let mut valid = true;
        for CopiedNode { path, value, ttl, created, modified } in nodes.iter().cloned() {
            valid &=
                modified <= index && tree::find(rows, &path.parent(), 0)?.is_ok_and(|node| node.is_dir());
            if valid && tree::find(rows, &path, 0)?.is_err() {
                let expires = ttl.and_then(|ttl| expiry(ttl, now));
                tree::put(rows, &path, None, &StoredNode { created, modified, expires, value });
            }
        }
        rows.set(rows::head_key(), Some(rows::encode(&Head { index, ..self.head }, 0)));
        rows.set(Bytes::from_static(rows::COPIED_INDEX_KEY), Some(rows::encode(&index, 0)));
        *self = Self::load(rows)?;
        Ok(valid)
    }

    /// Advances the index for changes that etcd counts although no client made them. etcd stores its members
    /// in the same tree.
    pub fn advance_index(&mut self, rows: &mut dyn RowsMut, changes: u64) {
        self.head.index += changes;
        rows.set(rows::head_key(), Some(rows::encode(&self.head, 0)));
    }

    /// Searches the history for the first event that matches a watch.
    ///
    /// # Errors
    /// The outer error is a storage failure. The inner error tells the client that its index has left the
    /// history.
    pub fn find(&self, rows: &dyn Rows, watch: &Watch) -> Result<Result<HistorySearch, V2Error>, Fatal> {
        let index = self.head.index;
        let first = index.saturating_sub(HISTORY_INDEXES).max(self.copied_index) + 1;
        if watch.since < first {
            let cause = format!("the requested history has been cleared [{first}/{}]", watch.since);
            return Ok(Err(V2Error { code: Code::EventIndexCleared, cause: cause.into(), index }));
        }
        let from = self.history.partition_point(|summary| summary.index < watch.since);
        let Some(summary) = self.history.range(from..).find(|summary| watch.wants(summary)) else {
            return Ok(Ok(HistorySearch::Nothing));
        };
        let event = rows::read(rows, &rows::event_key(summary.index))?.ok_or_else(|| {
            Fatal::corrupt(format!("the v2 store has lost the event at index {}", summary.index))
        })?;
        Ok(Ok(HistorySearch::Event(Box::new(event))))
    }

    fn expire(&mut self, rows: &mut dyn RowsMut, max: u32, now: UnixNanos) -> Result<Vec<Event>, Fatal> {
        let mut events = Vec::new();
        while events.len() < max as usize
            && let Some((at, path)) = rows::first_expiry(rows)?
            && at <= now
        {
            let index = self.head.index + 1;
            let event = Change { rows, now, index }.remove(&path, Action::Expire, |_, _| Ok(None))?;
            let event = event
                .map_err(|error| Fatal::corrupt(format!("the v2 store cannot expire a node: {error:?}")))?;
            self.record(rows, &event);
            events.push(event);
        }
        Ok(events)
    }

    /// Adds an event to the history and advances the index.
    fn record(&mut self, rows: &mut dyn RowsMut, event: &Event) {
        self.head.index = event.index();
        rows.set(rows::event_key(event.index()), Some(rows::encode(event, event.bytes())));
        self.history.push_back(EventSummary::of(event));
        while let Some(old) = self.history.front().map(|summary| summary.index)
            && old + HISTORY_INDEXES <= self.head.index
        {
            self.history.pop_front();
            rows.set(rows::event_key(old), None);
        }
    }

    fn count(&mut self, command: &Command, events: u64) {
        let stats = &mut self.head.stats;
        let (success, fail) = match command {
            Command::Set { .. } => (&mut stats.sets_success, &mut stats.sets_fail),
            Command::Create { .. } | Command::CreateInOrder { .. } => {
                (&mut stats.create_success, &mut stats.create_fail)
            }
            Command::Update { .. } => (&mut stats.update_success, &mut stats.update_fail),
            Command::CompareAndSwap { .. } => {
                (&mut stats.compare_and_swap_success, &mut stats.compare_and_swap_fail)
            }
            Command::Delete { .. } => (&mut stats.delete_success, &mut stats.delete_fail),
            Command::CompareAndDelete { .. } => {
                (&mut stats.compare_and_delete_success, &mut stats.compare_and_delete_fail)
            }
            Command::Expire { .. } => {
                stats.expire_count += events;
                return;
            }
        };
        *(if events > 0 { success } else { fail }) += 1;
    }
}

impl Change<'_> {
    fn make(mut self, command: &Command) -> Outcome {
        match command {
            Command::Set { path, dir, value, ttl, refresh } => self.set(path, *dir, value, *ttl, *refresh),
            Command::Create { path, dir, value, ttl } => {
                self.create(path, Action::Create, self.node(*dir, value, *ttl))
            }
            Command::CreateInOrder { path, dir, value, ttl } => {
                let path = path.child(&format!("{:020}", self.index));
                self.create(&path, Action::Create, self.node(*dir, value, *ttl))
            }
            Command::Update { path, value, ttl, refresh } => {
                self.update(path, Action::Update, value, *ttl, *refresh, |change, node| {
                    let writes_dir = node.is_dir() && !value.is_empty();
                    Ok(writes_dir.then(|| change.error(Code::NotFile, path.bytes())))
                })
            }
            Command::CompareAndSwap { path, expected, value, ttl, refresh } => {
                self.update(path, Action::CompareAndSwap, value, *ttl, *refresh, |change, node| {
                    Ok(change.mismatch(path, node, expected))
                })
            }
            Command::Delete { path, dir, recursive } => self.remove(path, Action::Delete, |change, node| {
                Ok(if !node.is_dir() || *recursive {
                    None
                } else if !dir {
                    Some(change.error(Code::NotFile, path.bytes()))
                } else if !tree::is_empty(change.rows, path)? {
                    Some(change.error(Code::DirectoryNotEmpty, path.bytes()))
                } else {
                    None
                })
            }),
            Command::CompareAndDelete { path, expected } => {
                self.remove(path, Action::CompareAndDelete, |change, node| {
                    Ok(change.mismatch(path, node, expected))
                })
            }
            Command::Expire { .. } => unreachable!("an expiry has no limit on its changes"),
        }
    }

    fn error(&self, code: Code, cause: impl Into<Bytes>) -> V2Error {
        V2Error { code, cause: cause.into(), index: self.index - 1 }
    }

    fn root_is_read_only(&self) -> Outcome {
        Ok(Err(self.error(Code::RootReadOnly, "/")))
    }

    fn find(&self, path: &Path) -> Result<Result<StoredNode, V2Error>, Fatal> {
        tree::find(self.rows, path, self.index - 1)
    }

    /// Builds a node that this change creates.
    fn node(&self, dir: bool, value: &Bytes, ttl: Option<u64>) -> StoredNode {
        StoredNode {
            created: self.index,
            modified: self.index,
            expires: ttl.and_then(|ttl| expiry(ttl, self.now)),
            value: (!dir).then(|| value.clone()),
        }
    }

    fn event(&self, action: Action, node: KeyNode, before: Option<KeyNode>, refresh: bool) -> Event {
        let node = KeyNode { modified_index: self.index, ..node };
        Event { action, node, prev_node: before, refresh }
    }

    fn set(&mut self, path: &Path, dir: bool, value: &Bytes, ttl: Option<u64>, refresh: bool) -> Outcome {
        let before = match self.find(path)? {
            Ok(before) => before,
            Err(error) if error.code == Code::KeyNotFound && !refresh => {
                return self.create(path, Action::Set, self.node(dir, value, ttl));
            }
            Err(error) => return Ok(Err(error)),
        };
        if path.is_root() {
            return self.root_is_read_only();
        }
        let Some(old) = &before.value else {
            return Ok(Err(self.error(Code::NotFile, path.bytes())));
        };
        let node = self.node(dir, if refresh { old } else { value }, ttl);
        tree::put(self.rows, path, Some(&before), &node);
        let (visible, prev) =
            (tree::to_key_node(path, &node, self.now), tree::to_key_node(path, &before, self.now));
        Ok(Ok(self.event(Action::Set, visible, Some(prev), refresh)))
    }

    /// Creates a node that does not exist yet, and any missing parent directories.
    fn create(&mut self, path: &Path, action: Action, node: StoredNode) -> Outcome {
        if path.is_root() {
            return self.root_is_read_only();
        }
        match self.find(path)? {
            Ok(_) => return Ok(Err(self.error(Code::KeyExists, path.bytes()))),
            Err(error) if error.code == Code::KeyNotFound => {
                let first = Path::from_clean(error.cause);
                let directory = self.node(true, &Bytes::new(), None);
                for level in path.parent().levels().filter(|level| *level == first || level.is_below(&first))
                {
                    tree::put(self.rows, &level, None, &directory);
                }
            }
            Err(error) => return Ok(Err(error)),
        }
        tree::put(self.rows, path, None, &node);
        Ok(Ok(self.event(action, tree::to_key_node(path, &node, self.now), None, false)))
    }

    /// Changes an existing node, unless `refuse` returns an error.
    fn update(
        &mut self,
        path: &Path,
        action: Action,
        value: &Bytes,
        ttl: Option<u64>,
        refresh: bool,
        refuse: impl FnOnce(&Self, &StoredNode) -> Result<Option<V2Error>, Fatal>,
    ) -> Outcome {
        if path.is_root() {
            return self.root_is_read_only();
        }
        let before = match self.find(path)? {
            Ok(before) => before,
            Err(error) => return Ok(Err(error)),
        };
        if let Some(error) = refuse(self, &before)? {
            return Ok(Err(error));
        }
        let mut node = StoredNode { expires: ttl.and_then(|ttl| expiry(ttl, self.now)), ..before.clone() };
        if !node.is_dir() {
            // As in etcd, a directory keeps its index when only its TTL changes.
            node.modified = self.index;
            if !refresh {
                node.value = Some(value.clone());
            }
        }
        tree::put(self.rows, path, Some(&before), &node);
        let (visible, prev) =
            (tree::to_key_node(path, &node, self.now), tree::to_key_node(path, &before, self.now));
        Ok(Ok(self.event(action, visible, Some(prev), refresh)))
    }

    /// Removes a node and its descendants, unless `refuse` returns an error.
    fn remove(
        &mut self,
        path: &Path,
        action: Action,
        refuse: impl FnOnce(&Self, &StoredNode) -> Result<Option<V2Error>, Fatal>,
    ) -> Outcome {
        // As in etcd, a compare-and-delete of the root fails with "Not a file" instead.
        if path.is_root() && action != Action::CompareAndDelete {
            return self.root_is_read_only();
        }
        let before = match self.find(path)? {
            Ok(before) => before,
            Err(error) => return Ok(Err(error)),
        };
        if let Some(error) = refuse(self, &before)? {
            return Ok(Err(error));
        }
        tree::remove(self.rows, path, &before)?;
        let prev = tree::to_key_node(path, &before, self.now);
        let visible = KeyNode { value: None, expires: None, ttl: 0, ..prev.clone() };
        Ok(Ok(self.event(action, visible, Some(prev), false)))
    }

    /// Returns the error if a key does not match `expected`.
    fn mismatch(&self, path: &Path, node: &StoredNode, expected: &Expected) -> Option<V2Error> {
        let Some(value) = &node.value else { return Some(self.error(Code::NotFile, path.bytes())) };
        let mut parts: Vec<Vec<u8>> = Vec::new();
        if !expected.value.is_empty() && expected.value != value {
            parts.push([b"[", &expected.value[..], b" != ", value, b"]"].concat());
        }
        if expected.index != 0 && expected.index != node.modified {
            parts.push(format!("[{} != {}]", expected.index, node.modified).into_bytes());
        }
        (!parts.is_empty()).then(|| self.error(Code::CompareFailed, parts.join(&b' ')))
    }
}
