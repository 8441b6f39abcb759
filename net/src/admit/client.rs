//! The handle of an admitted request. It submits requests as the identified caller, and audits them.
//!
//! The handle keeps the credentials, because a stream can outlive its token or span an `auth enable`. As in
//! etcd, each message of a stream is authenticated again.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::method::Method;
use cairn_core::api::{AlarmAction, AlarmRequest, AuthRequest, Request, Secret};
use cairn_core::caller::{Caller, User};
use cairn_core::error::Error;
use cairn_core::node::condition::{Limit, Need, Referral, Standing};
use cairn_core::types::MemberId;
use cairn_usage::{Client, Returned, Ticket};
use futures::FutureExt;
use futures::future::Either;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Admission, Policy};
use crate::admit::auth::Credentials;
use crate::dispatch::handle::{MemberStatus, Start, Submission};
use crate::dispatch::{HOLD_MAX, Reaction, Referable, SHORT_HOLD};
use crate::fair::Source;
use crate::respond::audit::{Entry, Record, is_auth_error};
use crate::respond::meter::{self, Attribution, Metered};
use crate::respond::reply::Reply;

/// How long a request for the status page waits for a node. The page gives the whole request five seconds.
const LOGIN_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of [`ClientHandle::check_login`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// The caller is a user, or authentication is off.
    Accepted,
    /// The member has lost its data, and no peer answers for it.
    UsersUnknown,
    /// Only a quorum could tell whether the credentials are valid.
    Unconfirmed,
}

/// A client's access to the member. Only [`Admission`] can create this handle.
#[derive(Clone, Debug)]
pub struct ClientHandle {
    pub(super) admission: Admission,
    pub(super) policy: Policy,
    pub(super) address: Option<SocketAddr>,
    pub(super) credentials: Credentials,
    /// The caller at the time of admission.
    pub(super) caller: Caller,
    /// Why the token of a watch stream was rejected at the time of admission.
    pub(super) token_error: Option<Box<Error>>,
    /// For the logs and the counts only: the node does not know v2 users.
    pub(super) v2_user: Option<Caller>,
    /// Whether the request is one of the v2 API, and that API has authentication enabled.
    pub(super) has_v2_auth: bool,
    pub(super) reaction: Reaction,
}

impl ClientHandle {
    /// Submits a request immediately, unless the member holds it. The future waits for the response.
    ///
    /// # Errors
    /// The member's error, or [`Error::Stopped`] if the member stops first.
    pub(crate) fn request(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.submit(request, Submission { timeout, ..self.counted() })
    }

    /// Submits a request that only prepares the client's call, and therefore is not counted.
    ///
    /// # Errors
    /// As [`Self::request`].
    pub(crate) fn request_uncounted(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.submit(request, Submission::default())
    }

