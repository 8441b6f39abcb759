//! The v3 discovery service of etcd 3.6: the members of a new cluster find each other through keys of a running
//! one.
//!
//! `/_etcd/registry/TOKEN/_config/size` says how many there will be, and each registers itself as
//! `/_etcd/registry/TOKEN/members/ID` with `name=url,...`. Those that registered first belong to the cluster.

use std::time::Duration;

use cairn_core::types::prefix_end;
use futures::future::LocalBoxFuture;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Status};

use crate::pool::Pool;
use crate::proto::etcdserverpb as pb;
use pb::kv_client::KvClient;

/// The pause between two reads of the registered members, and after a failure.
const PAUSE: Duration = Duration::from_millis(500);
/// How many failures pass between two warnings.
const FAILURES_QUIET: u32 = 20;

/// A new cluster in the discovery service.
#[derive(Clone, Debug)]
pub struct Registry {
    /// The cluster that keeps the registry.
    pub pool: Pool,
    /// The new cluster's token.
    pub token: String,
    /// How long one request may take.
    pub request_timeout: Duration,
}

/// Why a member cannot join, in etcd's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The new cluster's size has not been written.
    #[error("discovery: size key not found")]
    SizeNotFound,
    /// The size is no number.
    #[error("discovery: size key is bad")]
    BadSize,
    /// Others were faster; the text lists them.
    #[error("discovery: cluster is full")]
    Full(String),
    /// The service refuses this member.
    #[error("discovery: {0}")]
    Refused(String),
}

struct Registered {
    key: String,
    member: String,
    revision: i64,
}

impl Registry {
    fn prefix(&self) -> String {
        format!("/_etcd/registry/{}", self.token)
    }

    /// Registers a member, waits until all have come, and returns them as `name=url,...`.
    ///
    /// # Errors
    /// The member cannot belong to the cluster. While the service does not answer, it is asked again.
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
            self.ask(async |request| KvClient::new(self.pool.clone()).put(request).await, &put).await?;
            tracing::info!(key = own, member, "registered with the discovery service");
            loop {
                let registered = self.registered().await?;
                self.check(&own, size, &registered)?;
                if registered.len() >= size {
                    return Ok(list(&registered[..size]));
                }
                sleep(PAUSE).await;
            }
        })
    }

    /// Whether this member is among the first, or may still be.
    fn check(&self, own: &str, size: usize, registered: &[Registered]) -> Result<(), RegistryError> {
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

    /// The registered members in the order of their registration.
    async fn registered(&self) -> Result<Vec<Registered>, RegistryError> {
        let key = format!("{}/members/", self.prefix());
        let range_end = prefix_end(key.as_bytes()).into();
        let range = pb::RangeRequest { key: key.into(), range_end, ..Default::default() };
        let mut found: Vec<Registered> = (self.range(&range).await?.into_iter())
            .map(|kv| Registered {
                key: String::from_utf8_lossy(&kv.key).into_owned(),
                member: String::from_utf8_lossy(&kv.value).trim().to_owned(),
                revision: kv.create_revision,
            })
            // Whatever else is there is no member.
            .filter(|registered| registered.member.contains('='))
            .collect();
        found.sort_by_key(|registered| registered.revision);
        Ok(found)
    }

    async fn range(
        &self,
        range: &pb::RangeRequest,
    ) -> Result<Vec<crate::proto::mvccpb::KeyValue>, RegistryError> {
        let ask = async |request| KvClient::new(self.pool.clone()).range(request).await;
        Ok(self.ask(ask, range).await?.kvs)
    }

    /// Sends a request until it is answered. All of them may be repeated.
    async fn ask<Q: Clone, P>(
        &self,
        call: impl AsyncFn(Request<Q>) -> Result<tonic::Response<P>, Status>,
        message: &Q,
    ) -> Result<P, RegistryError> {
        let mut failures = 0;
        loop {
            let answer = call(Request::new(message.clone()));
            let status = match timeout(self.request_timeout, answer).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("no answer in time"),
            };
            if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated)
            {
                return Err(RegistryError::Refused(status.message().to_owned()));
            }
            if failures % FAILURES_QUIET == 0 {
                let endpoints = self.pool.urls().join(",");
                tracing::warn!(endpoints, error = status.message(), "retry connecting to discovery service");
            }
            failures += 1;
            sleep(PAUSE).await;
        }
    }
}

fn list(registered: &[Registered]) -> String {
    registered.iter().map(|registered| registered.member.as_str()).collect::<Vec<_>>().join(",")
}
