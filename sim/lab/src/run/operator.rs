//! The lab's own requests to the cluster. They come from a machine that no fault hits, and use the JSON gateway, which
//! Cairn and etcd share.

use std::net::Ipv4Addr;
use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cairn_machine::{Exit, Finished, Machine, Program, world};
use cairn_sim::time::{MS, SECOND};
use futures::future::{Either, select};
use serde_json::{Map, Value, json};

use crate::failure::Failure;
use crate::fault::Host;
use crate::lab::{self, Lab};
use crate::request;

pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
/// A member without faults must serve within this time, which covers TCP's backoff after a partition.
const SERVICE_TIMEOUT: u64 = 180 * SECOND;
const REQUEST_TIMEOUT: u64 = 5 * SECOND;
/// A compaction must soon move on from a member that a fault has hit.
const PROBE_TIMEOUT: u64 = 300 * MS;
const RETRY_PAUSE: u64 = 400 * MS;
const RANGE: &str = "/v3/kv/range";

#[derive(Clone)]
pub(super) struct Operator {
    machine: Machine,
    client: Program,
    members: Vec<Host>,
}

impl Operator {
    pub(super) fn new(lab: &Lab, machine: Machine) -> Self {
        Self { machine, client: lab.own_program(Vec::new()), members: lab.members() }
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
        // The gateway omits empty lists and values, and the number 0.
        for pair in response["kvs"].as_array().into_iter().flatten() {
            let encoded = |field: &str| pair[field].as_str().unwrap_or_default();
            let decoded = |field: &str| text(&STANDARD.decode(encoded(field)).unwrap_or_default());
            let mut entry = json!({ "value": decoded("value"), "base64": encoded("value") });
            for field in ["version", "create_revision", "mod_revision", "lease"] {
                entry[field] = json!(encoded(field).parse::<i64>().unwrap_or(0));
            }
            store.insert(decoded("key"), entry);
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
        let args = request::arguments(lab::client_address(member), path, body);
        let (process, output) = self.machine.spawn(Program { args, ..self.client.clone() });
        let no_service = |reason: String| Failure::NoService { member, reason };
        let finished = pin!(Finished::collect(output));
        let Either::Left((Finished { exit, text }, _)) = select(finished, world::sleep(timeout)).await else {
            process.kill();
            return Err(no_service("a request got no response".to_owned()));
        };
        if let Some(failure) = Failure::of_simulator("the lab's own client", &exit) {
            return Err(failure);
        }
        match exit {
            Exit::Code(0) => serde_json::from_str(&text).map_err(|error| no_service(error.to_string())),
            Exit::Code(code) if code == i32::from(request::REJECTED) => {
                Err(Failure::Rejected { path, reason: text })
            }
            _ => Err(no_service(text)),
        }
    }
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
