//! Lends connections to a peer that cannot dial this member.
//!
//! The lender dials the peer, and an HTTP upgrade turns that connection into a spare. The borrower uses the spare as if it
//! had dialled it, and the lender serves it as if it had accepted it. Messages, calls and snapshots need no other change.
//!
//! Invariant: TLS starts anew inside a lent connection, so both members check the same certificates as after a dial.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::dial::{Spare, Stream};
use cairn_client::{http1, prefixed};
use cairn_core::types::MemberId;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::contact::Contacts;
use super::{PeerConfig, PeerEvents, route};
use crate::listener::Dialled;

/// The path of the upgrade request.
pub const PATH: &str = "/cairn/lend";
/// The protocol's name in the `Upgrade` header.
pub(super) const PROTOCOL: &str = "cairn-lend/1";
/// An unused spare is replaced after this time, because a firewall may have forgotten it.
const SPARE_LIFETIME: Duration = Duration::from_secs(10);
/// The buffer of each direction at the borrower.
const BUFFER_BYTES: usize = 64 << 10;

/// Keeps one spare at the peer for as long as that peer has dialled no working stream to this member. Never returns.
pub(super) async fn lend(
    config: &PeerConfig,
    contacts: &Contacts,
    events: &dyn PeerEvents,
    peer: MemberId,
    url: &str,
    listener: &OnceLock<mpsc::Sender<Dialled>>,
) {
    let was_heard = contacts.was_heard(peer);
    let mut heard_at = Instant::now();
    // A firewall that closes leaves the peer's streams open at this end, but silent.
    let mut is_silent = || {
        if was_heard.swap(false, Ordering::Relaxed) {
            heard_at = Instant::now();
        }
        heard_at.elapsed() >= config.backoff_max
    };
    loop {
        // A peer that can dial this member does so within this time.
        sleep(config.backoff_max).await;
        while let Some(listener) = listener.get()
            && (is_silent() || contacts.needs_spare(peer))
            && events.may_lend()
        {
            let Ok(Ok(used)) = timeout(SPARE_LIFETIME, lend_one(config, peer, url)).await else { break };
            if listener.send(used).await.is_err() {
                break;
            }
        }
    }
}

/// Returns a spare when the peer has begun to use it.
async fn lend_one(config: &PeerConfig, peer: MemberId, url: &str) -> io::Result<Dialled> {
    let (route, ..) = route::routed(config, peer, ()).into_parts();
    let (_, mut stream) = http1::upgrade(&config.dialer, url, PATH, PROTOCOL, route.into_headers()).await?;
    // The borrower waits for this byte, so that the HTTP client reads nothing beyond the response.
    stream.write_u8(0).await?;
    stream.flush().await?;
    let remote = config.dialer.address(url).await;
    let stream = prefixed::read(stream).await?;
    Ok(Dialled { stream: Box::new(stream), remote })
}

/// Turns an upgraded connection into the peer's spare, and carries its bytes until one side closes it.
pub(super) async fn borrow(upgrade: OnUpgrade, spare: Spare, on_ready: impl FnOnce()) -> io::Result<()> {
    let mut lent = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
    timeout(SPARE_LIFETIME, lent.read_u8()).await??;
    // An upgraded connection is not `Sync`, so the dialer gets a pipe to it.
    let (near, mut far) = tokio::io::duplex(BUFFER_BYTES);
    spare.put(Stream::Boxed(Box::new(near)));
    drop(spare);
    on_ready();
    tokio::io::copy_bidirectional_with_sizes(&mut lent, &mut far, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}
