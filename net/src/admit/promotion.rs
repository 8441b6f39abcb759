//! Promotions that a follower passes to its leader through etcd's peer port. As in etcd, the client's token goes with the
//! request, and the leader checks that token.
//!
//! Invariant: a token is kept only while its client waits for the promotion.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_core::api::Request;
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use http::{HeaderMap, HeaderValue, header};

use super::{Admission, ClientHandle, Policy};
use crate::admit::auth::Credentials;
use crate::dispatch::Reaction;
use crate::respond::reply::Reply;

/// The tokens of the clients that wait for a promotion, by learner. The node passes on only the promotions that it has
/// authorized, so a token of another client can make a promotion fail, but never succeed without a permission.
#[derive(Default)]
pub(super) struct Promoters(Mutex<BTreeMap<MemberId, HeaderValue>>);

impl Promoters {
    fn tokens(&self) -> MutexGuard<'_, BTreeMap<MemberId, HeaderValue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps a client's token until it is dropped.
pub(crate) struct LentToken(Admission, MemberId);

impl Drop for LentToken {
    fn drop(&mut self) {
        self.0.0.promoters.tokens().remove(&self.1);
    }
}

impl ClientHandle {
    /// Keeps the client's token for the promotion of `learner`, unless another client waits for that promotion.
    pub(crate) fn lend_token(&self, learner: MemberId) -> Option<LentToken> {
        let token = self.credentials.token()?;
        let mut tokens = self.admission.0.promoters.tokens();
        (!tokens.contains_key(&learner)).then(|| {
            tokens.insert(learner, token.clone());
            LentToken(self.admission.clone(), learner)
        })
    }
}

impl Admission {
    /// Returns the token of the client that waits for the promotion of `learner`.
    pub fn promoter_token(&self, learner: MemberId) -> Option<HeaderValue> {
        self.0.promoters.tokens().get(&learner).cloned()
    }

    /// Promotes a learner for the client of a follower that runs etcd. `headers` belong to the follower's request.
    ///
    /// # Errors
    /// The token is missing or invalid, its user lacks the role `root`, or the node refuses the promotion.
    pub async fn promote_for_peer(&self, learner: MemberId, headers: &HeaderMap) -> Result<Reply, Error> {
        // The connection's certificate is the follower's, so it names no user.
        let credentials = Credentials::of_token(headers.get(header::AUTHORIZATION).cloned());
        let client =
            self.admit("POST /members/promote", Policy::Root, None, credentials, Reaction::Unknown).await?;
        client.request(Request::MemberPromote { id: learner }, None).await
    }
}
