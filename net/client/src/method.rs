//! The methods of the client port, with one row for each.
//!
//! The server, its JSON gateway, its metrics and audit log, the proxy and the client all read this table. A member serves no
//! other method.

use self::Kind::{Bidirectional, ServerStream, Unary};
use self::Metric::{Calls, Timed, Uncounted};
use self::Trait::{Audited, Bulk, Idempotent, Inline, Learner, NamesStop, Target, Unrepeated, Waits};
use crate::policy::Policy;
use crate::policy::Policy::{Anybody, Keys, OptionalUser, Public, Renewal, Root, User};

/// How many messages a call has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One request and one response.
    Unary,
    /// One request, and any number of responses.
    ServerStream,
    /// Any number of both. etcd's Go client reopens such a stream.
    Bidirectional,
}

/// The series of etcd's metrics in which a method appears.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// None, because etcd has no series for the method.
    Uncounted,
    /// `grpc_server_*`.
    Calls,
    /// Those, and `etcd_server_request_duration_seconds` with this `type`.
    Timed(&'static str),
}

/// A property that only some methods have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trait {
    /// The method's request to the node can change state, so the audit log has it. Of other requests, it has only the refusals.
    Audited,
    /// A learner serves the method.
    Learner,
    /// The target of a live migration serves the method.
    Target,
    /// A member that has stopped serving names its stop. etcd's client repeats these calls after the code `Unavailable`, and
    /// ends a watch after any other. It repeats a write only after the exact error of a learner.
    NamesStop,
    /// Calls are frequent and mostly wait. Their connection's task polls them, and submits those of one read as one batch.
    Inline,
    /// A repetition has no further effect, so Cairn's client may send a call again whose outcome is unknown.
    Idempotent,
    /// etcd's Go client neither repeats nor reopens a call.
    Unrepeated,
    /// A call holds memory on the member until its client has read the responses.
    Bulk,
    /// A call may wait for another client without a limit.
    Waits,
}

/// All that is known about a method before its request is read.
#[derive(Debug)]
pub struct Row {
    /// The gRPC path, such as `/etcdserverpb.KV/Put`.
    pub path: &'static str,
    /// The service's full name.
    pub service: &'static str,
    /// The name within the service.
    pub name: &'static str,
    /// The number of messages.
    pub kind: Kind,
    /// Who may call the method.
    pub policy: Policy,
    /// The JSON gateway's paths below `/v3/`.
    pub json: &'static [&'static str],
    /// The metrics that count the calls.
    pub metric: Metric,
    traits: &'static [Trait],
}

macro_rules! methods {
    ($($service:literal { $($method:ident: $name:literal, $kind:expr, $policy:expr, $json:expr, $metric:expr, $traits:expr;)* })*) => {
        /// A method of the client port.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($(#[doc = concat!("`", $service, "/", $name, "`.")] $method,)*)*
        }

        impl Method {
            /// All methods. A method's position is `method as usize`.
            pub const ALL: &[Self] = &[$($(Self::$method,)*)*];

            /// Returns the method of a gRPC path.
            pub fn of_path(path: &str) -> Option<Self> {
                match path {
                    $($(concat!("/", $service, "/", $name) => Some(Self::$method),)*)*
                    _ => None,
                }
            }
        }

        static ROWS: &[Row] = &[$($(Row {
            path: concat!("/", $service, "/", $name),
            service: $service,
            name: $name,
            kind: $kind,
            policy: $policy,
            json: &$json,
            metric: $metric,
            traits: &$traits,
        },)*)*];
    };
}

