//! The watch service. One task per stream reads the client's requests, and the response body carries the
//! member's responses.
//!
//! The member sends while the stream has credit, and the body returns one credit for each response that it
//! hands to the transport. As a result, a client that does not read holds only a few responses, and delays no
//! other client. As in etcd, a half-close leaves the stream open, because a client may only want to listen.
//! The stream ends when the client disconnects, or with an error.

mod responses;
mod resume_points;

use std::time::Duration;

use cairn_client::proto::etcdserverpb::WatchRequest;
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_core::error::Error;
use futures::future::select;
use futures::{FutureExt, StreamExt};
use responses::{ReaderEvent, WatchChunks};
use resume_points::ResumePoints;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::{Incoming, Member};
use crate::admit::{WatchControl, WatchStream};
use crate::convert;
use crate::dispatch::Reaction;
use crate::fair::Source;
use crate::respond::Responses;

/// After this many requests, the reader waits until the body is polled again, because each request may add a
/// response. If the client is not reading, flow control then stops its requests.
const UNREAD_REQUESTS_MAX: u32 = 16;

/// The time for the last progress notification, which never comes if a watcher is behind or the event loop is blocked.
const PROGRESS_TIME: Duration = Duration::from_millis(200);

pub(super) async fn watch(member: Member, requests: Incoming<WatchRequest>) -> Result<Responses, Status> {
    let reaction = member.handle.reaction();
    let points = ResumePoints::new(matches!(reaction, Reaction::Retries { .. }));
    let checked_points = points.clone();
    let accepted = member.handle.accept_watch(move |status| checked_points.survive(status.compact_revision));
    let referred = accepted.await.map_err(convert::read_status)?;
    let watcher = WatchStream::open(&member.handle).map_err(convert::status)?;
    let (to_body, reader_events) = mpsc::channel(1);
    let (resume, resumed) = mpsc::channel(1);
    let target = watcher.control();
    let referred = match reaction {
        Reaction::Moves => report_progress(referred, watcher.control()).boxed(),
        _ => referred,
    };
    let end = select(member.stream_end().boxed(), referred).map(|first| first.factor_first().0).boxed();
    let chunks = WatchChunks::new(member, watcher, points.clone(), reader_events, resume, end);
    tokio::spawn(Source::inherited(async move {
        tokio::select! {
            result = forward(requests, &target, &points, &to_body, resumed) => {
                if let Err(status) = result {
                    // Sending fails only if the client has disconnected.
                    let _ = to_body.send(ReaderEvent::Failed(status)).await;
                }
            }
            () = to_body.closed() => {}
        }
    }));
    Ok(Responses::of_chunks(chunks))
}

/// Delays a referral for the progress notification that Cairn's own client requests. That client would otherwise resume a
/// quiet watcher from its last event, which may have been compacted since.
async fn report_progress(referred: impl Future<Output = Error>, stream: WatchControl) -> Error {
    let error = referred.await;
    if stream.request_progress().is_ok() {
        tokio::time::sleep(PROGRESS_TIME).await;
    }
    error
}

/// Submits one request. As in etcd, an empty request is ignored.
fn submit(target: &WatchControl, points: &ResumePoints, request: WatchRequest) -> Result<(), Error> {
    match request.request_union {
        Some(RequestUnion::CreateRequest(create)) => {
            points.record_request(create.start_revision);
            target.create(convert::watch_create_request(create))
        }
        Some(RequestUnion::CancelRequest(cancel)) => target.cancel(cancel.watch_id),
        Some(RequestUnion::ProgressRequest(_)) => target.request_progress(),
        None => Ok(()),
    }
}

/// Forwards requests until the client half-closes the stream.
async fn forward(
    mut requests: Incoming<WatchRequest>,
    target: &WatchControl,
    points: &ResumePoints,
    to_body: &mpsc::Sender<ReaderEvent>,
    mut resumed: mpsc::Receiver<()>,
) -> Result<(), Status> {
    let mut unread = 0;
    loop {
        match requests.next().await.transpose() {
            Ok(Some(request)) => submit(target, points, request).map_err(convert::status)?,
            Ok(None) => return Ok(()),
            Err(status) if status.code() == Code::Cancelled => {
                return Err(convert::status(Error::WatchCanceled));
            }
            Err(status) => return Err(status),
        }
        unread += 1;
        if unread == UNREAD_REQUESTS_MAX {
            unread = 0;
            if to_body.send(ReaderEvent::Paused).await.is_err() || resumed.recv().await.is_none() {
                return Ok(());
            }
        }
    }
}
