//! The libFuzzer program, built and started by `proptests/fuzz.sh`.
//!
//! `CAIRN_FUZZ_TARGET` selects the target. Its seeds are written to the directory `CAIRN_FUZZ_CORPUS`, if that is set.

#![no_main]
#![allow(clippy::unwrap_used, reason = "the whole program is a test")]

#[allow(dead_code, reason = "the targets use only the settings of the services")]
mod event_loop;
mod parsers;

use std::path::PathBuf;
use std::sync::LazyLock;
use std::{env, fs};

use cairn_core::rng::Rng;
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use parsers::Format;

static FORMATS: LazyLock<&[Format]> =
    LazyLock::new(|| parsers::target(&env::var("CAIRN_FUZZ_TARGET").expect("CAIRN_FUZZ_TARGET is set")));

fn write_seeds() {
    let Some(corpus) = env::var_os("CAIRN_FUZZ_CORPUS").map(PathBuf::from) else { return };
    fs::create_dir_all(&corpus).unwrap();
    for (selector, format) in (0..).zip(*FORMATS) {
        for (number, seed) in (format.seeds)().into_iter().enumerate() {
            assert!((format.run)(&seed), "seed {number} of format {selector} is refused");
            fs::write(corpus.join(format!("seed-{selector}-{number}")), [vec![selector], seed].concat())
                .unwrap();
        }
    }
}

fuzz_target!(init: write_seeds(), |input: &[u8]| {
    if let Some((selector, input)) = input.split_first() {
        (FORMATS[usize::from(*selector) % FORMATS.len()].run)(input);
    }
});

// libFuzzer's own mutations rarely produce the extreme values of 64-bit integers and varints.
fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    if !seed.is_multiple_of(4) {
        return fuzzer_mutate(data, size, max_size);
    }
    let mut input = data[..size].to_vec();
    parsers::input::mutate(&mut Rng::new(seed.into()), &mut input);
    input.truncate(max_size);
    data[..input.len()].copy_from_slice(&input);
    input.len()
});
