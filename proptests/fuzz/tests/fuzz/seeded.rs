//! A short run of each fuzz target without coverage feedback: its seeds, then a fixed number of mutations of them.

use std::cell::Cell;
use std::panic;
use std::sync::Once;

use cairn_core::rng::Rng;

use super::mutate::pick;
use super::{number, parsers};

thread_local! {
    /// Also records the panics that the listener and the runtime catch.
    static PANICKED: Cell<bool> = const { Cell::new(false) };
}

fn fuzz(target: &str) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANICKED.set(true);
            previous(info);
        }));
    });
    let (seed, inputs) = (number("CAIRN_FUZZ_SEED", 1), number("CAIRN_FUZZ_INPUTS", 2000));
    for (selector, format) in parsers::target(target).iter().enumerate() {
        let run = |input: &[u8]| {
            let accepted = panic::catch_unwind(|| (format.run)(input));
            assert!(!PANICKED.get(), "format {selector}, input b\"{}\"", input.escape_ascii());
            accepted.unwrap()
        };
        let seeds = (format.seeds)();
        for (number, input) in seeds.iter().enumerate() {
            assert!(run(input), "seed {number} of format {selector} is refused");
        }
        let (mut rng, mut accepted) = (Rng::new(seed), 0);
        for _ in 0..inputs {
            let mut input = pick(&mut rng, &seeds).clone();
            for _ in 0..=rng.below(3) {
                parsers::input::mutate(&mut rng, &mut input);
            }
            accepted += u64::from(run(&input));
        }
        assert!(
            0 < accepted && accepted < inputs,
            "format {selector} accepted {accepted} of {inputs} inputs"
        );
    }
}

#[test]
fn http2() {
    fuzz("http2");
}

#[test]
fn jwt() {
    fuzz("jwt");
}

#[test]
fn bbolt() {
    fuzz("bbolt");
}

#[test]
fn etcd_wal() {
    fuzz("etcd-wal");
}

#[test]
fn storage() {
    fuzz("storage");
}

#[test]
fn grpc() {
    fuzz("grpc");
}
