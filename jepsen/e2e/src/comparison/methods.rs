//! The methods of etcd's API, and how often each is called.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use cairn_client::proto::DESCRIPTORS;
use cairn_core::rng::Rng;
use prost_reflect::{DescriptorPool, MethodDescriptor};

const PACKAGES: [&str; 3] = ["etcdserverpb", "v3lockpb", "v3electionpb"];

/// The methods that write to the log in some release, with their weights.
pub const WRITING: [(&str, u64); 34] = [
    ("Put", 260),
    ("DeleteRange", 50),
    ("Txn", 330),
    ("Compact", 8),
    ("LeaseGrant", 35),
    ("LeaseRevoke", 15),
    ("Alarm", 15),
    ("AuthEnable", 2),
    ("AuthDisable", 2),
    ("AuthStatus", 3),
    ("Authenticate", 10),
    ("UserAdd", 25),
    ("UserGet", 5),
    ("UserList", 3),
    ("UserDelete", 10),
    ("UserChangePassword", 20),
    ("UserGrantRole", 25),
    ("UserRevokeRole", 15),
    ("RoleAdd", 20),
    ("RoleGet", 5),
    ("RoleList", 3),
    ("RoleDelete", 8),
    ("RoleGrantPermission", 55),
    ("RoleRevokePermission", 20),
    ("Lock", 8),
    ("Unlock", 8),
    ("Campaign", 8),
    ("Proclaim", 10),
    ("Resign", 8),
    ("MemberAdd", 6),
    ("MemberUpdate", 6),
    ("MemberRemove", 5),
    ("MemberPromote", 4),
    ("Downgrade", 4),
];

/// Returns the method with this name, which is unique among etcd's services, or the first with this type of request.
pub fn find(name: &str) -> &'static MethodDescriptor {
    static METHODS: LazyLock<BTreeMap<String, MethodDescriptor>> = LazyLock::new(|| {
        let names = |it: MethodDescriptor| [(it.name().into(), it.clone()), (it.input().name().into(), it)];
        all().into_iter().rev().flat_map(names).collect()
    });
    &METHODS[name]
}

/// Chooses an item by the weights.
pub fn choose<T: Copy>(weights: &[(T, u64)], rng: &mut Rng) -> T {
    let (point, mut sum) = (rng.below(weights.iter().map(|(_, weight)| weight).sum()), 0);
    let chosen = weights.iter().find(|(_, weight)| {
        sum += weight;
        point < sum
    });
    chosen.expect("the point is below the sum of the weights").0
}

fn all() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("the build has checked the descriptors");
    let services = pool.services().filter(|service| PACKAGES.contains(&service.package_name()));
    services.flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The methods that write nothing to the log, with the reasons.
    const NOT_WRITING: [(&[&str], &str); 5] = [
        (&["Range", "RangeStream", "Leader", "MemberList", "LeaseLeases"], "at most waits for a read index"),
        (&["Watch", "Observe"], "follows the member's own store"),
        (&["LeaseKeepAlive", "LeaseTimeToLive"], "uses the leader's memory, unless checkpoints are enabled"),
        (&["Status", "Hash", "HashKV", "Snapshot", "Defragment"], "uses only the member's own database"),
        (&["MoveLeader"], "is a message of Raft, not a request in the log"),
    ];

    #[test]
    fn each_method_is_generated_or_writes_nothing() {
        let mut listed: Vec<_> = WRITING.iter().map(|(name, _)| *name).collect();
        listed.extend(NOT_WRITING.iter().flat_map(|(names, _)| *names));
        let mut defined: Vec<_> = all().iter().map(|method| method.name().to_owned()).collect();
        listed.sort_unstable();
        defined.sort_unstable();
        assert_eq!(listed, defined);
    }
}
