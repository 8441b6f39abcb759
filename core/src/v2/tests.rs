//! Rules of the v2 store that random requests rarely reach. Its model test is in `proptests`.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::{Code, Command, DEPTH_MAX, HistorySearch, Path, Rows, RowsMut, V2Error, V2Store, Watch, get};
use crate::backend::Visit;
use crate::error::Fatal;

#[derive(Clone, Debug, Default, PartialEq)]
struct Table(BTreeMap<Bytes, Bytes>);

impl Rows for Table {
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

impl RowsMut for Table {
    fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        match value {
            Some(value) => drop(self.0.insert(key, value)),
            None => drop(self.0.remove(&key)),
        }
    }
}

fn path(text: &str) -> Path {
    Path::new(text.as_bytes()).unwrap()
}

fn set(key: &str) -> Command {
    Command::Set { path: path(key), dir: false, value: "v".into(), ttl: None, refresh: false }
}

#[test]
fn the_history_keeps_the_last_thousand_events() {
    let mut rows = Table::default();
    let mut store = V2Store::load(&rows).unwrap();
    for _ in 0..1010 {
        store.apply(&mut rows, &set("/k"), 0).unwrap().unwrap();
    }
    assert_eq!(store.index(), 1013);
    let find = |since| store.find(&rows, &Watch { path: path("k"), recursive: false, since }).unwrap();
    assert_eq!(
        find(13),
        Err(V2Error {
            code: Code::EventIndexCleared,
            cause: "the requested history has been cleared [14/13]".into(),
            index: 1013,
        })
    );
    assert!(matches!(find(14), Ok(HistorySearch::Event(event)) if event.index() == 14));
    assert_eq!(find(1014), Ok(HistorySearch::Nothing));
    assert_eq!(rows.0.len(), 1000 + 1 + 1, "events, the head, the key");
}

#[test]
fn paths_are_cleaned_and_limited_in_depth() {
    for (text, clean) in [("", ""), ("/", ""), ("a//b/./c/../d/", "/a/b/d"), ("../..", ""), ("/_x", "/_x")] {
        assert_eq!(path(text).as_bytes(), clean.as_bytes());
    }
    assert!(Path::new("/a".repeat(DEPTH_MAX).as_bytes()).is_some());
    assert_eq!(Path::new("/a".repeat(DEPTH_MAX + 1).as_bytes()), None);
}

#[test]
fn the_deepest_tree_works() {
    let mut rows = Table::default();
    let mut store = V2Store::load(&rows).unwrap();
    let deepest = "/a".repeat(DEPTH_MAX);
    store.apply(&mut rows, &set(&deepest), 0).unwrap().unwrap();
    let mut node = get(&rows, &path(""), true, 0).unwrap().unwrap().node;
    for _ in 0..DEPTH_MAX {
        node = node.nodes.remove(0);
    }
    assert_eq!(node.value.as_deref(), Some(&b"v"[..]));
    let all = Command::Delete { path: path("a"), dir: false, recursive: true };
    store.apply(&mut rows, &all, 0).unwrap().unwrap();
    assert!(get(&rows, &path(""), true, 0).unwrap().unwrap().node.nodes.is_empty());
}

#[test]
fn a_ttl_that_overflows_the_clock_never_expires() {
    let mut rows = Table::default();
    let mut store = V2Store::load(&rows).unwrap();
    for ttl in [u64::MAX, 10_000_000_000] {
        let long =
            Command::Create { path: path(&ttl.to_string()), dir: false, value: "v".into(), ttl: Some(ttl) };
        let events = store.apply(&mut rows, &long, 1_700_000_000_000_000_000).unwrap().unwrap();
        assert_eq!((events[0].node.expires, store.next_expiry()), (None, None));
    }
}

#[test]
fn a_damaged_row_is_named() {
    let mut rows = Table::default();
    let mut store = V2Store::load(&rows).unwrap();
    store.apply(&mut rows, &set("/k"), 0).unwrap().unwrap();
    let key = rows.0.keys().find(|key| key.ends_with(b"/k")).unwrap().clone();
    rows.set(key, Some(Bytes::from_static(b"\x09")));
    let error = get(&rows, &path("k"), false, 0).unwrap_err();
    assert!(error.message.contains("/k") && error.message.contains("format"), "{error:?}");
}
