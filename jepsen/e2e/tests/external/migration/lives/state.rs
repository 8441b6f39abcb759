//! The state that one member shows to clients: keys with their history, leases, users, roles, passwords and alarms.
//!
//! The state is a set of lines, so that a failure can name the lines that differ. `cluster.rs` checks the members.

use std::collections::BTreeSet;

use cairn_client::proto::etcdserverpb as pb;

use super::client::{Client, History};
use super::requests::PASSWORDS;

pub(super) struct State {
    pub(super) revision: i64,
    /// The result of `HashKV`. etcd releases hash compacted history differently, so it is compared only
    /// within a cluster.
    pub(super) hash: u32,
    lines: BTreeSet<String>,
}

impl State {
    /// Reads a member's state. No client may write to the cluster meanwhile.
    pub(super) fn read(client: &Client) -> Self {
        let all = |revision| pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            ..Default::default()
        };
        // This read is linearizable, so the local reads after it are current too.
        let keys = client.must(all(0));
        let revision = keys.header.unwrap().revision;
        let hash = client.must(pb::HashKvRequest { revision: 0 });
        let oldest = hash.compact_revision.max(1);
        let mut lines = BTreeSet::from([format!("revisions {oldest} to {revision}")]);
        lines.extend(keys.kvs.iter().map(|kv| format!("key {kv:?}")));
        lines.extend(client.must(all(oldest)).kvs.iter().map(|kv| format!("oldest {kv:?}")));
        let events = client.must(History { first: oldest + 1, last: revision });
        lines.extend(events.iter().map(|event| format!("watched {event:?}")));
        lines
            .extend(client.must(pb::AlarmRequest::default()).alarms.iter().map(|alarm| format!("{alarm:?}")));
        for pb::LeaseStatus { id } in client.must(pb::LeaseLeasesRequest {}).leases {
            let mut lease = client.must(pb::LeaseTimeToLiveRequest { id, keys: true });
            lease.keys.sort();
            let fresh = lease.ttl > lease.granted_ttl / 2;
            lines.insert(format!(
                "lease {id}: TTL {}, over half left: {fresh}, {:?}",
                lease.granted_ttl, lease.keys
            ));
        }
        for name in client.must(pb::AuthUserListRequest {}).users {
            let roles = client.must(pb::AuthUserGetRequest { name: name.clone() }).roles;
            let logins = PASSWORDS.map(|password| {
                client.call(pb::AuthenticateRequest { name: name.clone(), password: password.into() }).is_ok()
            });
            lines.insert(format!("user {name}: roles {roles:?}, logins {logins:?}"));
        }
        for role in client.must(pb::AuthRoleListRequest {}).roles {
            let permissions = client.must(pb::AuthRoleGetRequest { role: role.clone() }).perm;
            lines.insert(format!("role {role}: {permissions:?}"));
        }
        Self { revision, hash: hash.hash, lines }
    }

    pub(super) fn assert_equals(&self, expected: &Self, member: &str) {
        let only = |one: &Self, other: &Self| {
            let lines: Vec<_> = one.lines.difference(&other.lines).collect();
            let shown: String = lines.iter().take(8).map(|line| format!("\n  {line:.200}")).collect();
            format!("{} lines{shown}", lines.len())
        };
        assert!(
            self.lines == expected.lines,
            "the state of {member} differs, at revision {} (expected {})\nmissing: {}\nunexpected: {}",
            self.revision,
            expected.revision,
            only(expected, self),
            only(self, expected)
        );
    }
}
