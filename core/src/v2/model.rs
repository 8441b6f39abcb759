//! A naive reference model of the v2 store: a map of all paths and a list of all events. It follows etcd's
//! observed behaviour and uses no rows or lookup tables. Only tests and the simulator use it, to check the
//! real store.
//!
//! The model remembers every past state, so that a response can be checked against the index that it reports.
//! Keys and values must be UTF-8.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::event::{Action, Event, KeyNode};
use super::{Code, Command, Expected, HistorySearch, Path, V2Error, Watch};

#[derive(Clone, Debug)]
struct Entry {
    value: Option<Bytes>,
    expires: Option<i64>,
    created: u64,
    modified: u64,
}

/// The current state and all past states.
#[derive(Debug)]
pub struct Model {
    entries: BTreeMap<String, Entry>,
    events: Vec<Event>,
    index: u64,
    /// The entries at each index.
    past: BTreeMap<u64, BTreeMap<String, Entry>>,
}

fn text(path: &Path) -> String {
    String::from_utf8_lossy(path.as_bytes()).into_owned()
}

fn path(text: &str) -> Path {
    Path::new(text.as_bytes()).expect("the model stores only valid paths")
}

fn ancestors(key: &str) -> Vec<String> {
    key.match_indices('/').skip(1).map(|(at, _)| key[..at].to_owned()).collect()
}

fn to_key_node(key: &str, entry: &Entry, now: i64) -> KeyNode {
    let left = entry.expires.map_or(0.0, |at| (at - now) as f64 / 1e9);
    KeyNode {
        key: path(key),
        value: entry.value.clone(),
        dir: entry.value.is_none(),
        expires: entry.expires,
        ttl: if left > 0.0 { left.ceil() as i64 } else { left.trunc() as i64 },
        nodes: Vec::new(),
        modified_index: entry.modified,
        created_index: entry.created,
    }
}

impl Default for Model {
    fn default() -> Self {
        let past = BTreeMap::from([(3, BTreeMap::new())]);
        Self { entries: BTreeMap::new(), events: Vec::new(), index: 3, past }
    }
}

impl Model {
    /// Returns the index of the last change.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns whether any node has a TTL.
    pub fn has_ttls(&self) -> bool {
        self.entries.values().any(|entry| entry.expires.is_some())
    }

    fn fail<T>(&self, code: Code, cause: &str) -> Result<T, V2Error> {
        Err(V2Error { code, cause: cause.to_owned().into(), index: self.index })
    }

    fn lookup(&self, key: &str) -> Result<Entry, V2Error> {
        if key.is_empty() {
            return Ok(Entry { value: None, expires: None, created: 0, modified: 0 });
        }
        for part in ancestors(key) {
            match self.entries.get(&part) {
                None => return self.fail(Code::KeyNotFound, &part),
                Some(entry) if entry.value.is_some() => return self.fail(Code::NotDirectory, &part),
                Some(_) => {}
            }
        }
        self.entries.get(key).cloned().map_or_else(|| self.fail(Code::KeyNotFound, key), Ok)
    }

    fn push(&mut self, action: Action, node: KeyNode, prev: Option<KeyNode>, refresh: bool) -> Vec<Event> {
        self.index += 1;
        let node = KeyNode { modified_index: self.index, ..node };
        let event = Event { action, node, prev_node: prev, refresh };
        self.events.push(event.clone());
        vec![event]
    }

    fn write(&mut self, key: &str, dir: bool, value: &Bytes, expires: Option<i64>) -> Entry {
        let index = self.index + 1;
        let entry = |value, expires| Entry { value, expires, created: index, modified: index };
        for part in ancestors(key) {
            self.entries.entry(part).or_insert_with(|| entry(None, None));
        }
        let made = entry((!dir).then(|| value.clone()), expires);
        self.entries.insert(key.to_owned(), made.clone());
        made
    }

    fn remove(&mut self, key: &str) {
        let below = format!("{key}/");
        self.entries.retain(|other, _| other != key && !other.starts_with(&below));
    }

