//! Generates requests for the JSON gateway and checks its responses.

use cairn_core::rng::Rng;
use http::{Method, StatusCode};
use serde_json::Value;
use serde_json::value::RawValue;

use super::mutate::{self, pick};
use super::{FuzzRequest, FuzzResponse, fuzz};

/// Each path with a valid request, and whether the response may block or stream forever.
const VALID: [(&str, &str, bool); 44] = [
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy","lease":"0","prev_kv":true}"#, false),
    ("kv/put", r#"{"key":"YQ==","ignore_value":true,"ignore_lease":false}"#, false),
    (
        "kv/range",
        r#"{"key":"AA==","range_end":"AA==","limit":"5","sort_order":"DESCEND","sort_target":"KEY","keys_only":true}"#,
        false,
    ),
    (
        "kv/range",
        r#"{"key":"Zm9v","revision":"2","serializable":true,"min_mod_revision":"1","max_create_revision":9}"#,
        false,
    ),
    ("kv/deleterange", r#"{"key":"Zm9v","range_end":"Zm9w","prev_kv":true}"#, false),
    (
        "kv/txn",
        r#"{"compare":[{"key":"Zm9v","target":"VALUE","result":"EQUAL","value":"YmF6"},{"key":"YQ==","target":"VERSION","version":"1"}],"success":[{"request_range":{"key":"Zm9v"}},{"request_put":{"key":"Yg==","value":"Yg=="}}],"failure":[{"request_delete_range":{"key":"Zm9v"}},{"request_txn":{"success":[{"request_put":{"key":"Yw=="}}]}}]}"#,
        false,
    ),
    ("kv/compaction", r#"{"revision":"3","physical":true}"#, false),
    (
        "watch",
        r#"{"create_request":{"key":"Zm9v","range_end":"AA==","start_revision":"1","progress_notify":true,"filters":["NOPUT"],"prev_kv":true,"watch_id":"7","fragment":true}}"#,
        true,
    ),
    (
        "watch",
        r#"{"create_request":{"key":"Zm9v"}}{"progress_request":{}}{"cancel_request":{"watch_id":"0"}}"#,
        true,
    ),
    ("lease/grant", r#"{"TTL":"100","ID":"7"}"#, false),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":"8"}"#, false),
    ("lease/timetolive", r#"{"ID":"7","keys":true}"#, false),
    ("lease/leases", "{}", false),
    ("lease/revoke", r#"{"ID":"7"}"#, false),
    ("cluster/member/list", r#"{"linearizable":true}"#, false),
    ("cluster/member/add", r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#, false),
    ("cluster/member/update", r#"{"ID":"1","peerURLs":["http://127.0.0.1:1"]}"#, false),
    ("cluster/member/promote", r#"{"ID":"1"}"#, false),
    ("maintenance/alarm", r#"{"action":"ACTIVATE","memberID":"1","alarm":"NOSPACE"}"#, false),
    ("maintenance/alarm", r#"{"action":"DEACTIVATE","memberID":"1","alarm":"NOSPACE"}"#, false),
    ("maintenance/status", "{}", false),
    ("maintenance/defragment", "{}", false),
    ("maintenance/hash", "{}", false),
    ("maintenance/hashkv", r#"{"revision":"2"}"#, false),
    ("maintenance/snapshot", "{}", true),
    ("maintenance/transfer-leadership", r#"{"targetID":"1"}"#, false),
    ("maintenance/downgrade", r#"{"action":"VALIDATE","version":"3.6"}"#, false),
    ("auth/status", "{}", false),
    ("auth/authenticate", r#"{"name":"root","password":"secret"}"#, false),
    (
        "auth/user/add",
        r#"{"name":"alice","password":"secret","options":{"no_password":true},"hashedPassword":""}"#,
        false,
    ),
    ("auth/user/get", r#"{"name":"alice"}"#, false),
    ("auth/user/changepw", r#"{"name":"alice","password":"changed"}"#, false),
    ("auth/user/grant", r#"{"user":"alice","role":"reader"}"#, false),
    ("auth/user/revoke", r#"{"name":"alice","role":"reader"}"#, false),
    ("auth/role/add", r#"{"name":"reader"}"#, false),
    (
        "auth/role/grant",
        r#"{"name":"reader","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}"#,
        false,
    ),
    ("auth/role/get", r#"{"role":"reader"}"#, false),
    ("auth/role/revoke", r#"{"role":"reader","key":"YQ==","range_end":"Yg=="}"#, false),
    ("lock/lock", r#"{"name":"bG9jaw==","lease":"7"}"#, true),
    ("lock/unlock", r#"{"key":"bG9jaw=="}"#, false),
    ("election/campaign", r#"{"name":"bmFtZQ==","value":"bWU=","lease":"7"}"#, true),
    (
        "election/proclaim",
        r#"{"leader":{"name":"bmFtZQ==","key":"a2V5","rev":"5","lease":"7"},"value":"bWU="}"#,
        false,
    ),
    ("election/observe", r#"{"name":"bmFtZQ=="}"#, true),
    ("election/leader", r#"{"name":"bmFtZQ=="}"#, false),
];

/// Field names of various messages, in snake case and in camel case.
const NAMES: [&str; 34] = [
    "key",
    "range_end",
    "rangeEnd",
    "value",
    "lease",
    "ID",
    "TTL",
    "limit",
    "revision",
    "sort_order",
    "sortTarget",
    "compare",
    "success",
    "failure",
    "request_txn",
    "requestTxn",
    "request_put",
    "request_range",
    "requestDeleteRange",
    "target",
    "result",
    "version",
    "mod_revision",
    "create_request",
    "cancel_request",
    "watch_id",
    "filters",
    "name",
    "password",
    "perm",
    "permType",
    "peerURLs",
    "action",
    "nope",
];

fn generate(rng: &mut Rng) -> FuzzRequest {
    let (path, document, may_block) = *pick(rng, &VALID);
    let others: Vec<&str> = VALID.iter().map(|(_, document, _)| *document).collect();
    let (path, may_block) = match rng.chance(1, 20) {
        true => {
            let (path, _, may_block) = *pick(rng, &VALID);
            (path, may_block)
        }
        false => (path, may_block),
    };
    let prefix = if rng.chance(1, 20) { "/v3beta/" } else { "/v3/" };
    let method = if rng.chance(1, 100) { Method::PUT } else { Method::POST };
    let body = mutate::document(rng, document, &NAMES, &others);
    FuzzRequest { method, uri: format!("{prefix}{path}"), form: false, body, may_block }
}

/// An error must be a JSON object with etcd's fields. A wrong HTTP method gets a line of plain text instead.
fn check(request: &FuzzRequest, response: &FuzzResponse) -> Result<(), String> {
    if request.method != Method::POST {
        let refused =
            response.status == StatusCode::METHOD_NOT_ALLOWED && response.body == b"Method Not Allowed\n";
        return if refused { Ok(()) } else { Err("methods other than POST must be rejected".to_owned()) };
    }
    // `Value` limits nesting, and transactions can be nested deeply.
    let documents = serde_json::Deserializer::from_slice(&response.body).into_iter::<&RawValue>();
    let documents: Vec<&RawValue> = match documents.collect() {
        Ok(documents) => documents,
        Err(error) if response.complete => return Err(error.to_string()),
        // Only a part of the body was read.
        Err(_) => return Ok(()),
    };
    if response.status.is_success() {
        return match documents.iter().all(|document| document.get().starts_with('{')) {
            true => Ok(()),
            false => Err("a response must consist of JSON objects".to_owned()),
        };
    }
    let [error] = documents.as_slice() else { return Err("an error must be a single document".to_owned()) };
    let error: Value = serde_json::from_str(error.get()).map_err(|error| error.to_string())?;
    let fields: Vec<&String> = error.as_object().into_iter().flat_map(|error| error.keys()).collect();
    let valid = fields == ["code", "error", "message"]
        && error["code"].as_u64().is_some_and(|code| (1..=16).contains(&code))
        && error["message"].as_str().is_some_and(|message| !message.is_empty())
        && error["message"] == error["error"];
    if valid { Ok(()) } else { Err("the error is not in the gateway's format".to_owned()) }
}

#[test]
fn the_gateway_responds_to_every_request() {
    fuzz(generate, check);
}
