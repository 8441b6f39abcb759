//! The phases of a run, and the requests that put the cluster into a phase.
//!
//! These requests use the user [`KEEPER`], whom no generated request names, so they can restore even `root`.

use std::collections::BTreeMap;

use cairn_e2e::comparison::generate::{LEASES, LONG_TTL, PASSWORDS};
use cairn_e2e::comparison::{Client, Message, Value, methods};
use cairn_harness::{Error, Result};

use super::pair::Pair;
use super::request::ETCD;

/// The number of requests between two restorations.
pub(super) const ROUND: u64 = 100;
const ROUNDS_PER_CYCLE: u64 = 30;
const KEEPER: &str = "keeper";
const PASSWORD: &str = PASSWORDS[0];
const NOSPACE: i64 = 1;
const CORRUPT: i64 = 2;
const READWRITE: i64 = 2;

/// The token of each caller.
pub(super) type Tokens = BTreeMap<&'static str, String>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Phase {
    pub(super) has_auth: bool,
    pub(super) alarm: Option<i64>,
}

impl Phase {
    /// Returns the phase of the request with this number.
    pub(super) fn of(number: u64, no_auth: bool) -> Self {
        let round = number / ROUND % ROUNDS_PER_CYCLE;
        let alarm = match round {
            4 | 19 => Some(NOSPACE),
            8 | 27 => Some(CORRUPT),
            _ => None,
        };
        Self { has_auth: !no_auth && round >= 10, alarm }
    }

    /// Puts the cluster into this phase, and logs the callers in.
    pub(super) async fn restore(self, pair: &mut Pair) -> Result<Tokens> {
        let etcd = pair.clients[ETCD].clone();
        for alarm in etcd.must("Alarm", vec![]).await?.messages("alarms") {
            set_alarm(&etcd, 2, alarm.int("memberID"), alarm.int("alarm")).await?;
        }
        revoke_stray_leases(&etcd).await?;
        // These requests fail if their result already exists.
        let _ = add_user(&etcd, KEEPER).await;
        let _ = etcd.call("RoleAdd", vec![("name", "root".into())]).await;
        grant_role(&etcd, KEEPER, "root").await?;
        match (!etcd.token.is_empty(), self.has_auth) {
            (true, false) => drop(etcd.must("AuthDisable", vec![]).await?),
            (false, true) => {
                // A user without a password cannot get one.
                let _ = etcd.call("UserDelete", vec![("name", "root".into())]).await;
                add_user(&etcd, "root").await?;
                grant_role(&etcd, "root", "root").await?;
                etcd.must("AuthEnable", vec![]).await?;
            }
            _ => {}
        }
        if self.has_auth || !etcd.token.is_empty() {
            log_keeper_in(pair).await?;
        }
        let (etcd, mut tokens) = (&pair.clients[ETCD], Tokens::new());
        if self.has_auth {
            for name in ["root", "ann", "bob", "eve"] {
                tokens.insert(name, restore_user(etcd, name).await?);
            }
            restore_role(etcd, "ann", "a", "\0").await?;
            restore_role(etcd, "bob", "a", "h").await?;
        }
        if let Some(alarm) = self.alarm {
            set_alarm(etcd, 1, pair.voters[ETCD].0, alarm).await?;
        }
        Ok(tokens)
    }
}

/// Gives the pair's clients a new token, or none if authentication is disabled.
pub(super) async fn log_keeper_in(pair: &mut Pair) -> Result<()> {
    let token = match pair.clients[ETCD].login(KEEPER, PASSWORD).await {
        Ok(token) => token,
        Err(status) if status.code() == tonic::Code::FailedPrecondition => String::new(),
        Err(status) => return Err(Error::new(format!("{KEEPER} cannot log in: {}", status.message()))),
    };
    pair.clients.iter_mut().for_each(|client| client.token.clone_from(&token));
    Ok(())
}

async fn set_alarm(etcd: &Client, action: i64, member: i64, alarm: i64) -> Result<()> {
    let fields = vec![("action", action.into()), ("memberID", member.into()), ("alarm", alarm.into())];
    etcd.must("Alarm", fields).await.map(drop)
}

/// Revokes the leases that would accumulate, or whose expiry would make a replay differ.
async fn revoke_stray_leases(etcd: &Client) -> Result<()> {
    for id in etcd.must("LeaseLeases", vec![]).await?.messages("leases").iter().map(|lease| lease.int("ID")) {
        let field = || vec![("ID", Value::Int(id))];
        if !LEASES.contains(&id) || etcd.must("LeaseTimeToLive", field()).await?.int("grantedTTL") < LONG_TTL
        {
            // The lease may have expired.
            let _ = etcd.call("LeaseRevoke", field()).await;
        }
    }
    Ok(())
}

async fn restore_user(etcd: &Client, name: &str) -> Result<String> {
    if let Ok(token) = etcd.login(name, PASSWORD).await {
        return Ok(token);
    }
    if name == "root" {
        etcd.must("UserChangePassword", vec![("name", name.into()), ("password", PASSWORD.into())]).await?;
    } else {
        let _ = etcd.call("UserDelete", vec![("name", name.into())]).await;
        add_user(etcd, name).await?;
    }
    let token = etcd.login(name, PASSWORD).await;
    token.map_err(|status| Error::new(format!("{name} cannot log in: {}", status.message())))
}

/// Gives a user the role of the same name. If that role is new, it may read and write a range.
async fn restore_role(etcd: &Client, name: &str, key: &str, end: &str) -> Result<()> {
    if etcd.call("RoleAdd", vec![("name", name.into())]).await.is_ok() {
        let descriptor =
            methods::find("RoleGrantPermission").parent_pool().get_message_by_name("authpb.Permission");
        let fields = vec![("permType", READWRITE.into()), ("key", key.into()), ("range_end", end.into())];
        let permission = Message::new(descriptor.expect("the API has permissions"), fields);
        etcd.must("RoleGrantPermission", vec![("name", name.into()), ("perm", permission.into())]).await?;
    }
    grant_role(etcd, name, name).await
}

async fn add_user(etcd: &Client, name: &str) -> Result<()> {
    etcd.must("UserAdd", vec![("name", name.into()), ("password", PASSWORD.into())]).await.map(drop)
}

async fn grant_role(etcd: &Client, user: &str, role: &str) -> Result<()> {
    etcd.must("UserGrantRole", vec![("user", user.into()), ("role", role.into())]).await.map(drop)
}
