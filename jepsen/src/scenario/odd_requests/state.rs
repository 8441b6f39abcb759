//! Compares the states of the two members through their client API, independently of the shadow's own comparison.
//!
//! A state is a set of lines, so that a failure can name the lines that differ.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_harness::{Deadline, Error, Result};

use super::client::Client;
use super::exclusions::Release;
use super::generate::{Facts, PASSWORDS};
use super::message::{Message, Value};
use super::pair::Pair;
use super::request::{CAIRN, ETCD, MEMBER_NAMES};

/// How long a difference must last. A lease may expire between two reads, and a compaction may still be running.
const PATIENCE: Duration = Duration::from_secs(2);
const CORRUPT: i32 = 2;
const SHOWN_LINES_MAX: usize = 10;

type Lines = BTreeSet<String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// The revisions, the hash of the keys' history, the alarms, the members and the IDs of the leases.
    Summary,
    /// Also the leases' TTLs and keys.
    Leases,
    /// Also the keys, users, passwords and roles.
    Everything,
}

/// Fails if the members differ. No request may be in flight.
pub(super) async fn compare(pair: &mut Pair, scope: Scope, release: Release, facts: &Facts) -> Result<()> {
    let mut deadline = None;
    loop {
        pair.settle(ETCD).await?;
        let [etcd, cairn] = &pair.clients;
        let (etcd, cairn) =
            tokio::join!(read(etcd, scope, release, facts), read(cairn, scope, release, facts));
        let mut states = [etcd.map_err(|it| it.with("at etcd"))?, cairn.map_err(|it| it.with("at Cairn"))?];
        if scope >= Scope::Leases {
            // A follower forwards a question about a lease, so each member is asked while it leads.
            for member in [CAIRN, ETCD] {
                let deadline = Deadline::after(5 * PATIENCE);
                // Cairn returns the leadership to etcd after a while, which interrupts a request.
                while let Err(error) = {
                    pair.settle(member).await?;
                    read_leases(&pair.clients[member], &mut states[member]).await
                } {
                    deadline.pause_async(format!("the leases ({error})")).await?;
                }
            }
        }
        if states[ETCD] == states[CAIRN] {
            return Ok(());
        }
        let Some(deadline) = deadline else {
            deadline = Some(Deadline::after(PATIENCE));
            continue;
        };
        if deadline.pause_async("equal states").await.is_err() {
            // The users and keys often show the cause.
            for (state, client) in states.iter_mut().zip(&pair.clients) {
                state.extend(read(client, Scope::Everything, release, facts).await.unwrap_or_default());
            }
            return Err(difference(&states));
        }
    }
}

fn difference(states: &[Lines; 2]) -> Error {
    let mut error = Error::new("the members differ");
    for member in [ETCD, CAIRN] {
        for line in states[member].difference(&states[1 - member]).take(SHOWN_LINES_MAX) {
            error = error.with(format!("  only {}: {line:.400}", MEMBER_NAMES[member]));
        }
    }
    error
}

async fn read(client: &Client, scope: Scope, release: Release, facts: &Facts) -> Result<Lines> {
    let hash = client.must("HashKV", vec![]).await?;
    let revision = hash.messages("header").first().map_or(0, |header| header.int("revision"));
    // etcd's hash can be wrong at such a revision. The next comparison covers the same rows.
    let has_hash = !facts.recreations.contains(&revision);
    let (compacted, hash) = (hash.int("compact_revision"), has_hash.then(|| hash.int("hash")));
    let mut lines = Lines::from([format!("revision {revision}, compacted {compacted}, hash {hash:?}")]);
    let alarms = client.must("Alarm", vec![]).await?;
    add(&mut lines, "alarm", &alarms.messages("alarms"));
    add(&mut lines, "member", &client.must("MemberList", vec![]).await?.messages("members"));
    add(&mut lines, "lease", &client.must("LeaseLeases", vec![]).await?.messages("leases"));
    if release >= (5, 0) {
        let status = client.must("AuthStatus", vec![]).await?;
        lines.insert(format!(
            "auth enabled {}, revision {}",
            status.int("enabled"),
            status.int("authRevision")
        ));
    }
    if scope < Scope::Everything {
        return Ok(lines);
    }
    // During this alarm, a member may refuse reads. The hash still covers the keys.
    if alarms.messages("alarms").iter().all(|alarm| alarm.variant("alarm") != CORRUPT) {
        let all = vec![("key", "\0".into()), ("range_end", "\0".into())];
        add(&mut lines, "key", &client.must("Range", all).await?.messages("kvs"));
    }
    for name in client.must("UserList", vec![]).await?.strings("users").into_iter().filter(is_listed) {
        let user = client.must("UserGet", vec![("name", name.into())]).await?;
        let roles: BTreeSet<_> =
            user.strings("roles").into_iter().map(|role| stored(role).to_string()).collect();
        let mut logins = Vec::new();
        // No client can log in at Cairn or at etcd 3.7 with another name.
        for password in PASSWORDS.into_iter().filter(|_| name.is_ascii()) {
            logins.push(client.login(name, password).await.is_ok());
        }
        lines.insert(format!("user {} {roles:?}, logins {logins:?}", stored(name)));
    }
    for name in client.must("RoleList", vec![]).await?.strings("roles").into_iter().filter(is_listed) {
        let label = format!("role {}", stored(name));
        let role = client.must("RoleGet", vec![("role", name.into())]).await?;
        // Releases differ in whether they list the stored permissions of `root`, which have no effect.
        if name != b"root" {
            add(&mut lines, &label, &role.messages("perm"));
        }
        lines.insert(label);
    }
    Ok(lines)
}

/// Returns the bytes of a name. Cairn lists a name that is not UTF-8 in an escaped form.
fn stored(name: &[u8]) -> Value {
    str::from_utf8(name).map_or(name.into(), cairn_core::bolt::text::bytes).as_ref().into()
}

/// etcd stores a name that begins with the byte 0xff, but its listings may end before that byte.
fn is_listed(name: &&[u8]) -> bool {
    !matches!(stored(name), Value::Bytes(bytes) if bytes.starts_with(&[0xff]))
}

async fn read_leases(client: &Client, lines: &mut Lines) -> Result<()> {
    for id in client.must("LeaseLeases", vec![]).await?.messages("leases").iter().map(|lease| lease.int("ID"))
    {
        let lease = client.must("LeaseTimeToLive", vec![("ID", id.into()), ("keys", 1.into())]).await?;
        lines.insert(format!("lease {id} has the TTL {}", lease.int("grantedTTL")));
        lines.extend(
            lease.strings("keys").into_iter().map(|key| format!("lease {id} has {}", Value::from(key))),
        );
    }
    Ok(())
}

/// Adds a line for each message. The order does not count, but a repetition does.
fn add(lines: &mut Lines, label: &str, messages: &[&Message]) {
    for message in messages {
        let mut line = format!("{label} {message}");
        while !lines.insert(line.clone()) {
            line.push_str(" again");
        }
    }
}
