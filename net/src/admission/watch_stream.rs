//! A watch stream on this member, used by the watch service, locks, elections and the DNS server.
//!
//! Invariant: the member closes the stream when its owner drops it.

use std::task::{Context, Poll};

use cairn_core::api::{WatchBatch, WatchCreateRequest, WatchResponse};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::types::KeyRange;
use tokio::sync::mpsc;

use super::ClientHandle;
use crate::audit::Record;
use crate::fair::Source;
use crate::handle::{Call, Handle, StreamId};

/// A watch stream on this member. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct WatchStream {
    control: WatchControl,
    responses: mpsc::UnboundedReceiver<WatchBatch>,
}

impl WatchStream {
    /// Opens a client's stream.
    pub(crate) fn open(client: &ClientHandle) -> Result<Self, Error> {
        let mut stream = Self::open_for(&client.admission.0.handle, Source::current())?;
        stream.control.client = Some(client.clone());
        Ok(stream)
    }

    /// Opens a stream for the member itself.
    pub(crate) fn open_own(handle: &Handle) -> Result<Self, Error> {
        Self::open_for(handle, None)
    }

    fn open_for(handle: &Handle, source: Option<Source>) -> Result<Self, Error> {
        let (out, responses) = mpsc::unbounded_channel();
        let stream = handle.next_stream();
        handle.submit(Call::WatchOpen { stream, out, source })?;
        Ok(Self { control: WatchControl { handle: handle.clone(), client: None, stream }, responses })
    }

    /// Returns the sending half, for use by another task.
    pub(crate) fn control(&self) -> WatchControl {
        self.control.clone()
    }

    pub(crate) fn create(&self, request: WatchCreateRequest) -> Result<(), Error> {
        self.control.create(request)
    }

    /// Returns flow-control credit for this many responses.
    pub(crate) fn credit(&self, responses: u32) -> Result<(), Error> {
        self.control.handle.submit(Call::WatchCredit { stream: self.control.stream, responses })
    }

    /// Polls for the next batch of responses; `None` when the member has stopped.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchBatch>> {
        self.responses.poll_recv(context)
    }

    /// Waits for the next response of a stream with one watcher. This method is cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, Error> {
        let batch = self.responses.recv().await.ok_or(Error::Stopped)?;
        debug_assert_eq!(batch.watch_ids.len(), 1, "this stream has one watcher");
        Ok(batch.response)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        // This fails only if the member has stopped, which closes all streams.
        let _ = self.control.handle.submit(Call::WatchClose { stream: self.control.stream });
    }
}

/// Submits the requests of a [`WatchStream`]. Its methods fail only when the member has stopped.
#[derive(Clone, Debug)]
pub(crate) struct WatchControl {
    handle: Handle,
    /// `None` for the member's own stream.
    client: Option<ClientHandle>,
    stream: StreamId,
}

impl WatchControl {
    /// Adds a watcher. A rejection arrives as a response.
    pub(crate) fn create(&self, request: WatchCreateRequest) -> Result<(), Error> {
        let stream = self.stream;
        let Some(client) = &self.client else {
            return self.handle.submit(Call::WatchCreate {
                stream,
                caller: Caller::Internal,
                request,
                audit: None,
            });
        };
        let caller = client.current_caller().map(|caller| match caller {
            // The node checks the watcher again at `auth enable`, and needs its user then.
            Caller::Anonymous => client.admission.0.auth.certificate_caller(&client.credentials),
            caller => caller,
        });
        let audit = client.audit(caller.as_ref().ok(), || {
            let ranges = vec![KeyRange::new(request.key.clone(), request.range_end.clone())];
            (Record { ranges, ..Record::new("etcdserverpb.Watch/Watch", None) }, false)
        });
        self.handle.submit(match caller {
            Ok(caller) => Call::WatchCreate { stream, caller, request, audit },
            Err(error) => {
                if let Some(entry) = audit {
                    entry.end(Some(&error));
                }
                Call::WatchRefuse { stream, error }
            }
        })
    }

    pub(crate) fn cancel(&self, watch_id: i64) -> Result<(), Error> {
        self.handle.submit(Call::WatchCancel { stream: self.stream, watch_id })
    }

    pub(crate) fn request_progress(&self) -> Result<(), Error> {
        self.handle.submit(Call::WatchProgress { stream: self.stream })
    }
}
