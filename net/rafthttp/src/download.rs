//! Receives a snapshot from etcd, in the form that `upload` describes.

use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::extract::State;
use bytes::Bytes;
use cairn_core::types::MemberId;
use futures::StreamExt as _;
use http::StatusCode;
use prost::Message as _;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::Snapshot;
use crate::frames::Frames;
use crate::message::{Message, SNAPSHOT};
use crate::transport::Transport;
use crate::upload::{PAUSE_MAX, RETRY_DELAY};

/// A learner stops and disconnects after this many snapshots in a row that it could not store, to spare the leader. A voter
/// keeps trying, because the cluster needs it and its state is merely old.
const FAILURES_MAX: u32 = 5;
/// A failure with this text does not count, because the space may return.
const NO_SPACE: &str = "No space left on device";

/// Responds only after the import, because the leader keeps its log from the snapshot on until shortly after the response.
/// `failures` counts consecutive failures, and its lock admits one snapshot at a time.
pub(crate) async fn receive(
    State((transport, failures)): State<(Transport, Arc<Mutex<u32>>)>,
    body: Body,
) -> StatusCode {
    let Ok(mut failures) = failures.try_lock_owned() else { return StatusCode::SERVICE_UNAVAILABLE };
    // An import cannot be cancelled, so this task keeps the lock even if the leader disconnects.
    let received = tokio::spawn(async move {
        let events = transport.events.clone();
        let mut is_voter = false;
        let failed = match download(&transport, body.into_data_stream(), &mut is_voter).await {
            Ok(snapshot) => {
                let imported = tokio::task::spawn_blocking(move || events.snapshot(snapshot)).await;
                imported.unwrap_or_else(|error| Err(error.to_string())).map_err(Failure::Local)
            }
            Err(failure) => Err(failure),
        };
        let (why, is_local) = match failed {
            Ok(()) => {
                *failures = 0;
                return StatusCode::NO_CONTENT;
            }
            Err(Failure::Local(why)) => (why, true),
            Err(Failure::Transfer(why)) => (why, false),
        };
        tracing::warn!(error = why, "failed to save incoming database snapshot");
        *failures += u32::from(is_local && !is_voter && !why.contains(NO_SPACE));
        if *failures >= FAILURES_MAX {
            transport.events.cannot_follow("the leader's snapshots cannot be stored", why);
            transport.stop();
        }
        sleep(RETRY_DELAY).await;
        StatusCode::INTERNAL_SERVER_ERROR
    });
    received.await.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Why a snapshot was not received.
enum Failure {
    /// The network or the leader has failed, so the next attempt may succeed.
    Transfer(String),
    Local(String),
}

/// Sets `is_voter` as soon as the snapshot's configuration is known.
async fn download(
    transport: &Transport,
    mut body: BodyDataStream,
    is_voter: &mut bool,
) -> Result<Snapshot, Failure> {
    let broken = |why: &dyn ToString| Failure::Transfer(why.to_string());
    let mut next = async || -> Result<Option<Bytes>, Failure> {
        let chunk = timeout(PAUSE_MAX, body.next()).await.map_err(|_| broken(&"the leader is silent"))?;
        chunk.transpose().map_err(|error| broken(&error))
    };
    let mut frames = Frames::default();
    let message = loop {
        match frames.pop().map_err(Failure::Transfer)? {
            Some(frame) => break Message::decode(frame).map_err(|error| broken(&error))?,
            None => frames.push(&next().await?.ok_or_else(|| broken(&"the request has no message"))?),
        }
    };
    let is_snapshot = message.kind == SNAPSHOT && MemberId(message.to) == transport.options.ids.member_id;
    let announced = message.snapshot.clone().filter(|_| is_snapshot);
    let announced = announced.ok_or_else(|| broken(&"the message is not a snapshot for this member"))?;
    *is_voter = announced.position().voters.voters.contains(&transport.options.ids.member_id);
    let from = message.from;
    let header = message.into_inputs(&*transport.events, None, 0).pop().unwrap_or_default();

    let mut file = tokio::fs::File::from_std(transport.events.snapshot_file().map_err(Failure::Local)?);
    let failed = |error: std::io::Error| Failure::Local(format!("cannot store the database: {error}"));
    let mut chunk = Some(frames.into_rest());
    while let Some(bytes) = chunk {
        file.write_all(&bytes).await.map_err(failed)?;
        chunk = next().await?;
    }
    file.flush().await.map_err(failed)?;
    Ok(Snapshot {
        from: MemberId(from),
        header,
        position: announced.position(),
        store: announced.store,
        database: file.into_std().await,
    })
}
