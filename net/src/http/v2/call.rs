//! An admitted request of the v2 API, with its v2 user.
//!
//! Handlers change the store and the membership only through a [`V2Call`], so each change has its client's
//! identity.

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::response::Response;
use cairn_core::api::{Request, V2Request};
use cairn_core::error::Error;
use cairn_core::node::condition::Need;
use http::request::Parts;

use super::auth::Sender;
use super::{StoreReply, V2Http, keys};
use crate::admit::ClientHandle;
use crate::routes::admit;

/// An admitted request in progress.
#[derive(Clone)]
pub(super) struct V2Call {
    api: Arc<V2Http>,
    pub(super) client: ClientHandle,
    pub(super) sender: Sender,
    /// The name of the request in the audit log.
    method: String,
}

impl FromRequestParts<Arc<V2Http>> for V2Call {
    type Rejection = Response;

    async fn from_request_parts(head: &mut Parts, api: &Arc<V2Http>) -> Result<Self, Response> {
        let mut client: ClientHandle =
            head.extensions.remove().expect("admission runs before every v2 route");
        // The first request loads the users through the event loop.
        if let Err(error) = client.begin(Need::LocalRead).await {
            return Err(keys::internal_error_reply(&error).into());
        }
        let method = admit::audited_method(head);
        let sender = api.sender(&head.headers, client.certificate_name()).await;
        let sender = sender.map_err(|error| keys::internal_error_reply(&error))?;
        client.set_v2_auth(sender.is_checked());
        if let Some(Err(refusal)) = sender.user().map(|name| client.admit_v2_user(name)) {
            client.record(&method, None, Some(&refusal));
            client.count_refusal();
            return Err(admit::rejection_response(refusal));
        }
        Ok(Self { api: api.clone(), client, sender, method })
    }
}

impl Deref for V2Call {
    type Target = V2Http;

    fn deref(&self) -> &V2Http {
        &self.api
    }
}

impl V2Call {
    /// Submits a request for the client.
    pub(super) async fn submit(&self, request: V2Request) -> Result<StoreReply, Error> {
        self.client.request(Request::V2(request), None).await.map(StoreReply::from)
    }

    /// Audits and counts a request that the v2 permissions deny.
    pub(super) fn record_refusal(&self) {
        self.client.record(&self.method, None, Some(&Error::PermissionDenied));
        self.client.count_refusal();
    }
}
