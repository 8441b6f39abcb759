//! Removes the key or the lease that a failed call of the lock or election service has left behind.
//!
//! The call may have failed because its user lost a password or a permission. Its key would then block the queue
//! until the lease ends, so the member removes the key with its own privileges.
//!
//! Invariant: these are the only writes that the member performs for a client without that client's permission.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, Request, RequestOp, TxnRequest,
};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use cairn_core::types::LeaseId;

use super::ClientHandle;
use crate::dispatch::handle::Submission;
use crate::respond::audit::{Record, is_auth_error};

/// A member without room for waiting requests refuses them at once.
const HELD_PAUSE: Duration = Duration::from_millis(100);

impl ClientHandle {
    /// Revokes a lease that was granted for this call and never returned to the client.
    pub(crate) async fn revoke_own_lease(&self, id: LeaseId) {
        self.clean_up(Request::LeaseRevoke { id }).await;
    }

    /// Deletes a key that this call has written at `mod_revision`, unless it has changed since or `spared_if` holds.
    pub(crate) async fn delete_own_key(&self, key: Bytes, mod_revision: i64, spared_if: Option<Compare>) {
        let is_own = Compare {
            result: CompareResult::Equal,
            target: CompareTarget::Mod(mod_revision),
            key: key.clone(),
            range_end: Bytes::new(),
        };
        let delete = RequestOp::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
        let delete = match spared_if {
            Some(spared) => RequestOp::Txn(TxnRequest {
                compare: vec![spared],
                success: Vec::new(),
                failure: vec![delete],
            }),
            None => delete,
        };
        let txn = TxnRequest { compare: vec![is_own], success: vec![delete], failure: Vec::new() };
        self.clean_up(Request::Txn(txn)).await;
    }

    /// A cleanup is never referred, because no client would repeat it. It outlasts the hold of a revert. Other failures are
    /// ignored, because the lease expires eventually.
    async fn clean_up(&self, request: Request) {
        for caller in self.current_caller().into_iter().chain([Caller::Internal]) {
            let result = loop {
                let audit = self.audit(Some(&caller), || Record::of_request(&request));
                let submission = Submission { audit, ..Submission::default() };
                match self
                    .admission
                    .0
                    .dispatcher
                    .request_as(caller.clone(), request.clone(), submission)
                    .await
                {
                    Err(Error::PrefixHeld) => tokio::time::sleep(HELD_PAUSE).await,
                    result => break result,
                }
            };
            if !result.is_err_and(|error| is_auth_error(&error)) {
                return;
            }
        }
    }
}
