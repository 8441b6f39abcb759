//! Coalesces lease renewals: the renewals of a lease that arrive during one upstream request share the next one.
//!
//! Invariant: a client gets only the response to a request that was sent after its own had arrived. With an earlier
//! response, the lease would end before the TTL that the client was promised, or could already be revoked.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::Request as HttpRequest;
use cairn_client::codec::MessageCodec;
use cairn_client::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures::StreamExt as _;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

use super::{Pool, credentials, token_metadata};

/// The maximum number of concurrent renewals per stream.
const CONCURRENT_RENEWALS_MAX: usize = 32;
/// Above this number of slots, the slots of idle leases are removed.
const SLOT_EVICTION_THRESHOLD: usize = 4096;

/// A client's credentials and a lease ID.
type Key = (Vec<u8>, i64);

/// The LeaseKeepAlive service, with a slot for each lease that is being renewed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Renewals(Arc<Mutex<HashMap<Key, Arc<Slot>>>>);

#[derive(Debug, Default)]
struct Slot {
    /// The number of upstream requests that have begun.
    sent: AtomicU64,
    /// The latest response, with its request's number. Locked during an upstream request.
    last: tokio::sync::Mutex<Option<(u64, LeaseKeepAliveResponse)>>,
}

impl Slot {
    /// Returns the response to an upstream request that begins after this call. Runs `send` unless another call has done so.
    async fn renew(
        &self,
        send: impl Future<Output = Result<LeaseKeepAliveResponse, Status>>,
    ) -> Result<LeaseKeepAliveResponse, Status> {
        let earlier = self.sent.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some((number, response)) = *last
            && number > earlier
        {
            return Ok(response);
        }
        let number = self.sent.fetch_add(1, Ordering::SeqCst) + 1;
        let response = send.await?;
        *last = Some((number, response));
        Ok(response)
    }
}

impl Renewals {
    /// Serves one stream.
    pub(crate) async fn serve(&self, pool: &Pool, request: HttpRequest) -> http::Response<Body> {
        let service = service_fn(|request: Request<Streaming<LeaseKeepAliveRequest>>| {
            let (renewals, pool) = (self.clone(), pool.clone());
            async move {
                let (metadata, _, requests) = request.into_parts();
                let responses = requests.map(move |request| {
                    let (renewals, pool, metadata) = (renewals.clone(), pool.clone(), metadata.clone());
                    async move {
                        let id = request?.id;
                        let slot = renewals.slot((credentials(&metadata), id));
                        slot.renew(pool.renew_lease(id, token_metadata(&metadata))).await
                    }
                });
                Ok::<_, Status>(Response::new(responses.buffered(CONCURRENT_RENEWALS_MAX)))
            }
        });
        Grpc::new(MessageCodec::<LeaseKeepAliveResponse, LeaseKeepAliveRequest>::default())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(usize::MAX)
            .streaming(service, request)
            .await
    }

    fn slot(&self, key: Key) -> Arc<Slot> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Searching only a full table, and then leaving room for as many slots again, costs a constant time per renewal.
        if slots.len() >= SLOT_EVICTION_THRESHOLD.max(slots.capacity()) {
            slots.retain(|_, slot| Arc::strong_count(slot) > 1);
            let kept = slots.len();
            slots.reserve(kept);
        }
        slots.entry(key).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::channel::oneshot;

    use super::*;

    /// The TTL tells the responses apart.
    async fn respond(ttl: i64) -> Result<LeaseKeepAliveResponse, Status> {
        Ok(LeaseKeepAliveResponse { ttl, ..Default::default() })
    }

    fn ttl(renewal: impl Future<Output = Result<LeaseKeepAliveResponse, Status>>) -> Option<i64> {
        renewal.now_or_never().map(|response| response.unwrap().ttl)
    }

    #[test]
    fn renewals_share_only_a_request_that_begins_after_their_arrival() {
        let slot = Slot::default();
        let (release, released) = oneshot::channel();
        let mut first = Box::pin(slot.renew(released.then(|_| respond(1))));
        let mut second = Box::pin(slot.renew(respond(2)));
        let mut third = Box::pin(slot.renew(respond(3)));
        assert_eq!([ttl(&mut first), ttl(&mut second), ttl(&mut third)], [None; 3]);
        release.send(()).unwrap();
        assert_eq!([ttl(first), ttl(second), ttl(third)], [Some(1), Some(2), Some(2)]);
        assert_eq!(ttl(slot.renew(respond(4))), Some(4));
    }
}
