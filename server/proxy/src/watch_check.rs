//! Checks a new watcher before it reaches a hub.
//!
//! A member never sees a watcher that joins a shared feed, and the hub's stream may have outlived its token.
//! The proxy therefore asks a member to check the token and permission of each new watcher, as etcd's proxy
//! does.

use std::time::Duration;

use bytes::Bytes;
use cairn_client::error;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::error::Error;
use tokio::time::sleep;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request};

use super::Pool;
use super::namespace::Namespace;
use pb::kv_client::KvClient;
use pb::watch_create_request::FilterType;

/// The pause before retrying a check that no member could execute.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Checks the watchers of one client's stream.
pub(crate) struct WatchCheck {
    pub(crate) pool: Pool,
    pub(crate) namespace: Namespace,
    /// The client's credentials.
    pub(crate) metadata: MetadataMap,
}

impl WatchCheck {
    /// Returns the request with the namespace prefix added, or the cancel reason. Waits while no member is
    /// available.
    pub(crate) async fn admit(
        &self,
        mut request: pb::WatchCreateRequest,
    ) -> Result<pb::WatchCreateRequest, String> {
        if request.start_revision < 0 {
            return Err(Error::Compacted.to_string());
        }
        if !matches!(&request.range_end[..], b"" | b"\0") && request.key >= request.range_end {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        self.namespace.prefix_watch(&mut request.key, &mut request.range_end);
        // An oversized request would end the stream that other clients share.
        let filters = [FilterType::Noput as i32, FilterType::Nodelete as i32];
        request.filters = filters.into_iter().filter(|filter| request.filters.contains(filter)).collect();
        loop {
            let mut check = Request::new(permission_check(&request));
            *check.metadata_mut() = self.metadata.clone();
            check.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            let Err(status) = KvClient::new(self.pool.clone()).txn(check).await else { return Ok(request) };
            let is_lost = status.code() == Code::Unavailable || error::is_transport_failure(&status);
            if !is_lost && error::of(&status) != Error::TooManyRequests {
                return Err(format!("rpc error: code = {:?} desc = {}", status.code(), status.message()));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Builds a transaction that needs the watcher's permission but reads nothing. Members check the permissions
/// of both branches.
fn permission_check(watcher: &pb::WatchCreateRequest) -> pb::TxnRequest {
    let range = pb::RangeRequest {
        key: if watcher.key.is_empty() { Bytes::from_static(b"\0") } else { watcher.key.clone() },
        range_end: watcher.range_end.clone(),
        serializable: true,
        ..Default::default()
    };
    let failure = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }];
    pb::TxnRequest { failure, ..Default::default() }
}
