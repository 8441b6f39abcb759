//! The proxies that the binary can run instead of a member:
//!
//! - `gateway start` forwards TCP connections to members (`gateway`).
//! - `grpc-proxy start` serves etcd's gRPC API on top of the members' API (`grpc`).
//! - `--proxy on` forwards HTTP requests (`http`). A new member also falls back to this mode if discovery
//!   finds the cluster full.

mod flags;
mod gateway;
mod grpc;
mod http;
mod learned;
mod peers_file;
mod probe;
#[cfg(target_os = "linux")]
mod relay;

use std::process::ExitCode;

pub(crate) use self::flags::Command;
use self::flags::{Gateway, GrpcProxy, Proxy};
pub(crate) use self::http::run as run_http;

/// Returns whether the arguments start with a proxy subcommand.
pub(crate) fn is_command(args: &[String]) -> bool {
    args.first().is_some_and(|name| name == "gateway" || name == "grpc-proxy")
}

/// Runs the proxy subcommand in `args` until it receives a signal.
pub(crate) async fn run_command(args: Vec<String>) -> ExitCode {
    match Command::from_args(args) {
        Ok(Command { command: Proxy::Gateway { command: Gateway::Start(options) } }) => {
            gateway::run(options).await
        }
        Ok(Command { command: Proxy::GrpcProxy { command: GrpcProxy::Start(options) } }) => {
            grpc::run(*options).await
        }
        Err(error) => {
            let _ = error.print();
            if error.use_stderr() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
        }
    }
}
