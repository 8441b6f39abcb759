//! The v2 commands for keys and directories, and their output formats.

use std::io::Read as _;

use cairn_client::escape;
use serde::{Deserialize, Serialize};

use super::client::{Client, Request, Response, query};
use super::error::{EXIT_ARGS, EXIT_SERVER, Failure, required};
use super::flags::{Flag, Parsed, switch, value};
use crate::error::{CtlError, Outcome};
use crate::output::{print, print_line};

/// A response of the keys API. The field order is that of etcdctl's `-o json`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Event {
    pub(super) action: String,
    #[serde(default)]
    pub(super) node: Node,
    #[serde(rename = "prevNode", default)]
    prev_node: Option<Node>,
}

/// A key or a directory.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Node {
    #[serde(default)]
    pub(super) key: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) dir: bool,
    #[serde(default)]
    pub(super) value: String,
    #[serde(default)]
    pub(super) nodes: Option<Vec<Node>>,
    #[serde(default)]
    pub(super) created_index: u64,
    #[serde(default)]
    pub(super) modified_index: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expiration: Option<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) ttl: i64,
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// The value of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Simple,
    Extended,
    Json,
}

impl Format {
    /// Parses a format name. As in etcdctl, callers report an unknown format only after connecting.
    pub(super) fn named(name: &str) -> Outcome<Self> {
        match name {
            "" | "simple" => Ok(Self::Simple),
            "extended" => Ok(Self::Extended),
            "json" => Ok(Self::Json),
            _ => Err(CtlError::plain(EXIT_ARGS, format!("Unsupported output format: {name}"))),
        }
    }
}

impl Event {
    /// Parses a response of the keys API.
    pub(super) fn read(response: &Response) -> Outcome<Self> {
        serde_json::from_slice(&response.body).map_err(|error| {
            CtlError::new(EXIT_SERVER, format!(" client: response is invalid json: {error}"))
        })
    }

    /// Prints the node. `index` is the store's index at the time of the response.
    pub(super) fn print(&self, format: Format, index: u64) -> Outcome {
        let deleted = self.action == "delete";
        let previous = self.prev_node.as_ref().map(|node| format!("PrevNode.Value: {}\n", node.value));
        match format {
            Format::Simple if deleted => print(previous.unwrap_or_default().as_bytes()),
            Format::Simple => print_line(&self.node.value),
            Format::Json => {
                let text = serde_json::to_string(self);
                print_line(&text.map_err(|error| CtlError::new(EXIT_ARGS, error.to_string()))?)
            }
            Format::Extended => {
                let Node { key, created_index, modified_index, ttl, value, .. } = &self.node;
                let previous = previous.unwrap_or_default();
                let head = format!(
                    "Key: {key}\nCreated-Index: {created_index}\nModified-Index: {modified_index}\n\
                     {previous}TTL: {ttl}\nIndex: {index}\n"
                );
                let value = if deleted { String::new() } else { format!("\n{value}\n") };
                print(format!("{head}{value}").as_bytes())
            }
        }
    }
}

/// Returns the URL path and query for a key.
pub(super) fn path(key: &str, fields: &[(&str, String)]) -> String {
    let slash = if key.starts_with('/') { "" } else { "/" };
    let query = query(fields);
    let mark = if query.is_empty() { "" } else { "?" };
    format!("/v2/keys{slash}{}{mark}{query}", escape::path(key))
}

fn refused(failure: Failure) -> CtlError {
    CtlError::new(EXIT_SERVER, format!(" {failure}{}", failure.details()))
}

const TTL: Flag = value(&["ttl"]);
const RECURSIVE: Flag = switch(&["recursive", "r"]);
const SORT: Flag = switch(&["sort"]);
const QUORUM: Flag = switch(&["quorum", "q"]);

/// Returns the flags of a key command, or `None` for any other command.
pub(super) fn flags(command: &str) -> Option<&'static [Flag]> {
    Some(match command {
        "mk" => const { &[switch(&["in-order"]), TTL] },
        "mkdir" | "setdir" | "update" | "updatedir" => const { &[TTL] },
        "rm" => const { &[switch(&["dir"]), RECURSIVE, value(&["with-value"]), value(&["with-index"])] },
        "rmdir" => const { &[] },
        "get" => const { &[SORT, QUORUM] },
        "ls" => const { &[SORT, RECURSIVE, switch(&["p"]), QUORUM] },
        "set" => const { &[TTL, value(&["swap-with-value"]), value(&["swap-with-index"])] },
        _ => return None,
    })
}

/// Runs a key command.
pub(super) async fn run(client: &Client, command: &str, args: &Parsed, format: Format) -> Outcome {
    match command {
        "get" => get(client, args, format).await,
        "ls" => list(client, args, format).await,
        "rm" | "rmdir" => remove(client, command, args, format).await,
        "mkdir" | "setdir" | "updatedir" => directory(client, command, args, format).await,
        _ => write(client, command, args, format).await,
    }
}