    /// Requests a snapshot, which is not counted. The reply has a view, or else the file of the serving peer.
    ///
    /// # Errors
    /// As [`Self::request`].
    pub(crate) fn request_snapshot(&self) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.submit(Request::Snapshot, Submission { in_frames: true, ..Submission::default() })
    }

    /// Like [`Self::request_snapshot`], but the reply has the member's own view, however old.
    ///
    /// # Errors
    /// As [`Self::request`].
    pub(crate) async fn request_own_snapshot(&self) -> Result<Reply, Error> {
        let caller = self.current_caller()?;
        let audit = self.audit(Some(&caller), || Record::of_request(&Request::Snapshot));
        let submission = Submission { audit, ..Submission::default() };
        self.admission.0.dispatcher.local().request_as(caller, Request::Snapshot, submission).await
    }

    /// Submits a request whose response may be large. The response may wait for memory up to the client's
    /// timeout. With `in_frames`, the caller accepts a range that is streamed in frames.
    ///
    /// # Errors
    /// As [`Self::request`], and [`Error::TooManyRequests`] if no memory becomes available in time.
    pub(crate) fn request_large(
        &self,
        request: Request,
        client_timeout: Option<Duration>,
        in_frames: bool,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        self.submit(request, Submission { client_timeout, in_frames, ..self.counted() })
    }

    fn submit(
        &self,
        request: Request,
        submission: Submission,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let hold = if matches!(request, Request::LeaseKeepAlive { .. }) { SHORT_HOLD } else { HOLD_MAX };
        let call = Need::of(&request).map(|need| (self.referable(need, hold), need.is_repeatable()));
        match call {
            Some((call, is_repeatable)) if call.arrive() => {
                let client = self.clone();
                let held = async move {
                    let held = call.hold().await;
                    client.dispatch(request, submission, held.map(|()| is_repeatable.then_some(call))).await
                };
                Either::Right(held.boxed())
            }
            // A write may be proposed at any moment after its submission.
            call => {
                let call = call.and_then(|(call, is_repeatable)| is_repeatable.then_some(call));
                Either::Left(self.dispatch(request, submission, Ok(call)))
            }
        }
    }

    /// Hands a request to the member, or records its referral. `call` is present if the request may still be referred.
    fn dispatch(
        &self,
        request: Request,
        submission: Submission,
        call: Result<Option<Referable>, Error>,
    ) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let caller = self.current_caller();
        let audit = self.audit(caller.as_ref().ok(), || Record::of_request(&request));
        let error = match (call, caller) {
            (Ok(call), Ok(caller)) => {
                let submission = Submission { audit, ..submission };
                return Either::Left(self.admission.0.dispatcher.submit(caller, request, submission, call));
            }
            (Err(error), _) | (_, Err(error)) => error,
        };
        if let Some(entry) = audit {
            entry.end(Some(&error));
        }
        if submission.attribution.is_some() {
            drop(self.meter(&request));
        }
        Either::Right(std::future::ready(Err(error)))
    }

    fn counted(&self) -> Submission {
        let v2_user = self.v2_user.as_ref().and_then(meter::user).cloned();
        let attribution = Some(Attribution { v2_user, is_private: self.is_private() });
        Submission { attribution, ..Submission::default() }
    }

    fn is_private(&self) -> bool {
        self.has_v2_auth && !self.admission.0.auth.is_enabled()
    }

    /// Begins to count a request that the driver does not count.
    pub(crate) fn meter(&self, request: &Request) -> Metered {
        self.meter_with(|ticket| meter::add_operations(ticket, request))
    }

    /// Counts a request that was refused before its keys were read.
    pub(crate) fn count_refusal(&self) {
        drop(self.meter_with(|ticket| ticket.push(meter::label("refused"))));
    }

    fn meter_with(&self, add_operations: impl FnOnce(&mut Ticket)) -> Metered {
        let source = Source::current();
        let mut ticket = Ticket::new(meter::client(self.user(), source.as_ref()));
        add_operations(&mut ticket);
        if self.is_private() {
            ticket.make_private();
        }
        Metered::new(self.admission.0.dispatcher.local().meter().clone(), ticket).charged_for(source)
    }

    /// Returns the user at the time of admission.
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        meter::user(self.v2_user.as_ref().unwrap_or(&self.caller))
    }

    /// Records whether the v2 API has authentication enabled.
    pub(crate) fn set_v2_auth(&mut self, is_enabled: bool) {
        self.has_v2_auth = is_enabled;
    }

    /// Returns the caller if this member can accept the credentials without waiting.
    pub(super) fn identify_now(&self) -> Option<Caller> {
        let identify =
            || self.admission.0.auth.identify_now(&self.credentials, self.policy.needs_current_token());
        (!self.credentials.has_password()).then(identify)?.ok()
    }

    /// Identifies the caller by the credentials.
    pub(super) async fn identify(&self) -> Result<Caller, Error> {
        let shared = &self.admission.0;
        let is_current = self.policy.needs_current_token();
        if let Some(caller) = self.identify_now() {
            return Ok(caller);
        }
        if let Some(token) = self.credentials.token_text()
            && let Some(caller) = Box::pin(shared.dispatcher.identify(token.clone(), is_current)).await
        {
            return caller.inspect(|caller| shared.auth.adopt(token, caller));
        }
        // Only a member with a current state can check a password, or call a token invalid.
        let identified = async {
            let caller = shared.auth.identify(&shared.dispatcher, &self.credentials, is_current).await;
            let is_recovering =
                |status: &MemberStatus| status.is_limited(Limit::Repair) && !status.passes_on();
            match caller {
                Err(Error::AuthNotEnabled) => Ok(Caller::Anonymous),
                Err(_) if self.with_status(is_recovering) => Err(Error::Repairing),
                Err(error @ Error::InvalidAuthToken) if shared.auth.replicates_tokens() => {
                    let Some(token) = self.credentials.token_text() else { return Err(error) };
                    let caller = shared.dispatcher.identify_at_leader(token.clone()).await.ok_or(error)?;
                    shared.auth.adopt(token, &caller);
                    Ok(caller)
                }
                caller => caller,
            }
        };
        let identified = Box::pin(self.unless_referred(Need::Read, identified));
        // A learner may be far behind, and would most likely refuse the call after the wait.
        if self.reaction != Reaction::Unknown && self.with_status(|status| status.is_limited(Limit::Learner))
        {
            return timeout(SHORT_HOLD, identified).await.unwrap_or_else(|_| Err(Referral::LEARNER.error()));
        }
        identified.await
    }

    /// Returns the caller for the next request. A unary call keeps its caller, so that a wait for a lock outlasts
    /// its token. The node decides whether a change of users has revoked that caller.
    pub(super) fn current_caller(&self) -> Result<Caller, Error> {
        let auth = &self.admission.0.auth;
        // The token stops mattering when authentication is disabled.
        if let Some(error) = &self.token_error
            && (auth.is_enabled() || self.with_status(MemberStatus::passes_on))
        {
            return Err((**error).clone());
        }
        let open = matches!(self.policy, Policy::Watch | Policy::Renewal) || self.caller == Caller::Anonymous;
        if self.policy.identifies() && open && auth.is_enabled() {
            return match auth.identify_now(&self.credentials, self.policy.needs_current_token()) {
                // The serving peer knows whether authentication is still enabled.
                Err(_) if self.caller == Caller::Anonymous && self.with_status(MemberStatus::passes_on) => {
                    Ok(Caller::Anonymous)
                }
                caller => caller,
            };
        }
        Ok(self.caller.clone())
    }

    /// Returns the error for a refused step of a long call. etcd checks the token again for each step, and reports a
    /// bad token first.
    pub(crate) fn explain(&self, error: Error) -> Error {
        let auth = &self.admission.0.auth;
        if !is_auth_error(&error) || !auth.is_enabled() {
            return error;
        }
        auth.identify_now(&self.credentials, self.policy.needs_current_token()).err().unwrap_or(error)
    }

    /// Checks that the caller is a user or, with `root`, has the role `root`. For routes that submit no
    /// request of their own.
    ///
    /// # Errors
    /// The node's error, which the audit log records under `method`.
    pub(crate) async fn require(&self, method: &str, root: bool) -> Result<(), Error> {
        // A shadow that has not applied its own addition does not know yet whether authentication is enabled, and the state
        // of a stopped member is not trusted.
        let is_unsure = self.with_status(|status| {
            status.is_limited(Limit::Stopped)
                || status.is_limited(Limit::Shadow) && status.condition.standing == Standing::Unlisted
        });
        if is_unsure {
            self.record(method, None, Some(&Error::NotSupportedForLearner));
            return Err(Error::NotSupportedForLearner);
        }
        self.check_role(root).await.inspect_err(|error| self.record(method, None, Some(error)))
    }

    /// Identifies the caller of a route that only describes the member and its peers, and returns whether that caller is
    /// a user. It answers in every mode: if no node does, the member decides by the users that it knows itself.
    ///
    /// # Errors
    /// The caller must log in. The audit log records that under `method`.
    pub async fn check_login(&self, method: &str) -> Result<Login, Error> {
        let auth = &self.admission.0.auth;
        let passes_on = self.with_status(MemberStatus::passes_on);
        // A member that has lost its users keeps its routes closed in this way.
        let knows_users = !auth.is_enabled() || auth.revision() > 0;
        let asked = async {
            let caller = match auth.is_enabled() || passes_on {
                // As in the JSON gateway, a password is no token.
                true if self.credentials.has_password() => return Err(Error::InvalidAuthToken),
                true => self.identify().await?,
                false => Caller::Anonymous,
            };
            Self { caller, ..self.clone() }.check_role(false).await
        };
        let login = match timeout(LOGIN_CHECK_TIMEOUT, asked).await {
            Ok(Err(error)) if is_auth_error(&error) && (knows_users || passes_on) => Err(error),
            Ok(Ok(())) if knows_users || passes_on => Ok(Login::Accepted),
            _ if !knows_users => Ok(Login::UsersUnknown),
            _ if !auth.is_enabled() => Ok(Login::Accepted),
            _ => match auth.identify_now(&self.credentials, false) {
                Ok(Caller::Anonymous) => Err(Error::UserEmpty),
                Ok(_) => Ok(Login::Accepted),
                Err(_) => Ok(Login::Unconfirmed),
            },
        };
        login.inspect_err(|error| self.record(method, None, Some(error)))
    }

    /// Asks the member that knows the current users. None of these requests has an effect.
    async fn check_role(&self, root: bool) -> Result<(), Error> {
        let (dispatcher, caller) = (&self.admission.0.dispatcher, self.caller.clone());
        let list = Request::MemberList { linearizable: false };
        if self.with_status(MemberStatus::passes_on) {
            let request = if root { Request::Auth(AuthRequest::RoleList) } else { list };
            return dispatcher.request_as(caller, request, Submission::default()).await.map(drop);
        }
        // The member may have missed `auth enable`. The diagnosis answers even so, but what only root may see does not.
        let (is_ready, has_leader) = self.with_status(|it| (it.start == Start::Ready, it.has_leader()));
        if root && !(is_ready && dispatcher.is_current()) {
            if has_leader { dispatcher.confirm(None).await? } else { return Err(Error::NoLeader) }
        }
        if !self.admission.0.auth.is_enabled() {
            return Ok(());
        }
        // Neither request needs a quorum.
        let disarm = AlarmRequest { action: AlarmAction::Deactivate, member_id: MemberId::NONE, alarm: None };
        let request = if root { Request::Alarm(disarm) } else { list };
        dispatcher.local().request_as(caller, request, Submission::default()).await.map(drop)
    }

    /// Checks a password and issues a token.
    ///
    /// # Errors
    /// etcd's error, which the audit log records.
    pub(crate) async fn login(&self, user: &str, password: String) -> Result<(Reply, Secret), Error> {
        let shared = &self.admission.0;
        let need = if shared.auth.replicates_tokens() { Need::Write } else { Need::Read };
        // A repeated login only issues another token.
        let login = shared.auth.login(&shared.dispatcher, user, password);
        let mut metered = self.meter_with(|ticket| ticket.push(meter::label("logins")));
        metered.start_clock();
        let result = self.unless_referred(need, login).await;
        // The name of a failed login is not shown, because it may be a mistyped password.
        if result.is_ok() {
            let source = Source::current();
            let mut ticket =
                Ticket::new(Client { user: user.as_bytes(), ..meter::client(None, source.as_ref()) });
            ticket.push(meter::label("logins"));
            metered.replace_ticket(ticket);
        }
        metered.add(Returned { has_failed: result.is_err(), ..Returned::default() });
        result.inspect_err(|error| {
            self.record(Method::Authenticate.row().path, Some(format!("user {user}")), Some(error));
        })
    }

    /// Returns the user named by the client's certificate, if `--client-cert-auth` is set.
    pub(crate) fn certificate_name(&self) -> Option<&str> {
        self.admission.0.auth.certificate_name(&self.credentials)
    }

    /// Applies the rate limit of a v2 user, and names that user in the audit log. Grants no v3 permission.
    ///
    /// # Errors
    /// The rate limit is exceeded.
    pub(crate) fn admit_v2_user(&mut self, name: &str) -> Result<(), Error> {
        if self.caller != Caller::Anonymous {
            return Ok(());
        }
        // The prefix keeps a v2 user from using up the rate of a v3 user, or impersonating that user in the
        // audit log.
        let name = format!("v2:{name}");
        self.v2_user = Some(Caller::user(&name, 0));
        self.admission.0.limits.as_ref().map_or(Ok(()), |limits| limits.admit_user(&name, Instant::now()))
    }

    /// Writes an audit record for a rejection, or for a change that does not pass through the node.
    pub(crate) fn record(&self, method: &str, subject: Option<String>, error: Option<&Error>) {
        if let Some(entry) = self.audit(None, || (Record::new(method, subject), true)) {
            entry.end(error);
        }
    }

    /// Starts an audit entry if the audit log is enabled. `describe` returns the record, and whether to write
    /// it even if the request is not rejected.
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

    /// Returns the admission that created this handle.
    pub(crate) fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Reads the member's published status. `read` must not block.
    pub(crate) fn with_status<T>(&self, read: impl FnOnce(&MemberStatus) -> T) -> T {
        self.admission.with_status(read)
    }

    /// Subscribes to the member's published status.
    pub(crate) fn status(&self) -> watch::Receiver<MemberStatus> {
        self.admission.status()
    }
}
