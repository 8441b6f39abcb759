//! `cairn-lab` runs copies of a client program beside a cluster, on the simulated machines of `cairn-machine`.
//!
//! A [`fault::Plan`] is a seed with a list of faults. `run` turns a plan into a record, and reads the copies' requests with
//! `wire`. `trial` adds the user's check, `search` tries the plans that [`draw`] makes for many seeds,
//! [`shrink`] simplifies a failing plan, and `report` presents the result.
//!
//! **Invariant:** a run depends only on its plan, the options, the programs and the host's files. The number of jobs
//! changes no result.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

pub mod draw;
mod error;
mod failure;
pub mod fault;
mod lab;
mod options;
mod progress;
mod record;
mod report;
mod report_directory;
mod run;
mod search;
pub mod seconds;
mod server;
pub mod shrink;
pub mod step;
mod tally;
mod timeline;
mod trial;
mod wire;

use std::process::ExitCode;

use clap::Parser as _;

use self::lab::Lab;
use self::options::Options;

/// Runs the command line.
pub fn main() -> ExitCode {
    let options = Options::parse();
    if let Some(option) = options.misplaced_option() {
        eprintln!(
            "cairn-lab: warning: {option} follows the program, so the program gets it. Put the lab's options first. \
             If the option is the program's, put -- before the program."
        );
    }
    match Lab::new(options).and_then(|lab| search::test(&lab)) {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(culprit)) => culprit.exit_code(),
        Err(error) => {
            eprintln!("cairn-lab: {error}");
            failure::Culprit::Lab.exit_code()
        }
    }
}
