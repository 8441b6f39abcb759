//! The v2 store and its long polls against the naive store of `cairn_core::v2::model`, which the simulator also uses.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::backend::mem::MemBackend;
use cairn_core::mvcc::Store;
use cairn_core::v2::model::{self, Model};
use cairn_core::v2::{Command, Expected, Path, V2Store, Waiters, Watch, get};
use cairn_proptests::{check, config, operations};
use proptest::prelude::*;

fn paths() -> impl Strategy<Value = Path> {
    let name = prop_oneof![4 => Just("a"), 4 => Just("b"), 1 => Just("a-b"), 1 => Just("_h"), 1 => Just("c")];
    prop::collection::vec(name, 0..4).prop_map(|names| Path::new(names.join("/").as_bytes()).unwrap())
}

fn commands() -> impl Strategy<Value = Command> {
    let value = || prop_oneof![Just(""), Just("x"), Just("y")].prop_map(Bytes::from);
    let ttl = || prop::option::weighted(0.3, 0_u64..5);
    let expected = (value(), prop_oneof![Just(0_u64), 4..40_u64]);
    let expected = expected.prop_map(|(value, index)| Expected { value, index });
    let (any, rarely) = (any::<bool>, || prop::bool::weighted(0.2));
    prop_oneof![
        6 => (paths(), rarely(), value(), ttl(), rarely())
            .prop_map(|(path, dir, value, ttl, refresh)| Command::Set { path, dir, value, ttl, refresh }),
        2 => (paths(), any(), value(), ttl())
            .prop_map(|(path, dir, value, ttl)| Command::Create { path, dir, value, ttl }),
        1 => (paths(), rarely(), value(), ttl())
            .prop_map(|(path, dir, value, ttl)| Command::CreateInOrder { path, dir, value, ttl }),
        2 => (paths(), value(), ttl(), any())
            .prop_map(|(path, value, ttl, refresh)| Command::Update { path, value, ttl, refresh }),
        2 => (paths(), expected.clone(), value(), ttl(), rarely()).prop_map(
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

/// A command, followed by a read and a watch.
#[derive(Clone, Debug)]
struct Step {
    pause_nanos: i64,
    command: Command,
    read: Path,
    watch: Watch,
}

#[test]
fn the_store_matches_the_model() {
    let step = (0..1_500_000_000_i64, commands(), paths(), watches())
        .prop_map(|(pause_nanos, command, read, watch)| Step { pause_nanos, command, read, watch });
    check(config(400), operations(step, 1..=60), |steps| {
        let mut rows = Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut store = V2Store::load(&rows).unwrap();
        let mut waiters = Waiters::default();
        let (mut model, mut waiting) = (Model::default(), Vec::<(u64, Watch)>::new());
        let mut now = 1_700_000_000_000_000_000;
        for (id, Step { pause_nanos, command, read, watch }) in (0..).zip(steps) {
            now += pause_nanos;
            let result = store.apply(&mut rows, &command, now).unwrap();
            assert_eq!(result, model.apply(&command, now), "{command:?}");
            for recursive in [false, true] {
                let response = get(&rows, &read, recursive, now).unwrap();
                assert_eq!(response, model.get_at(model.index(), &read, recursive, now));
            }
            assert_eq!(store.find(&rows, &watch).unwrap(), model.find_at(model.index(), &watch));
            assert_eq!(V2Store::load(&rows).unwrap(), store, "the rows contain the whole state");
            for event in result.unwrap_or_default() {
                let matches = |watch: &Watch| event.index() >= watch.since && model::wants(watch, &event);
                let expected = waiting.extract_if(.., |(_, watch)| matches(watch)).map(|(id, _)| id);
                assert_eq!(waiters.notify(&event), expected.collect::<Vec<_>>());
            }
            assert!(waiters.add(id, watch.clone()));
            waiting.push((id, watch));
        }
    });
}
