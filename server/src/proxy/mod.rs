//! The proxies that the binary can run instead of a member:
//!
//! - `gateway start` forwards TCP connections to members (`gateway`).
//! - `grpc-proxy start` serves etcd's gRPC API on top of the members' API (`grpc`).
//! - `--proxy on` forwards HTTP requests (`http`). A new member also falls back to this mode if discovery
//!   finds the cluster full.

mod gateway;
mod grpc;
mod http;
mod learned;
mod peers_file;

use std::process::ExitCode;

use self::gateway::GatewayOptions;
use self::grpc::GrpcProxyOptions;
pub(crate) use self::http::run as run_http;

use clap::{Parser, Subcommand};

/// The binary's subcommands. The server's own flags follow Go's syntax and are parsed by `config`.
#[derive(Debug, Parser)]
#[command(name = "etcd", disable_help_subcommand = true)]
pub(crate) struct Command {
    #[command(subcommand)]
    command: Proxy,
}

#[derive(Debug, Subcommand)]
enum Proxy {
    /// gateway related command
    Gateway {
        /// The gateway's subcommand.
        #[command(subcommand)]
        command: Gateway,
    },
    /// grpc-proxy related command
    GrpcProxy {
        /// The gRPC proxy's subcommand.
        #[command(subcommand)]
        command: GrpcProxy,
    },
}

#[derive(Debug, Subcommand)]
enum GrpcProxy {
    /// start the grpc proxy
    Start(Box<GrpcProxyOptions>),
}

#[derive(Debug, Subcommand)]
enum Gateway {
    /// start the gateway
    Start(GatewayOptions),
}

/// Returns whether the arguments start with a proxy subcommand.
pub(crate) fn is_command(args: &[String]) -> bool {
    args.first().is_some_and(|name| name == "gateway" || name == "grpc-proxy")
}

/// Runs the proxy subcommand in `args` until it receives a signal.
pub(crate) async fn run_command(args: Vec<String>) -> ExitCode {
    let program = std::iter::once("etcd".to_owned());
    match Command::try_parse_from(program.chain(args)) {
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
