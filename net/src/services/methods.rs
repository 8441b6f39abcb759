//! The gRPC methods of the client port, with their policies.
//!
//! A method that is not listed here is not served. Admission uses the policy for authentication and rate
//! limits. The node checks the permissions, because they must be evaluated at the request's position in the
//! log.

use crate::admission::Policy;

/// The path and policy of each method.
pub const METHODS: &[(&str, Policy)] = &[
    ("/etcdserverpb.KV/Range", Policy::Keys),
    ("/etcdserverpb.KV/RangeStream", Policy::Keys),
    ("/etcdserverpb.KV/Put", Policy::Keys),
    ("/etcdserverpb.KV/DeleteRange", Policy::Keys),
    ("/etcdserverpb.KV/Txn", Policy::Keys),
    ("/etcdserverpb.KV/Compact", Policy::Root),
    ("/etcdserverpb.Watch/Watch", Policy::Watch),
    ("/etcdserverpb.Lease/LeaseGrant", Policy::User),
    ("/etcdserverpb.Lease/LeaseRevoke", Policy::User),
    ("/etcdserverpb.Lease/LeaseKeepAlive", Policy::Renewal),
    ("/etcdserverpb.Lease/LeaseTimeToLive", Policy::User),
    ("/etcdserverpb.Lease/LeaseLeases", Policy::User),
    ("/etcdserverpb.Cluster/MemberAdd", Policy::Root),
    ("/etcdserverpb.Cluster/MemberRemove", Policy::Root),
    ("/etcdserverpb.Cluster/MemberUpdate", Policy::Root),
    ("/etcdserverpb.Cluster/MemberList", Policy::User),
    ("/etcdserverpb.Cluster/MemberPromote", Policy::Root),
    ("/etcdserverpb.Maintenance/Alarm", Policy::User),
    ("/etcdserverpb.Maintenance/Status", Policy::User),
    ("/etcdserverpb.Maintenance/Defragment", Policy::Root),
    ("/etcdserverpb.Maintenance/Hash", Policy::Root),
    ("/etcdserverpb.Maintenance/HashKV", Policy::Root),
    ("/etcdserverpb.Maintenance/Snapshot", Policy::Root),
    ("/etcdserverpb.Maintenance/MoveLeader", Policy::Root),
    ("/etcdserverpb.Maintenance/Downgrade", Policy::Root),
    ("/etcdserverpb.Auth/AuthEnable", Policy::Root),
    ("/etcdserverpb.Auth/AuthDisable", Policy::Root),
    ("/etcdserverpb.Auth/AuthStatus", Policy::OptionalUser),
    ("/etcdserverpb.Auth/Authenticate", Policy::Anybody),
    ("/etcdserverpb.Auth/UserAdd", Policy::Root),
    ("/etcdserverpb.Auth/UserGet", Policy::User),
    ("/etcdserverpb.Auth/UserList", Policy::Root),
    ("/etcdserverpb.Auth/UserDelete", Policy::Root),
    ("/etcdserverpb.Auth/UserChangePassword", Policy::Root),
    ("/etcdserverpb.Auth/UserGrantRole", Policy::Root),
    ("/etcdserverpb.Auth/UserRevokeRole", Policy::Root),
    ("/etcdserverpb.Auth/RoleAdd", Policy::Root),
    ("/etcdserverpb.Auth/RoleGet", Policy::User),
    ("/etcdserverpb.Auth/RoleList", Policy::Root),
    ("/etcdserverpb.Auth/RoleDelete", Policy::Root),
    ("/etcdserverpb.Auth/RoleGrantPermission", Policy::Root),
    ("/etcdserverpb.Auth/RoleRevokePermission", Policy::Root),
    ("/v3lockpb.Lock/Lock", Policy::Keys),
    ("/v3lockpb.Lock/Unlock", Policy::Keys),
    ("/v3electionpb.Election/Campaign", Policy::Keys),
    ("/v3electionpb.Election/Proclaim", Policy::Keys),
    ("/v3electionpb.Election/Leader", Policy::Keys),
    ("/v3electionpb.Election/Observe", Policy::Keys),
    ("/v3electionpb.Election/Resign", Policy::Keys),
    ("/migrationpb.Migration/Status", Policy::Root),
    ("/migrationpb.Migration/Apply", Policy::Root),
    ("/migrationpb.Migration/FinishConversion", Policy::Root),
    ("/prefixpb.Prefixes/List", Policy::User),
    ("/prefixpb.Prefixes/Limit", Policy::Root),
    ("/prefixpb.Prefixes/Unlimit", Policy::Root),
    ("/prefixpb.Prefixes/Hold", Policy::Root),
    ("/prefixpb.Prefixes/Write", Policy::Root),
    ("/prefixpb.Prefixes/Release", Policy::Root),
    ("/grpc.health.v1.Health/Check", Policy::Public),
    ("/grpc.health.v1.Health/List", Policy::Public),
    ("/grpc.health.v1.Health/Watch", Policy::Public),
];

/// Returns the policy of a method; `None` if the method is not served.
pub(super) fn policy(path: &str) -> Option<Policy> {
    METHODS.iter().find(|(known, _)| *known == path).map(|(_, policy)| *policy)
}
