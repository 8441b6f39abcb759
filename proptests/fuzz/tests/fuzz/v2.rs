//! Generates requests for the v2 API and checks its responses.

use cairn_core::rng::Rng;
use http::Method;
use serde_json::Value;
use serde_json::value::RawValue;

use super::mutate::{self, pick};
use super::{FuzzRequest, FuzzResponse, fuzz};

const METHODS: [Method; 5] = [Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::HEAD];

const KEYS: [&str; 14] = [
    "",
    "/",
    "/a",
    "/a/b",
    "/a/b/c",
    "/dir",
    "/dir/",
    "/_hidden",
    "/_hidden/a",
    "/a/../b",
    "/%61",
    "/%2F",
    "/%ff",
    "//a//",
];

const FIELDS: [&str; 13] = [
    "value",
    "ttl",
    "prevValue",
    "prevIndex",
    "prevExist",
    "wait",
    "waitIndex",
    "recursive",
    "sorted",
    "refresh",
    "dir",
    "quorum",
    "noValueOnSuccess",
];

const VALUES: [&str; 16] = [
    "",
    "true",
    "false",
    "1",
    "0",
    "t",
    "a",
    "a+b",
    "%20",
    "%c3%a9",
    "%ff",
    "%zz",
    "-1",
    "18446744073709551615",
    "18446744073709551616",
    "9223372036854775807",
];

/// The endpoints other than `/v2/keys`, each with a valid body.
const OTHERS: [(&str, &str); 10] = [
    ("/v2/members", r#"{"peerURLs":["http://127.0.0.1:1"]}"#),
    ("/v2/members/1", r#"{"peerURLs":["http://127.0.0.1:1"]}"#),
    ("/v2/stats/store", ""),
    ("/v2/stats/self", ""),
    ("/v2/machines", ""),
    ("/v2/auth/users/alice", r#"{"user":"alice","password":"secret","roles":["reader"]}"#),
    ("/v2/auth/users/alice", r#"{"user":"alice","grant":["reader"],"revoke":["writer"]}"#),
    ("/v2/auth/roles/reader", r#"{"role":"reader","permissions":{"kv":{"read":["/a/*"],"write":[]}}}"#),
    ("/v2/auth/roles/reader", r#"{"role":"reader","grant":{"kv":{"read":["/b"],"write":["*"]}}}"#),
    ("/v2/auth/roles", ""),
];

const NAMES: [&str; 10] =
    ["peerURLs", "user", "password", "roles", "role", "permissions", "kv", "read", "write", "grant"];

fn fields(rng: &mut Rng) -> Vec<u8> {
    let pairs: Vec<String> =
        (0..rng.below(4)).map(|_| format!("{}={}", pick(rng, &FIELDS), pick(rng, &VALUES))).collect();
    let text = pairs.join("&").into_bytes();
    if rng.chance(1, 4) { mutate::bytes(rng, &text) } else { text }
}

fn generate(rng: &mut Rng) -> FuzzRequest {
    let method = pick(rng, &METHODS).clone();
    if rng.chance(1, 8) {
        let (path, document) = *pick(rng, &OTHERS);
        let others: Vec<&str> = OTHERS.iter().map(|(_, document)| *document).collect();
        let body = mutate::document(rng, document, &NAMES, &others);
        return FuzzRequest { method, uri: path.to_owned(), form: false, body, may_block: false };
    }
    let key = *pick(rng, &KEYS);
    let key = match rng.chance(1, 8) {
        true => String::from_utf8_lossy(&mutate::bytes(rng, key.as_bytes())).into_owned(),
        false => key.to_owned(),
    };
    let query = String::from_utf8_lossy(&fields(rng)).into_owned();
    let body = fields(rng);
    let may_block = query.contains("wait");
    FuzzRequest { method, uri: format!("/v2/keys{key}?{query}"), form: !rng.chance(1, 20), body, may_block }
}

/// A JSON error from `/v2/keys` must have a code, a message and an index. Other endpoints return only a
/// message, or plain text.
fn check(request: &FuzzRequest, response: &FuzzResponse) -> Result<(), String> {
    let is_json = response.headers.get("content-type").is_some_and(|kind| kind == "application/json");
    if !is_json || response.body.is_empty() {
        let valid =
            response.body.is_empty() || response.body.ends_with(b"\n") || response.status.is_success();
        return if valid { Ok(()) } else { Err("a plain text error must end with a newline".to_owned()) };
    }
    // `Value` limits nesting, and directories can be nested deeply.
    let document: &RawValue = match serde_json::from_slice(&response.body) {
        Ok(document) => document,
        Err(error) if response.complete => return Err(error.to_string()),
        Err(_) => return Ok(()),
    };
    if response.status.is_success() {
        return Ok(());
    }
    let document: Value = serde_json::from_str(document.get()).map_err(|error| error.to_string())?;
    let has = |name: &str| document.get(name).is_some();
    let about_keys = request.uri.starts_with("/v2/keys");
    let valid = match about_keys {
        true => has("errorCode") && has("message") && has("index"),
        false => has("message"),
    };
    if valid { Ok(()) } else { Err("the error is not in the v2 API's format".to_owned()) }
}

#[test]
fn the_v2_api_responds_to_every_request() {
    fuzz(generate, check);
}
