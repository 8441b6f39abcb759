//! Who may use a route, and what admission does for it.
//!
//! All policies allow everybody while authentication is off. Rate limits apply either way.

/// The policy of an HTTP route or a gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Anybody, without a rate limit: health checks, metrics and static files.
    Public,
    /// Anybody, within the rate of the address. Credentials are ignored.
    Anybody,
    /// Anybody whose token is valid or absent.
    OptionalUser,
    /// Any user. Some requests need more, depending on their contents.
    User,
    /// A user with permissions for the keys of the request.
    Keys,
    /// A user with the role `root`.
    Root,
    /// As `Keys`, for each watcher of a stream. There is no rate limit, because clients do not retry a refused watch.
    Watch,
    /// As `User`, for each renewal of a stream. There is no rate limit, because a lost lease costs more than a renewal.
    Renewal,
    /// The membership over HTTP: `Root` for changes, and `User` for reads.
    Members,
    /// The same with reads for `Anybody`, as in etcd: v2 clients have no v3 user, and find their endpoints there.
    V2Members,
    /// The users and roles of the v2 API, which are separate from those of v3.
    V2,
    /// The request is passed on with its credentials and admitted at its target: by the JSON gateway to a gRPC
    /// method, or by a proxy to a member.
    Forwarded,
    /// Whoever passes the TLS checks of the peer port.
    Peer,
}

impl Policy {
    /// Whether a request counts towards the rate limits.
    pub(super) fn is_limited(self) -> bool {
        !matches!(self, Self::Public | Self::Watch | Self::Renewal)
    }

    /// Whether v3 credentials are checked.
    pub(super) fn identifies(self) -> bool {
        !matches!(self, Self::Public | Self::Anybody | Self::V2)
    }

    /// Whether a JSON web token must be as new as the users and roles. etcd requires that for keys only.
    pub(super) fn needs_current_token(self) -> bool {
        matches!(self, Self::Keys | Self::Watch)
    }
}
