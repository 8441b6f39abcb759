//! etcdctl's v2 command line (`ETCDCTL_API=2`), which uses HTTP.
//!
//! Without the variable and without a compatibility mode, a command or flag that exists only in v2 also selects
//! this mode, because documents
//! for older etcd releases omit the variable. Messages and exit codes match etcdctl 3.4.
//!
//! Invariant: without the variable, a valid v3 command line is never treated as v2.

mod access;
mod client;
pub(crate) mod copy;
mod error;
mod flags;
mod help;
mod keys;
mod members;
mod watch;

use std::time::Duration;

use cairn_client::dial::{Dialer, with_scheme};
use cairn_client::tls::{Connector, TlsOptions};

use self::client::Client;
use self::error::{EXIT_ARGS, EXIT_COMMAND, EXIT_CONNECTION, EXIT_SERVER};
use self::flags::{Flag, Parsed, switch, value};
use self::keys::Format;
use crate::args::Discovery;
use crate::compat::Compat;
use crate::error::{CtlError, Outcome};
use crate::login::read_password;
use crate::output::{print, print_line};
use crate::utl::BackupArgs;

const GLOBAL: &[Flag] = &[
    switch(&["debug"]),
    switch(&["no-sync"]),
    value(&["output", "o"]),
    value(&["discovery-srv", "D"]),
    switch(&["insecure-discovery"]),
    value(&["endpoints"]),
    value(&["endpoint"]),
    value(&["peers", "C"]),
    value(&["cert-file"]),
    value(&["key-file"]),
    value(&["ca-file"]),
    value(&["username", "u"]),
    value(&["timeout"]),
    value(&["total-timeout"]),
    switch(&["help", "h"]),
    switch(&["version", "v"]),
];

const BACKUP: &[Flag] = &[
    value(&["data-dir"]),
    value(&["wal-dir"]),
    value(&["backup-dir"]),
    value(&["backup-wal-dir"]),
    switch(&["with-v3"]),
];

/// Flags that exist only in the v2 command line.
const V2_ONLY: [&str; 9] =
    ["ca-file", "cert-file", "key-file", "endpoint", "peers", "C", "no-sync", "username", "total-timeout"];

const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

/// Returns whether these arguments are a v2 command line. An implicit choice is announced on stderr.
///
/// # Errors
/// `ETCDCTL_API` names an unknown version.
pub(crate) fn is_selected(words: &[String], is_valid_v3: impl FnOnce() -> bool) -> Outcome<bool> {
    match std::env::var("ETCDCTL_API").as_deref() {
        _ if Compat::V3_6.applies() => Ok(false),
        Ok("2") => Ok(true),
        Ok("3") => Ok(false),
        Err(_) | Ok("") if Compat::V3_4.applies() => Ok(false),
        Err(_) | Ok("") => {
            let is_v2 = has_positional_peer_urls(words) || (has_v2_syntax(words) && !is_valid_v3());
            if is_v2 {
                eprintln!(
                    "Note: this command uses the v2 API, whose keys and users are separate from those of v3. \
                     Set ETCDCTL_API=2 to hide this note."
                );
            }
            Ok(is_v2)
        }
        Ok(other) => {
            let colon = if Compat::V3_5.applies() { ":" } else { "" };
            Err(CtlError::plain(EXIT_ARGS, format!("unsupported API version{colon} {other}")))
        }
    }
}

/// Detects `member add NAME URL` and `member update ID URL`. The v3 commands fail without `--peer-urls`.
fn has_positional_peer_urls(words: &[String]) -> bool {
    let Ok(parsed) = flags::leading(GLOBAL, words) else { return false };
    let words: Vec<&str> = parsed.words.iter().map(String::as_str).collect();
    matches!(words[..], ["member", "add" | "update", _, urls] if urls.contains("://"))
        && !words.iter().any(|word| word.starts_with('-'))
}

/// Returns whether any argument looks like a v2-only command or flag.
fn has_v2_syntax(words: &[String]) -> bool {
    let flag = |word: &String| {
        let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
        name.is_some_and(|name| V2_ONLY.contains(&name.split('=').next().unwrap_or_default()))
    };
    let before_arguments = words.iter().take_while(|word| *word != "--");
    if before_arguments.clone().any(flag) {
        return true;
    }
    let Ok(parsed) = flags::leading(GLOBAL, words) else { return false };
    match parsed.words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        // In v3, `backup` is the command for scheduled backups.
        ["backup", rest @ ..] => {
            rest.iter().any(|word| word.trim_start_matches('-').starts_with("backup-dir"))
        }
        [command, ..] => help::V2_ONLY.contains(command),
        [] => false,
    }
}

