//! Imports etcd's v2 store from the JSON in its snapshot files (`member/snap/*.snap`).
//!
//! etcd's tree has three parts:
//! - `/0` holds the cluster's members and version. The members are returned to the caller.
//! - `/1` holds the clients' keys.
//! - `/2` holds the v2 API's users and roles, which Cairn keeps in [`AUTH_DIRECTORY`].
//!
//! Indexes and the event history are preserved, so clients can resume their watches.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use serde::Deserialize;

use super::event::{Action, Event, KeyNode, UnixNanos};
use super::rows::{self, Head, Rows, RowsMut, Stats, StoredNode};
use super::{Path, tree};
use crate::backend::Visit;
use crate::error::Fatal;
use crate::time::days_since_1970;
use crate::types::{Member, MemberId};

/// The rows of a v2 store in memory, which is where etcd keeps the store too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryRows(pub BTreeMap<Bytes, Bytes>);

impl MemoryRows {
    /// Returns the number of keys and directories.
    pub fn nodes(&self) -> usize {
        self.0.keys().filter(|key| rows::is_node(key)).count()
    }
}

impl Rows for MemoryRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Fatal> {
        for (key, value) in self.0.range::<[u8], _>((start, end)) {
            if visit(key, value)? == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }
}

impl RowsMut for MemoryRows {
    fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        match value {
            Some(value) => drop(self.0.insert(key, value)),
            None => drop(self.0.remove(&key)),
        }
    }
}

