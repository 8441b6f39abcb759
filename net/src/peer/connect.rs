//! Opens gRPC connections to peers, for messages and for snapshots.

use std::sync::Arc;

use cairn_client::dial::Spare;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::proto::peer_client::PeerClient;
use super::{ENCODED_BYTES_MAX, PeerConfig};

/// The flow-control window of a stream, sized for many messages in flight.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// A way to connect to a peer: a URL, and a configuration whose dialer may borrow its connections.
#[derive(Clone)]
pub(super) struct Path {
    pub(super) config: Arc<PeerConfig>,
    pub(super) url: String,
    pub(super) is_borrowed: bool,
}

impl Path {
    pub(super) fn direct(config: &Arc<PeerConfig>, url: &str) -> Self {
        Self { config: config.clone(), url: url.to_owned(), is_borrowed: false }
    }

    pub(super) fn borrowed(config: &PeerConfig, url: &str, spare: Spare) -> Self {
        let config = PeerConfig { dialer: config.dialer.clone().with_spare(spare), ..config.clone() };
        Self { config: Arc::new(config), url: url.to_owned(), is_borrowed: true }
    }

    /// Returns whether this path is only a substitute for dialling one of the peer's `urls`.
    pub(super) fn is_detour(&self, urls: &[String]) -> bool {
        self.is_borrowed || !urls.contains(&self.url)
    }
}

/// Connects to one peer URL.
pub(super) async fn dial(config: &PeerConfig, url: &str) -> Result<Channel, Status> {
    let configure = |endpoint: Endpoint| {
        endpoint
            .http2_keep_alive_interval(config.keepalive_interval)
            .keep_alive_timeout(config.keepalive_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
    };
    let connected =
        config.dialer.clone().with_peer_timeout(config.dial_timeout).channel(url, configure).await;
    connected.map_err(|error| Status::unavailable(format!("cannot dial {url}: {error}")))
}

/// Returns a client for a connection.
pub(super) fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel).max_decoding_message_size(ENCODED_BYTES_MAX)
}
