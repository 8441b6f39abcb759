//! The `tracing` targets by which a member sorts log events into its report for `cairnctl doctor`.
//!
//! The report counts every warning, and every event with one of these targets, whatever the log's level. Code that logs a
//! lasting failure only once therefore repeats the event at the debug level. The report reads the fields `peer`,
//! `remote-addr` or `url`, and `error` or `reason`.

/// An attempt to connect to a peer has failed.
pub const DIAL_FAILED: &str = "observed::dial_failed";
/// A peer has accepted a connection at its URL, which ends its [`DIAL_FAILED`] events.
pub const DIAL_SUCCEEDED: &str = "observed::dial_succeeded";
/// A member of another cluster has connected.
pub const OTHER_CLUSTER: &str = "observed::other_cluster";
/// A peer port has refused a connection.
pub const PEER_PORT: &str = "observed::peer_port";
/// A client port has refused a connection.
pub const CLIENT_PORT: &str = "observed::client_port";
/// A caller without a certificate has failed a TLS handshake, as a balancer's health check may.
pub const HANDSHAKE: &str = "observed::handshake";
/// A client's request has been refused.
pub const REQUEST: &str = "observed::request";
/// One command has delayed all later commands.
pub const LONG_COMMAND: &str = "observed::long_command";
/// The member cannot use the archive.
pub const ARCHIVE: &str = "observed::archive";
/// The repetition of an ordinary warning.
pub const REPEATED: &str = "observed::repeated";
/// A warning that the report omits, because another event has the same fact or because nothing was refused.
pub const OMITTED: &str = "observed::omitted";
