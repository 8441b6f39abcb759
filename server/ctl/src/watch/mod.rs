//! `watch`: prints the events of one watcher, or with `-i` of one watcher per input line.
//!
//! Each response is written and flushed before the next is read. A command after `--` runs once per event,
//! sequentially, with the event in its environment.

mod arguments;
mod resuming;

use std::ffi::OsString;
use std::fmt::Write as _;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::mvccpb::Event;
use cairn_client::proto::mvccpb::event::EventType;
use cairn_core::error::Error;
use clap::{Args, Parser};
use prost::Message as _;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use self::arguments::Environment;
pub(crate) use self::resuming::ResumingWatcher;
use crate::args::Words;
use crate::client::Client;
use crate::compat::{Compat, SINCE_3_5};
use crate::error::{CtlError, EXIT_ERROR, EXIT_INTERRUPTED, EXIT_INVALID_INPUT, Outcome};
use crate::output::{self, Format, json, json::Object};
use crate::parse::integer;
use crate::{usage, words};

/// The arguments of `watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    words: Words,
    /// Interactive mode
    #[arg(short, long)]
    interactive: bool,
    #[command(flatten)]
    flags: Flags,
}

/// The flags of a single watcher.
#[derive(Debug, Args)]
struct Flags {
    /// Watch on a prefix if prefix is set
    #[arg(long)]
    prefix: bool,
    /// Revision to start watching
    #[arg(long, default_value = "0", value_parser = integer)]
    rev: i64,
    /// get the previous key-value pair before the event happens
    #[arg(long)]
    prev_kv: bool,
    /// get periodic watch progress notification from server
    #[arg(long, display_order = SINCE_3_5)]
    progress_notify: bool,
}

/// An input line in interactive mode.
#[derive(Debug, Parser)]
struct Line {
    #[command(flatten)]
    words: Words,
    #[command(flatten)]
    flags: Flags,
}

/// Runs `watch`; `line` is the whole command line.
pub(crate) async fn watch(client: &Client, args: WatchArgs, line: &[OsString]) -> Outcome {
    let environment = Environment::read()?;
    if args.interactive {
        client.check().await?;
        return interactive(client, environment).await;
    }
    // clap has removed the `--` that separates the key from the command, so find it in the original command
    // line.
    let own = line.iter().position(|word| word == "--").map_or(&[][..], |at| &line[at..]);
    let (_, run) = arguments::command(own)?;
    let mut range = args.words.args;
    range.truncate(range.len() - run.len());
    let create = arguments::request(environment.range(range)?, &args.flags)?;
    let pool = client.connect_to(client.endpoints().await?, None).await?;
    follow(client, ResumingWatcher::new(pool, create), run).await?;
    Err(CtlError::new(EXIT_INTERRUPTED, "watch is canceled by the server"))
}

/// Starts a watcher for each input line, until the input ends.
async fn interactive(client: &Client, environment: Environment) -> Outcome {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut requesters = Vec::new();
    loop {
        let line = lines.next_line().await?;
        let error = if Compat::V3_5.applies() { "error" } else { "Error" };
        let line = line.ok_or_else(|| {
            CtlError::new(EXIT_INVALID_INPUT, format!("{error} reading watch request line: EOF"))
        })?;
        let words = words::split(&line)?;
        match words.first().and_then(|word| word.to_str()) {
            None => eprintln!("Invalid command: {line} (watch and progress supported)"),
            Some("watch") if words.len() < 2 && environment.key.is_empty() => {
                eprintln!("Invalid command {line} (command type or key is not provided)");
            }
            Some("watch") => {
                let (own, run) = arguments::command(&words[1..])?;
                let parsed: Line = usage::parse_line(own.to_vec()).map_err(CtlError::args)?;
                let range = environment.range(parsed.words.args)?;
                let create = match arguments::request(range, &parsed.flags) {
                    Ok(create) => create,
                    Err(error) => {
                        eprintln!("Invalid command {line} ({error})");
                        continue;
                    }
                };
                let (client, run) = (client.clone(), run.to_vec());
                let pool = client.connect_to(client.endpoints().await?, None).await?;
                let watcher = ResumingWatcher::new(pool, create);
                requesters.push(watcher.requester());
                tokio::spawn(async move {
                    if let Err(error) = follow(&client, watcher, &run).await {
                        error.exit();
                    }
                });
            }
            Some("progress") => {
                for requester in &requesters {
                    requester.request().await;
                }
            }
            Some(_) => eprintln!("Invalid command {line} (only support watch)"),
        }
    }
}