async fn send(client: &Client, request: &Request<'_>) -> Outcome<(Event, u64)> {
    let response = client.keys(request).await.map_err(refused)?;
    Ok((Event::read(&response)?, response.index))
}

fn reading(args: &Parsed) -> Vec<(&'static str, String)> {
    vec![
        ("quorum", args.is_on("quorum").to_string()),
        ("recursive", args.is_on("recursive").to_string()),
        ("sorted", args.is_on("sort").to_string()),
    ]
}

async fn get(client: &Client, args: &Parsed, format: Format) -> Outcome {
    let key = args.words.first().ok_or_else(|| required("key"))?;
    let (event, index) = send(client, &Request::new("GET", path(key, &reading(args)))).await?;
    if event.node.dir {
        return Err(CtlError::plain(EXIT_ARGS, format!("{}: is a directory", event.node.key)));
    }
    event.print(format, index)
}

async fn list(client: &Client, args: &Parsed, format: Format) -> Outcome {
    let key = args.words.first().map_or("/", String::as_str);
    let (event, index) = send(client, &Request::new("GET", path(key, &reading(args)))).await?;
    if format != Format::Simple {
        return event.print(format, index);
    }
    let mut lines = String::new();
    if event.node.dir {
        names(&event.node, args, &mut lines);
    } else {
        lines = format!("{}\n", event.node.key);
    }
    print(lines.as_bytes())
}

fn names(directory: &Node, args: &Parsed, lines: &mut String) {
    for node in directory.nodes.iter().flatten() {
        lines.push_str(&crate::terminal::name(&node.key));
        if node.dir && args.is_on("p") {
            lines.push('/');
        }
        lines.push('\n');
        if args.is_on("recursive") {
            names(node, args, lines);
        }
    }
}

async fn remove(client: &Client, command: &str, args: &Parsed, format: Format) -> Outcome {
    let key = args.words.first().ok_or_else(|| required("key"))?;
    let mut fields = Vec::new();
    let index: u64 = args.number("with-index").map_err(super::bad_flag)?;
    if !args.text("with-value").is_empty() {
        fields.push(("prevValue", args.text("with-value").to_owned()));
    }
    if index != 0 {
        fields.push(("prevIndex", index.to_string()));
    }
    if args.is_on("recursive") {
        fields.push(("recursive", "true".to_owned()));
    }
    if args.is_on("dir") || command == "rmdir" {
        fields.push(("dir", "true".to_owned()));
    }
    let (event, index) = send(client, &Request::new("DELETE", path(key, &fields))).await?;
    if event.node.dir && format == Format::Simple { Ok(()) } else { event.print(format, index) }
}

fn ttl(args: &Parsed, fields: &mut Vec<(&'static str, String)>) -> Outcome {
    let ttl: i64 = args.number("ttl").map_err(super::bad_flag)?;
    if ttl != 0 {
        fields.push(("ttl", ttl.to_string()));
    }
    Ok(())
}

async fn directory(client: &Client, command: &str, args: &Parsed, format: Format) -> Outcome {
    let key = args.words.first().ok_or_else(|| required("key"))?;
    let mut fields = Vec::new();
    ttl(args, &mut fields)?;
    let mut conditions = vec![("dir", "true".to_owned())];
    match command {
        "mkdir" => conditions.push(("prevExist", "false".to_owned())),
        "updatedir" => conditions.push(("prevExist", "true".to_owned())),
        _ => {}
    }
    let (event, index) = send(client, &Request::new("PUT", path(key, &conditions)).form(&fields)).await?;
    if format == Format::Simple { Ok(()) } else { event.print(format, index) }
}

/// Runs `mk`, `set` or `update`.
async fn write(client: &Client, command: &str, args: &Parsed, format: Format) -> Outcome {
    let key = args.words.first().ok_or_else(|| required("key"))?;
    let mut fields = vec![("value", text(args)?)];
    ttl(args, &mut fields)?;
    let mut conditions = Vec::new();
    match command {
        "mk" if !args.is_on("in-order") => conditions.push(("prevExist", "false".to_owned())),
        "update" => conditions.push(("prevExist", "true".to_owned())),
        "set" => {
            let index: u64 = args.number("swap-with-index").map_err(super::bad_flag)?;
            if !args.text("swap-with-value").is_empty() {
                conditions.push(("prevValue", args.text("swap-with-value").to_owned()));
            }
            if index != 0 {
                conditions.push(("prevIndex", index.to_string()));
            }
        }
        _ => {}
    }
    let method = if args.is_on("in-order") { "POST" } else { "PUT" };
    let (event, index) = send(client, &Request::new(method, path(key, &conditions)).form(&fields)).await?;
    event.print(format, index)
}

/// Returns the value to write: the second argument, or else the contents of stdin.
fn text(args: &Parsed) -> Outcome<String> {
    if let Some(value) = args.words.get(1) {
        return Ok(value.clone());
    }
    let mut value = Vec::new();
    match std::io::stdin().read_to_end(&mut value) {
        Ok(read) if read > 0 => Ok(String::from_utf8_lossy(&value).into_owned()),
        _ => Err(required("value")),
    }
}
