//! The hold that keeps clients from seeing a prefix half reverted.

use bytes::Bytes;
use cairn_client::Pool;
use cairn_client::proto::etcdserverpb::TxnRequest;
use cairn_client::proto::prefixpb as pb;
use cairn_client::proto::prefixpb::prefixes_client::PrefixesClient;
use cairn_core::error::Error;

use super::Cluster;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::quote;
use crate::{bulk, prefix};

pub(super) struct Hold<'a> {
    cluster: &'a Cluster<'a>,
    prefix: Bytes,
    id: u64,
    /// The cluster's revision when the hold began.
    pub(super) revision: i64,
    /// Whether an earlier run had held the prefix, and may have written.
    pub(super) is_inherited: bool,
}

/// Names `--no-hold` if the cluster or the user cannot hold a prefix.
fn explain(error: CtlError) -> CtlError {
    let reason = match error.cause() {
        _ if prefix::is_unimplemented(&error) => {
            "the endpoint is etcd, a proxy or a release before 0.6.0".to_owned()
        }
        Some(Error::PermissionDenied) => "only root may do that".to_owned(),
        Some(Error::NotSupported(reason) | Error::Other(reason)) => reason,
        Some(Error::PrefixOverlaps) => {
            return CtlError::new(
                EXIT_ERROR,
                "an unfinished revert holds a part of the prefix, or more; cairnctl prefix list shows it",
            );
        }
        _ => return error,
    };
    CtlError::new(
        EXIT_ERROR,
        format!(
            "one transaction cannot revert the prefix, and it cannot be held: {reason}; stop the prefix's clients, and add --no-hold"
        ),
    )
}

impl Cluster<'_> {
    /// Returns the limited and the held prefixes, unless the endpoints know no such thing.
    pub(super) async fn prefixes(&self) -> Outcome<Option<pb::ListResponse>> {
        match bulk::once(async || prefix::fetch(self.client, &self.pool).await).await {
            Err(error) if prefix::is_unimplemented(&error) => Ok(None),
            found => found.map(Some),
        }
    }
}

impl<'a> Hold<'a> {
    /// Holds the prefix for a revert to the archive's revision `target`.
    pub(super) async fn take(cluster: &'a Cluster<'a>, target: i64) -> Outcome<Self> {
        let prefix = Bytes::from(cluster.args.words.bytes(1));
        let is_inherited = cluster.position().await?.1.is_some();
        let id = getrandom::u64().map_err(|error| CtlError::new(EXIT_ERROR, error.to_string()))?;
        let mut hold = Self { cluster, prefix: prefix.clone(), id, revision: 0, is_inherited };
        let request = pb::HoldRequest { prefix, id, target };
        let response =
            bulk::idempotent(async || cluster.client.call(hold.service().hold(request.clone())).await).await;
        hold.revision = response.map_err(explain)?.header.unwrap_or_default().revision;
        eprintln!(
            "note: the prefix is held until this revert ends; if you interrupt the command, run it again"
        );
        Ok(hold)
    }

    pub(super) async fn write(&self, txn: TxnRequest) -> Outcome {
        let request = pb::WriteRequest { prefix: self.prefix.clone(), id: self.id, txn: Some(txn) };
        bulk::idempotent(async || self.cluster.client.call(self.service().write(request.clone())).await)
            .await
            .map(drop)
    }

    pub(super) async fn release(&self) -> Outcome {
        let request = pb::ReleaseRequest { prefix: self.prefix.clone(), id: Some(self.id) };
        match bulk::idempotent(async || {
            self.cluster.client.call(self.service().release(request.clone())).await
        })
        .await
        {
            // An earlier attempt has taken effect.
            Err(error) if error.cause() == Some(Error::PrefixNotHeld) => Ok(()),
            Err(error) if error.cause() != Some(Error::HoldLost) => Err(self.unfinished(error)),
            result => result.map(drop),
        }
    }

    /// Adds to an error that the prefix stays held.
    pub(super) fn unfinished(&self, error: CtlError) -> CtlError {
        let text = format!(
            "{}\nThe prefix {} stays held. Repeat the command to complete the revert, or give it up with cairnctl prefix release.",
            error.text,
            quote(&self.prefix)
        );
        CtlError { text, ..error }
    }

    fn service(&self) -> PrefixesClient<Pool> {
        PrefixesClient::new(self.cluster.pool.clone())
    }
}