/// The contents of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportedStore {
    /// The members of the cluster.
    pub members: Vec<Member>,
    /// The IDs of removed members.
    pub removed: Vec<MemberId>,
    /// The v2 nodes and their history.
    pub rows: MemoryRows,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoreJson {
    root: NodeJson,
    current_index: u64,
    #[serde(default)]
    stats: Option<StatsJson>,
    #[serde(default)]
    watcher_hub: Option<HubJson>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson {
    path: String,
    // A leader of Cairn up to 0.4.0 omits these three fields in a snapshot, which etcd stores as it is.
    #[serde(default)]
    created_index: u64,
    #[serde(default)]
    modified_index: u64,
    #[serde(default)]
    expire_time: String,
    #[serde(default)]
    value: String,
    /// `None` for a key.
    children: Option<BTreeMap<String, NodeJson>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StatsJson {
    sets_success: u64,
    sets_fail: u64,
    delete_success: u64,
    delete_fail: u64,
    update_success: u64,
    update_fail: u64,
    create_success: u64,
    create_fail: u64,
    compare_and_swap_success: u64,
    compare_and_swap_fail: u64,
    compare_and_delete_success: u64,
    compare_and_delete_fail: u64,
    expire_count: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HubJson {
    event_history: HistoryJson,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HistoryJson {
    queue: QueueJson,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueueJson {
    events: Vec<Option<EventJson>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventJson {
    action: String,
    node: ExternJson,
    prev_node: Option<ExternJson>,
    #[serde(default)]
    refresh: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ExternJson {
    key: String,
    value: Option<String>,
    dir: bool,
    expiration: Option<String>,
    ttl: i64,
    modified_index: u64,
    created_index: u64,
}

/// Parses the JSON of a whole store.
///
/// # Errors
/// The JSON is not a valid store.
pub fn read_store(json: &[u8]) -> Result<ImportedStore, String> {
    let store: StoreJson = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    let mut imported = ImportedStore::default();
    for part in store.root.children.iter().flat_map(BTreeMap::values) {
        match part.path.as_str() {
            "/0" => read_cluster(part, &mut imported)?,
            "/1" | "/2" => read_nodes(part, &mut imported.rows)?,
            _ => {}
        }
    }
    let events = store.watcher_hub.into_iter().flat_map(|hub| hub.event_history.queue.events).flatten();
    for event in events {
        if let Some(event) = read_event(event)? {
            imported.rows.set(rows::event_key(event.index()), Some(rows::encode(&event, event.bytes())));
        }
    }
    let stats = store.stats.unwrap_or_default();
    let head = Head {
        index: store.current_index,
        stats: Stats {
            sets_success: stats.sets_success,
            sets_fail: stats.sets_fail,
            delete_success: stats.delete_success,
            delete_fail: stats.delete_fail,
            update_success: stats.update_success,
            update_fail: stats.update_fail,
            create_success: stats.create_success,
            create_fail: stats.create_fail,
            compare_and_swap_success: stats.compare_and_swap_success,
            compare_and_swap_fail: stats.compare_and_swap_fail,
            compare_and_delete_success: stats.compare_and_delete_success,
            compare_and_delete_fail: stats.compare_and_delete_fail,
            expire_count: stats.expire_count,
        },
    };
    imported.rows.set(rows::head_key(), Some(rows::encode(&head, 0)));
    Ok(imported)
}

/// Returns an empty store at index 0, as a member of a new etcd cluster starts with.
pub fn new_store() -> MemoryRows {
    let mut rows = MemoryRows::default();
    rows.set(rows::head_key(), Some(rows::encode(&Head { index: 0, stats: Stats::default() }, 0)));
    rows
}

fn read_cluster(part: &NodeJson, imported: &mut ImportedStore) -> Result<(), String> {
    #[derive(Deserialize)]
    struct RaftAttributes {
        #[serde(rename = "peerURLs")]
        peer_urls: Option<Vec<String>>,
        #[serde(rename = "isLearner", default)]
        is_learner: bool,
    }
    let child = |node: &NodeJson, name: &str| -> Option<String> {
        Some(node.children.as_ref()?.get(name)?.value.clone())
    };
    let children = part.children.iter().flatten();
    for (kind, nodes) in children {
        for (id, node) in nodes.children.iter().flatten() {
            let id =
                u64::from_str_radix(id, 16).map(MemberId).map_err(|error| format!("member {id}: {error}"))?;
            if kind == "removed_members" {
                imported.removed.push(id);
                continue;
            }
            let bad = |error: serde_json::Error| format!("member {id:x}: {error}");
            let raft = child(node, "raftAttributes").ok_or(format!("member {id:x} has no peer URLs"))?;
            let raft: RaftAttributes = serde_json::from_str(&raft).map_err(bad)?;
            let own = child(node, "attributes").map(|text| read_attributes(&text)).transpose();
            let (name, client_urls) = own?.unwrap_or_default();
            let peer_urls = raft.peer_urls.unwrap_or_default();
            imported.members.push(Member { id, name, peer_urls, client_urls, is_learner: raft.is_learner });
        }
    }
    Ok(())
}

/// Parses the name and client URLs that a member publishes in the v2 store.
///
/// # Errors
/// The JSON is not valid attributes.
pub fn read_attributes(json: &str) -> Result<(String, Vec<String>), String> {
    #[derive(Deserialize)]
    struct Attributes {
        #[serde(default)]
        name: String,
        #[serde(rename = "clientURLs", default)]
        client_urls: Option<Vec<String>>,
    }
    let read: Attributes = serde_json::from_str(json).map_err(|error| error.to_string())?;
    Ok((read.name, read.client_urls.unwrap_or_default()))
}

/// The directory of the v2 API's users and roles. Clients cannot address it.
pub const AUTH_DIRECTORY: &[u8] = b"/_\0auth";

/// Translates a path in etcd's tree to Cairn's tree. Returns `None` for cluster metadata.
///
/// # Errors
/// The path has too many levels.
pub fn translate_path(path: &str) -> Result<Option<Path>, String> {
    let below = |part: &str| path.strip_prefix(part).filter(|rest| rest.is_empty() || rest.starts_with('/'));
    let translated = if let Some(key) = below("/1") {
        key.as_bytes().to_vec()
    } else if let Some(record) = below("/2") {
        // The `=` prefix stops a name like `..` from being interpreted as a path component.
        let named = ["/users/", "/roles/"].into_iter().find_map(|kind| {
            let name = record.strip_prefix(kind).filter(|name| !name.is_empty())?;
            Some(format!("{kind}={name}"))
        });
        [AUTH_DIRECTORY, named.as_deref().unwrap_or(record).as_bytes()].concat()
    } else {
        return Ok(None);
    };
    Path::new(&translated).map(Some).ok_or_else(|| format!("the key {path} has too many levels"))
}

fn read_nodes(node: &NodeJson, rows: &mut MemoryRows) -> Result<(), String> {
    let path = translate_path(&node.path)?
        .ok_or_else(|| format!("node {} is outside the expected directory", node.path))?;
    if !path.is_root() {
        let stored = StoredNode {
            created: node.created_index,
            modified: node.modified_index,
            expires: unix_nanos(&node.expire_time)?,
            value: node.children.is_none().then(|| node.value.clone().into_bytes().into()),
        };
        tree::put(rows, &path, None, &stored);
    }
    node.children.iter().flat_map(BTreeMap::values).try_for_each(|child| read_nodes(child, rows))
}

fn read_event(event: EventJson) -> Result<Option<Event>, String> {
    if translate_path(&event.node.key)?.is_none() {
        return Ok(None);
    }
    let actions = [
        Action::Create,
        Action::Set,
        Action::Update,
        Action::Delete,
        Action::CompareAndSwap,
        Action::CompareAndDelete,
        Action::Expire,
    ];
    let action = actions.into_iter().find(|action| action.name() == event.action);
    let action = action.ok_or_else(|| format!("unknown action {:?}", event.action))?;
    let node = read_extern(event.node)?;
    let prev_node = event.prev_node.map(read_extern).transpose()?;
    Ok(Some(Event { action, node, prev_node, refresh: event.refresh }))
}

fn read_extern(node: ExternJson) -> Result<KeyNode, String> {
    Ok(KeyNode {
        key: translate_path(&node.key)?.unwrap_or_default(),
        value: node.value.map(|value| value.into_bytes().into()),
        dir: node.dir,
        expires: node.expiration.map_or(Ok(None), |time| unix_nanos(&time))?,
        ttl: node.ttl,
        nodes: Vec::new(),
        modified_index: node.modified_index,
        created_index: node.created_index,
    })
}

/// Parses a time in Go's JSON format, `2006-01-02T15:04:05.999999999+01:00`. Year 1 means no time.
fn unix_nanos(text: &str) -> Result<Option<UnixNanos>, String> {
    if text.starts_with("0001-") {
        return Ok(None);
    }
    let read = || {
        let number = |range: std::ops::Range<usize>| text.get(range)?.parse::<u64>().ok();
        let days = days_since_1970(number(0..4)?, number(5..7)?, number(8..10)?)?;
        let seconds = days * 86_400 + number(11..13)? * 3600 + number(14..16)? * 60 + number(17..19)?;
        let rest = text.get(19..)?;
        let zone = rest.find(['Z', '+', '-'])?;
        let digits = rest[..zone].strip_prefix('.').unwrap_or_default();
        let nanos: i64 = format!("{digits:0<9}").get(..9)?.parse().ok()?;
        let offset = match rest[zone..].split_at(1) {
            ("Z", "") => 0,
            (sign, offset) => {
                let (hours, minutes) = offset.split_once(':')?;
                let offset =
                    i64::from(hours.parse::<u8>().ok()?) * 3600 + i64::from(minutes.parse::<u8>().ok()?) * 60;
                if sign == "-" { -offset } else { offset }
            }
        };
        (i64::try_from(seconds).ok()? - offset).checked_mul(1_000_000_000)?.checked_add(nanos)
    };
    read().map(Some).ok_or_else(|| format!("{text:?} is not a valid time"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v2::{V2Store, get};

    /// Output of etcd 3.4.23, except for the field order and empty events.
    const JSON: &str = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
        "0":{"Path":"/0","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
            "members":{"Path":"/0/members","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
                "8e9e05c52164694d":{"Path":"/0/members/8e9e05c52164694d","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
                    "attributes":{"Path":"/0/members/8e9e05c52164694d/attributes","CreatedIndex":2,"ModifiedIndex":2,"ExpireTime":"0001-01-01T00:00:00Z","Value":"{\"name\":\"a\",\"clientURLs\":[\"http://localhost:2379\"]}","Children":null},
                    "raftAttributes":{"Path":"/0/members/8e9e05c52164694d/raftAttributes","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"{\"peerURLs\":[\"http://localhost:2380\"]}","Children":null}}}}},
            "removed_members":{"Path":"/0/removed_members","CreatedIndex":9,"ModifiedIndex":9,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
                "ff":{"Path":"/0/removed_members/ff","CreatedIndex":9,"ModifiedIndex":9,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":null}}},
            "version":{"Path":"/0/version","CreatedIndex":3,"ModifiedIndex":3,"ExpireTime":"0001-01-01T00:00:00Z","Value":"3.4.0","Children":null}}},
        "1":{"Path":"/1","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
            "d":{"Path":"/1/d","CreatedIndex":4,"ModifiedIndex":4,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
                "k":{"Path":"/1/d/k","CreatedIndex":4,"ModifiedIndex":6,"ExpireTime":"2026-12-18T17:30:00.5+01:00","Value":"v","Children":null}}}}}}},
        "WatcherHub":{"EventHistory":{"Queue":{"Events":[
            {"action":"set","node":{"key":"/0/version","value":"3.4.0","modifiedIndex":3,"createdIndex":3}},
            {"action":"update","node":{"key":"/1/d/k","value":"v","expiration":"2026-12-18T16:30:00.5Z","ttl":9,"modifiedIndex":6,"createdIndex":4},"prevNode":{"key":"/1/d/k","value":"u","modifiedIndex":4,"createdIndex":4}},null],
            "Size":2,"Front":0,"Back":2,"Capacity":1000},"StartIndex":3,"LastIndex":9}},
        "CurrentIndex":10,"Stats":{"getsSuccess":1,"setsSuccess":3,"watchers":0},"CurrentVersion":2}"#;

    #[test]
    fn a_store_is_read() {
        let ImportedStore { members, removed, mut rows } = read_store(JSON.as_bytes()).unwrap();
        assert_eq!((members.len(), removed), (1, vec![MemberId(255)]));
        assert_eq!((members[0].id, members[0].name.as_str()), (MemberId(0x8e9e_05c5_2164_694d), "a"));
        assert_eq!(members[0].client_urls, ["http://localhost:2379"]);
        let path = Path::new(b"/d/k").unwrap();
        let found = get(&rows, &path, false, 0).unwrap().unwrap();
        let expires = 1_797_611_400_500_000_000;
        assert_eq!((found.node.value, found.node.expires), (Some("v".into()), Some(expires)));
        assert_eq!((found.node.created_index, found.node.modified_index), (4, 6));
        let mut store = V2Store::load(&rows).unwrap();
        assert_eq!((store.index(), store.stats().sets_success, store.next_expiry()), (10, 3, Some(expires)));
        let watch = crate::v2::Watch { path, recursive: false, since: 5 };
        let event = store.find(&rows, &watch).unwrap().unwrap();
        assert!(
            matches!(event, crate::v2::HistorySearch::Event(event) if event.index() == 6),
            "the history is imported"
        );
        store.advance_index(&mut rows, 2);
        assert_eq!(V2Store::load(&rows).unwrap().index(), 12);
    }

    #[test]
    fn etcd_paths_are_translated() {
        for (from, to) in [
            ("/1", Some("")),
            ("/1/a/b", Some("/a/b")),
            ("/2/enabled", Some("/_\0auth/enabled")),
            ("/2/users/", Some("/_\0auth/users")),
            ("/2/users/ann", Some("/_\0auth/users/=ann")),
            ("/2/roles/..", Some("/_\0auth/roles/=..")),
            ("/0/version", None),
            ("/11", None),
        ] {
            let translated = translate_path(from).unwrap();
            assert_eq!(translated.as_ref().map(Path::as_bytes), to.map(str::as_bytes), "{from}");
        }
    }

    #[test]
    fn invalid_json_is_rejected() {
        for (from, to) in
            [("{\"Root\"", "[\"Root\""), ("2026-12-18T17", "2026-12-48T17"), ("\"update\"", "\"x\"")]
        {
            assert!(read_store(JSON.replace(from, to).as_bytes()).is_err(), "{to}");
        }
    }

    #[test]
    fn the_store_in_the_snapshot_of_an_earlier_release_is_read() {
        let json = r#"{"CurrentIndex":9,"Root":{"Path":"/","Children":{"1":{"Path":"/1","Children":{}},"0":{"Path":"/0",
            "Children":{"removed_members":{"Path":"/0/removed_members","Children":{
                "ff":{"Path":"/0/removed_members/ff","Value":""}}}}}}}}"#;
        assert_eq!(read_store(json.as_bytes()).unwrap().removed, [MemberId(0xff)]);
    }
}
