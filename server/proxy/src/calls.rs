//! Dispatches client requests.
//!
//! The proxy decodes only the methods that it rewrites, coalesces or budgets. All other methods, including those of
//! later etcd versions, are forwarded as bytes.
//!
//! The proxy does not implement the server's `Handle`. Every message would then be converted twice, and the proxy
//! cannot check tokens.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::extract::Request as HttpRequest;
use cairn_client::codec::MessageCodec;
use cairn_client::method::Method;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::{v3electionpb as election, v3lockpb as lock};
use cairn_net::respond::budget::UNCLAIMED_BYTES_MAX;
use cairn_net::wire::grpc::unpack_request;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use prost::Message;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tower::{Service as _, service_fn};

use super::leasing::writes;
use super::reads::Reads;
use super::{GrpcProxy, credentials};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::request_op::Request as Op;
use pb::response_op::Response as OpResponse;

/// The compression flag and the length before each gRPC message.
pub(crate) const MESSAGE_PREFIX_BYTES: usize = 5;

type Reply<T> = Result<Response<T>, Status>;
type Responses<T> = BoxStream<'static, Result<T, Status>>;

/// Removes the headers that apply only to the connection between the client and the proxy.
fn without_encodings<Q>(mut request: Request<Q>) -> Request<Q> {
    request.metadata_mut().remove("grpc-encoding");
    request.metadata_mut().remove("grpc-accept-encoding");
    request
}

impl GrpcProxy {
    /// Handles a request of any method.
    pub(crate) async fn handle(self: Arc<Self>, request: HttpRequest) -> axum::response::Response {
        let request = match unpack_request(request, self.options.receive_bytes_max) {
            Ok(request) => request,
            Err(status) => return status.into_http(),
        };
        let response = match Method::of_path(request.uri().path()) {
            Some(Method::Range) => self.unary(request, Self::range).await,
            Some(Method::Put) => self.unary(request, Self::put).await,
            Some(Method::DeleteRange) => self.unary(request, Self::delete).await,
            Some(Method::Txn) => self.unary(request, Self::txn).await,
            Some(Method::MemberList) if !self.options.advertise_client_url.is_empty() => {
                self.unary(request, Self::member_list).await
            }
            Some(Method::Watch) => self.watches.serve(request).await,
            Some(Method::LeaseKeepAlive) => self.renewals.serve(&self.pool, request).await,
            Some(Method::LeaseTimeToLive) => self.unary(request, Self::time_to_live).await,
            Some(Method::LeaseLeases) => self.unary(request, Self::leases).await,
            _ if self.namespace.0.is_empty() => self.pass(request).await,
            Some(Method::Lock) => self.unary(request, Self::lock).await,
            Some(Method::Unlock) => self.unary(request, Self::unlock).await,
            Some(Method::Campaign) => self.unary(request, Self::campaign).await,
            Some(Method::Proclaim) => self.unary(request, Self::proclaim).await,
            Some(Method::Leader) => self.unary(request, Self::leader).await,
            Some(Method::Resign) => self.unary(request, Self::resign).await,
            Some(Method::RangeStream) => self.stream(request, Self::range_stream).await,
            Some(Method::Observe) => self.stream(request, Self::observe).await,
            // These methods name keys of the whole store, which a client of a namespace must neither hold nor write.
            Some(method) if method.row().service == Method::PrefixHold.row().service => {
                Status::unimplemented("a proxy with a namespace serves no limits or holds of prefixes")
                    .into_http()
            }
            _ => self.pass(request).await,
        };
        response.map(axum::body::Body::new)
    }

    /// Forwards a request without decoding it.
    async fn pass(&self, request: HttpRequest) -> http::Response<Body> {
        match self.upstream().call(request.map(Body::new)).await {
            Ok(response) => response,
            Err(status) => status.into_http(),
        }
    }

    /// Decodes a unary request, calls `handler` and encodes its response.
    async fn unary<Q, P, F>(
        self: &Arc<Self>,
        request: HttpRequest,
        handler: fn(Arc<Self>, Request<Q>) -> F,
    ) -> http::Response<Body>
    where
        Q: prost::Name + Default + Send + 'static,
        P: Message + Default + Send + 'static,
        F: Future<Output = Reply<P>> + Send,
    {
        let service = service_fn(|request: Request<Q>| handler(self.clone(), without_encodings(request)));
        Grpc::new(MessageCodec::<P, Q>::default())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
            .unary(service, request)
            .await
    }

    /// Like [`Self::unary`], for a server-streaming method.
    async fn stream<Q, P, F>(
        self: &Arc<Self>,
        request: HttpRequest,
        handler: fn(Arc<Self>, Request<Q>) -> F,
    ) -> http::Response<Body>
    where
        Q: prost::Name + Default + Send + 'static,
        P: Message + Default + Send + 'static,
        F: Future<Output = Reply<Responses<P>>> + Send,
    {
        let service = service_fn(|request: Request<Q>| handler(self.clone(), without_encodings(request)));
        Grpc::new(MessageCodec::<P, Q>::default())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
            .server_streaming(service, request)
            .await
    }

