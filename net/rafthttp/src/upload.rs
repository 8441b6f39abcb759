//! Sends a snapshot to etcd: one POST request, whose body is a framed message and a bbolt database.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use cairn_core::bolt::write::{Plan, WriteError};
use cairn_core::error::Fatal;
use cairn_core::export;
use cairn_core::mvcc::StoreView;
use futures::StreamExt as _;
use http::Method;
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

use crate::frames;
use crate::link::Link;
use crate::message::Message;

pub(crate) const PATH: &str = "/raft/snapshot";

/// How long a transfer may make no progress.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A leader sends its whole database again as soon as a snapshot has failed. This delay limits that load.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(2);
const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS_MAX: usize = 4;

/// Sends a view with the message that announces it.
pub(crate) async fn send(link: &Link, message: Message, view: StoreView) -> Result<(), String> {
    let sent = upload(link, message, view).await;
    if sent.is_err() {
        sleep(RETRY_DELAY).await;
    }
    sent
}

async fn upload(link: &Link, message: Message, view: StoreView) -> Result<(), String> {
    // The first chunk takes a pass over all rows, and etcd would not wait that long on an open connection.
    drop(link.connect().await?);
    let (sender, mut chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let export = move || {
        if let Err(why) = export(message, view, &sender) {
            let _ = sender.blocking_send(Err(why));
        }
    };
    cairn_platform::background::spawn("snapshot", export).map_err(|error| error.to_string())?;
    let first = chunks.recv().await.ok_or("the export has ended")??;

    let progress = Arc::new(Notify::new());
    let notify = progress.clone();
    let rest = futures::stream::poll_fn(move |context| chunks.poll_recv(context))
        .inspect(move |_| notify.notify_one());
    let body = Body::from_stream(futures::stream::iter([Ok(first)]).chain(rest));
    let mut connection = link.connect().await?;
    let stalled = async {
        while timeout(PAUSE_MAX, progress.notified()).await.is_ok() {}
        Err::<Infallible, _>("the peer is silent")
    };
    tokio::select! {
        reply = link.send(&mut connection, Method::POST, PATH, body) => match reply?.status() {
            204 => Ok(()),
            status => Err(format!("the peer responded with status {status}")),
        },
        Err(why) = stalled => Err(why.to_owned()),
    }
}

/// Writes the body of the request.
fn export(
    mut message: Message,
    view: StoreView,
    chunks: &mpsc::Sender<Result<Bytes, String>>,
) -> Result<(), String> {
    let announced = message.snapshot.as_mut().ok_or("the message announces no snapshot")?;
    let position = announced.position();
    let rows = export::Snapshot::new(view).and_then(|rows| rows.for_member_of_etcd(&position.voters));
    let rows = rows?;
    let failed = |error: WriteError| error.to_string();
    announced.store = rows.member_store()?.into();
    let plan = Plan::new(&rows.buckets(), &rows).map_err(failed)?;
    let send = |chunk: Vec<u8>| {
        chunks
            .blocking_send(Ok(chunk.into()))
            .map_err(|_| WriteError::Sink(Fatal::other("the transfer has ended")))
    };
    let mut chunk = frames::encode(&message).to_vec();
    let written = plan.write(&rows.buckets(), &rows, &mut |bytes| {
        chunk.extend_from_slice(bytes);
        if chunk.len() < CHUNK_BYTES { Ok(()) } else { send(std::mem::take(&mut chunk)) }
    });
    written.and_then(|()| send(chunk)).map_err(failed)
}
