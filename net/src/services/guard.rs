//! A layer around all services that enforces the rules common to every method: admission, the methods that a
//! learner serves, requests that require a leader, and the client's deadline. It also translates tonic's own
//! errors into grpc-go's wording.
//!
//! The layer looks only at the path and the headers. It lets a range on a learner pass, because only the body
//! shows whether the range is serializable; the KV service checks that.

use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Instant;

use cairn_core::error::Error;
use cairn_core::node::condition::{Limit, Need};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Extensions, HeaderMap, Request, Response};
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code, Status};
use tower::{Layer, Service};

use super::report::{ActiveCall, Description};
use super::{LEADERLESS_TIMEOUTS, METHODS, Member, auth, contents, methods};
use crate::admission::{CallNote, ClientHandle, Reaction};
use crate::auth::Credentials;
use crate::convert;
use crate::fair::Source;
use crate::handle::{MemberStatus, Phase};
use crate::refusals;
use crate::stages::{self, Timing};
use crate::timeout;

/// The metadata key by which a client asks to be rejected while the member has no leader.
pub(super) const REQUIRE_LEADER: &str = "hasleader";

/// The methods that a learner serves. Ranges must also be serializable.
const LEARNER_METHODS: [&str; 4] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Status",
];

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const LOGIN: &str = "/etcdserverpb.Auth/Authenticate";
/// A migration target serves only these methods and the operators' services.
const TARGET_METHODS: [&str; 2] = [LOGIN, "/etcdserverpb.Auth/AuthStatus"];
const OPERATORS_SERVICES: [&str; 4] = [
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Maintenance/",
    "/grpc.health.v1.Health/",
    "/migrationpb.Migration/",
];

/// The methods at which a stopped member names its stop. etcd's client repeats them after the code `Unavailable`, and ends
/// a watch after any other. It repeats a write only after the exact error of a learner, and cairnctl 0.2.0 recognizes a
/// stopped member by that error, also at a login.
const NAMING_METHODS: [&str; 7] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Watch/Watch",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/v3electionpb.Election/Observe",
];

/// Streaming methods, whose duration is not reported.
const STREAMS: [&str; 6] = [
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Watch/Watch",
    "/grpc.health.v1.Health/Watch",
    "/v3electionpb.Election/Observe",
];

/// Wraps every service in a [`Guard`].
#[derive(Clone, Debug)]
pub(super) struct GuardLayer {
    member: Member,
}

impl GuardLayer {
    pub(super) fn new(member: Member) -> Self {
        Self { member }
    }
}

impl<S> Layer<S> for GuardLayer {
    type Service = Guard<S>;
    fn layer(&self, inner: S) -> Guard<S> {
        Guard { inner, member: self.member.clone() }
    }
}

/// Enforces the common rules before and after a service.
#[derive(Clone, Debug)]
pub(super) struct Guard<S> {
    inner: S,
    member: Member,
}

impl<S, In, Out> Service<Request<In>> for Guard<S>
where
    S: Service<Request<In>, Response = Response<Out>> + Clone + Send + 'static,
    S::Error: Send,
    S::Future: Send + 'static,
    In: Send + 'static,
    Out: Default + Send + 'static,
{
    type Response = Response<Out>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Out>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<In>) -> Self::Future {
        if let Some(error) = refusal(&self.member, request.uri().path(), request.headers()) {
            let status = if request.uri().path() == LOGIN {
                auth::login_status(error)
            } else {
                convert::status(error)
            };
            refusals::call(&status, address(request.extensions()));
            return Box::pin(async move { Ok(status.into_http()) });
        }
        let mut reporter = CallReporter::new(&self.member, &request);
        mirror_compression(request.headers_mut());
        let deadline = timeout::of(request.headers());
        let (member, mut inner) = (self.member.clone(), self.inner.clone());
        std::mem::swap(&mut inner, &mut self.inner);
        let (mut parts, body) = request.into_parts();
        let note = reporter.call.is_some().then(|| reporter.note.clone());
        let call = async move {
            match admit(&member, &parts, address(&parts.extensions)).await {
                Ok(mut client) => {
                    if let Some(note) = note {
                        client.set_note(note);
                    }
                    parts.extensions.insert(client);
                    inner.call(Request::from_parts(parts, body)).await
                }
                Err(refusal) => Ok(refusal.into_http()),
            }
        }
        .boxed();
        Box::pin(async move {
            let mut call = call;
            let call = stages::timed(call.as_mut());
            let (response, timing) = match deadline {
                None => call.await,
                Some(limit) => match tokio::time::timeout(limit, call).await {
                    Ok(timed) => timed,
                    Err(_) => {
                        reporter.end(Code::DeadlineExceeded, None);
                        return Ok(timeout::exceeded().into_http());
                    }
                },
            };
            let response = response?;
            let response = match translate_tonic_error(response.headers(), &reporter.path) {
                Some(status) => status.into_http(),
                None => response,
            };
            // Only errors carry the status in the headers.
            let refused = Status::from_header_map(response.headers());
            if let Some(status) = &refused {
                refusals::call(status, reporter.address);
            }
            reporter.end(refused.map_or(Code::Ok, |status| status.code()), timing);
            Ok(response)
        })
    }
}