/// Runs a v2 command line.
pub(crate) async fn run(words: &[String]) -> Outcome {
    let mut global = match flags::leading(GLOBAL, words) {
        Ok(global) => global,
        Err(error) => {
            print(format!("Incorrect Usage. {error}\n\n{}", help::general()).as_bytes())?;
            return Err(CtlError::plain(EXIT_ARGS, error));
        }
    };
    for (name, variable) in [
        ("endpoints", "ETCDCTL_ENDPOINTS"),
        ("endpoint", "ETCDCTL_ENDPOINT"),
        ("peers", "ETCDCTL_PEERS"),
        ("cert-file", "ETCDCTL_CERT_FILE"),
        ("key-file", "ETCDCTL_KEY_FILE"),
        ("ca-file", "ETCDCTL_CA_FILE"),
        ("discovery-srv", "ETCDCTL_DISCOVERY_SRV"),
        ("username", "ETCDCTL_USERNAME"),
    ] {
        global.default_from(name, variable);
    }
    if global.is_on("version") {
        return print_line(&format!("etcdctl version: {}\nAPI version: 2", Compat::current().version()));
    }
    let words = std::mem::take(&mut global.words);
    let Some((command, words)) = words.split_first() else { return print(help::general().as_bytes()) };
    if global.is_on("help") {
        return print(help::general().as_bytes());
    }
    dispatch(&global, command, words).await
}

/// Parses a command's own flags. With `--help`, prints the help and returns `None`.
fn arguments(known: &[Flag], path: &str, words: &[String]) -> Outcome<Option<Parsed>> {
    if words.iter().take_while(|word| *word != "--").any(|word| word == "--help" || word == "-h") {
        print(help::command(path).as_bytes())?;
        return Ok(None);
    }
    match flags::anywhere(known, words) {
        Ok(parsed) => Ok(Some(parsed)),
        Err(error) => {
            print(format!("Incorrect Usage: {error}\n\n{}", help::command(path)).as_bytes())?;
            Err(CtlError::plain(EXIT_ARGS, error))
        }
    }
}

async fn dispatch(global: &Parsed, command: &str, words: &[String]) -> Outcome {
    let format = Format::named(global.text("output"));
    if let Some(known) = keys::flags(command) {
        let Some(args) = arguments(known, command, words)? else { return Ok(()) };
        return with_total_timeout(global, async {
            keys::run(&connect(global).await?, command, &args, format?).await
        })
        .await;
    }
    match command {
        "backup" => {
            let Some(args) = arguments(BACKUP, command, words)? else { return Ok(()) };
            let text = |name| args.text(name).to_owned();
            crate::utl::backup(&BackupArgs {
                data_dir: text("data-dir"),
                wal_dir: text("wal-dir"),
                backup_dir: text("backup-dir"),
                backup_wal_dir: text("backup-wal-dir"),
                // A backup always includes the v3 data, which is optional in etcd.
                with_v3: true,
            })
        }
        "watch" | "exec-watch" => {
            // The arguments after exec-watch's key belong to the command that it runs.
            let parse = if command == "watch" { flags::anywhere } else { flags::leading };
            if words.iter().any(|word| word == "--help") {
                return print(help::command(command).as_bytes());
            }
            let args = parse(watch::FLAGS, words).map_err(|error| CtlError::plain(EXIT_ARGS, error))?;
            let client = connect(global).await?;
            if command == "watch" {
                watch::watch(&client, &args, format?).await
            } else {
                watch::exec_watch(&client, &args).await
            }
        }
        "cluster-health" => {
            let known = &[switch(&["forever", "f"])];
            let Some(args) = arguments(known, command, words)? else { return Ok(()) };
            members::health(&client(global).await?, args.is_on("forever")).await
        }
        "member" | "user" | "role" | "auth" => group(global, command, words).await,
        "help" | "h" => match words.first() {
            Some(topic) => print(help::command(topic).as_bytes()),
            None => print(help::general().as_bytes()),
        },
        _ => Err(CtlError::plain(EXIT_COMMAND, format!("No help topic for '{command}'"))),
    }
}

async fn group(global: &Parsed, group: &str, words: &[String]) -> Outcome {
    let known = help::subcommands(group);
    let Some((command, words)) = words.split_first().filter(|(name, _)| known.contains(&name.as_str()))
    else {
        return match words.first() {
            Some(name) if !name.starts_with('-') => {
                Err(CtlError::plain(EXIT_COMMAND, format!("No help topic for '{name}'")))
            }
            _ => print(help::command(group).as_bytes()),
        };
    };
    let path = format!("{group} {command}");
    let Some(args) = arguments(access::flags(group, command), &path, words)? else { return Ok(()) };
    with_total_timeout(global, async {
        let client = connect(global).await?;
        match group {
            "member" => members::run(&client, command, &args.words).await,
            "user" => access::user(&client, command, &args).await,
            "role" => access::role(&client, command, &args).await,
            _ => access::auth(&client, command == "enable", &args).await,
        }
    })
    .await
}

