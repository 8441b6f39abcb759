//! `cairn-lab`.

use std::process::ExitCode;

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
fn main() -> ExitCode {
    cairn_machine::launch_if_asked();
    cairn_lab::main()
}

#[cfg(not(all(madsim, target_os = "linux", target_arch = "x86_64")))]
fn main() -> ExitCode {
    if cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        eprintln!("cairn-lab: this build lacks the simulator. Build it with RUSTFLAGS='--cfg madsim'.");
    } else {
        eprintln!("cairn-lab: the simulator runs only on Linux on x86-64, and not under an emulator.");
    }
    ExitCode::from(2)
}
