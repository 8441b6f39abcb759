//! Coalesces lease renewals: renewals of the same lease at about the same time share one upstream request.
//!
//! A response is reused for a twentieth of the lease's TTL, with the TTL reduced by the response's age.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::Request as HttpRequest;
use cairn_client::codec::MessageCodec;
use cairn_client::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures::StreamExt as _;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;

use super::{Pool, credentials, token_metadata};

/// The maximum number of concurrent renewals per stream.
const CONCURRENT_RENEWALS_MAX: usize = 32;
/// Above this number of slots, the slots of idle leases are removed.
const SLOT_EVICTION_THRESHOLD: usize = 4096;
/// The maximum time for which a response is reused.
const SHARED_MAX: Duration = Duration::from_secs(60);

/// A client's credentials and a lease ID.
type Key = (Vec<u8>, i64);
type LastRenewal = Option<(Instant, LeaseKeepAliveResponse)>;

/// The LeaseKeepAlive service, with the latest response for each lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct Renewals(Arc<Mutex<HashMap<Key, Arc<Slot>>>>);

#[derive(Debug, Default)]
struct Slot {
    /// Locked during the upstream request.
    last: tokio::sync::Mutex<LastRenewal>,
}

impl Renewals {
    /// Serves one stream.
    pub(crate) async fn serve(
        &self,
        pool: &Pool,
        request: HttpRequest,
        bytes_max: usize,
    ) -> http::Response<Body> {
        let service = service_fn(|request: Request<Streaming<LeaseKeepAliveRequest>>| {
            let (renewals, pool) = (self.clone(), pool.clone());
            async move {
                let (metadata, _, requests) = request.into_parts();
                let responses = requests.map(move |request| {
                    let (renewals, pool, metadata) = (renewals.clone(), pool.clone(), metadata.clone());
                    async move {
                        let id = request?.id;
                        renewals.renew((credentials(&metadata), id), pool, token_metadata(&metadata)).await
                    }
                });
                Ok::<_, Status>(Response::new(responses.buffered(CONCURRENT_RENEWALS_MAX)))
            }
        });
        Grpc::new(MessageCodec::<LeaseKeepAliveResponse, LeaseKeepAliveRequest>::default())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(bytes_max)
            .streaming(service, request)
            .await
    }

    fn slot(&self, key: Key) -> Arc<Slot> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Searching only a full table, and then leaving room for as many slots again, costs a constant time per renewal.
        if slots.len() >= SLOT_EVICTION_THRESHOLD.max(slots.capacity()) {
            let now = Instant::now();
            slots.retain(|_, slot| {
                let idle = |last: &LastRenewal| last.as_ref().is_none_or(|(at, _)| now > *at + SHARED_MAX);
                Arc::strong_count(slot) > 1 || !slot.last.try_lock().is_ok_and(|last| idle(&last))
            });
            let kept = slots.len();
            slots.reserve(kept);
        }
        slots.entry(key).or_default().clone()
    }

    async fn renew(
        &self,
        key: Key,
        pool: Pool,
        metadata: MetadataMap,
    ) -> Result<LeaseKeepAliveResponse, Status> {
        let id = key.1;
        let slot = self.slot(key);
        let mut last = slot.last.lock().await;
        if let Some((at, response)) = &*last
            && let Some(ttl) = remaining_ttl(response.ttl, at.elapsed())
        {
            return Ok(LeaseKeepAliveResponse { ttl, ..*response });
        }
        let sent = Instant::now();
        let response = pool.renew_lease(id, metadata).await?;
        *last = (response.ttl > 0).then_some((sent, response));
        Ok(response)
    }
}

/// Returns the remaining TTL of a response of this age, or `None` if the response is too old to reuse.
fn remaining_ttl(ttl: i64, age: Duration) -> Option<i64> {
    let lifetime = Duration::from_secs(u64::try_from(ttl).ok()?);
    // Members also count in whole seconds.
    let older = i64::try_from(age.as_secs()).ok()?;
    (age < (lifetime / 20).min(SHARED_MAX)).then_some(ttl - older)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_reused_briefly_with_a_reduced_ttl() {
        assert_eq!(remaining_ttl(60, Duration::ZERO), Some(60));
        assert_eq!(remaining_ttl(60, Duration::from_millis(2500)), Some(58));
        assert_eq!(remaining_ttl(60, Duration::from_secs(3)), None);
        assert_eq!(remaining_ttl(5, Duration::from_millis(249)), Some(5));
        assert_eq!(remaining_ttl(0, Duration::ZERO), None);
    }
}
