//! `takeover undo`: returns the data directory of a stopped member to etcd.
//!
//! The command describes what will be discarded, and asks for confirmation before it changes anything. Once
//! Cairn has voted or appended to the log, the undo is allowed only for the whole stopped cluster.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::peers::{PeerKind, probe_peers};
use cairn_core::url::Url;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::takeover::undo::{Loss, Undo};
use clap::{Args, Subcommand};

use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{print, print_line};

/// The timeout of a peer probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The subcommands of `takeover`.
#[derive(Debug, Subcommand)]
pub(crate) enum TakeoverCommand {
    /// Returns a stopped member's data directory to etcd, discarding all writes since the takeover
    Undo(UndoArgs),
}

/// The flags of `takeover undo`.
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    words: Words,
    /// Path to the data directory
    #[arg(long, default_value = "")]
    data_dir: String,
    /// Path to the WAL directory (use --data-dir if none given)
    #[arg(long, default_value = "")]
    wal_dir: String,
    /// Confirm that all members are stopped and that the takeover is undone on each
    #[arg(long)]
    whole_cluster: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, TakeoverCommand::Undo(args): TakeoverCommand) -> Outcome {
    if args.data_dir.is_empty() || !args.words.args.is_empty() {
        return Err(CtlError::args("takeover undo needs --data-dir and takes no arguments"));
    }
    let dir = DataDir::new(&args.data_dir, Some(args.wal_dir.as_str()).filter(|path| !path.is_empty()));
    let undo = Undo::prepare(&dir).map_err(|error| CtlError::new(EXIT_ERROR, error))?;
    if let Some(loss) = &undo.loss {
        print_line(&format!(
            "etcd's files are in {}, with the database at revision {}.",
            undo.kept.display(),
            loss.etcd_revision
        ))?;
        print_line(&describe(loss))?;
        if loss.participated && !(loss.peers.is_empty() && loss.etcd_peers.is_empty()) {
            check_cluster(client, loss, args.whole_cluster).await?;
        }
        if !args.yes {
            confirm()?;
        }
    }
    let aside = undo.run().map_err(|error| {
        CtlError::new(
            EXIT_ERROR,
            format!("the undo in {} is not complete: {error}; run the command again", args.data_dir),
        )
    })?;
    for path in aside {
        print_line(&format!("Cairn's files were moved to {}, which may be removed.", path.display()))?;
    }
    print_line(&format!("The takeover is undone: etcd can start on {}.", args.data_dir))
}

fn describe(loss: &Loss) -> String {
    if !loss.participated {
        return "Cairn has neither voted nor appended on this member: the undo discards nothing.".to_owned();
    }
    let log = match &loss.entries {
        Ok(entries) => format!("{entries} log entries"),
        Err(error) => format!("a log that cannot be read ({error})"),
    };
    let database = match &loss.revision {
        Ok(revision) => format!("last flushed at revision {revision}"),
        Err(error) => format!("that cannot be read ({error})"),
    };
    format!(
        "The undo discards every change of keys, leases, users and members since the takeover: {log}, and a database \
         {database}.\nTo keep these changes, restore a snapshot of Cairn with etcd's own etcdutl instead."
    )
}

fn refusal(why: &str) -> CtlError {
    CtlError::new(EXIT_ERROR, format!("{why}. Nothing was changed"))
}

async fn check_cluster(client: &Client, loss: &Loss, whole_cluster: bool) -> Outcome {
    let rule =
        "Cairn has voted or appended on this member, so the undo is for the whole stopped cluster only";
    let urls: Vec<String> = loss.peers.iter().flat_map(|peer| peer.peer_urls.clone()).collect();
    for (url, kind) in probe_peers(&client.global.tls.dialer()?, &urls, PROBE_TIMEOUT).await {
        match kind {
            PeerKind::Other | PeerKind::Transition => {
                return Err(refusal(&format!("{rule}, but the member at {url} is running")));
            }
            PeerKind::Silent(why) if accepts_connections(url).await => {
                return Err(refusal(&format!(
                    "{rule}, but the member at {url} is running ({why}). If it runs etcd again, pass a peer certificate \
                     with --cacert, --cert and --key"
                )));
            }
            // The takeover has been undone at a peer that runs etcd.
            PeerKind::Etcd | PeerKind::Silent(_) => {}
        }
    }
    if !whole_cluster {
        return Err(refusal(&format!(
            "{rule}: stop all members, and run the command with --whole-cluster on each"
        )));
    }
    for peer in &loss.etcd_peers {
        print_line(&format!("The takeover must also be undone at {}.", peer.peer_urls.join(",")))?;
    }
    for peer in loss.peers.iter().filter(|peer| loss.etcd_peers.iter().all(|old| old.id != peer.id)) {
        let urls = peer.peer_urls.join(",");
        print_line(&format!("The member at {urls} was added after the takeover and must stay stopped."))?;
    }
    Ok(())
}

/// Returns whether a process listens at a URL. This check needs no certificate.
async fn accepts_connections(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    Dialer::default().tcp(&url.host_port(), PROBE_TIMEOUT).await.is_ok()
}

fn confirm() -> Outcome {
    print(b"Undo the takeover? [y/N] ")?;
    let mut response = String::new();
    std::io::stdin().read_line(&mut response)?;
    match response.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(refusal("the undo was not confirmed")),
    }
}
