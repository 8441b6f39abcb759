//! Rules of the v2 store that random requests rarely reach. Its model test is in `proptests`.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use proptest::prelude::*;

use super::model::{self, Model};
use super::{
    Code, Command, DEPTH_MAX, Expected, Found, Path, Rows, RowsMut, V2Error, V2Store, Waiters, Watch, get,
};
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

fn paths() -> impl Strategy<Value = Path> {
    let name = prop_oneof![4 => Just("a"), 4 => Just("b"), 1 => Just("a-b"), 1 => Just("_h"), 1 => Just("c")];
    prop::collection::vec(name, 0..4).prop_map(|names| path(&names.join("/")))
}

fn commands() -> impl Strategy<Value = Command> {
    let value = || prop_oneof![Just(""), Just("x"), Just("y")].prop_map(Bytes::from);
    let ttl = || prop::option::weighted(0.3, 0_u64..5);
    let expected = (value(), prop_oneof![Just(0_u64), 4..40_u64]);
    let expected = expected.prop_map(|(value, index)| Expected { value, index });
    let (any, few) = (any::<bool>, || prop::bool::weighted(0.2));
    prop_oneof![
        6 => (paths(), few(), value(), ttl(), few())
            .prop_map(|(path, dir, value, ttl, refresh)| Command::Set { path, dir, value, ttl, refresh }),
        2 => (paths(), any(), value(), ttl())
            .prop_map(|(path, dir, value, ttl)| Command::Create { path, dir, value, ttl }),
        1 => (paths(), few(), value(), ttl())
            .prop_map(|(path, dir, value, ttl)| Command::CreateInOrder { path, dir, value, ttl }),
        2 => (paths(), value(), ttl(), any())
            .prop_map(|(path, value, ttl, refresh)| Command::Update { path, value, ttl, refresh }),
        2 => (paths(), expected.clone(), value(), ttl(), few()).prop_map(
            |(path, expected, value, ttl, refresh)| {
                Command::CompareAndSwap { path, expected, value, ttl, refresh }
            }
        ),
        2 => (paths(), any(), any())
            .prop_map(|(path, dir, recursive)| Command::Delete { path, dir, recursive }),
        1 => (paths(), expected)
            .prop_map(|(path, expected)| Command::CompareAndDelete { path, expected }),
        1 => (1_u32..5).prop_map(|max| Command::Expire { max }),
    ]
}

fn watches() -> impl Strategy<Value = Watch> {
    (paths(), any::<bool>(), 1..60_u64).prop_map(|(path, recursive, since)| Watch { path, recursive, since })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn behaves_as_the_model(
        steps in prop::collection::vec((commands(), 0_i64..1_500_000_000, paths(), watches()), 1..60),
    ) {
        let (mut rows, mut model, mut waiters) = (Table::default(), Model::default(), Waiters::default());
        let mut store = V2Store::load(&rows).unwrap();
        let mut now = 1_700_000_000_000_000_000;
        for (id, (command, pause, read, watch)) in steps.into_iter().enumerate() {
            now += pause;
            let result = store.apply(&mut rows, &command, now).unwrap();
            prop_assert_eq!(&result, &model.apply(&command, now), "{:?}", command);
            for recursive in [false, true] {
                let answer = get(&rows, &read, recursive, now).unwrap();
                prop_assert_eq!(answer, model.get_at(model.index(), &read, recursive, now));
            }
            prop_assert_eq!(store.find(&rows, &watch).unwrap(), model.find_at(model.index(), &watch));
            prop_assert_eq!(&V2Store::load(&rows).unwrap(), &store, "the rows hold all of it");
            for event in result.unwrap_or_default() {
                let waiting = (0..id as u64).filter_map(|id| waiters.remove(id).map(|watch| (id, watch)));
                let waiting: Vec<_> = waiting.collect();
                let wants = |watch: &Watch| event.index() >= watch.since && model::wants(watch, &event);
                let expected: Vec<u64> =
                    waiting.iter().filter(|(_, watch)| wants(watch)).map(|(id, _)| *id).collect();
                waiting.into_iter().for_each(|(id, watch)| assert!(waiters.add(id, watch)));
                prop_assert_eq!(waiters.notify(&event), expected);
            }
            waiters.add(id as u64, watch);
        }
    }
}

fn set(key: &str) -> Command {
    Command::Set { path: path(key), dir: false, value: "v".into(), ttl: None, refresh: false }
}

#[test]
fn the_history_goes_back_a_thousand_indices() {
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
    assert!(matches!(find(14), Ok(Found::Event(event)) if event.index() == 14));
    assert_eq!(find(1014), Ok(Found::Nothing));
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
    assert!(error.0.contains("/k") && error.0.contains("format"), "{error:?}");
}
