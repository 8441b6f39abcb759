//! Who may call what: every RPC, once for each field that reaches data, as every kind of client.
//!
//! The methods and fields are those of the protobuf descriptors. One that is in neither list of [`cases`] fails the
//! test, so that a new one cannot come without a decision (etcd CVE-2026-33413).

#![allow(clippy::unwrap_used, reason = "the whole program is a test")]

mod admission;
mod cases;
mod routes;
mod secrets;
mod setup;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::process::{Cluster, Ports, Side};
use cairn_e2e::script::split;
use prost_types::{DescriptorProto, FileDescriptorSet, MethodDescriptorProto};
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use cases::{Case, HARMLESS, Need, cases};

/// Messages as bytes.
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

fn descriptors() -> FileDescriptorSet {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../net/client/proto");
    protox::compile(["rpc.proto", "lock.proto", "election.proto"], [folder]).expect("the definitions compile")
}

/// The methods that clients can call, with their full names.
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

/// The names of all fields that a request of this type can have, as `Message.field`.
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
fn every_method_and_every_field_is_decided_about() {
    let set = descriptors();
    let cases = cases(&pb::LeaseGrantResponse::default());
    let mut undecided = Vec::new();
    for (name, method) in methods(&set) {
        if !cases.iter().any(|case| case.method == name) {
            undecided.push(name);
        }
        let mut all = BTreeSet::new();
        fields(&set, method.input_type(), &mut BTreeSet::new(), &mut all);
        let covered = |field: &String| {
            HARMLESS.contains(&field.as_str())
                || cases.iter().any(|case| case.fields.contains(&field.as_str()))
        };
        undecided.extend(all.into_iter().filter(|field| !covered(field)));
    }
    assert!(undecided.is_empty(), "no case and no reason for none: {undecided:#?}");
}

/// A client and what it may do.
struct Client {
    name: &'static str,
    token: Option<String>,
    allowed: fn(Need) -> bool,
}

async fn call(channel: &Channel, case: &Case, token: Option<&str>) -> Result<Bytes, Status> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let path: PathAndQuery = format!("/{}", case.method).parse().expect("a method is a path");
    // A stream of requests stays open, because some methods end with it.
    let first = tokio_stream::once(case.request.clone());
    let mut request = Request::new(first.chain(tokio_stream::pending()));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    let answer = async {
        if case.streams {
            let mut messages = grpc.streaming(request, path, Raw).await?.into_inner();
            return messages.message().await.map(Option::unwrap_or_default);
        }
        let (metadata, extensions, _) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, case.request.clone());
        let mut messages = grpc.server_streaming(request, path, Raw).await?.into_inner();
        messages.message().await.map(Option::unwrap_or_default)
    };
    tokio::time::timeout(Duration::from_secs(10), answer).await.unwrap_or_else(|_| Ok(Bytes::new()))
}

/// Whether an answer refuses the caller rather than the request.
fn is_refusal(case: &Case, answer: &Result<Bytes, Status>) -> bool {
    let text = match answer {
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

fn ctl(cluster: &Cluster, line: &str) -> String {
    let mut command = std::process::Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--endpoints", &cluster.client_url(0)]).args(split(line));
    let output = command.output().expect("etcdctl runs");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn token(channel: &Channel, name: &str) -> Option<String> {
    let mut auth = pb::auth_client::AuthClient::new(channel.clone());
    let login = pb::AuthenticateRequest { name: name.to_owned(), password: "pw".to_owned() };
    Some(auth.authenticate(login).await.expect("the password is right").into_inner().token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_client_may_do_what_its_roles_say() {
    let cluster = Cluster::start(Side::Ours, &[Ports::free()], &["--bcrypt-cost=4".to_owned()]);
    let channel = Channel::from_shared(cluster.client_url(0)).unwrap().connect().await.unwrap();
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    let lease = leases.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3600 }).await.unwrap().into_inner();
    ctl(&cluster, &format!("put x/leased 1 --lease={:x}", lease.id));
    let cases = cases(&lease);
    for case in cases.iter().filter(|case| !case.ends_test) {
        let answer = call(&channel, case, None).await;
        assert!(!is_refusal(case, &answer), "authentication is off: {case:?} gave {answer:?}");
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
        ctl(&cluster, line);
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
            allowed: |need| matches!(need, Need::Login | Need::Nothing | Need::Known),
        },
        Client {
            name: "reader",
            token: token(&channel, "reader").await,
            allowed: |need| matches!(need, Need::Login | Need::Nothing | Need::Known | Need::Read),
        },
        Client {
            name: "writer",
            token: token(&channel, "writer").await,
            allowed: |need| matches!(need, Need::Login | Need::Nothing | Need::Known | Need::Write),
        },
        Client { name: "root", token: token(&channel, "root").await, allowed: |_| true },
    ];
    let mut wrong = Vec::new();
    for client in &clients {
        for case in cases.iter().filter(|case| client.name != "root" || !case.ends_test) {
            let answer = call(&channel, case, client.token.as_deref()).await;
            if is_refusal(case, &answer) == (client.allowed)(case.need) {
                wrong.push(format!("{}: {} with {:?}: {answer:?}", client.name, case.method, case.fields));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} answers are wrong:\n{}",
        wrong.len(),
        6 * cases.len(),
        wrong.join("\n")
    );
}
