//! TLS as operators and clients see it, with `etcdctl`, `curl`, and certificates from cfssl and openssl.

mod cases;
mod cfssl;
mod openssl;
mod rotation;
mod users;

use std::ffi::OsStr;
use std::path::Path;

use cairn_e2e::ctl::{output, run};
use cairn_harness::programs;
use cairn_harness::programs::Finished;

/// Runs a program in the directory that holds the certificates.
fn run_in(program: impl AsRef<OsStr>, directory: &Path, args: &[&str]) -> Finished {
    run(programs::command(program).current_dir(directory).args(args))
}

/// Like [`run_in`] for a program that must succeed. Returns its standard output.
fn output_in(program: impl AsRef<OsStr>, directory: &Path, args: &[&str]) -> String {
    output(programs::command(program).current_dir(directory).args(args))
}
