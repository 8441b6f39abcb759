//! The entry point of the `cairn` binary: reads the arguments and the environment, then runs a member, a
//! proxy, a dry run, or a container's PID 1.
//!
//! This code is in the library because an async function is compiled in the crate that polls it. In
//! `main.rs`, much of the server would be compiled twice.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::ExitCode;

use crate::config::{self, Loaded};
use crate::{former_directory, lifecycle, pid1, profile, version};

/// Runs the process and returns its exit code.
pub fn main() -> ExitCode {
    if pid1::is_pid1() {
        return pid1::run();
    }
    cairn_net::panics::install_hook(cairn_net::fair::Source::is_any_current);
    // Unrelated variables may not be UTF-8, so the conversion is lossy instead of failing.
    let text = |value: OsString| value.to_string_lossy().into_owned();
    let env: BTreeMap<String, String> =
        std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
    let Ok(args) = std::env::args_os().skip(1).map(OsString::into_string).collect::<Result<Vec<_>, _>>()
    else {
        eprintln!("an argument is not UTF-8");
        return ExitCode::from(2);
    };
    if crate::proxy::is_command(&args) {
        return run(crate::proxy::run_command(args));
    }
    let read = |path: &str| cairn_client::text::read(path);
    let loaded = config::load(args.into_iter(), &env, &read);
    let (mut config, mut notices) = match loaded {
        Loaded::Exit { code, stdout, stderr } => {
            print!("{stdout}");
            eprint!("{stderr}");
            return ExitCode::from(u8::try_from(code).unwrap_or(1));
        }
        Loaded::Run { config, notices } => (*config, notices),
    };
    if let Some(former) = env.get(former_directory::VARIABLE) {
        notices.extend(former_directory::adopt(&mut config, former.as_ref()));
    }
    if config.dry_run {
        // Opening the configured log outputs would create files.
        let log = crate::log::LogConfig {
            outputs: vec![crate::log::LogOutput::Stderr],
            rotation: None,
            level: crate::log::LogLevel::Warn,
            ..config.log
        };
        if crate::log::init(&log).is_ok() {
            crate::log::write_notices(&notices);
        }
        return run(crate::startup::dry_run(config));
    }
    let profiled = if config.enable_pprof { profile::restart_with_profiles() } else { Ok(()) };
    if let Err(error) = crate::log::init(&config.log) {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    version::log();
    cairn_datadir::miniature::warn_if_enabled();
    crate::log::write_notices(&notices);
    if let Err(error) = profiled {
        tracing::warn!(%error, "heap profiles are unavailable");
    }
    run(lifecycle::run(config))
}

fn run(process: impl Future<Output = ExitCode>) -> ExitCode {
    match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime.block_on(process),
        Err(error) => {
            eprintln!("cannot start the runtime: {error}");
            ExitCode::FAILURE
        }
    }
}
