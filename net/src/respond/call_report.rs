//! The details of a finished call, which the slow-call log and the tracer both consume.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use cairn_client::method::Method;
use tonic::Code;

use crate::respond::stages::Stages;

/// The details of a finished call.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// The method.
    pub method: Method,
    /// The client's address.
    pub address: Option<SocketAddr>,
    /// The authenticated user.
    pub user: Option<String>,
    /// The common name of the client's certificate.
    pub certificate: Option<String>,
    /// When the call arrived.
    pub started: SystemTime,
    /// How long the call took.
    pub took: Duration,
    /// The call's status code.
    pub code: Code,
    /// The breakdown of `took`; `None` if the call did not reach the member or got no reply.
    pub breakdown: Option<Breakdown>,
    /// A summary of the request and the response, for calls that name keys, a lease or a revision.
    pub contents: Option<Contents>,
}

/// The breakdown of a call's duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Breakdown {
    /// The time to read the request and identify the caller, until it was submitted to the member.
    pub received: Duration,
    /// The time inside the member.
    pub stages: Stages,
    /// The time from the member's reply to the end of the call.
    pub sent: Duration,
}

/// The summary of a call that etcd logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The request's keys and options, without values.
    pub request: String,
    /// The number of operations of a put or a transaction.
    pub request_count: i64,
    /// The size of the request.
    pub request_bytes: usize,
    /// The number of keys found or deleted.
    pub response_count: i64,
    /// The size of the response.
    pub response_bytes: usize,
}
