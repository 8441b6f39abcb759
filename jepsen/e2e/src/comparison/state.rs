//! The state that one member shows through the client API.
//!
//! A state is a set of lines, so that a failure can name the lines that differ.

use std::collections::BTreeSet;
use std::fmt::Display;

use cairn_harness::{Error, Result};

use super::client::{Response, must};
use super::generate::{LONG_TTL, PASSWORDS};
use super::message::{Message, Value};

const CORRUPT: i32 = 2;
const SHOWN_LINES_MAX: usize = 10;

/// An optional part of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The member list.
    Members,
    /// The status and the revision of authentication, which etcd reports since 3.5.
    AuthStatus,
    /// The current keys.
    Keys,
    /// The users, their logins and their roles, and the roles' permissions.
    Accounts,
    /// With `Accounts`: the order of roles and permissions, and the permissions of the role `root`. Releases differ in
    /// whether they list the latter, which have no effect.
    ExactLists,
}

/// The state of a member. Each read passes its requests to `send`, and no client may write meanwhile.
#[derive(Debug, Default)]
pub struct State {
    /// The current revision.
    pub revision: i64,
    /// The compact revision, which is not positive before the first compaction.
    pub compacted: i64,
    /// The result of `HashKV`. It is not among the lines, because releases hash compacted history differently.
    pub hash: i64,
    lines: BTreeSet<String>,
}

impl State {
    /// Reads the range of revisions, the alarms, the IDs of the leases, and the given parts.
    pub async fn read(send: &impl AsyncFn(Message) -> Response, parts: &[Part]) -> Result<Self> {
        let (mut state, alarms) = (Self::default(), must(send, "Alarm", vec![]).await?);
        let alarms = alarms.messages("alarms");
        // During this alarm, a member may refuse reads. The hash still covers the keys.
        if parts.contains(&Part::Keys) && alarms.iter().all(|alarm| alarm.variant("alarm") != CORRUPT) {
            // This read is linearizable, so the local reads after it are current too.
            let keys = must(send, "Range", vec![("key", "\0".into()), ("range_end", "\0".into())]).await?;
            state.add("keys at revision", [keys.revision()]);
            state.add("key", keys.messages("kvs"));
        }
        state.add("alarm", alarms);
        let hash = must(send, "HashKV", vec![]).await?;
        let (revision, compacted) = (hash.revision(), hash.int("compact_revision"));
        state = Self { revision, compacted, hash: hash.int("hash"), ..state };
        state.lines.insert(format!("revisions {} to {revision}", compacted.max(1)));
        state.add("lease", must(send, "LeaseLeases", vec![]).await?.messages("leases"));
        if parts.contains(&Part::Members) {
            state.add("member", must(send, "MemberList", vec![]).await?.messages("members"));
        }
        if parts.contains(&Part::AuthStatus) {
            let status = must(send, "AuthStatus", vec![]).await?;
            state.add("auth enabled", [status.int("enabled")]);
            state.add("auth revision", [status.int("authRevision")]);
        }
        if parts.contains(&Part::Accounts) {
            state.add_accounts(send, parts.contains(&Part::ExactLists)).await?;
        }
        Ok(state)
    }

    /// Adds the leases' TTLs and keys, or nothing after an error. Only a leader reports them from its own state.
    pub async fn add_leases(&mut self, send: &impl AsyncFn(Message) -> Response) -> Result<()> {
        let mut leases = Self::default();
        for listed in must(send, "LeaseLeases", vec![]).await?.messages("leases") {
            let id = listed.int("ID");
            let lease = must(send, "LeaseTimeToLive", vec![("ID", id.into()), ("keys", 1.into())]).await?;
            let granted = lease.int("grantedTTL");
            leases.add(&format!("lease {id} has the TTL"), [granted]);
            if granted >= LONG_TTL {
                leases
                    .add(&format!("lease {id} has over half of it left:"), [lease.int("TTL") > granted / 2]);
            }
            leases.add(&format!("lease {id} has"), lease.strings("keys").into_iter().map(Value::from));
        }
        self.merge(leases);
        Ok(())
    }

    /// Adds a line for each item. The order does not count, but a repetition does.
    pub fn add(&mut self, label: &str, items: impl IntoIterator<Item = impl Display>) {
        for item in items {
            let mut line = format!("{label} {item}");
            while !self.lines.insert(line.clone()) {
                line.push_str(" again");
            }
        }
    }

    /// Adds the lines of another state.
    pub fn merge(&mut self, other: Self) {
        self.lines.extend(other.lines);
    }

    /// Fails with the first differing lines unless two named states are equal.
    pub fn compare(one: (&str, &Self), other: (&str, &Self)) -> Result<()> {
        let mut error = Error::new("the states differ");
        for ((name, state), (_, rest)) in [(one, other), (other, one)] {
            let lines: Vec<_> = state.lines.difference(&rest.lines).collect();
            error = error.with(format!("only {name}, at revision {}: {} lines", state.revision, lines.len()));
            error =
                lines.iter().take(SHOWN_LINES_MAX).fold(error, |it, line| it.with(format!("  {line:.400}")));
        }
        if one.1.lines == other.1.lines { Ok(()) } else { Err(error) }
    }

    async fn add_accounts(&mut self, send: &impl AsyncFn(Message) -> Response, is_exact: bool) -> Result<()> {
        for name in must(send, "UserList", vec![]).await?.strings("users").into_iter().filter(is_listed) {
            let user = must(send, "UserGet", vec![("name", name.into())]).await?;
            let mut roles: Vec<_> =
                user.strings("roles").into_iter().map(|it| stored(it).to_string()).collect();
            if !is_exact {
                roles = Vec::from_iter(BTreeSet::from_iter(roles));
            }
            let mut logins = Vec::new();
            // No client can log in at Cairn or at etcd 3.7 with another name.
            for password in PASSWORDS.into_iter().filter(|_| name.is_ascii()) {
                let login = vec![("name", name.into()), ("password", password.into())];
                logins.push(send(Message::request("Authenticate", login)).await.is_ok());
            }
            self.lines.insert(format!("user {} {roles:?}, logins {logins:?}", stored(name)));
        }
        for name in must(send, "RoleList", vec![]).await?.strings("roles").into_iter().filter(is_listed) {
            let label = format!("role {}", stored(name));
            let role = must(send, "RoleGet", vec![("role", name.into())]).await?;
            if is_exact {
                self.add(&label, role.messages("perm").iter().zip(1..).map(|(it, at)| format!("{at}: {it}")));
            } else if name != b"root" {
                self.add(&label, role.messages("perm"));
            }
            self.lines.insert(label);
        }
        Ok(())
    }
}

/// Returns the bytes of a name. Cairn lists a name that is not UTF-8 in an escaped form.
fn stored(name: &[u8]) -> Value {
    str::from_utf8(name).map_or(name.into(), cairn_core::bolt::text::bytes).as_ref().into()
}

/// See the defect `listing-end`.
fn is_listed(name: &&[u8]) -> bool {
    !matches!(stored(name), Value::Bytes(bytes) if bytes.starts_with(&[0xff]))
}