/// Reports the end of a call exactly once. If the value is dropped before `end`, the call is reported as
/// cancelled.
struct CallReporter {
    member: Member,
    path: String,
    address: Option<SocketAddr>,
    /// Has the certificate, which a call of the JSON gateway does not carry.
    source: Option<Source>,
    note: CallNote,
    /// `None` once the call has ended, and for streams.
    call: Option<ActiveCall>,
}

impl CallReporter {
    fn new<T>(member: &Member, request: &Request<T>) -> Self {
        let path = request.uri().path().to_owned();
        let start = || member.info.reports.start(Instant::now(), request.headers());
        let call = (!STREAMS.contains(&&*path)).then(start);
        Self {
            member: member.clone(),
            path,
            address: address(request.extensions()),
            source: Source::current(),
            note: CallNote::default(),
            call,
        }
    }

    fn end(&mut self, code: Code, timing: Option<Timing>) {
        if let Some(call) = self.call.take() {
            let describe = || {
                let noted = std::mem::take(&mut *self.note.lock());
                Description {
                    path: &self.path,
                    address: self.address,
                    user: noted.user,
                    certificate: self.source.as_ref().and_then(Source::certificate_name),
                    contents: noted.request.and_then(|request| contents::of_noted(request, noted.response)),
                }
            };
            self.member.info.reports.end(call, code, timing, describe);
        }
    }
}

impl Drop for CallReporter {
    fn drop(&mut self) {
        self.end(Code::Cancelled, None);
    }
}

/// Makes tonic compress the response if and only if the request is compressed, as grpc-go does. By default,
/// tonic uses what the client accepts, and nearly every client accepts gzip, so every response would pay for
/// compression.
fn mirror_compression(headers: &mut HeaderMap) {
    match headers.get("grpc-encoding").cloned() {
        Some(encoding) => headers.insert("grpc-accept-encoding", encoding),
        None => headers.remove("grpc-accept-encoding"),
    };
}

/// Admits a call by the policy of its method.
pub(super) async fn admit(
    member: &Member,
    head: &Parts,
    address: Option<SocketAddr>,
) -> Result<ClientHandle, Status> {
    let path = head.uri.path();
    let policy = methods::policy(path).ok_or_else(|| Status::unimplemented(""))?;
    member
        .handle
        .admission()
        .admit(path, policy, address, Credentials::of_grpc(head), Reaction::of(path, &head.headers))
        .await
        .map_err(convert::status)
}

/// Returns the client's address.
pub(super) fn address(extensions: &Extensions) -> Option<SocketAddr> {
    extensions.get::<TcpConnectInfo>()?.remote_addr()
}

/// Counts a request that must be rejected before it reaches a service, and returns its error.
pub(super) fn refusal(member: &Member, path: &str, headers: &HeaderMap) -> Option<Error> {
    let refusal = member.handle.with_status(|status| {
        let error = check_member_state(status, path, headers)?;
        let (Error::NoLeader, Some(referral)) = (&error, status.referral_of(Need::Read)) else {
            return Some(error);
        };
        let reaction = Reaction::of(path, headers);
        if reaction.has_alternative() {
            return Some(referral.error());
        }
        // A referral has ended the client's stream, which could otherwise have waited this long for a leader.
        let grace = member.info.election_timeout * LEADERLESS_TIMEOUTS;
        let is_recent = status.leader_since.and_then(|at| at.elapsed().ok()).is_some_and(|age| age < grace);
        if [WATCH, LOGIN].contains(&path) && reaction != Reaction::Unknown && is_recent {
            return None;
        }
        if referral.is_own_fault() {
            Source::drain_current_soon();
        }
        Some(error)
    });
    refusal.inspect(|_| member.handle.count_refusal())
}

