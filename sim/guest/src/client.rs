//! Performs the simulation's calls with Cairn's client library, or with the model of etcd's Go client.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::pool::WaitOptions;
use cairn_client::proto::etcdserverpb::cluster_client::ClusterClient;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::{self as pb};
use cairn_client::proto::v3lockpb::lock_client::LockClient;
use cairn_client::proto::v3lockpb::{LockRequest, UnlockRequest};
use cairn_client::tls::{Connector, TlsOptions};
use cairn_client::{Pool, error, http1};
use cairn_core::api::{
    AlarmKind, AlarmMember, PutRequest, RangeRequest, Request, Response, ResponseBody, SortOrder, SortTarget,
};
use cairn_core::types::MemberId;
use cairn_guest::{Answer, Call, Operation, ROOT, Route};
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tower::util::Either;

use crate::convert::{Namespace, header};
use crate::go::GoClient;

type Transport = Either<Pool, GoClient>;

/// One range of the workloads in this many is sent as a `RangeStream`.
const STREAM_ONE_IN: u64 = 3;

pub(crate) async fn serve() -> Result<(), Box<dyn Error>> {
    let mut input =
        tokio::net::unix::pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let dialer =
        Dialer::from(Connector::open(&TlsOptions { skip_verification: true, ..TlsOptions::default() })?);
    let (mut buffer, mut transports) = (Vec::with_capacity(1 << 16), BTreeMap::new());
    while input.read_buf(&mut buffer).await? > 0 {
        while let Some((number, call)) = cairn_guest::decode::<Call>(&mut buffer) {
            let transport =
                transports.entry(call.route.clone()).or_insert_with_key(|route| open(&dialer, route));
            tokio::spawn(run(transport.clone(), number, call));
        }
    }
    Ok(())
}

fn open(dialer: &Dialer, route: &Route) -> Transport {
    if let Some(number) = route.go_client {
        return Either::Right(GoClient::open(dialer, route, number));
    }
    let options = WaitOptions {
        dial_timeout: Duration::from_secs(2),
        keepalive_time: Duration::from_secs(2),
        keepalive_timeout: Duration::from_secs(6),
        on_dial: Arc::new(|_| ()),
    };
    let (dialer, urls) = (dialer.clone(), route.urls.clone());
    let pool = if route.waits { Pool::waiting(dialer, urls, options) } else { Pool::new(dialer, urls) };
    Either::Left(if route.logs_in { pool.logged_in(ROOT.to_owned(), ROOT.to_owned()) } else { pool })
}

fn pool_of(transport: &Transport) -> &Pool {
    let Either::Left(pool) = transport else { panic!("the operation needs a pool") };
    pool
}

fn send(number: u64, answer: &Answer) {
    let mut output = io::stdout();
    output
        .write_all(&cairn_guest::encode(number, answer))
        .and_then(|()| output.flush())
        .expect("the simulation reads");
}

async fn run(mut transport: Transport, number: u64, Call { route, namespace, timeout, operation }: Call) {
    let is_wait = matches!(operation, Operation::Watch(_) | Operation::Lock { .. });
    let deadline = Instant::now() + Duration::from_nanos(timeout);
    if let Either::Right(client) = &mut transport {
        *client = client.with_deadline(Some(deadline));
    }
    let work = Box::pin(perform(&transport, number, Namespace(namespace.as_bytes()), operation));
    let answer = match tokio::time::timeout_at(deadline, work).await {
        Ok(result) => result.unwrap_or_else(|status| Answer::Failed(status.message().to_owned())),
        Err(elapsed) => {
            // A probe of one member must not wait for TCP's retransmissions. Other pools have to recover by themselves.
            if route.urls.len() == 1
                && !is_wait
                && let Either::Left(pool) = &transport
            {
                pool.fail_over();
            }
            Answer::Failed(elapsed.to_string())
        }
    };
    send(number, &answer);
}