/// Prints a watcher's events until the server cancels it.
async fn follow(client: &Client, mut watcher: ResumingWatcher, run: &[OsString]) -> Outcome {
    loop {
        let response = match watcher.next().await {
            Err(error) if Compat::V3_4.applies() => {
                eprintln!("watch was canceled ({error})");
                return Ok(());
            }
            response => response?,
        };
        if response.canceled {
            let reason = match (response.compact_revision, response.cancel_reason.as_str()) {
                (1.., _) => Error::Compacted.to_string(),
                (_, "") => Error::FutureRevision.to_string(),
                (_, reason) => reason.to_owned(),
            };
            // etcdctl prints no reason if the permission was revoked after the watcher was created.
            if response.created || cairn_client::error::parse(&reason) != Error::PermissionDenied {
                eprintln!("watch was canceled ({reason})");
            }
            return show(client, &response);
        }
        if response.events.is_empty() {
            let revision = response.header.unwrap_or_default().revision;
            output::print_line(&format!("progress notify: {revision}"))?;
        }
        show(client, &response)?;
        for event in &response.events {
            execute(run, &response, event).await?;
        }
    }
}

/// Runs the command for an event.
async fn execute(run: &[OsString], response: &pb::WatchResponse, event: &Event) -> Outcome {
    let Some((program, arguments)) = run.split_first() else { return Ok(()) };
    let kv = event.kv.clone().unwrap_or_default();
    let status = tokio::process::Command::new(program)
        .args(arguments)
        .env("ETCD_WATCH_REVISION", response.header.unwrap_or_default().revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", output::quote(event.r#type().as_str_name().as_bytes()))
        .env("ETCD_WATCH_KEY", output::quote(&kv.key))
        .env("ETCD_WATCH_VALUE", output::quote(&kv.value))
        .stdin(std::process::Stdio::null())
        .status()
        .await;
    let why = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => crate::child::describe(status),
        Err(error) => crate::child::not_started(program, &error),
    };
    let words: Vec<_> = run.iter().map(|word| output::quote(word.as_encoded_bytes())).collect();
    eprintln!("command [{}] error ({why})", words.join(" "));
    Err(CtlError::silent(EXIT_ERROR))
}

fn show(client: &Client, response: &pb::WatchResponse) -> Outcome {
    match client.format {
        Format::Simple => {
            let mut out = Vec::new();
            for event in &response.events {
                out.extend_from_slice(event.r#type().as_str_name().as_bytes());
                out.push(b'\n');
                if let Some(kv) = &event.prev_kv {
                    output::push_kv(&mut out, kv, client.global.hex, false);
                }
                if let Some(kv) = &event.kv {
                    output::push_kv(&mut out, kv, client.global.hex, false);
                }
            }
            output::print(&out)
        }
        Format::Json => {
            let events = json::list(&response.events, |event| {
                let mut object = Object::new();
                if event.r#type() == EventType::Delete {
                    object = object.raw("type", 1);
                }
                if let Some(kv) = &event.kv {
                    object = object.raw("kv", json::kv(kv));
                }
                if let Some(kv) = &event.prev_kv {
                    object = object.raw("prev_kv", json::kv(kv));
                }
                object.end()
            });
            let events =
                if response.events.is_empty() && Compat::V3_7.applies() { "null".to_owned() } else { events };
            let line = Object::new()
                .raw("Header", json::header_object(&response.header.unwrap_or_default()))
                .raw("Events", events)
                .raw("CompactRevision", response.compact_revision)
                .raw("Canceled", response.canceled)
                .raw("Created", false);
            let line = if Compat::V3_7.applies() {
                line.text("CancelReason", &response.cancel_reason)
            } else {
                line
            };
            output::print_line(&line.end())
        }
        Format::Fields => {
            let mut out = String::new();
            output::push_header(&mut out, &response.header.unwrap_or_default(), client.global.hex);
            for event in &response.events {
                let _ = writeln!(out, "\"Type\" : {}", event.r#type().as_str_name());
                if let Some(kv) = &event.prev_kv {
                    output::push_kv_fields(&mut out, "Prev", kv, client.global.hex);
                }
                if let Some(kv) = &event.kv {
                    output::push_kv_fields(&mut out, "", kv, client.global.hex);
                }
            }
            output::print(out.as_bytes())
        }
        Format::Protobuf if Compat::V3_4.applies() => {
            let response = pb::WatchResponse {
                watch_id: 0,
                created: false,
                cancel_reason: String::new(),
                ..response.clone()
            };
            output::print(&response.encode_to_vec())
        }
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}
