//! The handle of an admitted request: it submits requests as the identified caller, and audits them.
//!
//! It keeps the credentials, because a stream outlives tokens and `auth enable`. As in etcd, each message of a stream
//! is identified again.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_core::api::{AlarmAction, AlarmRequest, Request, Secret};
use cairn_core::caller::Caller;
use cairn_core::error::Error;
use futures::future::Either;
use tokio::sync::watch;

use super::{Admission, Policy};
use crate::audit::{Entry, Record};
use crate::auth::Credentials;
use crate::handle::{MemberStatus, Reply, Submission};

/// A client's way to the member. Only admission can make one.
#[derive(Clone, Debug)]
pub(crate) struct ClientHandle {
    pub(super) admission: Admission,
    pub(super) policy: Policy,
    pub(super) address: Option<SocketAddr>,
    pub(super) credentials: Credentials,
    /// The caller at the time of admission.
    pub(super) caller: Caller,
    /// For the audit log only: the node does not know v2 users.
    pub(super) v2_user: Option<Caller>,
}

impl ClientHandle {
    /// Submits a request at once; the future waits for the response.
    ///
    /// # Errors
    /// The member's error; [`Error::Stopped`] when the member stops first.
    pub(crate) fn request(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.submit(request, Submission { timeout, ..Submission::default() })
    }

    /// The same for a client that waits up to `limit` for a large response, and may take it in frames.
    ///
    /// # Errors
    /// Also [`Error::TooManyRequests`] when there is no memory for the response in time.
    pub(crate) fn request_long(
        &self,
        request: Request,
        limit: Option<Duration>,
        in_frames: bool,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.submit(request, Submission { limit, in_frames, ..Submission::default() })
    }

    fn submit(
        &self,
        request: Request,
        submission: Submission,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let caller = self.current_caller();
        let audit = self.audit(caller.as_ref().ok(), || Record::of_request(&request));
        match caller {
            Ok(caller) => {
                Either::Left(self.admission.0.handle.ask(caller, request, Submission { audit, ..submission }))
            }
            Err(refusal) => {
                if let Some(entry) = audit {
                    entry.end(Some(&refusal));
                }
                Either::Right(std::future::ready(Err(refusal)))
            }
        }
    }

    /// The caller of the next request. A unary call keeps its user, so that a lock can always remove its key.
    pub(super) fn current_caller(&self) -> Result<Caller, Error> {
        let auth = &self.admission.0.auth;
        let open = matches!(self.policy, Policy::Watch | Policy::Renewal) || self.caller == Caller::Anonymous;
        if self.policy.identifies() && open && auth.is_enabled() {
            return auth.identify_now(&self.credentials, self.policy.needs_current_token());
        }
        Ok(self.caller.clone())
    }

    /// Checks that the caller is a user, or has the role `root`, for a route that submits no request of its own.
    ///
    /// # Errors
    /// The node's refusal, which the audit log records under `method`.
    pub(crate) async fn require(&self, method: &str, root: bool) -> Result<(), Error> {
        if !self.admission.0.auth.is_enabled() {
            return Ok(());
        }
        // Neither request has an effect or needs a quorum.
        let request = match root {
            true => {
                Request::Alarm(AlarmRequest { action: AlarmAction::Deactivate, member_id: 0, alarm: None })
            }
            false => Request::MemberList { linearizable: false },
        };
        let checked = self.admission.0.handle.ask(self.caller.clone(), request, Submission::default()).await;
        checked.map(drop).inspect_err(|refusal| self.record(method, None, Some(refusal)))
    }

    /// Checks a password and issues a token.
    ///
    /// # Errors
    /// etcd's error, which the audit log records.
    pub(crate) async fn login(&self, user: &str, password: String) -> Result<(Reply, Secret), Error> {
        let shared = &self.admission.0;
        shared.auth.login(&shared.handle, user, password).await.inspect_err(|refusal| {
            self.record("etcdserverpb.Auth/Authenticate", Some(format!("user {user}")), Some(refusal));
        })
    }

    /// The user that the client's certificate names, if certificates name users.
    pub(crate) fn certificate_name(&self) -> Option<&str> {
        self.admission.0.auth.certificate_name(&self.credentials)
    }

    /// Applies the rate of a v2 user, and names the user in the audit log. This grants no v3 permission.
    ///
    /// # Errors
    /// The rate is exceeded.
    pub(crate) fn admit_v2_user(&mut self, name: &str) -> Result<(), Error> {
        if self.caller != Caller::Anonymous {
            return Ok(());
        }
        // The prefix keeps a v2 user from using up the rate of a v3 user, or passing for one in the audit log.
        let name = format!("v2:{name}");
        self.v2_user = Some(Caller::user(&name, 0));
        self.admission.0.limits.as_ref().map_or(Ok(()), |limits| limits.admit_user(&name, Instant::now()))
    }

    /// Records a refusal, or a change that does not pass through the node.
    pub(crate) fn record(&self, method: &str, subject: Option<String>, error: Option<&Error>) {
        if let Some(entry) = self.audit(None, || (Record::new(method, subject), true)) {
            entry.end(error);
        }
    }

    /// Begins an entry if there is an audit log. `describe` also says whether the entry is kept without a refusal.
    pub(super) fn audit(
        &self,
        caller: Option<&Caller>,
        describe: impl FnOnce() -> (Record, bool),
    ) -> Option<Box<Entry>> {
        let log = self.admission.0.audit.clone()?;
        let (record, always) = describe();
        let caller = self.v2_user.as_ref().or(caller).unwrap_or(&self.caller).clone();
        Some(Box::new(Entry::new(log, Record { caller, address: self.address, ..record }, always)))
    }

    /// The admission that made this handle.
    pub(crate) fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Reads the member's published status. `look` must not wait.
    pub(crate) fn with_status<T>(&self, look: impl FnOnce(&MemberStatus) -> T) -> T {
        self.admission.with_status(look)
    }

    /// The member's published status.
    pub(crate) fn status(&self) -> watch::Receiver<MemberStatus> {
        self.admission.status()
    }
}