async fn perform(
    transport: &Transport,
    number: u64,
    namespace: Namespace<'_>,
    operation: Operation,
) -> Result<Answer, Status> {
    let request = match operation {
        Operation::Unary(request) => request,
        Operation::Fill { key, bytes } => Request::Put(PutRequest {
            key: key.into(),
            value: incompressible(bytes).into(),
            ..PutRequest::default()
        }),
        Operation::Watch(mut create) => {
            namespace.enter_range(&mut create.key, &mut create.range_end);
            let fragments = Mutex::new(Vec::new());
            let deliver = |mut response: pb::WatchResponse| {
                let mut events = fragments.lock().expect("no task panics");
                events.append(&mut response.events);
                if !response.fragment {
                    response.events = std::mem::take(&mut events);
                    send(number, &namespace.watch(response));
                }
            };
            if let Either::Right(client) = transport {
                // The model of Go's client resumes after the last event that it has seen, so it needs whole revisions.
                create.fragment = false;
                return Err(client.watch(create.into(), deliver).await);
            }
            let pool = pool_of(transport);
            let mut stream = pool.watch(create.into(), MetadataMap::new()).await?;
            while let Some(response) = stream.message().await? {
                if response.canceled && response.compact_revision == 0 {
                    pool.reset_login_after(&error::parse(&response.cancel_reason)).await;
                    return Err(Status::cancelled(response.cancel_reason));
                }
                deliver(response);
            }
            return Err(Status::unavailable("the stream has ended"));
        }
        Operation::KeepAlive { id, ttl } => {
            let Either::Right(client) = transport else { panic!("the operation needs a Go client") };
            return Err(client.keep_alive(id, Duration::from_nanos(ttl)).await);
        }
        Operation::Lock { name, lease } => {
            let held =
                LockClient::new(transport.clone()).lock(LockRequest { name: name.into(), lease }).await?;
            return Ok(Answer::Locked { revision: header(held.get_ref().header).revision });
        }
        Operation::Unlock { key } => {
            let done = LockClient::new(transport.clone()).unlock(UnlockRequest { key: key.into() }).await?;
            let header = header(done.get_ref().header);
            return Ok(Answer::Unary(Box::new(Response { header, body: ResponseBody::Done })));
        }
        Operation::Http { method, path, token, body } => {
            let pool = pool_of(transport);
            let request =
                http1::Request::new(&method, &format!("{}{path}", pool.urls()[0])).content(body.into());
            let request = if token.is_empty() { request } else { request.authorization(&token) };
            let mut reply = http1::send(pool.dialer(), request)
                .await
                .map_err(|error| Status::unknown(error.to_string()))?;
            let body = reply.read(usize::MAX).await.map_err(Status::unknown)?;
            return Ok(Answer::Http {
                status: reply.status(),
                body: String::from_utf8_lossy(&body).into_owned(),
            });
        }
    };
    let (head, body) = unary(transport, number, namespace, request).await?;
    Ok(Answer::Unary(Box::new(Response { header: header(head), body })))
}

