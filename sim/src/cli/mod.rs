//! The subcommands of `cargo sim` and `cargo planted`. `main.rs` parses their arguments.

pub mod arguments;
pub mod budget;
pub mod exhaust;
pub mod explain;
pub mod explore;
pub mod find;
pub mod report;
pub mod shrink;
pub mod speed;
pub mod stability;
pub mod swarm;

use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_checkers::Violation;

use crate::options::Options;
use crate::rule::Rule;
use crate::simulation::{Report, run_recorded};
use crate::world::recording::Recording;

/// Runs a simulation. Returns a violation or a panic as the error.
fn run_catching_panics(options: Options, recording: Option<Recording>) -> Result<Report, Violation> {
    let mut report = catch_panic(|| run_recorded(options, recording))?;
    report.violation.take().map_or(Ok(report), Err)
}

fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, Violation> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
        Rule::Assertion.violated(message.unwrap_or("the panic has no message"))
    })
}