    fn compare(&self, entry: &Entry, key: &str, expected: &Expected) -> Result<(), V2Error> {
        let Some(value) = &entry.value else { return self.fail(Code::NotFile, key) };
        let value_differs = !expected.value.is_empty() && expected.value != value;
        let index_differs = expected.index != 0 && expected.index != entry.modified;
        let have = String::from_utf8_lossy(value);
        let want = String::from_utf8_lossy(&expected.value);
        let cause = match (value_differs, index_differs) {
            (false, false) => return Ok(()),
            (true, false) => format!("[{want} != {have}]"),
            (false, true) => format!("[{} != {}]", expected.index, entry.modified),
            (true, true) => format!("[{want} != {have}] [{} != {}]", expected.index, entry.modified),
        };
        self.fail(Code::CompareFailed, &cause)
    }

    /// Applies a command, like [`super::V2Store::apply`].
    ///
    /// # Errors
    /// The error for the client.
    pub fn apply(&mut self, command: &Command, now: i64) -> Result<Vec<Event>, V2Error> {
        let result = self.change(command, now);
        self.past.insert(self.index, self.entries.clone());
        result
    }

    fn change(&mut self, command: &Command, now: i64) -> Result<Vec<Event>, V2Error> {
        let at = |ttl: &Option<u64>| ttl.map(|ttl| now + ttl as i64 * 1_000_000_000);
        match command {
            Command::Set { path, dir, value, ttl, refresh } => {
                let key = text(path);
                let old = match self.lookup(&key) {
                    Err(error) if error.code == Code::KeyNotFound && !refresh => None,
                    found => Some(found?),
                };
                if key.is_empty() {
                    return self.fail(Code::RootReadOnly, "/");
                }
                if old.as_ref().is_some_and(|old| old.value.is_none()) {
                    return self.fail(Code::NotFile, &key);
                }
                let kept = old.as_ref().and_then(|old| old.value.clone()).filter(|_| *refresh);
                let entry = self.write(&key, *dir, &kept.unwrap_or(value.clone()), at(ttl));
                let prev = old.map(|old| to_key_node(&key, &old, now));
                Ok(self.push(Action::Set, to_key_node(&key, &entry, now), prev, *refresh))
            }
            Command::Create { path, dir, value, ttl } => self.create(&text(path), *dir, value, at(ttl), now),
            Command::CreateInOrder { path, dir, value, ttl } => {
                let key = format!("{}/{:020}", text(path), self.index + 1);
                self.create(&key, *dir, value, at(ttl), now)
            }
            Command::Update { path, value, ttl, refresh } => {
                self.update(Action::Update, &text(path), value, at(ttl), *refresh, None, now)
            }
            Command::CompareAndSwap { path, expected, value, ttl, refresh } => {
                let (key, action) = (text(path), Action::CompareAndSwap);
                self.update(action, &key, value, at(ttl), *refresh, Some(expected), now)
            }
            Command::Delete { path, dir, recursive } => {
                let key = text(path);
                if key.is_empty() {
                    return self.fail(Code::RootReadOnly, "/");
                }
                let old = self.lookup(&key)?;
                if old.value.is_none() {
                    let below = format!("{key}/");
                    let full = self.entries.keys().any(|other| other.starts_with(&below));
                    if !dir && !recursive {
                        return self.fail(Code::NotFile, &key);
                    }
                    if full && !recursive {
                        return self.fail(Code::DirectoryNotEmpty, &key);
                    }
                }
                Ok(self.removed(Action::Delete, &key, &old, now))
            }
            Command::CompareAndDelete { path, expected } => {
                let key = text(path);
                let old = self.lookup(&key)?;
                self.compare(&old, &key, expected)?;
                Ok(self.removed(Action::CompareAndDelete, &key, &old, now))
            }
            Command::Expire { max } => {
                let mut events = Vec::new();
                while events.len() < *max as usize {
                    let due =
                        self.entries.iter().filter_map(|(key, entry)| Some((entry.expires?, key.clone())));
                    let Some((_, key)) = due.filter(|(at, _)| *at <= now).min() else { break };
                    let old = self.entries[&key].clone();
                    events.extend(self.removed(Action::Expire, &key, &old, now));
                }
                Ok(events)
            }
        }
    }