/// Reads a range as a stream, and joins the chunks. Returns `None` if the server does not stream such a range.
async fn stream_range(pool: &Pool, range: &RangeRequest) -> Result<Option<pb::RangeResponse>, Status> {
    let mut kv = KvClient::new(pool.clone()).max_decoding_message_size(usize::MAX);
    let read = async {
        let mut chunks = kv.range_stream(pb::RangeRequest::from(range.clone())).await?.into_inner();
        let mut whole = pb::RangeResponse::default();
        while let Some(chunk) = chunks.message().await? {
            // Only the last chunk has the other fields.
            let mut chunk = chunk.range_response.unwrap_or_default();
            whole.kvs.append(&mut chunk.kvs);
            whole = pb::RangeResponse { kvs: whole.kvs, ..chunk };
        }
        whole.header.map(|_| whole).ok_or_else(|| Status::unknown("the stream lacks its last chunk"))
    };
    match read.await {
        Err(status) if status.code() == Code::Unimplemented => {
            // Older releases lack the method, and have another message.
            let refuses_options = status.message().contains("does not support");
            assert!(!refuses_options || !has_streamed_options(range), "{status} in response to {range:?}");
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Returns whether a range has no filter and no explicit order but that of its keys.
fn has_streamed_options(range: &RangeRequest) -> bool {
    let bounds = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    let order = (range.sort_order, range.sort_target);
    bounds == [0; 4] && matches!(order, (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key))
}

/// The body is [`ResponseBody::Done`] if no checker reads it.
async fn unary(
    transport: &Transport,
    number: u64,
    namespace: Namespace<'_>,
    request: Request,
) -> Result<(Option<pb::ResponseHeader>, ResponseBody), Status> {
    let mut kv = KvClient::new(transport.clone()).max_decoding_message_size(usize::MAX);
    let (mut leases, mut maintenance) =
        (LeaseClient::new(transport.clone()), MaintenanceClient::new(transport.clone()));
    let done = |header| (header, ResponseBody::Done);
    Ok(match request {
        Request::Range(mut range) => {
            namespace.enter_range(&mut range.key, &mut range.range_end);
            // Only the workloads have a namespace. Go's client does not repeat a stream at another member.
            let is_stream = !namespace.0.is_empty() && number.is_multiple_of(STREAM_ONE_IN);
            let streamed = match transport {
                Either::Left(pool) if is_stream => stream_range(pool, &range).await?,
                _ => None,
            };
            let response = match streamed {
                Some(response) => response,
                None => kv.range(pb::RangeRequest::from(range)).await?.into_inner(),
            };
            (response.header, ResponseBody::Range(namespace.range(response)))
        }
        Request::Put(mut put) => {
            namespace.enter(&mut put.key);
            let response = kv.put(pb::PutRequest::from(put)).await?.into_inner();
            (response.header, ResponseBody::Put(namespace.put(response)))
        }
        Request::DeleteRange(mut delete) => {
            namespace.enter_range(&mut delete.key, &mut delete.range_end);
            let response = kv.delete_range(pb::DeleteRangeRequest::from(delete)).await?.into_inner();
            (response.header, ResponseBody::DeleteRange(namespace.delete(response)))
        }
        Request::Txn(mut txn) => {
            namespace.enter_txn(&mut txn);
            let response = kv.txn(pb::TxnRequest::from(txn)).await?.into_inner();
            (response.header, ResponseBody::Txn(namespace.txn(response)))
        }
        Request::Compact { revision, physical } => {
            done(kv.compact(pb::CompactionRequest { revision, physical }).await?.get_ref().header)
        }
        Request::LeaseGrant { id, ttl } => {
            let response = leases.lease_grant(pb::LeaseGrantRequest { id, ttl }).await?.into_inner();
            (response.header, ResponseBody::LeaseGrant { id: response.id, ttl: response.ttl })
        }
        Request::LeaseKeepAlive { id } => {
            let response = pool_of(transport).renew_lease(id, MetadataMap::new()).await?;
            (response.header, ResponseBody::LeaseKeepAlive { id, ttl: response.ttl })
        }
        Request::LeaseRevoke { id } => {
            done(leases.lease_revoke(pb::LeaseRevokeRequest { id }).await?.get_ref().header)
        }
        Request::LeaseTimeToLive { id, keys } => {
            let pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } =
                leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys }).await?.into_inner();
            (header, ResponseBody::LeaseTimeToLive { id, ttl, granted_ttl, keys })
        }
        Request::LeaseLeases => {
            let response = leases.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner();
            let leases = response.leases.iter().map(|lease| lease.id).collect();
            (response.header, ResponseBody::LeaseLeases { leases })
        }
        Request::MemberList { linearizable } => {
            let request = pb::MemberListRequest { linearizable };
            let response = ClusterClient::new(transport.clone()).member_list(request).await?.into_inner();
            (
                response.header,
                ResponseBody::Members { members: response.members.into_iter().map(Into::into).collect() },
            )
        }
        Request::Alarm(alarm) => {
            let response = maintenance.alarm(pb::AlarmRequest::from(alarm)).await?.into_inner();
            let alarms = response.alarms.iter().map(|alarm| AlarmMember {
                member_id: MemberId(alarm.member_id),
                alarm: AlarmKind::of_number(alarm.alarm.into()),
            });
            (response.header, ResponseBody::Alarm { alarms: alarms.collect() })
        }
        Request::HashKv { revision } => {
            let pb::HashKvResponse { header, hash, compact_revision, hash_revision } =
                maintenance.hash_kv(pb::HashKvRequest { revision }).await?.into_inner();
            (header, ResponseBody::HashKv { hash, compact_revision, hash_revision })
        }
        Request::Hash => done(maintenance.hash(pb::HashRequest {}).await?.get_ref().header),
        Request::Status => done(maintenance.status(pb::StatusRequest {}).await?.get_ref().header),
        Request::Defragment => done(maintenance.defragment(pb::DefragmentRequest {}).await?.get_ref().header),
        Request::MoveLeader { target } => done(
            maintenance.move_leader(pb::MoveLeaderRequest { target_id: target.0 }).await?.get_ref().header,
        ),
        other => panic!("the client cannot send {other:?}"),
    })
}

fn incompressible(bytes: usize) -> Vec<u8> {
    let mut rng = cairn_core::rng::Rng::new(0);
    std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten().take(bytes).collect()
}
