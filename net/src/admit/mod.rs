//! Stage 2: decides whether a client's request may reach the member, whatever its protocol or route.
//!
//! [`Admission`] checks the member's state (`rules`), applies the rate limits and identifies the caller. It returns a [`ClientHandle`], which
//! submits requests as that caller, so that the node checks their permissions, and records them in the audit
//! log.
//!
//! Invariant: the member's [`Dispatcher`] never leaves this module, so services and HTTP handlers cannot
//! choose a caller. `own_reads` lists the few reads that they may perform without a caller, and `cleanup` the
//! writes.

pub mod auth;
mod cleanup;
mod client;
mod limits;
mod own_reads;
mod passed;
mod promotion;
mod referrals;
mod rules;
mod v2_names;
mod watch_stream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use cairn_client::policy::Policy;
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use futures::future::{Either, ready};
use futures::{FutureExt as _, TryFutureExt as _};
use tokio::sync::watch;
use tonic::Status;

pub use self::client::{ClientHandle, Login};
pub use self::limits::{RateLimits, Rates};
pub use self::passed::PassedCalls;
pub(crate) use self::rules::{LEADERLESS_TIMEOUTS, login_status};
pub(crate) use self::watch_stream::{WatchControl, WatchStream};
use crate::admit::auth::{Authenticator, Credentials};
use crate::convert;
use crate::dispatch::handle::MemberStatus;
use crate::dispatch::{Dispatcher, Reaction};
use crate::head::Head;
use crate::respond::audit::Audit;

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

    /// Admits a call to the v3 API, like [`Self::admit`].
    ///
    /// # Errors
    /// Also, the member's state rules the call out.
    pub(crate) fn admit_call(
        &self,
        head: &Head<'_>,
        election_timeout: Duration,
    ) -> impl Future<Output = Result<ClientHandle, Status>> + Send + use<> {
        let reaction = Reaction::of(Some(head.method), head.metadata, head.options.timeout);
        if let Some(refusal) =
            self.with_status(|status| rules::refusal(status, head, reaction, election_timeout))
        {
            self.anonymous().count_refusal();
            return Either::Left(ready(Err(refusal)));
        }
        let (row, connection) = (head.method.row(), head.connection);
        let credentials = Credentials::of_grpc(head.metadata, connection.certificate.clone());
        Either::Right(
            self.admit(row.path, row.policy, connection.address, credentials, reaction)
                .map_err(convert::status),
        )
    }

    /// Admits a request for `method`. The decision is made at once, unless the caller has a password or a token that this member
    /// does not know.
    ///
    /// # Errors
    /// A rate limit is exceeded or the credentials are invalid. The audit log records the rejection.
    pub(crate) fn admit<'a>(
        &self,
        method: &'a str,
        policy: Policy,
        address: Option<SocketAddr>,
        credentials: Credentials,
        reaction: Reaction,
    ) -> impl Future<Output = Result<ClientHandle, Error>> + Send + use<'a> {
        let client = ClientHandle { policy, address, credentials, reaction, ..self.anonymous() };
        // The address is checked first, so that its rate also limits password guessing.
        if let Some((limits, address)) = self.limits_of(policy).zip(address)
            && let Err(error) = limits.admit_address(address.ip(), Instant::now())
        {
            return Either::Left(ready(Self::conclude(client, method, Err(error))));
        }
        // A member that passes requests on may not know that authentication is enabled.
        let needs_caller =
            policy.identifies() && (self.0.auth.is_enabled() || self.with_status(MemberStatus::passes_on));
        match if needs_caller { client.identify_now() } else { Some(Caller::Anonymous) } {
            Some(caller) => Either::Left(ready(Self::conclude(client, method, Ok(caller)))),
            None => Either::Right(
                async move {
                    let caller = client.identify().await;
                    Self::conclude(client, method, caller)
                }
                .boxed(),
            ),
        }
    }

    /// Gives a handle its caller, if the caller's rate limit allows that.
    fn conclude(
        mut client: ClientHandle,
        method: &str,
        caller: Result<Caller, Error>,
    ) -> Result<ClientHandle, Error> {
        let admitted = match caller {
            // As in etcd, each watcher gets this error, and jetcd logs in again only then.
            Err(error @ (Error::InvalidAuthToken | Error::AuthOldRevision))
                if client.policy == Policy::Watch =>
            {
                client.token_error = Some(Box::new(error));
                Ok(())
            }
            Err(error) => Err(error),
            Ok(caller) => {
                client.caller = caller;
                match (client.admission.limits_of(client.policy), &client.caller) {
                    (Some(limits), Caller::User(user)) => limits.admit_user(&user.name, Instant::now()),
                    _ => Ok(()),
                }
            }
        };
        admitted.inspect_err(|error| {
            client.record(method, None, Some(error));
            client.count_refusal();
        })?;
        Ok(client)
    }

    fn limits_of(&self, policy: Policy) -> Option<&RateLimits> {
        self.0.limits.as_ref().filter(|_| policy.is_limited())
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
