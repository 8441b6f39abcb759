//! Random requests for keys, leases, users and roles.
//!
//! etcd rejects some of them. Most rejected requests are still in etcd's log, and must have no effect after a takeover
//! either.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::comparison::generate::{self, Facts, PASSWORDS, Style};
use cairn_e2e::comparison::{Message, defects, methods};

use super::client::{Client, Rpc};
use super::{Journal, pick};
use crate::migration::release::Release;

/// Methods with their weights.
pub(crate) type Writes = [(&'static str, u64); 5];

const WRITES: Writes = [("Put", 8), ("DeleteRange", 2), ("Txn", 5), ("LeaseGrant", 2), ("LeaseRevoke", 1)];
/// Series of methods with their weights. The requests of a series share the name in the given field.
const USER_CHANGES: [((&[&str], &str), u64); 7] = [
    ((&["UserAdd", "UserGrantRole"], "user"), 3),
    ((&["RoleAdd", "RoleGrantPermission", "UserGrantRole"], "role"), 4),
    ((&["UserChangePassword"], "name"), 1),
    ((&["UserRevokeRole"], "name"), 1),
    ((&["RoleRevokePermission"], "role"), 1),
    ((&["UserDelete"], "name"), 1),
    ((&["RoleDelete"], "role"), 1),
];

pub(crate) struct Requests<'a> {
    pub(crate) client: &'a Client,
    pub(crate) release: &'a Release,
    pub(crate) rng: &'a mut Rng,
    pub(crate) journal: &'a Journal,
}

impl Requests<'_> {
    pub(super) fn write(&mut self, is_root: bool) {
        self.write_one_of(&WRITES, is_root, |_| true);
    }

    /// Sends a write that satisfies `is_wanted`, as `root` or as a limited user.
    pub(crate) fn write_one_of(
        &mut self,
        writes: &Writes,
        is_root: bool,
        is_wanted: impl Fn(&Message) -> bool,
    ) {
        let write = loop {
            let method = methods::choose(writes, self.rng);
            let write = self.generate(method);
            let is_safe =
                self.release.applies_reads_everywhere() || !defects::has_fallible_read(&write, is_root);
            if is_safe && is_wanted(&write) {
                break write;
            }
        };
        if is_root {
            return self.send(write.method(), write);
        }
        let login: pb::AuthenticateRequest = self.generate("Authenticate").typed();
        let kind = format!("{} as {}", write.method(), login.name);
        Requests { client: &self.client.as_user(login), rng: self.rng, ..*self }.send(&kind, write);
    }

    pub(crate) fn change_users(&mut self) {
        let (series, field) = methods::choose(&USER_CHANGES, self.rng);
        let name = self.generate("Authenticate").bytes("name").to_vec();
        for method in series {
            let mut request = self.generate(method);
            request.set("name", &name[..]);
            request.set(field, &name[..]);
            self.send(method, request);
        }
    }

    pub(crate) fn switch_auth(&mut self) {
        let is_disabled = self.rng.chance(1, 4);
        let send = |method, fields| self.send(method, Message::request(method, fields));
        if is_disabled {
            return send("AuthDisable", vec![]);
        }
        send("UserAdd", vec![("name", "root".into()), ("password", PASSWORDS[0].into())]);
        send("UserGrantRole", vec![("user", "root".into()), ("role", "root".into())]);
        send("AuthEnable", vec![]);
    }

    pub(crate) fn compact(&mut self) {
        let current = self.client.must(Message::request("Range", vec![("key", "a".into())])).revision();
        let mut request = self.generate("Compact");
        request.set("revision", (current - pick(self.rng, &[0, 0, 1, 3, 10])).max(1));
        self.send("Compact", request);
    }

    /// Returns a put that succeeds if its lease exists.
    pub(super) fn put(&mut self, lease: i64) -> pb::PutRequest {
        pb::PutRequest { lease, ignore_value: false, ignore_lease: false, ..self.generate("Put").typed() }
    }

    /// Sends a request that etcd may reject, and records the outcome.
    pub(crate) fn send(&self, kind: &str, request: impl Rpc) {
        let text = request.describe();
        match self.client.call(request) {
            Ok(_) => self.journal.record(kind, format!("{text:.300}")),
            Err(error) => self.journal.record(&format!("{kind}, refused"), format!("{text:.300}: {error}")),
        }
    }

    fn generate(&mut self, method: &str) -> Message {
        generate::request(method, Style::Plain, &Facts::default(), self.rng)
    }
}
