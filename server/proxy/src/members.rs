//! The proxy's member list: either the proxy itself, or all proxies that are registered under the same
//! prefix.
//!
//! A registration is a leased key in the format of etcd's gRPC resolver. The proxy registers again if the
//! lease is lost, and the key expires after the proxy has stopped.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::types::prefix_end;
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::{GrpcProxy, Pool};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;

/// The pause after a failed registration.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The lease of the proxy's registration key.
#[derive(Debug)]
struct Registration {
    pool: Pool,
    lease: i64,
}

impl GrpcProxy {
    pub(crate) async fn member_list(
        self: Arc<Self>,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let own = || vec![member(&self.options.name, &self.options.advertise_client_url)];
        if self.options.resolver_prefix.is_empty() {
            return Ok(Response::new(pb::MemberListResponse { members: own(), ..Default::default() }));
        }
        let prefix = Bytes::from(format!("{}/", self.options.resolver_prefix));
        let mut range = pb::RangeRequest {
            range_end: prefix_end(&prefix).into(),
            key: prefix,
            serializable: true,
            ..Default::default()
        };
        self.namespace.prefix_range(&mut range.key, &mut range.range_end);
        let mut list = Request::new(range);
        if !self.own.is_logged_in() {
            // The proxy has no user of its own, so use the client's credentials.
            *list.metadata_mut() = request.metadata().clone();
        }
        let found = KvClient::new(self.own.clone()).range(list).await?.into_inner();
        let members: Vec<_> = found.kvs.iter().filter_map(|row| registered(&row.value)).collect();
        // A client that takes its endpoints from the list must not lose this proxy before it has registered.
        let members = if members.is_empty() { own() } else { members };
        Ok(Response::new(pb::MemberListResponse { members, ..Default::default() }))
    }

    /// Registers the proxy with a lease of `ttl` seconds, and keeps the registration alive forever.
    pub fn register(self: Arc<Self>, ttl: i64) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                match self.try_register(ttl).await {
                    Ok(registration) => {
                        let address = &self.options.advertise_client_url;
                        tracing::info!(address, ttl, "registered the proxy with a lease");
                        registration.renew(ttl).await;
                        tracing::warn!(address, "the proxy's registration has ended; registering again");
                    }
                    Err(status) => {
                        tracing::warn!(error = status.message(), "cannot register the proxy");
                        sleep(RETRY_PAUSE).await;
                    }
                }
            }
        })
    }

    async fn try_register(&self, ttl: i64) -> Result<Registration, Status> {
        let (options, pool) = (&self.options, self.own.clone());
        let grant = pb::LeaseGrantRequest { id: 0, ttl };
        let lease = LeaseClient::new(pool.clone()).lease_grant(grant).await?.into_inner().id;
        let registration = Registration { pool: pool.clone(), lease };
        let metadata = json!({ "name": options.name }).to_string();
        let url = &options.advertise_client_url;
        // The fields are in the same order as in etcd.
        let value = format!(
            "{{\"Op\":0,\"Addr\":{},\"Metadata\":{}}}",
            Value::from(url.as_str()),
            Value::from(metadata)
        );
        let mut key = Bytes::from(format!("{}/{url}", options.resolver_prefix));
        self.namespace.prefix_key(&mut key);
        let put = pb::PutRequest { key, value: value.into(), lease, ..Default::default() };
        KvClient::new(pool).put(put).await?;
        Ok(registration)
    }
}

impl Registration {
    /// Renews the lease until it no longer exists.
    async fn renew(self, ttl: i64) {
        let period = Duration::from_secs(u64::try_from(ttl).unwrap_or(1)) / 3;
        loop {
            sleep(period.max(Duration::from_millis(300))).await;
            // Errors are ignored, because the lease may still be alive.
            if self
                .pool
                .renew_lease(self.lease, MetadataMap::new())
                .await
                .is_ok_and(|renewed| renewed.ttl == 0)
            {
                return;
            }
        }
    }
}

fn member(name: &str, url: &str) -> pb::Member {
    pb::Member { name: name.to_owned(), client_ur_ls: vec![url.to_owned()], ..Default::default() }
}

/// Parses a registration into a member.
fn registered(value: &[u8]) -> Option<pb::Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(entry["Metadata"].as_str()?).ok()?;
    Some(member(metadata["name"].as_str()?, entry["Addr"].as_str()?))
}