/// Returns etcd's error for a request that the member's state rules out.
fn check_member_state(status: &MemberStatus, path: &str, headers: &HeaderMap) -> Option<Error> {
    if status.stop_reason.is_some() && NAMING_METHODS.contains(&path) {
        return status.stop_error();
    }
    if status.is_limited(Limit::Learner) && !LEARNER_METHODS.contains(&path) {
        return Some(Error::NotSupportedForLearner);
    }
    let for_operators = || OPERATORS_SERVICES.iter().any(|service| path.starts_with(service));
    if status.is_limited(Limit::Migration) && !for_operators() && !TARGET_METHODS.contains(&path) {
        return Some(Error::Migrating);
    }
    // The token would be invalid after the restart, and etcd's client would end the watch that it reopens with it.
    if status.phase == Phase::Stopping && path == LOGIN {
        return Some(Error::Stopped);
    }
    let required = || headers.get(REQUIRE_LEADER).is_some_and(|value| value == "true");
    if status.has_leader() || !required() {
        return None;
    }
    // etcd's client ends its watches and keepalives after "no leader", without trying another member.
    match status.phase {
        // The node has a leader by now, or refuses the call because of its repair.
        Phase::Starting if !status.is_limited(Limit::Learner) => None,
        Phase::Running if status.is_limited(Limit::Repair) => None,
        Phase::Stopping => Some(Error::Stopped),
        Phase::Starting | Phase::Running => Some(Error::NoLeader),
    }
}

/// Returns grpc-go's equivalent of an error that tonic itself produced, rather than a service. tonic exposes
/// these errors only as a status, so they are recognized by their messages.
fn translate_tonic_error(headers: &HeaderMap, path: &str) -> Option<Status> {
    // Only errors carry the status in the headers.
    headers.get("grpc-status")?;
    let status = Status::from_header_map(headers)?;
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        let Some((service, method)) = path.trim_start_matches('/').split_once('/') else {
            return Some(Status::resource_exhausted(format!("malformed method name: {path:?}")));
        };
        let known = METHODS.iter().any(|(path, _)| path.split('/').nth(1) == Some(service));
        return Some(Status::unimplemented(if known {
            format!("unknown method {method} for service {service}")
        } else {
            format!("unknown service {service}")
        }));
    }
    unknown_encoding(&status).or_else(|| too_large(&status))
}

/// Translates tonic's error for an unsupported compression into grpc-go's wording.
fn unknown_encoding(status: &Status) -> Option<Status> {
    let encoding = status.message().strip_prefix("Content is compressed with `")?;
    let encoding = encoding.strip_suffix("` which isn't supported")?;
    let text = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
    Some(Status::unimplemented(text))
}

/// Translates tonic's errors for an oversized request into grpc-go's wording.
pub fn too_large(status: &Status) -> Option<Status> {
    if let Some(rest) = status.message().strip_prefix("Error decompressing: size limit, of ") {
        let (limit, _) = rest.split_once(" bytes, exceeded")?;
        let text = format!("grpc: received message after decompression larger than max {limit}");
        return Some(Status::resource_exhausted(text));
    }
    let rest = status.message().strip_prefix("Error, decoded message length too large: found ")?;
    let (found, rest) = rest.split_once(" bytes, the limit is: ")?;
    let limit = rest.strip_suffix(" bytes")?;
    (status.code() == Code::OutOfRange).then(|| {
        Status::resource_exhausted(format!("grpc: received message larger than max ({found} vs. {limit})"))
    })
}

/// etcd's limit on the size of a response.
const SEND_BYTES_MAX: usize = i32::MAX as usize;

/// Checks the size of a response before any of it is sent.
///
/// # Errors
/// The response exceeds etcd's send limit.
pub(super) fn check_send_size(len: usize) -> Result<(), Status> {
    if len <= SEND_BYTES_MAX {
        return Ok(());
    }
    let text = format!("grpc: trying to send message larger than max ({len} vs. {SEND_BYTES_MAX})");
    Err(Status::resource_exhausted(text))
}

#[cfg(test)]
mod tests {
    use cairn_core::node::condition::{Changeover, Condition, Standing};

    use cairn_core::types::MemberId;

    use super::*;

    #[test]
    fn a_response_of_two_gibibytes_is_rejected() {
        assert!(check_send_size(2_147_483_647).is_ok());
        let status = check_send_size(2_147_483_648).unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        let text = "grpc: trying to send message larger than max (2147483648 vs. 2147483647)";
        assert_eq!(status.message(), text);
    }

