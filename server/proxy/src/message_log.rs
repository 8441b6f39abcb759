//! Logs every gRPC message between the proxy and its clients, for `--experimental-enable-grpc-logging`.
//!
//! The lines and field names are etcd's. A message that is large, compressed or deeply nested is logged without its
//! content.
//!
//! Invariant: the log contains no message of the Auth service and no snapshot, because those carry credentials.

use std::sync::LazyLock;

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use cairn_client::nesting;
use http_body_util::BodyExt as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use tonic::service::Routes;
use tonic::transport::server::TcpConnectInfo;

use crate::calls::MESSAGE_PREFIX_BYTES;

/// The size of the largest message whose content is logged.
const CONTENT_BYTES_MAX: usize = 64 << 10;
/// The deepest nesting of a message whose content is logged. Decoding and printing are recursive.
const LEVELS_MAX: usize = 16;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(cairn_client::proto::DESCRIPTORS).expect("the build wrote valid descriptors")
});

/// Makes `routes` log their messages.
pub fn log_messages(mut routes: Routes) -> Routes {
    let inner = std::mem::take(routes.axum_router_mut());
    *routes.axum_router_mut() = inner.layer(from_fn(log_call));
    routes
}

async fn log_call(request: Request, next: Next) -> Response {
    let Some(method) = find(request.uri().path()) else { return next.run(request).await };
    let peer = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    let peer = peer.map(|peer| peer.to_string()).unwrap_or_default();
    let tap = |body: Body, is_request: bool| {
        let (method, peer, mut splitter) = (method.clone(), peer.clone(), Splitter::default());
        Body::new(body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                splitter.feed(data, |message| log(&method, &peer, is_request, message));
            }
            frame
        }))
    };
    next.run(request.map(|body| tap(body, true))).await.map(|body| tap(body, false))
}

fn find(path: &str) -> Option<MethodDescriptor> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    DESCRIPTORS.get_service_by_name(service)?.methods().find(|known| known.name() == method)
}

fn log(method: &MethodDescriptor, peer: &str, is_request: bool, message: Option<&[u8]>) {
    let service = method.parent_service().full_name();
    let descriptor = if is_request { method.input() } else { method.output() };
    let is_secret = service == "etcdserverpb.Auth" || method.name() == "Snapshot";
    let content = message.filter(|_| !is_secret).and_then(|message| json(descriptor, message));
    let content = content.as_deref().unwrap_or("(omitted)");
    let method = method.name();
    if is_request {
        tracing::info!(
            { "grpc.request.content" = content, "grpc.service" = service, "grpc.method" = method, "peer.address" = peer },
            "received payload logged as grpc.request.content field"
        );
    } else {
        tracing::info!(
            { "grpc.response.content" = content, "grpc.service" = service, "grpc.method" = method, "peer.address" = peer },
            "returned response payload logged as grpc.response.content field"
        );
    }
}

fn json(descriptor: MessageDescriptor, message: &[u8]) -> Option<String> {
    nesting::check_named(descriptor.package_name(), descriptor.name(), message, LEVELS_MAX).ok()?;
    serde_json::to_string(&DynamicMessage::decode(descriptor, message).ok()?).ok()
}

/// Splits a body into its messages.
#[derive(Default)]
struct Splitter {
    /// The beginning of the current message, with its prefix.
    buffer: Vec<u8>,
    /// How many bytes of an omitted message are still to come.
    to_skip: usize,
}

impl Splitter {
    /// Reports each message that `data` completes, and `None` for each message that is too large or compressed.
    fn feed(&mut self, mut data: &[u8], mut report: impl FnMut(Option<&[u8]>)) {
        loop {
            let skipped = self.to_skip.min(data.len());
            (self.to_skip, data) = (self.to_skip - skipped, &data[skipped..]);
            if !self.fill(&mut data, MESSAGE_PREFIX_BYTES) {
                return;
            }
            let len = self.buffer[1..MESSAGE_PREFIX_BYTES]
                .iter()
                .fold(0, |len, byte| (len << 8) | usize::from(*byte));
            if self.buffer[0] != 0 || len > CONTENT_BYTES_MAX {
                self.to_skip = len;
                report(None);
            } else if self.fill(&mut data, MESSAGE_PREFIX_BYTES + len) {
                report(Some(&self.buffer[MESSAGE_PREFIX_BYTES..]));
            } else {
                return;
            }
            self.buffer.clear();
        }
    }

    /// Moves bytes from `data` until the buffer has `len` bytes. Returns whether it has them.
    fn fill(&mut self, data: &mut &[u8], len: usize) -> bool {
        let (taken, rest) = data.split_at(len.saturating_sub(self.buffer.len()).min(data.len()));
        self.buffer.extend_from_slice(taken);
        *data = rest;
        self.buffer.len() >= len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_across_frames() {
        let body = b"\0\0\0\0\x02ab\0\0\0\0\0\x01\0\0\0\x03zip\0\0\0\0\x01c";
        for size in 1..=body.len() {
            let (mut splitter, mut found) = (Splitter::default(), Vec::new());
            for frame in body.chunks(size) {
                splitter.feed(frame, |message| found.push(message.map(<[u8]>::to_vec)));
            }
            assert_eq!(found, [Some(b"ab".to_vec()), Some(Vec::new()), None, Some(b"c".to_vec())], "{size}");
        }
    }

    #[test]
    fn deep_nesting_is_not_decoded() {
        let put = find("/etcdserverpb.KV/Put").unwrap().input();
        assert_eq!(json(put.clone(), b"\x0a\x01k").as_deref(), Some(r#"{"key":"aw=="}"#));
        assert_eq!(json(put, &[0x7b; CONTENT_BYTES_MAX]), None);
    }
}
