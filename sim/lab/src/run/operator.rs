//! The lab's own requests to the cluster. They come from a machine that no fault hits, and use the JSON gateway, which
//! Cairn and etcd share.

use std::io;
use std::net::Ipv4Addr;
use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_machine::{Machine, world};
use cairn_sim::time::{MS, SECOND};
use futures::future::{Either, select};
use serde_json::{Map, Value, json};

use super::http::{self, Response};
use crate::failure::Failure;
use crate::fault::Host;
use crate::lab::Lab;

pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
/// A member without faults must serve within this time, which covers TCP's backoff after a partition.
const SERVICE_TIMEOUT: u64 = 180 * SECOND;
const REQUEST_TIMEOUT: u64 = 5 * SECOND;
/// A request that any member can serve must soon move on from a member that a fault has hit.
const PROBE_TIMEOUT: u64 = 300 * MS;
const RETRY_PAUSE: u64 = 400 * MS;
const RANGE: &str = "/v3/kv/range";

/// What the cluster knows of a lease.
pub(super) enum Term {
    /// The times are seconds.
    Running {
        granted: i64,
        left: i64,
    },
    Over,
}

#[derive(Clone)]
pub(super) struct Operator {
    machine: Machine,
    members: Vec<Host>,
}

impl Operator {
    pub(super) fn new(lab: &Lab, machine: Machine) -> Self {
        Self { machine, members: lab.members() }
    }

    pub(super) fn power_off(&self) {
        self.machine.power_off();
    }

    /// Waits until each member has a leader and serves.
    pub(super) async fn await_service(&self) -> Result<(), Failure> {
        for member in &self.members {
            self.insist(*member, "/health", "").await?;
        }
        Ok(())
    }

    pub(super) async fn put(&self, key: &str, value: &str) -> Result<(), Failure> {
        let body = json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) });
        self.insist(self.members[0], "/v3/kv/put", &body.to_string()).await.map(drop)
    }

    /// Returns all keys, in the format of `store.json`.
    pub(super) async fn read_store(&self) -> Result<Value, Failure> {
        let body = json!({ "key": STANDARD.encode([0]), "range_end": STANDARD.encode([0]) });
        let response = self.insist(self.members[0], RANGE, &body.to_string()).await?;
        let mut store = Map::new();
        for pair in response["kvs"].as_array().into_iter().flatten() {
            let value = bytes(&pair["value"]);
            let mut entry = json!({ "value": text(&value), "base64": STANDARD.encode(&value) });
            for field in ["version", "create_revision", "mod_revision", "lease"] {
                entry[field] = json!(number(&pair[field]));
            }
            store.insert(text(&bytes(&pair["key"])), entry);
        }
        Ok(Value::Object(store))
    }

    /// Compacts through the first member that serves, if there is one. The compaction may take effect without a response,
    /// so `on_send` is called before it.
    pub(super) async fn compact(&self, on_send: impl FnOnce()) {
        let read = json!({ "key": STANDARD.encode([0]) }).to_string();
        for member in &self.members {
            let Ok(response) = self.send(*member, RANGE, &read, PROBE_TIMEOUT).await else { continue };
            let body = json!({ "revision": response["header"]["revision"] }).to_string();
            on_send();
            let _ = self.send(*member, "/v3/kv/compaction", &body, REQUEST_TIMEOUT).await;
            return;
        }
    }

    /// Watches all keys. Each line of the response is a JSON object.
    pub(super) async fn watch(&self, member: Host, revision: i64) -> io::Result<Response> {
        let all = STANDARD.encode([0]);
        let request = json!({ "key": all, "range_end": all, "start_revision": revision, "prev_kv": true });
        http::send(&self.machine, member, "/v3/watch", &json!({ "create_request": request }).to_string())
            .await
    }

    /// Asks the first member that serves, if there is one.
    pub(super) async fn lease_term(&self, lease: i64) -> Option<Term> {
        let body = json!({ "ID": lease.to_string() }).to_string();
        for member in &self.members {
            let Ok(response) = self.send(*member, "/v3/lease/timetolive", &body, PROBE_TIMEOUT).await else {
                continue;
            };
            let (granted, left) = (number(&response["grantedTTL"]), number(&response["TTL"]));
            return Some(if granted > 0 { Term::Running { granted, left } } else { Term::Over });
        }
        None
    }

    /// Repeats a request while the member does not serve.
    async fn insist(&self, member: Host, path: &'static str, body: &str) -> Result<Value, Failure> {
        let deadline = world::now() + SERVICE_TIMEOUT;
        loop {
            match self.send(member, path, body, REQUEST_TIMEOUT).await {
                Err(Failure::NoService { .. }) if world::now() < deadline => world::sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }

    async fn send(
        &self,
        member: Host,
        path: &'static str,
        body: &str,
        timeout: u64,
    ) -> Result<Value, Failure> {
        let no_service = |reason: String| Failure::NoService { member, reason };
        let exchange = pin!(async {
            let response = http::send(&self.machine, member, path, body).await?;
            io::Result::Ok((response.status, response.rest().await?))
        });
        let Either::Left((result, _)) = select(exchange, world::sleep(timeout)).await else {
            return Err(no_service("a request got no response".to_owned()));
        };
        match result.map_err(|error| no_service(error.to_string()))? {
            (200, text) => serde_json::from_str(&text).map_err(|error| no_service(error.to_string())),
            // A repetition would get this status too.
            (400..500, reason) => Err(Failure::Rejected { path, reason }),
            (_, text) => Err(no_service(text)),
        }
    }
}

/// Decodes an integer of the gateway, which omits the number 0.
pub(super) fn number(field: &Value) -> i64 {
    field.as_str().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Decodes a key or a value of the gateway, which omits empty ones.
pub(super) fn bytes(field: &Value) -> Vec<u8> {
    STANDARD.decode(field.as_str().unwrap_or_default()).unwrap_or_default()
}

/// Writes the bytes that are not UTF-8 as `\xNN`, so that different binary keys stay apart.
fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}