    fn kv(&self) -> KvClient<cairn_client::Pool> {
        KvClient::new(self.upstream())
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
    }

    fn reads(&self) -> Reads {
        Reads { pool: self.pool.clone(), budget: self.options.budget.clone() }
    }

    fn kv_reads(&self) -> KvClient<Reads> {
        KvClient::new(self.reads()).max_decoding_message_size(usize::MAX)
    }

    fn lease_reads(&self) -> LeaseClient<Reads> {
        LeaseClient::new(self.reads()).max_decoding_message_size(usize::MAX)
    }

    /// Serves a range from the cache, unless its encoding would have to wait for memory.
    fn cached(
        &self,
        user: &[u8],
        range: &pb::RangeRequest,
        now: Instant,
    ) -> Option<Response<pb::RangeResponse>> {
        let found = self.cache().find(user, range, now)?;
        let (bytes, response) = (found.encoded_len(), Response::new(found));
        if bytes <= UNCLAIMED_BYTES_MAX {
            return Some(response);
        }
        Some(self.options.budget.claim(bytes, None).now_or_never()?.ok()?.attach(response))
    }

    pub(crate) async fn range(
        self: Arc<Self>,
        mut request: Request<pb::RangeRequest>,
    ) -> Reply<pb::RangeResponse> {
        let user = credentials(request.metadata());
        if let Some(found) = self.held(&user, request.get_ref()) {
            return Ok(Response::new(found));
        }
        let original = request.get_ref().clone();
        let range = request.get_mut();
        self.namespace.prefix_range(&mut range.key, &mut range.range_end);
        let range = range.clone();
        let start = Instant::now();
        if range.serializable
            && let Some(found) = self.cached(&user, &range, start)
        {
            return Ok(found);
        }
        if let Some(found) = self.acquire(&user, &original).await {
            return Ok(Response::new(found));
        }
        let again = self.options.serializable_ordering.then(|| {
            let mut again = Request::new(pb::RangeRequest { serializable: false, ..range.clone() });
            *again.metadata_mut() = request.metadata().clone();
            again
        });
        let mut reply = self.kv_reads().range(request).await?;
        if let Some(again) = again
            && range.serializable
            && revision(&reply) < self.seen_revision.load(Relaxed)
        {
            // The first response may hold the memory that the second needs.
            drop(reply);
            reply = self.kv_reads().range(again).await?;
        }
        self.seen_revision.fetch_max(revision(&reply), Relaxed);
        self.namespace.strip_range(reply.get_mut());
        self.cache().keep(&user, &range, reply.get_ref(), start);
        Ok(reply)
    }

    async fn put(self: Arc<Self>, mut request: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        if let Some(leasing) = &self.leasing {
            let (metadata, _, put) = request.into_parts();
            return match self.write(leasing, &metadata, Op::RequestPut(put)).await? {
                (header, OpResponse::ResponsePut(put)) => {
                    Ok(Response::new(pb::PutResponse { header, ..put }))
                }
                _ => Err(unexpected_response()),
            };
        }
        self.namespace.prefix_key(&mut request.get_mut().key);
        let key = request.get_ref().key.clone();
        let reply = self.kv().put(request).await;
        self.cache().invalidate(&key, b"");
        let mut reply = reply?;
        self.namespace.strip_put(reply.get_mut());
        Ok(reply)
    }

    async fn delete(
        self: Arc<Self>,
        mut request: Request<pb::DeleteRangeRequest>,
    ) -> Reply<pb::DeleteRangeResponse> {
        if let Some(leasing) = &self.leasing {
            let (metadata, _, delete) = request.into_parts();
            return match self.write(leasing, &metadata, Op::RequestDeleteRange(delete)).await? {
                (header, OpResponse::ResponseDeleteRange(deleted)) => {
                    Ok(Response::new(pb::DeleteRangeResponse { header, ..deleted }))
                }
                _ => Err(unexpected_response()),
            };
        }
        let delete = request.get_mut();
        self.namespace.prefix_range(&mut delete.key, &mut delete.range_end);
        let (key, end) = (delete.key.clone(), delete.range_end.clone());
        let reply = self.kv().delete_range(request).await;
        self.cache().invalidate(&key, &end);
        let mut reply = reply?;
        self.namespace.strip_delete(reply.get_mut());
        Ok(reply)
    }

