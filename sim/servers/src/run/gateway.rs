//! Random requests of the whole API, and dumps of the whole state. Both use the JSON gateway, which etcd and Cairn share.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_guest::ROOT;
use serde_json::{Value, json};

use super::Run;
use crate::plan::Setting;

/// The name and the password of a user whose only role has the same name.
pub(super) const GUEST: &str = "guest";

/// Removes the fields that depend on the member, and rounds the remaining lifetimes to 1,000 seconds.
fn strip(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !["cluster_id", "member_id", "raft_term"].contains(&&**name));
            for (_, ttl) in fields.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case("ttl")) {
                let seconds = ttl.as_i64().or_else(|| ttl.as_str()?.parse().ok());
                *ttl = json!(seconds.map(|seconds| (seconds + 500) / 1000));
            }
            fields.values_mut().for_each(strip);
        }
        Value::Array(items) => items.iter_mut().for_each(strip),
        _ => {}
    }
}

impl Run {
    pub(super) async fn post(
        &self,
        host: usize,
        token: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, String> {
        let body = self
            .http_as(token, self.client_url(host), "POST", &format!("/v3/{path}"), body.to_string())
            .await?;
        let mut value = serde_json::from_str(&body).map_err(|error| error.to_string())?;
        strip(&mut value);
        Ok(value)
    }

    /// Returns a token, which is empty without authentication.
    pub(super) async fn log_in(&self, host: usize, user: &str) -> Result<String, String> {
        if !self.plan.has(Setting::Auth) {
            return Ok(String::new());
        }
        let response =
            self.post(host, "", "auth/authenticate", &json!({ "name": user, "password": user })).await?;
        Ok(response["token"].as_str().unwrap_or_default().to_owned())
    }

    fn draw_key(&self) -> String {
        STANDARD.encode([b'a' + self.dice.below(8) as u8])
    }

    /// The range may be empty or reversed.
    fn draw_range(&self) -> Value {
        json!({ "key": self.draw_key(), "range_end": if self.dice.one_in(3) { String::new() } else { self.draw_key() } })
    }

    fn draw_operation(&self) -> Value {
        match self.dice.below(8) {
            0..2 => json!({ "request_delete_range": self.draw_range() }),
            2 => json!({ "request_txn": self.draw_transaction() }),
            3 => {
                json!({ "request_put": { "key": self.draw_key(), "ignore_value": true, "ignore_lease": self.dice.one_in(2) } })
            }
            _ => {
                json!({ "request_put": { "key": self.draw_key(), "value": self.draw_key(), "lease": self.dice.pick(&[0, 0, 1, 2]) } })
            }
        }
    }

    fn draw_transaction(&self) -> Value {
        let mut compare = self.draw_range();
        let (target, field) =
            self.dice.pick(&[("VERSION", "version"), ("MOD", "mod_revision"), ("LEASE", "lease")]);
        (compare["target"], compare[field], compare["result"]) =
            (json!(target), json!(self.dice.below(3)), json!(self.dice.below(4)));
        let operations = || Vec::from_iter((0..1 + self.dice.below(2)).map(|_| self.draw_operation()));
        json!({ "compare": Vec::from_iter(self.dice.one_in(2).then_some(compare)), "success": operations(), "failure": operations() })
    }

    /// The order of more than twelve permissions depends on the Go release that has built etcd.
    async fn may_grant(&self, host: usize, token: &str) -> Result<bool, String> {
        Ok(!self.plan.is_etcd_old
            || self.post(host, token, "auth/role/get", &json!({ "role": GUEST })).await?["perm"][11]
                .is_null())
    }

    /// Sends random writes, of which many are invalid or forbidden. No lease or key expires during a run.
    pub(super) async fn write_at_random(&self, host: usize, count: u64) -> Result<(), String> {
        let (root, guest) = (self.log_in(host, ROOT).await?, self.log_in(host, GUEST).await?);
        let alarm = |action| json!({ "action": action, "memberID": 1, "alarm": "NOSPACE" });
        let mut revision = json!(1);
        for _ in 0..count {
            let (mut range, user) = (self.draw_range(), format!("user{}", self.dice.below(8)));
            (range["permType"], range["role"]) = (json!(self.dice.below(3)), json!(GUEST));
            let guest = if self.dice.one_in(4) { String::new() } else { guest.clone() };
            let (token, path, body) = match self.dice.below(40) {
                0..8 if !self.may_grant(host, &root).await? => continue,
                0..8 => (&root, "auth/role/grant", json!({ "name": GUEST, "perm": range })),
                8..11 => (&root, "auth/role/revoke", range),
                11 => (
                    &root,
                    "auth/user/add",
                    json!({ "name": user, "password": "p".repeat(1 + self.dice.below(128) as usize) }),
                ),
                12 => (&root, "auth/user/delete", json!({ "name": user })),
                13..15 => (&root, "lease/grant", json!({ "ID": 1 + self.dice.below(2), "TTL": 100_000 })),
                15 => (&guest, "lease/revoke", json!({ "ID": 1 + self.dice.below(2) })),
                16 if self.dice.one_in(4) => {
                    (&root, "kv/compaction", json!({ "revision": revision, "physical": true }))
                }
                17 => (&root, "maintenance/alarm", alarm("ACTIVATE")),
                18..21 => (&root, "maintenance/alarm", alarm("DEACTIVATE")),
                21..24 => (&guest, "kv/deleterange", range),
                24..28 => (&root, "kv/txn", self.draw_transaction()),
                _ => (&guest, "kv/txn", self.draw_transaction()),
            };
            if let Ok(response) = self.post(host, token, path, &body).await {
                revision = response["header"]["revision"].clone();
            }
            if self.plan.has(Setting::V2) && self.dice.one_in(2) {
                let (path, query) = (
                    self.dice.pick(&["a", "a/b", "c", "c/d/e", &user]),
                    self.dice.pick(&["", "ttl=100000", "recursive=true", "prevExist=true"]),
                );
                let method = self.dice.pick(&["PUT", "PUT", "POST", "DELETE"]);
                let _ = self
                    .http(self.client_url(host), method, &format!("/v2/keys/{path}?value={user}&{query}"))
                    .await;
            }
        }
        self.post(host, &root, "maintenance/alarm", &alarm("DEACTIVATE")).await?;
        // Without any key, etcd's hash depends on the progress of its compaction.
        self.post(host, &root, "kv/put", &json!({ "key": STANDARD.encode("z") })).await.map(drop)
    }

    /// Returns the keys with their recent history, the leases, the users, the permissions, and last the v2 store.
    pub(super) async fn dump(&self, host: usize) -> Result<Vec<Value>, String> {
        let token = self.log_in(host, ROOT).await?;
        let post = async |path, body: Value| self.post(host, &token, path, &body).await;
        let keys =
            |revision| json!({ "key": STANDARD.encode("a"), "range_end": "AA==", "revision": revision });
        let mut parts = vec![post("kv/range", keys(0)).await?];
        let revision: i64 =
            parts[0]["header"]["revision"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
        for age in [1, 4, 16] {
            parts.push(
                post("kv/range", keys(revision - age)).await.or_else(|error| {
                    if error.contains("compacted") { Ok(Value::Null) } else { Err(error) }
                })?,
            );
        }
        for id in [1, 2] {
            let mut lease = post("lease/timetolive", json!({ "ID": id, "keys": true })).await?;
            lease["keys"].as_array_mut().into_iter().for_each(|keys| keys.sort_by_key(Value::to_string));
            parts.push(lease);
        }
        parts.push(post("auth/user/list", json!({})).await?);
        parts.push(post("auth/role/get", json!({ "role": GUEST })).await?);
        let mut tree = Value::Null;
        if self.plan.has(Setting::V2) {
            let body =
                self.http(self.client_url(host), "GET", "/v2/keys/?recursive=true&sorted=true").await?;
            tree = serde_json::from_str(&body).map_err(|error| error.to_string())?;
            strip(&mut tree);
        }
        Ok([parts, vec![tree]].concat())
    }
}
