//! Random requests for keys, leases, users and roles.
//!
//! Names come from small sets, so requests collide and etcd rejects some of them. Most rejected requests are
//! still in etcd's log, and must have no effect after a takeover either.

use bytes::Bytes;
use cairn_client::proto::{authpb, etcdserverpb as pb};
use cairn_core::rng::Rng;
use pb::request_op::Request;

use super::client::{Client, Rpc};
use super::{Journal, pick};

/// The first password is root's.
pub(super) const PASSWORDS: [&str; 2] = ["secret", "other"];
const USERS: [&str; 2] = ["ann", "bob"];
const ROLES: [&str; 2] = ["web", "batch"];
pub(crate) const LEASES: [i64; 3] = [1, 0x1234_5678_9abc, i64::MAX];

pub(crate) struct Requests<'a> {
    pub(crate) client: &'a Client,
    pub(crate) rng: &'a mut Rng,
    pub(crate) journal: &'a Journal,
}

impl Requests<'_> {
    pub(crate) fn write(&mut self) {
        self.write_one_of(16);
    }

    /// Like [`Self::write`], but revokes no lease.
    pub(crate) fn write_without_revoking(&mut self) {
        self.write_one_of(15);
    }

    fn write_one_of(&mut self, kinds: u64) {
        let (put, delete, id) = (self.put(), self.delete(), pick(self.rng, &LEASES));
        match self.rng.below(kinds) {
            0..=5 => self.send("put", put),
            6 | 7 => self.send("put with a lease", pb::PutRequest { lease: id, ..put }),
            8 | 9 => self.send("delete", delete),
            10..=12 => {
                let op = |request| pb::RequestOp { request: Some(request) };
                let target_union = Some(pb::compare::TargetUnion::Version(0));
                let txn = pb::TxnRequest {
                    compare: vec![pb::Compare { key: self.key(), target_union, ..Default::default() }],
                    success: vec![op(Request::RequestPut(put)), op(Request::RequestPut(self.put()))],
                    failure: vec![
                        op(Request::RequestDeleteRange(delete)),
                        op(Request::RequestPut(self.put())),
                    ],
                };
                self.send("transaction", txn);
            }
            13 | 14 => {
                let ttl = 7200 + self.rng.below(1000) as i64;
                self.send("lease grant", pb::LeaseGrantRequest { id, ttl });
            }
            _ => self.send("lease revoke", pb::LeaseRevokeRequest { id }),
        }
    }

    pub(super) fn write_as_user(&mut self) {
        let login = self.login();
        self.journal.record("write as a limited user", &login.name);
        Requests { client: &self.client.as_user(login), rng: self.rng, journal: self.journal }.write();
    }

    pub(crate) fn change_users(&mut self) {
        let pb::AuthenticateRequest { name, password } = self.login();
        let role = pick(self.rng, &ROLES).to_owned();
        let (key, range_end) = pick(self.rng, &[("k", "l"), ("k1", "k2"), ("k3", ""), ("k5", "\0")]);
        let (key, range_end) = (Bytes::from(key), Bytes::from(range_end));
        match self.rng.below(12) {
            0..=2 => {
                let no_password = self.rng.chance(1, 5);
                self.add_user(&name, if no_password { "" } else { &password }, &role);
            }
            3..=6 => {
                self.send("role add", pb::AuthRoleAddRequest { name: role.clone() });
                let perm = Some(authpb::Permission { perm_type: pick(self.rng, &[0, 1, 2]), key, range_end });
                self.send("role grant", pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm });
                self.send("user grant", pb::AuthUserGrantRoleRequest { user: name, role });
            }
            7 => self.send(
                "user password",
                pb::AuthUserChangePasswordRequest { name, password, ..Default::default() },
            ),
            8 => self.send("user revoke", pb::AuthUserRevokeRoleRequest { name, role }),
            9 => self.send("role revoke", pb::AuthRoleRevokePermissionRequest { role, key, range_end }),
            10 => self.send("user delete", pb::AuthUserDeleteRequest { name }),
            _ => self.send("role delete", pb::AuthRoleDeleteRequest { role }),
        }
    }

    pub(crate) fn switch_auth(&mut self) {
        if self.rng.chance(1, 4) {
            return self.send("auth disable", pb::AuthDisableRequest {});
        }
        self.add_user("root", PASSWORDS[0], "root");
        self.send("auth enable", pb::AuthEnableRequest {});
    }

    pub(crate) fn compact(&mut self) {
        let header = self.client.must(pb::RangeRequest { key: self.key(), ..Default::default() }).header;
        let revision = (header.unwrap().revision - pick(self.rng, &[0, 0, 1, 3, 10])).max(1);
        let physical = self.rng.chance(1, 2);
        self.send("compaction", pb::CompactionRequest { revision, physical });
    }

    pub(crate) fn put(&mut self) -> pb::PutRequest {
        // The largest values span more than one page of etcd's database.
        let value = format!("{:04x}", self.rng.below(1 << 16))
            .repeat(pick(self.rng, &[0, 1, 1, 1, 1, 2, 2, 2, 20, 1100]));
        pb::PutRequest {
            key: self.key(),
            value: value.into(),
            prev_kv: self.rng.chance(1, 3),
            ..Default::default()
        }
    }

    /// Sends a request that etcd may reject, and records the outcome.
    pub(crate) fn send(&self, kind: &str, request: impl Rpc) {
        let text = format!("{request:?}");
        match self.client.call(request) {
            Ok(_) => self.journal.record(kind, format!("{text:.150}")),
            Err(error) => self.journal.record(&format!("{kind}, refused"), format!("{text:.150}: {error}")),
        }
    }

    fn add_user(&self, name: &str, password: &str, role: &str) {
        let options = Some(authpb::UserAddOptions { no_password: password.is_empty() });
        self.send(
            "user add",
            pb::AuthUserAddRequest {
                name: name.into(),
                password: password.into(),
                options,
                ..Default::default()
            },
        );
        self.send("user grant", pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() });
    }

    pub(crate) fn login(&mut self) -> pb::AuthenticateRequest {
        let password = PASSWORDS[usize::from(self.rng.chance(1, 4))].into();
        pb::AuthenticateRequest { name: pick(self.rng, &USERS).into(), password }
    }

    pub(crate) fn delete(&mut self) -> pb::DeleteRangeRequest {
        // No range is empty, because etcd and Cairn differ on the permission that such a range needs.
        let (key, end) = (self.key(), self.key());
        let range_end = if end > key && self.rng.chance(2, 3) { end } else { Bytes::new() };
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(1, 3) }
    }

    fn key(&mut self) -> Bytes {
        format!("k{}", self.rng.below(16)).into()
    }
}
