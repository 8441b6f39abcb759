//! `traces SEEDS` prints the trace hash and the coverage of each seed, for a comparison between platforms.
//!
//! Unlike `cargo sim`, this program starts no other process and does not use madsim, so it can be linked statically and
//! run under an emulator.

fn main() {
    let seeds = std::env::args().nth(1).and_then(|text| text.parse().ok()).expect("usage: traces SEEDS");
    cairn_sim::cli::swarm::batch(1, seeds, 20);
}
