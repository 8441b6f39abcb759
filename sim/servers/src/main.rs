//! `cargo servers`.

use std::process::ExitCode;

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
fn main() -> ExitCode {
    cairn_servers::cli::main()
}

#[cfg(not(all(madsim, target_os = "linux", target_arch = "x86_64")))]
fn main() -> ExitCode {
    eprintln!(
        "This simulation needs Linux on x86-64, and --cfg madsim. A RUSTFLAGS variable overrides that flag."
    );
    ExitCode::from(2)
}
