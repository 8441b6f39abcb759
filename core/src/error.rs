//! Every error that a client can see, with etcd's exact text and gRPC code (`api/v3rpc/rpctypes/error.go`).
//!
//! Clients match on the text, so the strings are API. [`Fatal`] is the other kind of failure: the
//! environment let the member down and the process must stop.

use serde::{Deserialize, Serialize};

/// gRPC status codes that etcd's errors use, by their wire numbers.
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
        #[serde(from = "Sent", into = "Sent")]
        #[allow(missing_docs)]
        pub enum Error {
            $(#[error($text)] $name,)*
            $($(#[$doc])* #[error($new_text)] $new,)*
            /// What the cluster's members cannot do yet, in a sentence.
            #[error("etcdserver: not capable: {0}")]
            NotSupported(String),
            /// An error with no entry in etcd's table: its text goes to the client as it is.
            #[error("{0}")]
            Other(String),
        }

        impl Error {
            /// The gRPC code that goes with the text.
            pub fn code(&self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                    $(Self::$new => Code::$new_code,)*
                    Self::NotSupported(_) => Code::FailedPrecondition,
                    Self::Other(_) => Code::Unknown,
                }
            }
        }

        /// An error as members send it to each other. Commit `2c6059b` knows these kinds by their numbers.
        #[derive(Clone, Serialize, Deserialize)]
        enum Sent {
            $($name,)*
            Other(String),
        }

        impl From<Error> for Sent {
            fn from(error: Error) -> Self {
                match error {
                    $(Error::$name => Self::$name,)*
                    other => Self::Other(other.to_string()),
                }
            }
        }

        impl From<Sent> for Error {
            fn from(sent: Sent) -> Self {
                match sent {
                    $(Sent::$name => Self::$name,)*
                    Sent::Other(text) => match text.as_str() {
                        $($new_text => Self::$new,)*
                        _ => Self::Other(text),
                    },
                }
            }
        }
    };
}

errors! {
    // The order of these is part of the members' protocol.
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
    // New errors go here: members send them by their text, which must differ from all others.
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
        /// The cluster serves no clients yet. They try again by themselves.
        Migrating = Unavailable, "etcdserver: the cluster is the target of a migration and not open yet";
        NoMigration = FailedPrecondition, "etcdserver: the cluster is not the target of a migration, or is open already";
        MigrationIntoKeys = FailedPrecondition, "etcdserver: the cluster has been used: a migration needs an empty one";
        MigrationOfAnother = FailedPrecondition, "etcdserver: the cluster is the target of a migration from another cluster";
        MigrationGap = FailedPrecondition, "etcdserver: the target of the migration has not come that far";
        MigrationSuperseded = FailedPrecondition, "etcdserver: another migrate command has replaced or aborted this switch";
        MigrationInvalid = InvalidArgument, "etcdserver: the changes of the migration contradict each other";
    }
}

impl Error {
    /// The error as Go's gRPC prints it: etcd gives it as the reason why it cancels a watcher.
    pub fn as_status(&self) -> String {
        format!("rpc error: code = {:?} desc = {self}", self.code())
    }
}

/// The environment failed in a way that the member must not survive: the process stops with this
/// text, which says what is wrong, where, and what to do. Never shown to a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Fatal(pub String);
