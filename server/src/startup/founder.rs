//! The wait of a member that founds its cluster alone, in an empty data directory.
//!
//! The flags of such a member name no peer to ask, so it may be the wiped first member of a cluster that has grown. The node
//! finds that out when a peer of that cluster connects.

use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_core::node::{BOOTSTRAP_TERM, Recovered};

use crate::config::{Config, Url};

/// The shortest time that a founder waits before its first election: twice the longest pause between a peer's dials.
const WAIT: Duration = Duration::from_secs(1);
/// The same wait if all peers must be on this host, where they dial five times as often.
const LOCAL_WAIT: Duration = Duration::from_millis(250);
/// How long a founder waits for its own name. The resolver skips a silent name server after five seconds.
const LOOKUP_MAX: Duration = Duration::from_secs(6);

/// Returns the wait before a founder's first election.
pub(super) async fn wait(config: &Config, log: &Recovered, dialer: &Dialer) -> Duration {
    // The timeout of a dial grows with the election timeout, and so do the gaps between TCP's attempts to reach a silent host.
    let remote_wait = WAIT.max(Duration::from_millis(config.election_ms));
    let wait =
        if config.initial_advertise_peer_urls.iter().all(Url::is_local) { LOCAL_WAIT } else { remote_wait };
    // A founder waits only until it has led once.
    if log.last().term > BOOTSTRAP_TERM {
        return wait;
    }
    let delay = lookup_delay(config, dialer).await;
    // A peer's handshake must fit into the wait.
    if config.listen_peer_urls.iter().any(|url| url.is_tls()) {
        cairn_client::tls::warm_up();
    }
    wait + delay
}

/// Returns how much later a peer may arrive because of slow name servers: it ends an outdated look-up of this member, makes
/// another one, and has the name in its certificate looked up.
async fn lookup_delay(config: &Config, dialer: &Dialer) -> Duration {
    let urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    let start = Instant::now();
    let lookups = futures::future::join_all(urls.iter().map(|url| dialer.look_up(url)));
    match tokio::time::timeout(LOOKUP_MAX, lookups).await {
        Ok(found) if found.contains(&true) => 3 * start.elapsed(),
        _ => Duration::ZERO,
    }
}
