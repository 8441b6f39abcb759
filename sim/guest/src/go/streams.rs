//! Watches that resume, and leases that are kept alive. A silent stream is never replaced.

use std::convert::Infallible;
use std::time::Duration;

use cairn_client::proto::etcdserverpb as pb;
use futures::{StreamExt as _, stream};
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};

use super::GoClient;

const WATCH_BACKOFF_MIN: Duration = Duration::from_millis(1);
const WATCH_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// The pause before a new stream of renewals, and between two checks whether a renewal is due.
const RENEWAL_PAUSE: Duration = Duration::from_millis(500);

impl GoClient {
    /// Delivers a watch's responses, and returns the error that ends it. `create` needs a start revision.
    pub(crate) async fn watch(
        &self,
        mut create: pb::WatchCreateRequest,
        deliver: impl Fn(pb::WatchResponse) + Sync,
    ) -> Status {
        let mut backoff = WATCH_BACKOFF_MIN;
        loop {
            let Err(status) = self.follow(&mut create, &deliver).await;
            if self.is_plain
                || !matches!(status.code(), Code::Unavailable | Code::Internal)
                || status.message() == "etcdserver: no leader"
            {
                return status;
            }
            backoff = (backoff + backoff / 4).min(WATCH_BACKOFF_MAX);
            sleep(backoff).await;
        }
    }

    async fn follow(
        &self,
        create: &mut pb::WatchCreateRequest,
        deliver: &(impl Fn(pb::WatchResponse) + Sync),
    ) -> Result<Infallible, Status> {
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut responses = WatchClient::new(self.with_deadline(None)).watch(requests).await?.into_inner();
        loop {
            let response = responses.message().await?.ok_or_else(|| Status::unknown("EOF"))?;
            if response.canceled {
                return Err(Status::unknown(format!("{response:?}")));
            }
            if !response.created {
                let last = response.events.last().and_then(|event| event.kv.as_ref());
                let progress = response.header.unwrap_or_default().revision;
                create.start_revision = last.map_or(progress, |kv| kv.mod_revision) + 1;
                deliver(response);
            }
        }
    }

    /// Renews a new lease after each third of its TTL, and returns why the lease is lost.
    pub(crate) async fn keep_alive(&self, id: i64, ttl: Duration) -> Status {
        let renewed = watch::Sender::new(None);
        let renew = async {
            while let Err(status) = self.renew(id, ttl, &renewed).await {
                if self.is_plain {
                    return status;
                }
                sleep(RENEWAL_PAUSE).await;
            }
            Status::not_found("the lease has expired")
        };
        let give_up = async {
            let start = Instant::now();
            let end = || renewed.borrow().unwrap_or(start) + ttl;
            while Instant::now() < end() {
                sleep_until(end()).await;
            }
        };
        tokio::select! {
            biased;
            status = renew => status,
            () = give_up => Status::unavailable("no renewal was confirmed within the TTL"),
        }
    }

    /// Renews a lease on one stream, until the stream fails or the lease has expired.
    async fn renew(
        &self,
        id: i64,
        ttl: Duration,
        renewed: &watch::Sender<Option<Instant>>,
    ) -> Result<(), Status> {
        let requests =
            stream::unfold((renewed.subscribe(), Duration::ZERO), move |(renewed, pause)| async move {
                sleep(pause).await;
                while renewed.borrow().is_some_and(|at| at.elapsed() < ttl / 3) {
                    sleep(RENEWAL_PAUSE).await;
                }
                Some((pb::LeaseKeepAliveRequest { id }, (renewed, RENEWAL_PAUSE)))
            });
        let mut responses =
            LeaseClient::new(self.with_deadline(None)).lease_keep_alive(requests).await?.into_inner();
        while responses.message().await?.ok_or_else(|| Status::unknown("EOF"))?.ttl > 0 {
            renewed.send_replace(Some(Instant::now()));
        }
        Ok(())
    }
}
