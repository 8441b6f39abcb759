//! A client for etcd 3.6's v3 discovery: the members of a new cluster find each other through keys in a
//! running cluster.
//!
//! `/_etcd/registry/TOKEN/_config/size` holds the cluster size. Each member registers as
//! `/_etcd/registry/TOKEN/members/ID` with the value `name=url,...`. The members that register first form the
//! cluster.

use std::time::Duration;

use cairn_core::types::prefix_end;
use futures::future::LocalBoxFuture;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

use crate::error::is_refusal;
use crate::pool::Pool;
use crate::proto::etcdserverpb as pb;
use pb::kv_client::KvClient;

/// The pause between two reads of the registered members, and after a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of failures between two warnings.
const FAILURES_PER_WARNING: u32 = 20;

/// A new cluster's entry in the discovery service.
#[derive(Clone, Debug)]
pub struct Registry {
    /// The cluster that stores the registry.
    pub pool: Pool,
    /// The new cluster's token.
    pub token: String,
    /// The timeout of one request.
    pub request_timeout: Duration,
}

/// The reason why a member cannot join. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The new cluster's size has not been written.
    #[error("discovery: size key not found")]
    SizeNotFound,
    /// The size is not a positive number.
    #[error("discovery: size key is bad")]
    BadSize,
    /// Enough other members registered first; the string lists them.
    #[error("discovery: cluster is full")]
    Full(String),
    /// The service refuses this member.
    #[error("discovery: {0}")]
    Refused(String),
}

struct Registrations {
    key: String,
    member: String,
    revision: i64,
}

impl Registry {
    fn prefix(&self) -> String {
        format!("/_etcd/registry/{}", self.token)
    }

    /// Registers a member, waits until all members have registered, and returns them as `name=url,...`.
    ///
    /// # Errors
    /// The member cannot join the cluster. Requests are retried while the service is unavailable.
    pub fn join<'a>(
        &'a self,
        id: &'a str,
        member: &'a str,
    ) -> LocalBoxFuture<'a, Result<String, RegistryError>> {
        Box::pin(async move {
            let own = format!("{}/members/{id}", self.prefix());
            let size = self.size().await?;
            self.check(&own, size, &self.registered().await?)?;
            let put = pb::PutRequest {
                key: own.clone().into(),
                value: member.to_owned().into(),
                ..Default::default()
            };
            self.retry(async |request| KvClient::new(self.pool.clone()).put(request).await, &put).await?;
            tracing::info!(key = own, member, "registered with the discovery service");
            loop {
                let registered = self.registered().await?;
                self.check(&own, size, &registered)?;
                if registered.len() >= size {
                    return Ok(list(&registered[..size]));
                }
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Checks that this member is, or can still become, one of the first `size` members.
    fn check(&self, own: &str, size: usize, registered: &[Registrations]) -> Result<(), RegistryError> {
        match registered.iter().position(|other| other.key == own).unwrap_or(registered.len()) < size {
            true => Ok(()),
            false => Err(RegistryError::Full(list(&registered[..size]))),
        }
    }

    async fn size(&self) -> Result<usize, RegistryError> {
        let key = format!("{}/_config/size", self.prefix());
        let range = pb::RangeRequest { key: key.into(), ..Default::default() };
        let found = self.range(&range).await?;
        let size = found.first().ok_or(RegistryError::SizeNotFound)?;
        let size = std::str::from_utf8(&size.value).ok().and_then(|size| size.trim().parse().ok());
        size.filter(|size| *size > 0).ok_or(RegistryError::BadSize)
    }

    /// Returns the registered members in order of registration.
    async fn registered(&self) -> Result<Vec<Registrations>, RegistryError> {
        let key = format!("{}/members/", self.prefix());
        let range_end = prefix_end(key.as_bytes()).into();
        let range = pb::RangeRequest { key: key.into(), range_end, ..Default::default() };
        let mut found: Vec<Registrations> = (self.range(&range).await?.into_iter())
            .map(|kv| Registrations {
                key: String::from_utf8_lossy(&kv.key).into_owned(),
                member: String::from_utf8_lossy(&kv.value).trim().to_owned(),
                revision: kv.create_revision,
            })
            // Ignore keys that do not describe a member.
            .filter(|registered| registered.member.contains('='))
            .collect();
        found.sort_by_key(|registered| registered.revision);
        Ok(found)
    }

    async fn range(
        &self,
        range: &pb::RangeRequest,
    ) -> Result<Vec<crate::proto::mvccpb::KeyValue>, RegistryError> {
        let call = async |request| KvClient::new(self.pool.clone()).range(request).await;
        Ok(self.retry(call, range).await?.kvs)
    }

    /// Retries a request until it succeeds or is refused. All registry requests are idempotent.
    async fn retry<Q: Clone, P>(
        &self,
        call: impl AsyncFn(Request<Q>) -> Result<tonic::Response<P>, Status>,
        message: &Q,
    ) -> Result<P, RegistryError> {
        let mut failures = 0;
        loop {
            let response = call(Request::new(message.clone()));
            let status = match timeout(self.request_timeout, response).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("timed out waiting for a response"),
            };
            if is_refusal(&status) {
                return Err(RegistryError::Refused(status.message().to_owned()));
            }
            if failures % FAILURES_PER_WARNING == 0 {
                let endpoints = self.pool.urls().join(",");
                tracing::warn!(endpoints, error = status.message(), "retry connecting to discovery service");
            }
            failures += 1;
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn list(registered: &[Registrations]) -> String {
    registered.iter().map(|registered| registered.member.as_str()).collect::<Vec<_>>().join(",")
}
