//! `cairnctl`, Cairn's command-line client.
//!
//! It parses the command line, runs one command, and turns an error into a line
//! on stderr and an exit code. Output, messages and exit codes match etcdctl. Only `convert` and `pod` keep
//! state between runs.
//!
//! - `compat` says which of etcd's tools and which release the process imitates.
//! - `cli::Command` lists the commands, and each command group has its own module.
//! - `args::Global` holds the global flags, and `usage` makes clap parse and print like etcdctl.
//! - `Client` gives a command its connections. Failover and retries come from `cairn_client::Pool`.
//! - `CtlError` carries the message and the exit code, and `output` has the output formats.
//! - `v2` is the separate command line of `ETCDCTL_API=2`.

mod access;
mod alarm;
mod archive;
mod args;
mod backup;
mod bulk;
mod check;
mod child;
mod cli;
mod client;
mod compat;
mod completion;
mod compression;
mod concurrency;
mod convert;
mod doctor;
mod downgrade;
mod endpoint;
mod environment;
mod error;
mod kv;
mod lease;
mod log;
mod login;
mod maintenance;
mod member;
mod migrate;
mod mirror;
mod output;
mod parse;
mod pod;
mod prefix;
mod progress;
mod revert;
mod role;
mod root_password;
mod salvage;
mod schema;
mod shell;
mod snapshot;
mod takeover;
mod terminal;
mod top;
mod txn;
mod usage;
mod user;
mod utl;
mod v2;
mod watch;
mod words;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::ArgMatches;

use crate::cli::{Cli, Command};
use crate::client::Client;
use crate::compat::{Compat, Tool};
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::Format;
use crate::usage::Parsed;

/// The default of etcd's client library for `--max-request-bytes`.
const REQUEST_BYTES_MAX: i64 = 2 << 20;

/// Runs `cairnctl`. Invoked as `etcdctl` or `etcdutl`, it acts as that tool. It follows etcd 3.4 by default.
pub fn cairnctl() {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    run_or_exit(Tool::called(&program), Compat::Native);
}

/// Runs `etcdctl` under any name. It follows etcd 3.7 by default.
pub fn etcdctl() {
    run_or_exit(Tool::Etcdctl, Compat::V3_7);
}

/// Runs `etcdutl` under any name. It follows etcd 3.7 by default.
pub fn etcdutl() {
    run_or_exit(Tool::Etcdutl, Compat::V3_7);
}

fn run_or_exit(tool: Tool, default: Compat) {
    cairn_platform::nss::use_builtin_sources();
    if let Err(error) = compat::select(tool, default).map_err(CtlError::args).and_then(|()| run()) {
        error.exit();
    }
}

fn run() -> Outcome {
    let tool = Tool::current();
    let line: Vec<OsString> = std::env::args_os().skip(1).collect();
    if tool == Tool::Etcdutl {
        return utl::main(&line);
    }
    let words: Vec<String> = line.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let command = usage::command::<Cli>();
    if v2::is_selected(&words, || usage::is_valid(&command, &line))? {
        return runtime()?.block_on(v2::run(&words));
    }
    match usage::parse(tool, &command, &line)? {
        Parsed::Text(text) => output::print(text.as_bytes()),
        Parsed::Run(matches, notes) => {
            let mut cli = parsed::<Cli>(&matches)?;
            cli.global.environment = notes;
            match cli.command {
                Command::Version(_) => version(),
                Command::Help(words) => output::print(usage::topic(tool, &command, &words.args).as_bytes()),
                Command::Options(_) => output::print(usage::options(tool, &command).as_bytes()),
                Command::Completion(shell) => completion::run(tool, command, &shell),
                // A second thread downloads and decrypts while this thread replays.
                Command::Backup(_) => tokio::runtime::Builder::new_multi_thread()
                    .worker_threads(1)
                    .enable_all()
                    .build()?
                    .block_on(dispatch(cli, &line)),
                _ => runtime()?.block_on(dispatch(cli, &line)),
            }
        }
    }
}

/// Converts clap's matches to the derived type.
fn parsed<C: clap::FromArgMatches>(matches: &ArgMatches) -> Outcome<C> {
    C::from_arg_matches(matches).map_err(|error| CtlError::new(EXIT_ERROR, error.to_string()))
}

fn version() -> Outcome {
    let name = if Tool::current() == Tool::Etcdutl { "etcdutl" } else { "etcdctl" };
    let (version, api) = (Compat::current().version(), Compat::current().api_version());
    output::print_line(&format!("{name} version: {version}\nAPI version: {api}"))
}

fn runtime() -> Outcome<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

async fn dispatch(mut cli: Cli, line: &[OsString]) -> Outcome {
    // A migration and a revert must copy values of any size.
    let copies = matches!(cli.command, Command::Migrate(_) | Command::Takeover(_) | Command::Backup(_));
    if Compat::V3_4.applies() && cli.global.max_request_bytes == 0 && !copies {
        cli.global.max_request_bytes = REQUEST_BYTES_MAX;
    }
    let client = Client::new(cli.global);
    match cli.command {
        Command::Put(args) => kv::put(&client, args).await,
        Command::Get(args) => kv::get(&client, args).await,
        Command::Del(args) => kv::del(&client, args).await,
        Command::Compaction(args) => kv::compaction(&client, args).await,
        Command::Watch(args) => watch::watch(&client, args, line).await,
        Command::Member(command) => member::run(&client, command).await,
        Command::Endpoint(args) => endpoint::run(&client, args).await,
        Command::Txn(args) => txn::txn(&client, args).await,
        Command::Lease(command) => lease::run(&client, command).await,
        Command::Alarm(command) => alarm::run(&client, command).await,
        Command::Auth(command) => user::auth(&client, command).await,
        Command::User(command) => user::run(&client, command).await,
        Command::Role(command) => role::run(&client, command).await,
        Command::Downgrade(command) => downgrade::run(&client, command).await,
        Command::Doctor(words) => doctor::run(&client, &words).await,
        Command::Defrag(args) => maintenance::defrag(&client, args).await,
        Command::MoveLeader(words) => maintenance::move_leader(&client, words).await,
        Command::Backup(command) => {
            Format::named(&client.global.write_out)?;
            backup::run(&client, command).await
        }
        Command::Snapshot(command) => maintenance::snapshot(&client, command).await,
        Command::MakeMirror(args) => mirror::run(&client, &args).await,
        Command::Migrate(args) => migrate::run(&client, &args).await,
        Command::Convert(command) => convert::run(&client, command).await,
        Command::Pod(command) => pod::run(&client, command).await,
        Command::Takeover(command) => takeover::run(&client, command).await,
        Command::Compression(command) => compression::run(&client, command).await,
        Command::Prefix(command) => prefix::run(&client, command).await,
        Command::Top(args) => top::run(&client, args).await,
        Command::Check(command) => check::run(&client, command).await,
        Command::Lock(args) => concurrency::lock(&client, args).await,
        Command::Elect(args) => concurrency::elect(&client, args).await,
        Command::Utl(args) => utl::run(&client.global.write_out, &args.locking, args.command),
        Command::Hashkv(args) => utl::hashkv(&client.global.write_out, &args),
        Command::Revert(args) => revert::run(&args),
        Command::Verify(args) => utl::verify(&args),
        Command::Salvage(args) => salvage::run(*args),
        Command::Recover(args) => salvage::recover(*args),
        Command::ResetRootPassword(args) => root_password::reset(&args),
        Command::Version(_) | Command::Help(_) | Command::Options(_) | Command::Completion(_) => Ok(()),
    }
}