// Variant: name, kind, policy, JSON paths, metric, traits.
methods! {
    "etcdserverpb.KV" {
        Range: "Range", Unary, Keys, ["kv/range"], Timed("Range"), [Inline, Learner, NamesStop, Idempotent];
        RangeStream: "RangeStream", ServerStream, Keys, [], Calls, [Learner, NamesStop, Idempotent, Unrepeated, Bulk];
        Put: "Put", Unary, Keys, ["kv/put"], Timed("Put"), [Inline, Audited];
        DeleteRange: "DeleteRange", Unary, Keys, ["kv/deleterange"], Timed("DeleteRange"), [Inline, Audited];
        Txn: "Txn", Unary, Keys, ["kv/txn"], Timed("Txn"), [Inline, Audited];
        Compact: "Compact", Unary, Root, ["kv/compaction"], Timed("Compaction"), [Audited];
    }
    "etcdserverpb.Watch" {
        Watch: "Watch", Bidirectional, Policy::Watch, ["watch"], Calls, [NamesStop];
    }
    "etcdserverpb.Lease" {
        LeaseGrant: "LeaseGrant", Unary, User, ["lease/grant"], Timed("LeaseGrant"), [Audited];
        LeaseRevoke: "LeaseRevoke", Unary, User, ["lease/revoke", "kv/lease/revoke"], Timed("LeaseRevoke"), [Audited];
        LeaseKeepAlive: "LeaseKeepAlive", Bidirectional, Renewal, ["lease/keepalive"], Calls, [Inline, NamesStop, Idempotent];
        LeaseTimeToLive: "LeaseTimeToLive", Unary, User, ["lease/timetolive", "kv/lease/timetolive"], Timed("LeaseTimeToLive"), [Idempotent];
        LeaseLeases: "LeaseLeases", Unary, User, ["lease/leases", "kv/lease/leases"], Timed("LeaseLeases"), [Idempotent];
    }
    "etcdserverpb.Cluster" {
        MemberAdd: "MemberAdd", Unary, Root, ["cluster/member/add"], Calls, [Audited, Target];
        MemberRemove: "MemberRemove", Unary, Root, ["cluster/member/remove"], Calls, [Audited, Target];
        MemberUpdate: "MemberUpdate", Unary, Root, ["cluster/member/update"], Calls, [Audited, Target];
        MemberList: "MemberList", Unary, User, ["cluster/member/list"], Calls, [Target, Idempotent];
        MemberPromote: "MemberPromote", Unary, Root, ["cluster/member/promote"], Calls, [Audited, Target];
    }
    "etcdserverpb.Maintenance" {
        Alarm: "Alarm", Unary, User, ["maintenance/alarm"], Timed("Alarm"), [Audited, Target];
        Status: "Status", Unary, User, ["maintenance/status"], Calls, [Learner, Target, Idempotent];
        Defragment: "Defragment", Unary, Root, ["maintenance/defragment"], Calls, [Audited, Target];
        Hash: "Hash", Unary, Root, ["maintenance/hash"], Calls, [Target, Idempotent];
        HashKv: "HashKV", Unary, Root, ["maintenance/hashkv"], Calls, [Target, Idempotent];
        Snapshot: "Snapshot", ServerStream, Root, ["maintenance/snapshot"], Calls, [Learner, Target, Idempotent, Bulk];
        MoveLeader: "MoveLeader", Unary, Root, ["maintenance/transfer-leadership"], Calls, [Audited, Target];
        Downgrade: "Downgrade", Unary, Root, ["maintenance/downgrade"], Calls, [Audited, Target];
    }
    "etcdserverpb.Auth" {
        AuthEnable: "AuthEnable", Unary, Root, ["auth/enable"], Timed("AuthEnable"), [Audited];
        AuthDisable: "AuthDisable", Unary, Root, ["auth/disable"], Timed("AuthDisable"), [Audited];
        AuthStatus: "AuthStatus", Unary, OptionalUser, ["auth/status"], Timed("AuthStatus"), [Target, Idempotent];
        Authenticate: "Authenticate", Unary, Anybody, ["auth/authenticate"], Timed("Authenticate"), [Audited, Target, Idempotent];
        UserAdd: "UserAdd", Unary, Root, ["auth/user/add"], Timed("AuthUserAdd"), [Audited];
        UserGet: "UserGet", Unary, User, ["auth/user/get"], Timed("AuthUserGet"), [Idempotent];
        UserList: "UserList", Unary, Root, ["auth/user/list"], Timed("AuthUserList"), [Idempotent];
        UserDelete: "UserDelete", Unary, Root, ["auth/user/delete"], Timed("AuthUserDelete"), [Audited];
        UserChangePassword: "UserChangePassword", Unary, Root, ["auth/user/changepw"], Timed("AuthUserChangePassword"), [Audited];
        UserGrantRole: "UserGrantRole", Unary, Root, ["auth/user/grant"], Timed("AuthUserGrantRole"), [Audited];
        UserRevokeRole: "UserRevokeRole", Unary, Root, ["auth/user/revoke"], Timed("AuthUserRevokeRole"), [Audited];
        RoleAdd: "RoleAdd", Unary, Root, ["auth/role/add"], Timed("AuthRoleAdd"), [Audited];
        RoleGet: "RoleGet", Unary, User, ["auth/role/get"], Timed("AuthRoleGet"), [Idempotent];
        RoleList: "RoleList", Unary, Root, ["auth/role/list"], Timed("AuthRoleList"), [Idempotent];
        RoleDelete: "RoleDelete", Unary, Root, ["auth/role/delete"], Timed("AuthRoleDelete"), [Audited];
        RoleGrantPermission: "RoleGrantPermission", Unary, Root, ["auth/role/grant"], Timed("AuthRoleGrantPermission"), [Audited];
        RoleRevokePermission: "RoleRevokePermission", Unary, Root, ["auth/role/revoke"], Timed("AuthRoleRevokePermission"), [Audited];
    }
    "v3lockpb.Lock" {
        Lock: "Lock", Unary, Keys, ["lock/lock"], Calls, [Waits];
        Unlock: "Unlock", Unary, Keys, ["lock/unlock"], Calls, [];
    }
    "v3electionpb.Election" {
        Campaign: "Campaign", Unary, Keys, ["election/campaign"], Calls, [Waits];
        Proclaim: "Proclaim", Unary, Keys, ["election/proclaim"], Calls, [];
        Leader: "Leader", Unary, Keys, ["election/leader"], Calls, [Idempotent];
        Observe: "Observe", ServerStream, Keys, ["election/observe"], Calls, [NamesStop, Idempotent, Unrepeated];
        Resign: "Resign", Unary, Keys, ["election/resign"], Calls, [];
    }
    "migrationpb.Migration" {
        MigrationStatus: "Status", Unary, Root, [], Uncounted, [Target];
        MigrationApply: "Apply", Unary, Root, [], Uncounted, [Audited, Target];
        FinishConversion: "FinishConversion", Unary, Root, [], Uncounted, [Audited, Target];
    }
    "prefixpb.Prefixes" {
        PrefixList: "List", Unary, User, [], Uncounted, [Idempotent];
        PrefixLimit: "Limit", Unary, Root, [], Uncounted, [Audited, Idempotent];
        PrefixUnlimit: "Unlimit", Unary, Root, [], Uncounted, [Audited];
        PrefixHold: "Hold", Unary, Root, [], Uncounted, [Audited];
        PrefixWrite: "Write", Unary, Root, [], Uncounted, [Audited];
        PrefixRelease: "Release", Unary, Root, [], Uncounted, [Audited];
    }
    "compressionpb.Compression" {
        CompressionStatus: "Status", Unary, User, [], Uncounted, [Learner, Target, Idempotent];
        CompressionEnable: "Enable", Unary, Root, [], Uncounted, [Audited, Idempotent];
    }
    "grpc.health.v1.Health" {
        HealthCheck: "Check", Unary, Public, [], Calls, [Target, NamesStop, Idempotent];
        HealthList: "List", Unary, Public, [], Uncounted, [Target];
        HealthWatch: "Watch", ServerStream, Public, [], Calls, [Target, NamesStop];
    }
}

impl Method {
    /// Returns the method of a path of the JSON gateway.
    pub fn of_json_path(path: &str) -> Option<Self> {
        let path = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/"))?;
        Self::ALL.iter().copied().find(|method| method.row().json.contains(&path))
    }

    /// Returns the method's row.
    pub fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// Returns whether the method has a trait.
    pub fn has(self, wanted: Trait) -> bool {
        self.row().traits.contains(&wanted)
    }
}

/// Returns whether `path` is that of a method with this trait.
pub fn path_has(path: &str, wanted: Trait) -> bool {
    Method::of_path(path).is_some_and(|method| method.has(wanted))
}
