//! The protobuf types and gRPC stubs, generated from `proto/` at build time.
//!
//! They cover etcd's v3 API, the standard health service, OpenTelemetry traces, and Cairn's own peer, prefix and
//! migration protocols. `cairn-net` and clients use them. The core and the simulator use [`cairn_core::api`]
//! instead.
//!
//! Generated code refers to other packages as `super::package`, so each package is a sibling module with the
//! package's name.

#![allow(missing_docs, unreachable_pub, clippy::all)]

/// The encoded `FileDescriptorSet` of all definitions, for code that looks up messages and fields at run time.
pub static DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

pub mod authpb {
    tonic::include_proto!("authpb");
}

pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// Package `grpc.health.v1`; flat, because it refers to no other package.
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

/// Cairn's own protocol for live migration.
pub mod migrationpb {
    tonic::include_proto!("migrationpb");
}

/// Cairn's own protocol for the compression of values.
pub mod compressionpb {
    tonic::include_proto!("compressionpb");
}

/// Cairn's own protocol for the limits and the holds of prefixes.
pub mod prefixpb {
    tonic::include_proto!("prefixpb");
}

/// Cairn's own protocol between members.
pub mod peerpb {
    tonic::include_proto!("cairn.peer");
}

/// OpenTelemetry's trace export protocol.
pub mod otlp {
    tonic::include_proto!("opentelemetry.proto.collector.trace.v1");
}
