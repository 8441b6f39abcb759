//! The only path by which a client's request reaches the member, whatever its protocol or route.
//!
//! [`Admission`] applies the rate limits and identifies the caller. It returns a [`ClientHandle`], which
//! submits requests as that caller, so that the node checks their permissions, and records them in the audit
//! log.
//!
//! Invariant: the member's [`Dispatcher`] never leaves this module, so services and HTTP handlers cannot
//! choose a caller. `own_reads` lists the few reads that they may perform without a caller, and `cleanup` the
//! writes.

mod cleanup;
mod client;
mod note;
mod own_reads;
mod passed;
mod policy;
mod promotion;
mod reaction;
mod referral;
mod v2_names;
mod watch_stream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use cairn_core::caller::Caller;
use cairn_core::error::Error;
use tokio::sync::watch;

pub use self::client::{ClientHandle, Login};
pub(crate) use self::note::{CallNote, NotedResponse};
pub use self::passed::PassedCalls;
pub use self::policy::Policy;
pub(crate) use self::reaction::{Delivery, FORWARDED_FOR, Reaction};
pub(crate) use self::watch_stream::{WatchControl, WatchStream};
use crate::audit::Audit;
use crate::auth::{Authenticator, Credentials};
use crate::fair::RateLimits;
use crate::handle::MemberStatus;
use crate::pass_on::Dispatcher;

/// Admits the clients of a member. Clones share their state.
#[derive(Clone)]
pub struct Admission(Arc<Shared>);

struct Shared {
    dispatcher: Dispatcher,
    auth: Arc<Authenticator>,
    limits: Option<RateLimits>,
    audit: Option<Arc<dyn Audit>>,
    promoters: promotion::Promoters,
}

impl std::fmt::Debug for Admission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admission").finish_non_exhaustive()
    }
}

impl Admission {
    /// Creates the admission for the member behind `dispatcher`.
    pub fn new(
        dispatcher: impl Into<Dispatcher>,
        auth: Arc<Authenticator>,
        limits: Option<RateLimits>,
        audit: Option<Arc<dyn Audit>>,
    ) -> Self {
        Self(Arc::new(Shared {
            dispatcher: dispatcher.into(),
            auth,
            limits,
            audit,
            promoters: Default::default(),
        }))
    }

    /// Admits a request for `method`.
    ///
    /// # Errors
    /// A rate limit is exceeded or the credentials are invalid. The audit log records the rejection.
    pub(crate) async fn admit(
        &self,
        method: &str,
        policy: Policy,
        address: Option<SocketAddr>,
        credentials: Credentials,
        reaction: Reaction,
    ) -> Result<ClientHandle, Error> {
        let Shared { auth, limits, .. } = &*self.0;
        let limits = limits.as_ref().filter(|_| policy.is_limited());
        let mut client = ClientHandle { policy, address, credentials, reaction, ..self.anonymous() };
        let admitted = async {
            // The address is checked first, so that its rate also limits password guessing.
            if let Some((limits, address)) = limits.zip(address) {
                limits.admit_address(address.ip(), Instant::now())?;
            }
            // A member that passes requests on may not know that authentication is enabled.
            if policy.identifies() && (auth.is_enabled() || self.with_status(MemberStatus::passes_on)) {
                match client.identify().await {
                    // As in etcd, each watcher gets this error, and jetcd logs in again only then.
                    Err(error @ (Error::InvalidAuthToken | Error::AuthOldRevision))
                        if policy == Policy::Watch =>
                    {
                        client.token_error = Some(Box::new(error));
                    }
                    caller => client.caller = caller?,
                }
            }
            match (limits, &client.caller) {
                (Some(limits), Caller::User(user)) => limits.admit_user(&user.name, Instant::now()),
                _ => Ok(()),
            }
        }
        .await;
        admitted.inspect_err(|error| {
            client.record(method, None, Some(error));
            client.count_refusal();
        })?;
        Ok(client)
    }

    /// Returns whether authentication, rate limits and the audit log are all off, and the member is healthy.
    /// Admission then has nothing to do, and requests may share one [`Admission::anonymous`] handle.
    pub(crate) fn is_open(&self) -> bool {
        !self.0.auth.is_enabled()
            && self.0.limits.is_none()
            && self.0.audit.is_none()
            && self.with_status(|status| status.referral.is_none() && !status.passes_on())
    }

    /// Returns a handle without credentials.
    pub(crate) fn anonymous(&self) -> ClientHandle {
        ClientHandle {
            admission: self.clone(),
            policy: Policy::Anybody,
            address: None,
            credentials: Credentials::default(),
            caller: Caller::Anonymous,
            token_error: None,
            v2_user: None,
            has_v2_auth: false,
            note: None,
            reaction: Reaction::Unknown,
        }
    }

    /// Runs `work`, which must not block. The member may handle the requests that it submits as one batch.
    pub(crate) fn batch(&self, work: &mut dyn FnMut()) {
        self.0.dispatcher.local().batch(work);
    }

    /// Reads the member's published status. `read` must not block.
    pub(crate) fn with_status<T>(&self, read: impl FnOnce(&MemberStatus) -> T) -> T {
        self.0.dispatcher.local().with_status(read)
    }

    /// Subscribes to the member's published status.
    pub(crate) fn status(&self) -> watch::Receiver<MemberStatus> {
        self.0.dispatcher.local().status()
    }
}
