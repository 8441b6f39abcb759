//! Access control: every RPC is called as every kind of client, once for each field that reaches data.
//!
//! The methods and fields come from the protobuf descriptors. A method or field that [`cases`] does not list
//! fails the test, so none can be added without a decision about its permissions (etcd CVE-2026-33413).

mod admission;
mod cases;
mod routes;
mod secrets;
mod setup;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::ctl;
use cairn_e2e::servers::Side;
use cairn_harness::grpc;
use prost_types::{DescriptorProto, FileDescriptorSet, MethodDescriptorProto};
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use cases::{Case, HARMLESS, Need, cases};

/// A codec that passes messages as bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;
    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;
    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;
    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

fn all_descriptors() -> FileDescriptorSet {
    prost::Message::decode(cairn_client::proto::DESCRIPTORS).expect("the descriptors are valid")
}

/// Returns the definitions of etcd's client API.
fn descriptors() -> FileDescriptorSet {
    let packages = ["etcdserverpb", "mvccpb", "authpb", "v3lockpb", "v3electionpb"];
    let mut set = all_descriptors();
    set.file.retain(|file| packages.contains(&file.package()));
    set
}

/// Returns all methods with their full names.
fn methods(set: &FileDescriptorSet) -> Vec<(String, MethodDescriptorProto)> {
    let mut methods = Vec::new();
    for file in &set.file {
        for service in &file.service {
            let name = |method: &MethodDescriptorProto| {
                format!("{}.{}/{}", file.package(), service.name(), method.name())
            };
            methods.extend(service.method.iter().map(|method| (name(method), method.clone())));
        }
    }
    methods
}

/// Collects every field that a request of this type can contain, as `Message.field`.
fn fields(set: &FileDescriptorSet, type_name: &str, seen: &mut BTreeSet<String>, out: &mut BTreeSet<String>) {
    if !seen.insert(type_name.to_owned()) {
        return;
    }
    let found = set.file.iter().find_map(|file| {
        let name = type_name.strip_prefix(&format!(".{}.", file.package()))?;
        let message: &DescriptorProto = file.message_type.iter().find(|message| message.name() == name)?;
        Some((name.to_owned(), message.clone()))
    });
    let Some((name, message)) = found else { return };
    for field in &message.field {
        out.insert(format!("{name}.{}", field.name()));
        if !field.type_name().is_empty() {
            fields(set, field.type_name(), seen, out);
        }
    }
}

#[test]
fn every_method_and_field_has_a_case_or_is_listed_as_harmless() {
    let set = descriptors();
    let cases = cases(&pb::LeaseGrantResponse::default());
    let mut uncovered = Vec::new();
    for (name, method) in methods(&set) {
        if !cases.iter().any(|case| case.method == name) {
            uncovered.push(name);
        }
        let mut all = BTreeSet::new();
        fields(&set, method.input_type(), &mut BTreeSet::new(), &mut all);
        let covered = |field: &String| {
            HARMLESS.contains(&field.as_str())
                || cases.iter().any(|case| case.fields.contains(&field.as_str()))
        };
        uncovered.extend(all.into_iter().filter(|field| !covered(field)));
    }
    assert!(uncovered.is_empty(), "these have no case and are not in HARMLESS: {uncovered:#?}");
}

/// A client and its permissions.
struct Client {
    name: &'static str,
    token: Option<String>,
    allowed: fn(Need) -> bool,
}

async fn call(channel: &Channel, case: &Case, token: Option<&str>) -> Result<Bytes, Status> {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let path: PathAndQuery = format!("/{}", case.method).parse().expect("a method is a path");
    // The request stream stays open, because some methods end when it closes.
    let first = tokio_stream::once(case.request.clone());
    let request = grpc::with_token(first.chain(tokio_stream::pending()), token.unwrap_or_default());
    let response = async {
        if case.streams {
            let mut messages = client.streaming(request, path, Raw).await?.into_inner();
            return messages.message().await.map(Option::unwrap_or_default);
        }
        let (metadata, extensions, _) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, case.request.clone());
        let mut messages = client.server_streaming(request, path, Raw).await?.into_inner();
        messages.message().await.map(Option::unwrap_or_default)
    };
    tokio::time::timeout(Duration::from_secs(10), response).await.unwrap_or_else(|_| Ok(Bytes::new()))
}

/// Returns whether a response rejects the caller, as opposed to the request.
fn is_refusal(case: &Case, response: &Result<Bytes, Status>) -> bool {
    let text = match response {
        Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) => {
            return true;
        }
        Err(status) => status.message().to_owned(),
        Ok(message) if case.method == "etcdserverpb.Watch/Watch" => {
            String::from_utf8_lossy(message).into_owned()
        }
        Ok(_) => String::new(),
    };
    ["permission denied", "user name is empty", "invalid auth token", "auth store is old"]
        .iter()
        .any(|refusal| text.contains(refusal))
}

async fn token(channel: &Channel, name: &str) -> Option<String> {
    Some(grpc::authenticate(channel, name, "pw").await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_client_has_exactly_the_permissions_of_its_roles() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let channel = grpc::connect(&cluster.client_url(0)).await.unwrap();
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    let lease = leases.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3600 }).await.unwrap().into_inner();
    ctl(&cluster.client_url(0), &format!("put x/leased 1 --lease={:x}", lease.id));
    let cases = cases(&lease);
    for case in cases.iter().filter(|case| !case.ends_test) {
        let response = call(&channel, case, None).await;
        assert!(!is_refusal(case, &response), "authentication is off: {case:?} gave {response:?}");
    }
    for line in [
        "user add root:pw",
        "user add nobody:pw",
        "user add reader:pw",
        "user add writer:pw",
        "role add reader",
        "role add writer",
        "role grant-permission reader read k/ --prefix",
        "role grant-permission writer write k/ --prefix",
        "user grant-role reader reader",
        "user grant-role writer writer",
        "auth enable",
    ] {
        ctl(&cluster.client_url(0), line);
    }
    let clients = [
        Client { name: "no token", token: None, allowed: |need| matches!(need, Need::Login | Need::Nothing) },
        Client {
            name: "bad token",
            token: Some("abcdefghijklmnop.1".to_owned()),
            allowed: |need| need == Need::Login,
        },
        Client {
            name: "no permission",
            token: token(&channel, "nobody").await,
            allowed: |need| matches!(need, Need::Login | Need::Nothing | Need::AnyUser),
        },
        Client {
            name: "reader",
            token: token(&channel, "reader").await,
            allowed: |need| matches!(need, Need::Login | Need::Nothing | Need::AnyUser | Need::Read),
        },
        Client {
            name: "writer",
            token: token(&channel, "writer").await,
            allowed: |need| matches!(need, Need::Login | Need::Nothing | Need::AnyUser | Need::Write),
        },
        Client { name: "root", token: token(&channel, "root").await, allowed: |_| true },
    ];
    let mut wrong = Vec::new();
    for client in &clients {
        for case in cases.iter().filter(|case| client.name != "root" || !case.ends_test) {
            let response = call(&channel, case, client.token.as_deref()).await;
            if is_refusal(case, &response) == (client.allowed)(case.need) {
                wrong.push(format!("{}: {} with {:?}: {response:?}", client.name, case.method, case.fields));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} responses are wrong:\n{}",
        wrong.len(),
        6 * cases.len(),
        wrong.join("\n")
    );
}
