//! The access policies of routes.
//!
//! While authentication is off, every policy allows every client. Rate limits apply either way.

/// The policy of an HTTP route or a gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Any client, without a rate limit: health checks, metrics and static files.
    Public,
    /// Any client, within the rate limit of its address. Credentials are ignored.
    Anybody,
    /// Any client whose token is valid or absent.
    OptionalUser,
    /// Any user. Some requests need further permissions, depending on their contents.
    User,
    /// A user with permissions for the keys of the request.
    Keys,
    /// A user with the role `root`.
    Root,
    /// Like `Keys`, for each watcher of a stream. There is no rate limit, because clients do not retry a
    /// rejected watch.
    Watch,
    /// Like `User`, for each lease renewal of a stream. There is no rate limit, because a lost lease costs
    /// more than a renewal.
    Renewal,
    /// The membership API over HTTP: `Root` for changes, and `User` for reads.
    Members,
    /// Like `Members`, but reads are open to any client, as in etcd: v2 clients have no v3 user, and discover
    /// their endpoints there.
    V2Members,
    /// The users and roles of the v2 API, which are separate from those of v3.
    V2,
    /// The request is forwarded with its credentials and admitted at its target. The JSON gateway forwards to
    /// a gRPC method, and a proxy forwards to a member.
    Forwarded,
    /// Any client that passes the TLS checks of the peer port.
    Peer,
}

impl Policy {
    /// Whether a request counts towards the rate limits.
    pub fn is_limited(self) -> bool {
        !matches!(self, Self::Public | Self::Watch | Self::Renewal)
    }

    /// Whether v3 credentials are checked.
    pub fn identifies(self) -> bool {
        !matches!(self, Self::Public | Self::Anybody | Self::V2)
    }

    /// Whether a JWT must be as recent as the current auth revision. etcd requires that only for access to
    /// keys.
    pub fn needs_current_token(self) -> bool {
        matches!(self, Self::Keys | Self::Watch)
    }
}