    async fn txn(self: Arc<Self>, request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        let Some(leasing) = self.leasing_for(request.get_ref()) else { return self.transact(request).await };
        let (metadata, _, txn) = request.into_parts();
        match self.write(leasing, &metadata, Op::RequestTxn(txn)).await? {
            (header, OpResponse::ResponseTxn(txn)) => Ok(Response::new(pb::TxnResponse { header, ..txn })),
            _ => Err(unexpected_response()),
        }
    }

    /// Sends a transaction to a member, without the leasing protocol.
    pub(crate) async fn transact(&self, mut request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        self.namespace.prefix_txn(request.get_mut());
        let txn = request.get_ref().clone();
        let reply =
            if writes(&txn) { self.kv().txn(request).await } else { self.kv_reads().txn(request).await };
        self.cache().invalidate_txn(&txn);
        let mut reply = reply?;
        self.namespace.strip_txn(reply.get_mut());
        if let (Some(_), Some(header)) = (&self.leasing, &reply.get_ref().header) {
            self.seen_revision.fetch_max(header.revision, Relaxed);
        }
        Ok(reply)
    }

    async fn time_to_live(
        self: Arc<Self>,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Reply<pb::LeaseTimeToLiveResponse> {
        let mut reply = self.lease_reads().lease_time_to_live(request).await?;
        self.namespace.strip_keys(&mut reply.get_mut().keys);
        Ok(reply)
    }

    async fn leases(
        self: Arc<Self>,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Reply<pb::LeaseLeasesResponse> {
        self.lease_reads().lease_leases(request).await
    }

    async fn lock(self: Arc<Self>, mut request: Request<lock::LockRequest>) -> Reply<lock::LockResponse> {
        self.namespace.prefix_name(&mut request.get_mut().name);
        let mut reply = lock::lock_client::LockClient::new(self.pool.clone()).lock(request).await?;
        self.namespace.strip_lock(reply.get_mut());
        Ok(reply)
    }

    async fn unlock(
        self: Arc<Self>,
        mut request: Request<lock::UnlockRequest>,
    ) -> Reply<lock::UnlockResponse> {
        self.namespace.prefix_key(&mut request.get_mut().key);
        lock::lock_client::LockClient::new(self.pool.clone()).unlock(request).await
    }

    fn elections(&self) -> election::election_client::ElectionClient<cairn_client::Pool> {
        election::election_client::ElectionClient::new(self.pool.clone())
    }

    async fn campaign(
        self: Arc<Self>,
        mut request: Request<election::CampaignRequest>,
    ) -> Reply<election::CampaignResponse> {
        self.namespace.prefix_name(&mut request.get_mut().name);
        let mut reply = self.elections().campaign(request).await?;
        self.namespace.strip_leader(&mut reply.get_mut().leader);
        Ok(reply)
    }

    async fn proclaim(
        self: Arc<Self>,
        mut request: Request<election::ProclaimRequest>,
    ) -> Reply<election::ProclaimResponse> {
        self.namespace.prefix_leader(&mut request.get_mut().leader);
        self.elections().proclaim(request).await
    }

    async fn leader(
        self: Arc<Self>,
        mut request: Request<election::LeaderRequest>,
    ) -> Reply<election::LeaderResponse> {
        self.namespace.prefix_name(&mut request.get_mut().name);
        let mut reply = self.elections().leader(request).await?;
        self.namespace.strip_leader_response(reply.get_mut());
        Ok(reply)
    }

    async fn observe(
        self: Arc<Self>,
        mut request: Request<election::LeaderRequest>,
    ) -> Reply<Responses<election::LeaderResponse>> {
        self.namespace.prefix_name(&mut request.get_mut().name);
        let leaders = self.elections().observe(request).await?;
        Ok(leaders.map(|leaders| {
            leaders
                .map_ok(move |mut leader| {
                    self.namespace.strip_leader_response(&mut leader);
                    leader
                })
                .boxed()
        }))
    }

    async fn range_stream(
        self: Arc<Self>,
        mut request: Request<pb::RangeRequest>,
    ) -> Reply<Responses<pb::RangeStreamResponse>> {
        let range = request.get_mut();
        self.namespace.prefix_range(&mut range.key, &mut range.range_end);
        let parts = self.kv().range_stream(request).await?;
        Ok(parts.map(|parts| {
            parts
                .map_ok(move |mut part| {
                    part.range_response.iter_mut().for_each(|range| self.namespace.strip_range(range));
                    part
                })
                .boxed()
        }))
    }

    async fn resign(
        self: Arc<Self>,
        mut request: Request<election::ResignRequest>,
    ) -> Reply<election::ResignResponse> {
        self.namespace.prefix_leader(&mut request.get_mut().leader);
        self.elections().resign(request).await
    }
}

fn unexpected_response() -> Status {
    Status::internal("the member's response does not match the request")
}

fn revision(reply: &Response<pb::RangeResponse>) -> i64 {
    reply.get_ref().header.as_ref().map_or(0, |header| header.revision)
}
