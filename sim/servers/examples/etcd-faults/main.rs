//! Reproduces faults of etcd on the simulated machines. `papers/etcd-faults.md` describes them.

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod cli;
#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod cluster;
#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod scenarios;

use std::process::ExitCode;

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
fn main() -> ExitCode {
    cli::main()
}

#[cfg(not(all(madsim, target_os = "linux", target_arch = "x86_64")))]
fn main() -> ExitCode {
    eprintln!("These scenarios need Linux on x86-64, and --cfg madsim.");
    ExitCode::from(2)
}