    fn create(
        &mut self,
        key: &str,
        dir: bool,
        value: &Bytes,
        expires: Option<i64>,
        now: i64,
    ) -> Result<Vec<Event>, V2Error> {
        if key.is_empty() {
            return self.fail(Code::RootReadOnly, "/");
        }
        match self.lookup(key) {
            Err(error) if error.code == Code::KeyNotFound => {}
            Err(error) => return Err(error),
            Ok(_) => return self.fail(Code::KeyExists, key),
        }
        let entry = self.write(key, dir, value, expires);
        Ok(self.push(Action::Create, to_key_node(key, &entry, now), None, false))
    }

    #[allow(clippy::too_many_arguments)]
    fn update(
        &mut self,
        action: Action,
        key: &str,
        value: &Bytes,
        expires: Option<i64>,
        refresh: bool,
        expected: Option<&Expected>,
        now: i64,
    ) -> Result<Vec<Event>, V2Error> {
        if key.is_empty() {
            return self.fail(Code::RootReadOnly, "/");
        }
        let old = self.lookup(key)?;
        match expected {
            Some(expected) => self.compare(&old, key, expected)?,
            None if old.value.is_none() && !value.is_empty() => return self.fail(Code::NotFile, key),
            None => {}
        }
        let next = self.index + 1;
        let entry = self.entries.get_mut(key).expect("the entry was just found");
        entry.expires = expires;
        if let Some(old) = &mut entry.value {
            entry.modified = next;
            if !refresh {
                *old = value.clone();
            }
        }
        let node = to_key_node(key, &entry.clone(), now);
        Ok(self.push(action, node, Some(to_key_node(key, &old, now)), refresh))
    }

    fn removed(&mut self, action: Action, key: &str, old: &Entry, now: i64) -> Vec<Event> {
        self.remove(key);
        let bare = Entry { expires: None, ..old.clone() };
        let node = KeyNode { value: None, ..to_key_node(key, &bare, now) };
        self.push(action, node, Some(to_key_node(key, old, now)), false)
    }

    /// Reads the state at an index, like [`super::get`].
    ///
    /// # Errors
    /// The error for the client.
    pub fn get_at(&self, index: u64, path: &Path, recursive: bool, now: i64) -> Result<Event, V2Error> {
        let entries = self.past.get(&index).cloned().unwrap_or_default();
        let then = Self { entries, index, ..Self::default() };
        let key = text(path);
        let node = then.tree(&key, &then.lookup(&key)?, if recursive { usize::MAX } else { 1 }, now);
        Ok(Event { action: Action::Get, node, prev_node: None, refresh: false })
    }

    fn tree(&self, key: &str, entry: &Entry, levels: usize, now: i64) -> KeyNode {
        let mut node = to_key_node(key, entry, now);
        if levels > 0 && node.dir {
            let below = format!("{key}/");
            let visible = |name: &str| !name.is_empty() && !name.contains('/') && !name.starts_with('_');
            let child = |other: &&String| other.strip_prefix(&below).is_some_and(visible);
            let children = self.entries.keys().filter(child);
            node.nodes = children.map(|key| self.tree(key, &self.entries[key], levels - 1, now)).collect();
        }
        node
    }

    /// Searches the history as of an index, like [`super::V2Store::find`].
    ///
    /// # Errors
    /// The error for the client.
    pub fn find_at(&self, index: u64, watch: &Watch) -> Result<HistorySearch, V2Error> {
        let first = (index.max(1000) - 1000) + 1;
        if watch.since < first {
            let cause = format!("the requested history has been cleared [{first}/{}]", watch.since);
            return Err(V2Error { code: Code::EventIndexCleared, cause: cause.into(), index });
        }
        let mut known = self.events.iter().filter(|event| (watch.since..=index).contains(&event.index()));
        let wanted = known.find(|event| wants(watch, event));
        Ok(wanted.map_or(HistorySearch::Nothing, |event| HistorySearch::Event(Box::new(event.clone()))))
    }
}

/// Returns whether an event matches a watch.
pub fn wants(watch: &Watch, event: &Event) -> bool {
    let (watched, key) = (text(&watch.path) + "/", text(&event.node.key) + "/");
    let below = key.strip_prefix(&watched);
    let ended = matches!(event.action, Action::Delete | Action::Expire) && event.node.dir;
    let hidden = |rest: &str| rest.split('/').any(|name| name.starts_with('_'));
    !event.refresh
        && (watched == key
            || watch.recursive && below.is_some_and(|rest| !hidden(rest))
            || ended && watched.starts_with(&key))
}
