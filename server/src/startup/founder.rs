//! Records that a member founded its cluster alone, in an empty data directory.
//!
//! The flags of such a member name no peer to ask, so it may be the wiped first member of a cluster that has grown.
//! The node finds that out when a peer of that cluster connects. Two empty files beside the database keep this knowledge
//! across restarts; older releases ignore them.
//!
//! Invariant: the founder's file is durable before the WAL exists. A restore creates no such file.

use std::fs;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_datadir::data_dir::{DataDir, REFUSED, private_file, sync_parent};

use crate::config::{Config, Url};

const FOUNDED: &str = "founded";

/// The shortest time that a founder waits before its first election: twice the longest pause between a peer's dials.
const WAIT: Duration = Duration::from_secs(1);
/// The same wait if all peers must be on this host, where they dial five times as often.
const LOCAL_WAIT: Duration = Duration::from_millis(250);
/// How long a founder waits for its own name. The resolver skips a silent name server after five seconds.
const LOOKUP_MAX: Duration = Duration::from_secs(6);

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

/// Deletes the founder's record once the cluster has had another member, whose state may then repair this one.
pub(crate) fn record_growth(dir: &DataDir) {
    if let Err(error) = set(dir, FOUNDED, false) {
        tracing::warn!(error, "cannot record that the cluster has grown");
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
    // The timeout of a dial grows with the election timeout, and so do the gaps between TCP's attempts to reach a silent host.
    let remote_wait = WAIT.max(Duration::from_millis(config.election_ms));
    let wait =
        if config.initial_advertise_peer_urls.iter().all(Url::is_local) { LOCAL_WAIT } else { remote_wait };
    Ok(dir.backend_with_suffix(FOUNDED).exists().then_some(wait))
}

/// Returns how much later a peer may arrive because of slow name servers: it ends an outdated look-up of this member, makes
/// another one, and has the name in its certificate looked up.
pub(super) async fn lookup_delay(config: &Config, dialer: &Dialer) -> Duration {
    let urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    let start = Instant::now();
    let lookups = futures::future::join_all(urls.iter().map(|url| dialer.look_up(url)));
    match tokio::time::timeout(LOOKUP_MAX, lookups).await {
        Ok(found) if found.contains(&true) => 3 * start.elapsed(),
        _ => Duration::ZERO,
    }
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