    #[test]
    fn tonics_errors_are_translated_to_grpc_gos_wording() {
        let translate = |refusal: Status, path| {
            let refusal = refusal.into_http::<String>();
            translate_tonic_error(refusal.headers(), path)
                .map(|status| (status.code(), status.message().to_owned()))
        };
        let nameless = translate(Status::unimplemented(""), "/nope").unwrap();
        assert_eq!(nameless, (Code::ResourceExhausted, "malformed method name: \"/nope\"".to_owned()));
        let unknown = translate(Status::unimplemented(""), "/etcdserverpb.KV/Fly").unwrap();
        assert_eq!(unknown.1, "unknown method Fly for service etcdserverpb.KV");
        let compressed = Status::unimplemented("Content is compressed with `snappy` which isn't supported");
        let compressed = translate(compressed, "/etcdserverpb.KV/Range").unwrap();
        assert_eq!(compressed.1, "grpc: Decompressor is not installed for grpc-encoding \"snappy\"");
        let unpacked = "Error decompressing: size limit, of 9 bytes, exceeded while decompressing message";
        let unpacked = translate(Status::resource_exhausted(unpacked), "/etcdserverpb.KV/Range").unwrap();
        let text = "grpc: received message after decompression larger than max 9";
        assert_eq!(unpacked, (Code::ResourceExhausted, text.to_owned()));
        assert_eq!(translate(Status::not_found("etcdserver: x"), "/etcdserverpb.KV/Range"), None);
    }

    #[test]
    fn a_stopped_member_refuses_with_errors_that_clients_repeat() {
        let stopped = MemberStatus {
            condition: Condition { changeover: Changeover::Diverged, ..Condition::default() },
            stop_reason: Some("a reason".to_owned()),
            ..MemberStatus::default()
        };
        let refusal = |path| check_member_state(&stopped, path, &HeaderMap::new()).map(convert::status);
        for path in ["/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch", "/grpc.health.v1.Health/Check"] {
            let status = refusal(path).unwrap();
            assert_eq!(status.code(), Code::Unavailable);
            assert_eq!(status.message(), "etcdserver: the member has stopped serving: a reason");
        }
        for path in ["/etcdserverpb.KV/Put", "/migrationpb.Migration/Status", LOGIN] {
            assert_eq!(refusal(path).unwrap().message(), Error::NotSupportedForLearner.to_string());
        }
        assert!(refusal("/etcdserverpb.Maintenance/Status").is_none());
    }

    #[test]
    fn learners_migration_targets_and_leaderless_members_reject_requests() {
        let mut headers = HeaderMap::new();
        let learner = MemberStatus {
            condition: Condition { standing: Standing::Learner, ..Condition::default() },
            leader: MemberId(1),
            ..MemberStatus::default()
        };
        assert_eq!(
            check_member_state(&learner, "/etcdserverpb.KV/Put", &headers),
            Some(Error::NotSupportedForLearner)
        );
        assert_eq!(check_member_state(&learner, "/etcdserverpb.Maintenance/Status", &headers), None);

        let target = MemberStatus {
            condition: Condition { changeover: Changeover::MigrationTarget, ..Condition::default() },
            leader: MemberId(1),
            ..MemberStatus::default()
        };
        for path in ["/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch", "/etcdserverpb.Auth/UserAdd"] {
            assert_eq!(check_member_state(&target, path, &headers), Some(Error::Migrating), "{path}");
        }
        for path in ["/etcdserverpb.Maintenance/HashKV", "/migrationpb.Migration/Apply"] {
            assert_eq!(check_member_state(&target, path, &headers), None, "{path}");
        }

        let leaderless = MemberStatus::default();
        assert_eq!(check_member_state(&leaderless, "/etcdserverpb.KV/Put", &headers), None);
        headers.insert(REQUIRE_LEADER, "true".parse().unwrap());
        assert_eq!(check_member_state(&leaderless, "/etcdserverpb.KV/Put", &headers), Some(Error::NoLeader));
        for (phase, expected) in [(Phase::Starting, None), (Phase::Stopping, Some(Error::Stopped))] {
            let passing = MemberStatus { phase, ..MemberStatus::default() };
            assert_eq!(check_member_state(&passing, "/etcdserverpb.Watch/Watch", &headers), expected);
            let led = MemberStatus { leader: MemberId(1), ..passing };
            assert_eq!(check_member_state(&led, LOGIN, &HeaderMap::new()), expected);
        }
    }
}
