//! Measures the simulations and the tests on an edited copy of the workspace.
//!
//! - `cargo planted` injects bugs that someone has chosen.
//! - `cargo mutated` injects small mistakes that are drawn at random.
//!
//! Both are aliases that pass their name as the first argument. One build of the copy contains all edits, each behind a
//! run-time switch, because a separate build for each would take days.

mod jobs;
#[cfg(feature = "mutants")]
mod mutants;
mod planted;
mod tree;

use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let result = match args.first().map(String::as_str) {
        Some("planted") => planted::run(&args[1..]),
        #[cfg(feature = "mutants")]
        Some("mutated") => mutants::run(&args),
        _ => Err("usage: cargo planted --help, or cargo mutated --help".to_owned()),
    };
    match result {
        Ok(has_passed) => ExitCode::from(u8::from(!has_passed)),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}
