//! A watch stream with the permissions of its client, used by the watch service, locks, elections and the DNS server.

use std::task::{Context, Poll};

use cairn_core::api::{WatchBatch, WatchCreateRequest, WatchResponse};
use cairn_core::caller::Caller;
use cairn_core::error::Error;

use super::ClientHandle;
use crate::dispatch::protocol::Control;
use crate::dispatch::{Dispatcher, MovableStream, WatchRequests};
use crate::fair::Source;
use crate::respond::audit::Record;

/// A watch stream. Dropping it closes the stream.
pub(crate) struct WatchStream {
    control: WatchControl,
    responses: MovableStream,
}

impl WatchStream {
    /// Opens a client's stream.
    pub(crate) fn open(client: &ClientHandle) -> Result<Self, Error> {
        let mut stream = Self::open_for(&client.admission.0.dispatcher, Source::current())?;
        stream.control.client = Some(client.clone());
        Ok(stream)
    }

    /// Opens a stream for the member itself.
    pub(crate) fn open_own(dispatcher: &Dispatcher) -> Result<Self, Error> {
        Self::open_for(dispatcher, None)
    }

    fn open_for(dispatcher: &Dispatcher, source: Option<Source>) -> Result<Self, Error> {
        let responses = MovableStream::open(dispatcher, source)?;
        Ok(Self { control: WatchControl { requests: responses.requests().clone(), client: None }, responses })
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
        self.control.requests.submit(Control::Credit(responses), None)
    }

    /// Polls for the next batch of responses; `None` when the member has stopped.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchBatch>> {
        self.responses.poll_next(context).map(Result::ok)
    }

    /// Waits for the next response of a stream with one watcher. This method is cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, Error> {
        let batch = self.responses.next().await?;
        debug_assert_eq!(batch.watch_ids.len(), 1, "this stream has one watcher");
        Ok(batch.response)
    }
}

/// Submits the requests of a [`WatchStream`]. Its methods fail only when the member has stopped.
#[derive(Clone, Debug)]
pub(crate) struct WatchControl {
    requests: WatchRequests,
    /// `None` for the member's own stream.
    client: Option<ClientHandle>,
}

impl WatchControl {
    /// Adds a watcher. A rejection arrives as a response.
    pub(crate) fn create(&self, request: WatchCreateRequest) -> Result<(), Error> {
        let Some(client) = &self.client else {
            return self.requests.submit(Control::Create(Caller::Internal, request), None);
        };
        let caller = client.current_caller().map(|caller| match caller {
            // The node checks the watcher again at `auth enable`, and needs its user then.
            Caller::Anonymous => client.admission.0.auth.certificate_caller(&client.credentials),
            caller => caller,
        });
        let audit = client.audit(caller.as_ref().ok(), || (Record::of_watcher(&request), false));
        match caller {
            Ok(caller) => self.requests.submit(Control::Create(caller, request), audit),
            Err(error) => {
                if let Some(entry) = audit {
                    entry.end(Some(&error));
                }
                self.requests.submit(Control::Refuse(error), None)
            }
        }
    }

    pub(crate) fn cancel(&self, watch_id: i64) -> Result<(), Error> {
        self.requests.submit(Control::Cancel(watch_id), None)
    }

    pub(crate) fn request_progress(&self) -> Result<(), Error> {
        self.requests.submit(Control::Progress, None)
    }
}