/// Limits a command to `--total-timeout`.
async fn with_total_timeout(global: &Parsed, command: impl Future<Output = Outcome>) -> Outcome {
    let limit = duration(global, "total-timeout", Duration::from_secs(5))?;
    tokio::time::timeout(limit, command)
        .await
        .unwrap_or_else(|_| Err(CtlError::new(EXIT_SERVER, " context deadline exceeded")))
}

fn duration(global: &Parsed, name: &str, default: Duration) -> Outcome<Duration> {
    match global.text(name) {
        "" => Ok(default),
        text => crate::parse::duration(text).map_err(|_| {
            let value = crate::output::quote(text.as_bytes());
            CtlError::plain(EXIT_ARGS, format!("invalid value {value} for flag -{name}: parse error"))
        }),
    }
}

/// Creates a client for the given endpoints.
async fn client(global: &Parsed) -> Outcome<Client> {
    let given = ["endpoints", "endpoint", "peers"].into_iter().map(|name| global.text(name));
    let given = given.into_iter().find(|text| !text.is_empty()).unwrap_or(DEFAULT_ENDPOINTS);
    let variable = |name| std::env::var(name).unwrap_or_default();
    let discovery = Discovery {
        discovery_srv: global.text("discovery-srv").to_owned(),
        discovery_srv_name: variable("ETCDCTL_DISCOVERY_SRV_NAME"),
        insecure_discovery: global.is_on("insecure-discovery")
            || !variable("ETCDCTL_INSECURE_DISCOVERY").is_empty(),
    };
    let mut endpoints = discovery.find().await.map_err(|error| CtlError::plain(EXIT_ARGS, error))?;
    if endpoints.is_empty() {
        endpoints = given.split(',').map(str::to_owned).collect();
    }
    let file = |name: &str| Some(global.text(name)).filter(|path| !path.is_empty()).map(Into::into);
    let tls = TlsOptions {
        cert_file: file("cert-file"),
        key_file: file("key-file"),
        trusted_ca_file: file("ca-file"),
        ..TlsOptions::default()
    };
    let dialer = if tls == TlsOptions::default() {
        Dialer::default()
    } else {
        Connector::open(&tls)
            .map(Dialer::from)
            .map_err(|error| CtlError::plain(EXIT_ARGS, error.to_string()))?
    };
    let credentials = match global.text("username") {
        "" => None,
        user if user.contains(':') => Some(user.to_owned()),
        user => Some(format!("{user}:{}", read_password("Password: ")?)),
    };
    Ok(Client {
        endpoints: endpoints.iter().map(|endpoint| with_scheme(endpoint.trim(), false)).collect(),
        dialer,
        timeout: duration(global, "timeout", Duration::from_secs(2))?,
        credentials,
        debug: global.is_on("debug"),
    })
}

/// Creates a client for the URLs that the members advertise.
async fn connect(global: &Parsed) -> Outcome<Client> {
    sync_endpoints(client(global).await?, global).await
}

async fn sync_endpoints(mut client: Client, global: &Parsed) -> Outcome<Client> {
    if global.is_on("no-sync") {
        return Ok(client);
    }
    if client.debug {
        eprintln!("start to sync cluster using endpoints({})", client.endpoints.join(","));
    }
    let members = members::fetch(&client).await.map_err(|failure| {
        let code = if failure.is_connection_failure() { EXIT_CONNECTION } else { EXIT_SERVER };
        CtlError::new(code, format!(" {failure}{}", failure.details()))
    })?;
    let urls: Vec<_> = members.into_iter().flat_map(|member| member.client_urls).collect();
    // The given endpoints stay first, so that a member that is down is not tried before the one that just
    // responded.
    let (mut known, mut others): (Vec<_>, Vec<_>) =
        urls.into_iter().partition(|url| client.endpoints.contains(url));
    known.append(&mut others);
    if !known.is_empty() {
        client.endpoints = known;
    }
    if client.debug {
        eprintln!("got endpoints({}) after sync", client.endpoints.join(","));
        eprintln!("Cluster-Endpoints: {}", client.endpoints.join(", "));
    }
    Ok(client)
}

fn bad_flag(error: String) -> CtlError {
    CtlError::plain(EXIT_ARGS, error)
}
