//! What the program can be instead of a member: a proxy.
//!
//! - `gateway start` passes TCP connections on to members (`tcp.rs`);
//! - `grpc-proxy start` serves etcd's API out of that of the members (`grpc.rs`);
//! - `--proxy on` passes HTTP requests on (`http.rs`), and so does a member that comes to a full cluster.

mod grpc;
mod http;
mod learned;
mod peers;
mod tcp;

use std::process::ExitCode;

pub use self::grpc::GrpcProxyOptions;
pub(crate) use self::http::run as run_http;
pub use self::tcp::GatewayOptions;

use clap::{Parser, Subcommand};

/// The program's sub-commands. The server's own flags follow Go's rules and are parsed elsewhere.
#[derive(Debug, Parser)]
#[command(name = "etcd", disable_help_subcommand = true)]
struct Command {
    #[command(subcommand)]
    command: Proxy,
}

#[derive(Debug, Subcommand)]
enum Proxy {
    /// gateway related command
    Gateway {
        /// What to do with the gateway.
        #[command(subcommand)]
        command: Gateway,
    },
    /// grpc-proxy related command
    GrpcProxy {
        /// What to do with the gRPC proxy.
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

/// Whether the arguments begin with a sub-command of this module.
pub fn is_command(args: &[String]) -> bool {
    args.first().is_some_and(|name| name == "gateway" || name == "grpc-proxy")
}

/// Runs the sub-command that the arguments begin with, until a signal ends it.
pub async fn run_command(args: Vec<String>) -> ExitCode {
    let program = std::iter::once("etcd".to_owned());
    match Command::try_parse_from(program.chain(args)) {
        Ok(Command { command: Proxy::Gateway { command: Gateway::Start(options) } }) => {
            tcp::run(options).await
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
