//! Tests of the request parser and the JSON encoder. The end-to-end tests compare HTTP responses with etcd.

use cairn_core::v2::{Action, Code, Command, Event, Expected, KeyNode, Path, V2Error, Watch};
use http::Method;

use super::form::{Form, KeysRequest, decode, unescape};
use super::json;

fn path(text: &str) -> Path {
    Path::new(text.as_bytes()).unwrap()
}

fn parse(method: Method, key: &str, body: &str, query: &str) -> Result<KeysRequest, V2Error> {
    decode(&method, key.as_bytes(), &Form::parse(body.as_bytes(), query.as_bytes())?)
}

fn change(method: Method, key: &str, body: &str) -> Command {
    match parse(method, key, body, "") {
        Ok(KeysRequest::Change { command, .. }) => command,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_conditions_of_a_put_select_its_command() {
    let (k, v) = (|| path("k"), || "v".into());
    let set = |ttl, refresh| Command::Set { path: k(), dir: false, value: v(), ttl, refresh };
    assert_eq!(change(Method::PUT, "/k", "value=v"), set(None, false));
    assert_eq!(change(Method::PUT, "/k", "value=v&ttl=5&prevIndex=0"), set(Some(5), false));
    let create = Command::Create { path: k(), dir: false, value: v(), ttl: None };
    assert_eq!(change(Method::PUT, "/k", "value=v&prevExist=false&prevValue=x"), create);
    let update = Command::Update { path: k(), value: v(), ttl: None, refresh: false };
    assert_eq!(change(Method::PUT, "/k", "value=v&prevExist=true"), update);
    let expected = Expected { value: "a b".into(), index: 7 };
    let swap = Command::CompareAndSwap { path: k(), expected, value: v(), ttl: None, refresh: false };
    assert_eq!(change(Method::PUT, "/k", "value=v&prevExist=true&prevValue=a+b&prevIndex=7"), swap);
    let refresh = Command::Update { path: k(), value: "".into(), ttl: Some(3), refresh: true };
    assert_eq!(change(Method::PUT, "/k", "refresh=true&ttl=3&prevExist=true"), refresh);
}

#[test]
fn the_first_error_is_reported() {
    let code = |method, body| parse(method, "/k", body, "").unwrap_err().code;
    let put = |body| code(Method::PUT, body);
    assert_eq!(put("prevIndex=x&recursive=x"), Code::IndexNotNumber);
    assert_eq!(put("recursive=yes&ttl=x"), Code::InvalidField);
    assert_eq!(put("wait=true"), Code::InvalidField);
    assert_eq!(put("prevValue=&ttl=x"), Code::PrevValueRequired);
    assert_eq!(put("ttl=-1"), Code::TtlNotNumber);
    assert_eq!(put("ttl=18446744073709551616"), Code::TtlNotNumber);
    assert_eq!(put("refresh=true&value=v"), Code::RefreshValue);
    assert_eq!(put("refresh=true"), Code::RefreshTtlRequired);
    assert_eq!(put("a;b"), Code::InvalidForm);
    assert_eq!(put("value=%g0"), Code::InvalidForm);
    let deepest = "/a".repeat(cairn_core::v2::DEPTH_MAX);
    assert!(parse(Method::PUT, &deepest, "", "").is_ok());
    assert_eq!(parse(Method::POST, &deepest, "", "").unwrap_err().code, Code::InvalidField);
}

#[test]
fn a_quorum_read_does_not_wait() {
    let get = |query| parse(Method::GET, "/k", "", query).unwrap();
    let watch = Watch { path: path("k"), recursive: true, since: 9 };
    assert_eq!(get("wait=1&recursive=t&waitIndex=9"), KeysRequest::Wait { watch, stream: false });
    assert_eq!(
        get("wait=1&quorum=true"),
        KeysRequest::Get { path: path("k"), recursive: false, quorum: true },
        "as etcd"
    );
}

#[test]
fn json_is_formatted_as_in_go() {
    let text = |bytes: &[u8]| {
        let mut out = Vec::new();
        json::string(&mut out, bytes);
        String::from_utf8(out).unwrap()
    };
    assert_eq!(
        text("a\"\\\n\r\t\u{8}\u{7f}<>& é\u{2028}".as_bytes()),
        "\"a\\\"\\\\\\n\\r\\t\\u0008\u{7f}\\u003c\\u003e\\u0026 é\\u2028\""
    );
    assert_eq!(text(b"\xff\xe2\x82x"), r#""\ufffd\ufffd\ufffdx""#);
    let node = KeyNode {
        key: path("a"),
        value: Some("1".into()),
        expires: Some(1_797_544_861_963_992_760),
        ttl: 4,
        modified_index: 9,
        created_index: 8,
        ..KeyNode::default()
    };
    let root = KeyNode { dir: true, nodes: vec![node], ..KeyNode::default() };
    let mut event = Event { action: Action::Get, node: root, prev_node: None, refresh: false };
    assert_eq!(
        String::from_utf8(json::event(&event, false)).unwrap(),
        "{\"action\":\"get\",\"node\":{\"dir\":true,\"nodes\":[{\"key\":\"/a\",\"value\":\"1\",\
         \"expiration\":\"2026-12-17T22:01:01.96399276Z\",\"ttl\":4,\"modifiedIndex\":9,\"createdIndex\":8}]}}\n"
    );
    event.action = Action::Set;
    assert_eq!(json::event(&event, true), b"{\"action\":\"set\"}\n");
}

/// A seeded generator, so that failures are reproducible.
struct Bytes(u64);

impl Bytes {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % bound
    }

    /// Generates input from tokens that are meaningful to the parser, mixed with others.
    fn text(&mut self) -> Vec<u8> {
        const PIECES: [&[u8]; 34] = [
            b"&",
            b"=",
            b"%",
            b"%2",
            b"%2F",
            b"%ff",
            b"+",
            b";",
            b"/",
            b"//",
            b"..",
            b".",
            b"_",
            b"true",
            b"false",
            b"0",
            b"1",
            b"18446744073709551615",
            b"-1",
            b"value",
            b"ttl",
            b"prevValue",
            b"prevIndex",
            b"prevExist",
            b"wait",
            b"waitIndex",
            b"recursive",
            b"refresh",
            b"dir",
            b"quorum",
            b"stream",
            b"noValueOnSuccess",
            b"\xc3\xa9",
            b"\xff\0",
        ];
        (0..self.below(20)).flat_map(|_| PIECES[self.below(PIECES.len())].to_vec()).collect()
    }
}

#[test]
fn any_request_is_decoded_or_rejected() {
    let mut bytes = Bytes(7);
    let (mut decoded, mut refused) = (0, 0);
    for _ in 0..50_000 {
        let (key, body, query) = (bytes.text(), bytes.text(), bytes.text());
        let method =
            [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE][bytes.below(5)].clone();
        let Ok(key) = unescape(&key, false) else { continue };
        match Form::parse(&body, &query).and_then(|form| decode(&method, &key, &form)) {
            Ok(_) => decoded += 1,
            Err(error) => {
                refused += 1;
                assert!((200..300).contains(&(error.code as u16)) && error.index == 0, "{error:?}");
                let body = json::error(&error);
                serde_json::from_slice::<serde_json::Value>(&body).expect("errors are JSON");
            }
        }
    }
    assert!(decoded > 1000 && refused > 1000, "{decoded} and {refused}");
}
