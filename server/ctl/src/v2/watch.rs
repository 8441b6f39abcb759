//! `watch` and `exec-watch`, which use one long poll per event.

use std::process::Command;

use super::client::{Client, Request, Response};
use super::error::{EXIT_ARGS, EXIT_SERVER, Failure, required};
use super::flags::{Flag, Parsed, switch, value};
use super::keys::{Event, Format, path};
use crate::error::{CtlError, Outcome};
use crate::output::print_line;

/// The flags of both commands.
pub(super) const FLAGS: &[Flag] =
    &[switch(&["forever", "f"]), value(&["after-index"]), switch(&["recursive", "r"])];

/// The error code for a watcher whose next event is no longer in the history.
const EVENT_INDEX_CLEARED: i64 = 401;

/// Watches a key, starting after an index.
struct Watcher<'a> {
    client: &'a Client,
    key: &'a str,
    recursive: bool,
    /// The index of the last seen event; 0 means to wait for the next new event.
    after: u64,
}

impl Watcher<'_> {
    async fn next(&mut self) -> Outcome<(Event, u64)> {
        let mut is_start_implied = false;
        loop {
            let mut fields = vec![("wait", "true".to_owned()), ("recursive", self.recursive.to_string())];
            if self.after != 0 {
                fields.push(("waitIndex", (self.after + 1).to_string()));
            }
            let mut request = Request::new("GET", path(self.key, &fields));
            request.is_long_poll = true;
            let response = match self.client.keys(&request).await {
                // A stopping or sick member, or a proxy timeout, ends a long poll without an event. The next poll
                // must include the events since this one began.
                Ok(Response { body, index, .. }) if body.is_empty() => {
                    if self.after == 0 {
                        self.after = index;
                        is_start_implied = true;
                    }
                    continue;
                }
                Ok(response) => response,
                // The key was quiet for longer than the history reaches.
                Err(Failure::Keys { code: EVENT_INDEX_CLEARED, .. }) if is_start_implied => {
                    self.after = 0;
                    is_start_implied = false;
                    continue;
                }
                Err(Failure::Keys { code: EVENT_INDEX_CLEARED, text }) => {
                    return Err(CtlError::new(
                        EXIT_SERVER,
                        format!(" {text}; read the key again and continue from the index of that response"),
                    ));
                }
                Err(failure) => return Err(CtlError::new(EXIT_SERVER, format!(" {failure}"))),
            };
            let event = Event::read(&response)?;
            self.after = event.node.modified_index;
            return Ok((event, response.index));
        }
    }
}

/// Runs `watch`.
pub(super) async fn watch(client: &Client, args: &Parsed, format: Format) -> Outcome {
    let key = args.words.first().ok_or_else(|| required("key"))?;
    let recursive = args.is_on("recursive");
    let after = args.number("after-index").map_err(super::bad_flag)?;
    let mut watcher = Watcher { client, key, recursive, after };
    loop {
        let (event, index) = watcher.next().await?;
        if event.node.dir {
            continue;
        }
        if recursive {
            print_line(&format!("[{}] {}", event.action, event.node.key))?;
        }
        event.print(format, index)?;
        if !args.is_on("forever") {
            return Ok(());
        }
    }
}

/// Runs `exec-watch`, which starts a process for each event and passes the event in environment variables.
pub(super) async fn exec_watch(client: &Client, args: &Parsed) -> Outcome {
    let [key, command, rest @ ..] = args.words.as_slice() else {
        return Err(required("key and command to exec"));
    };
    // A `--` between the key and the command is not part of the command.
    let (command, rest) = match (command.as_str(), rest) {
        ("--", [command, rest @ ..]) => (command, rest),
        _ => (command, rest),
    };
    let after = args.number("after-index").map_err(super::bad_flag)?;
    let mut watcher = Watcher { client, key, recursive: args.is_on("recursive"), after };
    loop {
        let (event, _) = watcher.next().await?;
        if event.node.dir {
            eprintln!("Ignored dir {} change", crate::terminal::message(&event.node.key));
            continue;
        }
        let run = Command::new(command)
            .args(rest)
            .env("ETCD_WATCH_ACTION", &event.action)
            .env("ETCD_WATCH_MODIFIED_INDEX", event.node.modified_index.to_string())
            .env("ETCD_WATCH_KEY", &event.node.key)
            .env("ETCD_WATCH_VALUE", &event.node.value)
            .status();
        if let Err(error) = run {
            return Err(CtlError::plain(EXIT_ARGS, format!("cannot run {command}: {error}")));
        }
    }
}
