//! The errors that clients see, with etcd's exact messages and gRPC codes (`api/v3rpc/rpctypes/error.go`).
//!
//! Clients match on the messages, so they are part of the API. [`Fatal`] is the other kind of failure: a
//! problem in the environment, such as the disk, that stops the process.

use std::fmt::Display;
use std::io;

use serde::{Deserialize, Serialize};

/// The gRPC status codes that etcd's errors use, with their wire numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Code {
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

macro_rules! errors {
    (
        released { $($name:ident = $code:ident, $text:literal;)* }
        by_text { $($(#[$doc:meta])* $new:ident = $new_code:ident, $new_text:literal;)* }
    ) => {
        /// A failed request, as etcd would report it.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
        #[serde(from = "WireError", into = "WireError")]
        #[allow(missing_docs)]
        pub enum Error {
            $(#[error($text)] $name,)*
            $($(#[$doc])* #[error($new_text)] $new,)*
            /// The cluster's members do not support the request yet, for the given reason.
            #[error("etcdserver: not capable: {0}")]
            NotSupported(String),
            /// The member cannot follow etcd, for the given reason. Clients retry a read or a stream at another member.
            #[error("etcdserver: the member has stopped serving: {0}")]
            Diverged(String),
            /// The member, in the named mode, has not executed the request and refers it to the other members.
            #[error("etcdserver: {reason} ({0})", reason = crate::referral::reason(.0))]
            Referred(String),
            /// An error that etcd's table does not list. Its message goes to the client unchanged.
            #[error("{0}")]
            Other(String),
        }

        impl Error {
            /// Returns the error's gRPC code.
            pub fn code(&self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                    $(Self::$new => Code::$new_code,)*
                    Self::NotSupported(_) => Code::FailedPrecondition,
                    Self::Diverged(_) | Self::Referred(_) => Code::Unavailable,
                    Self::Other(_) => Code::Unknown,
                }
            }

            /// Returns whether the message has no variable part.
            pub fn has_fixed_text(&self) -> bool {
                matches!(self, $(Self::$name)|* $(| Self::$new)*)
            }

            /// Returns the error that has exactly this message, or [`Self::Other`].
            pub fn from_message(message: &str) -> Self {
                match message {
                    $($text => Self::$name,)*
                    $($new_text => Self::$new,)*
                    _ => Self::Other(message.to_owned()),
                }
            }
        }

        /// The wire form of an error between members. Release 0.1.0 identifies these variants by number.
        #[derive(Clone, Serialize, Deserialize)]
        enum WireError {
            $($name,)*
            Other(String),
        }

        impl From<Error> for WireError {
            fn from(error: Error) -> Self {
                match error {
                    $(Error::$name => Self::$name,)*
                    other => Self::Other(other.to_string()),
                }
            }
        }

        impl From<WireError> for Error {
            fn from(sent: WireError) -> Self {
                match sent {
                    $(WireError::$name => Self::$name,)*
                    WireError::Other(text) => match text.as_str() {
                        $($new_text => Self::$new,)*
                        _ => Self::Other(text),
                    },
                }
            }
        }
    };
}

errors! {
    // The order of these errors is part of the peer protocol.
    released {
        EmptyKey = InvalidArgument, "etcdserver: key is not provided";
        KeyNotFound = InvalidArgument, "etcdserver: key not found";
        ValueProvided = InvalidArgument, "etcdserver: value is provided";
        LeaseProvided = InvalidArgument, "etcdserver: lease is provided";
        TooManyOps = InvalidArgument, "etcdserver: too many operations in txn request";
        DuplicateKey = InvalidArgument, "etcdserver: duplicate key given in txn request";
        InvalidSortOption = InvalidArgument, "etcdserver: invalid sort option";
        Compacted = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
        FutureRevision = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
        NoSpace = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
        LeaseNotFound = NotFound, "etcdserver: requested lease not found";
        LeaseExists = FailedPrecondition, "etcdserver: lease already exists";
        LeaseTtlTooLarge = OutOfRange, "etcdserver: too large lease TTL";
        WatchCanceled = Canceled, "etcdserver: watch canceled";
        MemberExists = FailedPrecondition, "etcdserver: member ID already exist";
        PeerUrlExists = FailedPrecondition, "etcdserver: Peer URLs already exists";
        MemberNotEnoughStarted = FailedPrecondition, "etcdserver: re-configuration failed due to not enough started members";
        MemberBadUrls = InvalidArgument, "etcdserver: given member URLs are invalid";
        MemberNotFound = NotFound, "etcdserver: member not found";
        MemberNotLearner = FailedPrecondition, "etcdserver: can only promote a learner member";
        LearnerNotReady = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
        TooManyLearners = FailedPrecondition, "etcdserver: too many learner members in cluster";
        RequestTooLarge = InvalidArgument, "etcdserver: request is too large";
        TooManyRequests = ResourceExhausted, "etcdserver: too many requests";
        AuthNotEnabled = FailedPrecondition, "etcdserver: authentication is not enabled";
        NoLeader = Unavailable, "etcdserver: no leader";
        NotLeader = FailedPrecondition, "etcdserver: not leader";
        LeaderChanged = Unavailable, "etcdserver: leader changed";
        NotCapable = FailedPrecondition, "etcdserver: not capable";
        Stopped = Unavailable, "etcdserver: server stopped";
        Timeout = Unavailable, "etcdserver: request timed out";
        TimeoutLeaderFail = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
        TimeoutConnectionLost = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
        TimeoutLeaderTransfer = Unavailable, "etcdserver: request timed out, leader transfer took too long";
        TimeoutWaitAppliedIndex = Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
        Unhealthy = Unavailable, "etcdserver: unhealthy cluster";
        Corrupt = DataLoss, "etcdserver: corrupt cluster";
        NotSupportedForLearner = FailedPrecondition, "etcdserver: rpc not supported for learner";
        BadLeaderTransferee = FailedPrecondition, "etcdserver: bad leader transferee";
        ClusterIdMismatch = FailedPrecondition, "etcdserver: cluster ID mismatch";
    }
    // Add new errors here. Members send them as their message, which must be unique.
    by_text {
        DowngradeWithoutVersion = FailedPrecondition, "etcdserver: cluster version not found during downgrade";
        DowngradeVersionFormat = InvalidArgument, "etcdserver: wrong downgrade target version format";
        DowngradeInvalidTarget = InvalidArgument, "etcdserver: invalid downgrade target version";
        DowngradeInProgress = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
        NoDowngrade = FailedPrecondition, "etcdserver: no inflight downgrade job";
        RootUserNotExist = FailedPrecondition, "etcdserver: root user does not exist";
        RootRoleNotExist = FailedPrecondition, "etcdserver: root user does not have root role";
        UserExists = FailedPrecondition, "etcdserver: user name already exists";
        UserEmpty = InvalidArgument, "etcdserver: user name is empty";
        UserNotFound = FailedPrecondition, "etcdserver: user name not found";
        RoleExists = FailedPrecondition, "etcdserver: role name already exists";
        RoleNotFound = FailedPrecondition, "etcdserver: role name not found";
        RoleEmpty = InvalidArgument, "etcdserver: role name is empty";
        AuthFailed = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
        PermissionNotGiven = InvalidArgument, "etcdserver: permission not given";
        PermissionDenied = PermissionDenied, "etcdserver: permission denied";
        RoleNotGranted = FailedPrecondition, "etcdserver: role is not granted to the user";
        PermissionNotGranted = FailedPrecondition, "etcdserver: permission is not granted to the role";
        InvalidAuthToken = Unauthenticated, "etcdserver: invalid auth token";
        InvalidAuthManagement = InvalidArgument, "etcdserver: invalid auth management";
        AuthOldRevision = InvalidArgument, "etcdserver: revision of auth store is old";
        /// Not even a deletion or a compaction can be stored.
        VolumeFull = ResourceExhausted, "etcdserver: no space left on device, and the reserve is used up: the volume must grow";
        /// A physical compaction has taken effect, but cannot finish. [`Error::VolumeFull`] changes nothing.
        CompactedButFull = ResourceExhausted, "etcdserver: compacted, but no space left on device to remove the revisions: the volume must grow";
        /// The cluster does not serve clients yet. Clients retry on this code.
        Migrating = Unavailable, "etcdserver: the cluster is the target of a migration and not open yet";
        NoMigration = FailedPrecondition, "etcdserver: the cluster is not the target of a migration, or is open already";
        MigrationIntoKeys = FailedPrecondition, "etcdserver: the cluster has been used: a migration needs an empty one";
        MigrationOfAnother = FailedPrecondition, "etcdserver: the cluster is the target of a migration from another cluster";
        MigrationGap = FailedPrecondition, "etcdserver: the target of the migration has not come that far";
        MigrationSuperseded = FailedPrecondition, "etcdserver: another migrate command has replaced or aborted this switch";
        MigrationInvalid = InvalidArgument, "etcdserver: the changes of the migration contradict each other";
        /// Clients retry on this code.
        ReadTooSlow = Unavailable, "etcdserver: the response was read too slowly, and the member needs the space of its data";
        /// Clients retry on this code, at another member if they know one.
        Repairing = Unavailable, "etcdserver: the member's database is damaged and not repaired yet";
        /// The write was dropped without an effect, because its client had gone.
        Abandoned = Canceled, "etcdserver: request cancelled";
        /// A snapshot could lack acknowledged writes.
        MayBeOutdated = FailedPrecondition, "etcdserver: the member may lack acknowledged writes, and no quorum confirms its data; use another member, or cairnctl snapshot save --allow-outdated";
        /// The request had no effect. Clients retry a read on this code.
        PrefixHeld = Unavailable, "etcdserver: the prefix is held until its revert is complete";
        HoldLost = FailedPrecondition, "etcdserver: another command has taken over or released the hold of the prefix";
        PrefixNotHeld = NotFound, "etcdserver: the prefix is not held";
        PrefixNotLimited = NotFound, "etcdserver: the prefix has no limits";
        PrefixOverlaps = FailedPrecondition, "etcdserver: the prefix contains another one, or lies within it";
        PrefixInvalid = InvalidArgument, "etcdserver: a prefix may have 1024 bytes, and needs at least one for a limit";
        TooManyPrefixes = FailedPrecondition, "etcdserver: 10000 prefixes have limits or holds already";
        OutsideHold = InvalidArgument, "etcdserver: a revert may name only single keys of its prefix";
        /// A write has taken effect nevertheless, as on etcd.
        ResponseTooLarge = ResourceExhausted, "grpc: trying to send message larger than max (2147483647)";
    }
}

impl Error {
    /// Formats the error as Go's gRPC does. etcd uses this form as the reason for canceling a watcher.
    pub fn as_status(&self) -> String {
        format!("rpc error: code = {:?} desc = {self}", self.code())
    }
}

/// A failure of the environment, above all of storage. Unless a caller handles its kind, the process stops with the
/// message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Fatal {
    /// What callers decide by.
    pub kind: FatalKind,
    /// What is wrong, where, and what to do.
    pub message: String,
}

/// The cause of a [`Fatal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FatalKind {
    /// Stored data is damaged or missing.
    Corrupt,
    /// The disk has no space left, or a quota is exceeded.
    Full,
    /// Another system call failed, which says nothing about the data.
    Io,
    /// A later release has written the data.
    Unsupported,
    /// The files belong to different members.
    Foreign,
    /// None of the above, such as a refused operation.
    Other,
}

impl From<io::ErrorKind> for FatalKind {
    fn from(kind: io::ErrorKind) -> Self {
        match kind {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full,
            // No system call returns these two. Readers use them for a failed check and for a truncated file.
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Self::Corrupt,
            _ => Self::Io,
        }
    }
}

impl Fatal {
    /// Creates an error. `kind` may also be an [`io::ErrorKind`].
    pub fn new(kind: impl Into<FatalKind>, message: impl Into<String>) -> Self {
        Self { kind: kind.into(), message: message.into() }
    }

    /// Creates an error of the kind [`FatalKind::Corrupt`].
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(FatalKind::Corrupt, message)
    }

    /// Creates an error of the kind [`FatalKind::Unsupported`].
    pub fn unsupported(message: impl Into<String>) -> Self {
        Self::new(FatalKind::Unsupported, message)
    }

    /// Creates an error of the kind [`FatalKind::Other`].
    pub fn other(message: impl Into<String>) -> Self {
        Self::new(FatalKind::Other, message)
    }

    /// Creates the error `CONTEXT: ERROR`, of the kind that `error` implies.
    pub fn io(context: impl Display, error: &io::Error) -> Self {
        Self::new(error.kind(), format!("{context}: {error}"))
    }

    /// Puts `CONTEXT: ` before the message, and keeps the kind.
    pub fn context(self, context: impl Display) -> Self {
        Self::new(self.kind, format!("{context}: {self}"))
    }
}

impl From<io::Error> for Fatal {
    fn from(error: io::Error) -> Self {
        Self::new(error.kind(), error.to_string())
    }
}

/// Drops the kind, for a caller that only prints the error.
impl From<Fatal> for String {
    fn from(fatal: Fatal) -> Self {
        fatal.message
    }
}
