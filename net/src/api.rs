//! The one way of a call to the v3 API, whatever its protocol, method or size.
//!
//! A module of [`crate::wire`] passes the call's head and messages to `Api::call`, which runs the other stages.
//!
//! Invariant: every call is counted and ended exactly once, also if its client leaves.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use cairn_client::method::Kind;
use futures::future::Either;
use futures::{FutureExt as _, Stream, StreamExt as _};
use tokio::time::timeout_at;
use tonic::Status;

use crate::admit::Admission;
use crate::head::Head;
use crate::respond::{Record, Reports, Responses, stages};
use crate::service::{self, Member, Requests, ServerInfo};

/// The allowance that etcd adds to `--max-request-bytes` for the size of a message.
const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// The v3 API of a member. Clones share their state.
#[derive(Clone)]
pub struct Api {
    admission: Admission,
    info: Arc<ServerInfo>,
    reports: Arc<Reports>,
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Api").field("info", &self.info).finish_non_exhaustive()
    }
}

impl Api {
    /// Creates the API of the member behind `admission`.
    pub fn new(admission: Admission, info: ServerInfo) -> Self {
        Self { admission, reports: Arc::new(info.reports.clone()), info: Arc::new(info) }
    }

    /// Serves a call. The client's timeout applies until the responses begin.
    pub(crate) async fn call(
        &self,
        head: &Head<'_>,
        mut messages: impl Stream<Item = Result<Bytes, Status>> + Send + Unpin + 'static,
    ) -> Result<Responses, Status> {
        let mut record = Record::start(self.reports.clone(), head);
        let (result, timing) = {
            let call = pin!(async {
                // A refused client must not make the member read or unpack a message.
                let handle = self.admission.admit_call(head, self.info.election_timeout).await?;
                record.set_user(handle.user());
                // As in etcd, a call with one request does not wait for the end of its input.
                let requests = match head.method.row().kind {
                    Kind::Bidirectional => Requests::Many(record.count_requests(messages)),
                    _ => Requests::One(record.count_request(messages.next().await.ok_or_else(no_request)??)),
                };
                service::start(head.method, Member::new(handle, self.info.clone(), head.options), requests)?
                    .await
            });
            let call = stages::timed(call);
            match head.options.timeout {
                None => Either::Left(call),
                Some(timeout) => Either::Right(
                    timeout_at((head.arrived + timeout).into(), call)
                        .map(|timed| timed.unwrap_or_else(|_| (Err(deadline_exceeded()), None))),
                ),
            }
            .await
        };
        record.finish(result, timing)
    }

    /// Returns the size of the largest request message.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.info.max_request_bytes.saturating_add(MESSAGE_OVERHEAD_BYTES)
    }

    /// Returns the size of the largest request that the member accepts.
    pub(crate) fn request_bytes_max(&self) -> usize {
        self.info.max_request_bytes
    }

    /// Counts a request that the wire has refused before it became a call.
    pub(crate) fn count_refusal(&self) {
        self.admission.anonymous().count_refusal();
    }

    /// Runs `work`, whose requests reach the member as one batch.
    pub(crate) fn batch(&self, work: &mut dyn FnMut()) {
        self.admission.batch(work);
    }
}

/// Returns the error for an expired timeout.
pub(crate) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn no_request() -> Status {
    Status::unknown("EOF")
}
