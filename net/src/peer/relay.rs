//! Passes snapshots and calls on for members that cannot reach each other. The core chooses the relay, and relays
//! messages itself.
//!
//! A relayed request keeps its route, so the recipient checks the original sender. A relay stores nothing: flow
//! control and the sender's window of chunks bound the data in transit.
//!
//! Invariant: a relay connects only to the recipient, and only at the URLs that it uses for that peer itself.

use std::sync::Arc;

use cairn_client::dial::Spare;
use cairn_core::types::MemberId;
use futures::stream::{BoxStream, StreamExt as _};
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::connect::{Path, client, dial};
use super::proto::{CallRequest, CallResponse, SnapshotAck, SnapshotChunk};
use super::route;

/// The transport's knowledge of a peer.
pub(super) struct Address {
    /// The ways to open another connection.
    pub(super) paths: Vec<Path>,
    /// The peer's URLs in the membership, and an earlier one that is still in use. A peer that has only introduced itself
    /// has none.
    pub(super) listed_urls: Vec<String>,
    pub(super) spare: Spare,
    /// The open connection, if any.
    pub(super) channel: Option<Channel>,
}

/// Looks up a peer.
pub(super) type Directory = Arc<dyn Fn(MemberId) -> Option<Address> + Send + Sync>;

/// Passes a call on to `to`.
pub(super) async fn call(
    directory: &Directory,
    to: MemberId,
    request: Request<CallRequest>,
) -> Result<Response<CallResponse>, Status> {
    let channel = directory(to).and_then(|address| address.channel).ok_or_else(|| no_connection(to))?;
    let (metadata, _, body) = request.into_parts();
    let response = client(channel).call(route::relayed(&metadata, body)).await?;
    Ok(Response::new(response.into_inner()))
}

/// Passes one attempt at a snapshot transfer on to `to`, on a separate connection, and returns the acknowledgements.
pub(super) async fn snapshot(
    directory: &Directory,
    to: MemberId,
    request: Request<Streaming<SnapshotChunk>>,
    mut stopped: watch::Receiver<bool>,
) -> Result<BoxStream<'static, Result<SnapshotAck, Status>>, Status> {
    let mut dialled = Err(no_connection(to));
    for path in directory(to).map(|address| address.paths).unwrap_or_default() {
        dialled = dial(&path.config, &path.url).await;
        if dialled.is_ok() {
            break;
        }
    }
    let (metadata, _, chunks) = request.into_parts();
    // If the sender's stream breaks, this stream ends early, and the recipient waits for the sender to resume.
    let chunks = tokio_stream::StreamExt::map_while(chunks, Result::<SnapshotChunk, Status>::ok);
    let acks = client(dialled?).install_snapshot(route::relayed(&metadata, chunks)).await?.into_inner();
    Ok(acks.take_until(async move { stopped.wait_for(|stopped| *stopped).await.is_ok() }).boxed())
}

fn no_connection(to: MemberId) -> Status {
    Status::unavailable(format!("the relay has no connection to member {to:x}"))
}
