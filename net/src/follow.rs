//! Follows a key prefix on the local member, as a [`Source`] for [`cairn_client::follow`].

use bytes::Bytes;
use cairn_client::convert;
use cairn_client::follow::{Change, Row, Source, follow};
use cairn_core::api::{RangeRequest, Request, ResponseBody, WatchCreateRequest};
use cairn_core::error::Error;
use cairn_core::types::EventKind;
use cairn_core::types::prefix_end;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tonic::Status;

use crate::admit::WatchStream;
use crate::dispatch::Dispatcher;

/// Follows a prefix on the local member, without permission checks. Returns when the receiver is dropped.
pub fn member(
    dispatcher: Dispatcher,
    prefix: Bytes,
    changes: mpsc::Sender<Change>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        follow(&Local { dispatcher, prefix }, &changes).await;
    })
}

/// The local member.
struct Local {
    dispatcher: Dispatcher,
    prefix: Bytes,
}

impl Source for Local {
    async fn all(&self) -> Result<(Vec<Row>, i64), Status> {
        let range = RangeRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix).into(),
            // A stale read is enough, because the watch continues from the read's revision.
            serializable: true,
            ..RangeRequest::default()
        };
        let reply = self.dispatcher.request(Request::Range(range), None).await.map_err(convert::status)?;
        let ResponseBody::Range(range) = reply.response.body else {
            return Err(Status::internal("unexpected response to a range request"));
        };
        let row = |kv: cairn_core::types::KeyValue| Row { key: kv.key, value: kv.value, lease: kv.lease };
        Ok((range.kvs.into_iter().map(row).collect(), reply.response.header.revision))
    }

    async fn lease(&self, id: i64) -> Option<i64> {
        let reply = self.dispatcher.request(Request::LeaseTimeToLive { id, keys: false }, None).await.ok()?;
        match reply.response.body {
            ResponseBody::LeaseTimeToLive { ttl, granted_ttl, .. } if ttl > 0 => Some(granted_ttl),
            _ => None,
        }
    }

    async fn changes(&self, from: i64, out: &mpsc::Sender<Vec<Change>>) -> Status {
        let watch = async || -> Result<Status, Error> {
            let mut watcher = WatchStream::open_own(&self.dispatcher)?;
            watcher.create(WatchCreateRequest {
                key: self.prefix.clone(),
                range_end: prefix_end(&self.prefix).into(),
                start_revision: from,
                ..WatchCreateRequest::default()
            })?;
            loop {
                let response = watcher.next().await?;
                watcher.credit(1)?;
                if response.canceled {
                    return Ok(Status::out_of_range(response.cancel_reason));
                }
                let change = |event: &cairn_core::types::Event| match event.kind {
                    EventKind::Put => Change::Put(Row {
                        key: event.kv.key.clone(),
                        value: event.kv.value.clone(),
                        lease: event.kv.lease,
                    }),
                    EventKind::Delete => Change::Deleted(event.kv.key.clone()),
                };
                if out.send(response.events.iter().map(change).collect()).await.is_err() {
                    return Ok(Status::cancelled("the receiver was dropped"));
                }
            }
        };
        watch().await.unwrap_or_else(convert::status)
    }
}
