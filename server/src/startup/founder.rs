//! Records that a member founded its cluster alone, in an empty data directory.
//!
//! The flags of such a member name no peer to ask, so it may be the wiped first member of a cluster that has grown.
//! The node finds that out when a peer of that cluster connects. Two empty files beside the database keep this knowledge
//! across restarts; older releases ignore them.
//!
//! Invariant: the founder's file is durable before the WAL exists. A restore creates no such file.

use std::fs;
use std::io::{self, ErrorKind};
use std::time::Duration;

use cairn_datadir::data_dir::{DataDir, REFUSED, private_file, sync_parent};

use crate::config::{Config, Url};

const FOUNDED: &str = "founded";

/// How long a founder waits before its first election: twice the longest pause between a peer's dials.
const WAIT: Duration = Duration::from_secs(1);
/// The same wait if all peers must be on this host, where they dial five times as often.
const LOCAL_WAIT: Duration = Duration::from_millis(250);

/// Records that this member founds its cluster alone.
pub(super) fn record(dir: &DataDir) -> Result<(), String> {
    set(dir, FOUNDED, true)
}

/// Keeps a founder from starting again. After each restart, it would serve its data until a peer connects.
pub(crate) fn record_refusal(dir: &DataDir) {
    if dir.backend_with_suffix(FOUNDED).exists()
        && let Err(error) = set(dir, REFUSED, true)
    {
        tracing::warn!(error, "cannot record the refusal");
    }
}

/// Deletes both records.
pub(super) fn clear(dir: &DataDir) -> Result<(), String> {
    set(dir, FOUNDED, false).and_then(|()| set(dir, REFUSED, false))
}

/// Returns the wait before the first election if this member is a founder.
///
/// # Errors
/// A peer has refused this member.
pub(super) fn check(config: &Config, dir: &DataDir) -> Result<Option<Duration>, String> {
    dir.check_not_refused()?;
    let wait = if config.initial_advertise_peer_urls.iter().all(Url::is_local) { LOCAL_WAIT } else { WAIT };
    Ok(dir.backend_with_suffix(FOUNDED).exists().then_some(wait))
}

fn set(dir: &DataDir, suffix: &str, exists: bool) -> Result<(), String> {
    let path = dir.backend_with_suffix(suffix);
    let changed: io::Result<()> = if exists { private_file(&path).map(drop) } else { fs::remove_file(&path) };
    match changed {
        Err(error) if !exists && error.kind() == ErrorKind::NotFound => Ok(()),
        changed => {
            changed.and_then(|()| sync_parent(&path)).map_err(|error| format!("{}: {error}", path.display()))
        }
    }
}
