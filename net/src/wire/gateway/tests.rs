//! Tests of the JSON mapping. The end-to-end tests compare whole calls with a real etcd.

use prost_reflect::MethodDescriptor;

use super::*;

fn method(path: &str) -> MethodDescriptor {
    json::descriptor(Method::of_json_path(&format!("/v3/{path}")).expect("a known path"))
}

#[test]
fn the_table_has_exactly_the_defined_methods() {
    let is_for_clients = |name: &str| !name.starts_with("cairn.peer.") && !name.starts_with("opentelemetry.");
    for service in json::POOL.services().filter(|service| is_for_clients(service.full_name())) {
        for defined in service.methods() {
            let path = format!("/{}/{}", service.full_name(), defined.name());
            let row = Method::of_path(&path).unwrap_or_else(|| panic!("{path} has no row")).row();
            let streams = (row.kind == Kind::Bidirectional, row.kind != Kind::Unary);
            assert_eq!(streams, (defined.is_client_streaming(), defined.is_server_streaming()), "{path}");
        }
    }
    for method in Method::ALL {
        assert_eq!(json::descriptor(*method).name(), method.row().name);
        for path in method.row().json {
            assert_eq!(Method::of_json_path(&format!("/v3beta/{path}")), Some(*method));
        }
    }
    assert_eq!(Method::of_json_path("/v3/kv/range/"), None);
}

#[test]
fn requests_are_read_in_all_spellings() {
    let range = method("kv/range");
    let read = |text: &str| {
        let mut requests = json::read(&range, text.to_owned().into())?;
        Ok::<_, Failure>(requests.next().expect("a call has a request"))
    };
    let wanted =
        read(r#"{"key":"Zm9v","range_end":"AA==","limit":"5","sort_order":"DESCEND"}"#).expect("valid");
    for same in [
        r#"{"key":"Zm9v","rangeEnd":"AA==","limit":5,"sortOrder":2}"#,
        r#" {"sort_order":"DESCEND","unknown":{"a":[1]},"limit":"5","range_end":"AA==","key":"Zm9v"} trailing"#,
    ] {
        assert_eq!(read(same), Ok(wanted.clone()), "{same}");
    }
    assert_eq!(read(""), Ok(Vec::new()));
    assert_eq!(read("null"), Ok(Vec::new()));
    for invalid in ["{", "[]", r#"{"key":1}"#, r#"{"key":"%%%"}"#, r#"{"limit":"x"}"#] {
        let failure = read(invalid).expect_err(invalid);
        assert_eq!(failure.code, tonic::Code::InvalidArgument, "{invalid}");
    }
    assert_eq!(read("{").expect_err("half a document").message, "unexpected EOF");
}

#[test]
fn a_stream_has_several_documents() {
    let keepalive = method("lease/keepalive");
    let read = |text: &str| json::read(&keepalive, text.to_owned().into()).map(Iterator::count);
    assert_eq!(read(r#"{"ID":"7"}{"ID":"7"}"#), Ok(2));
    assert_eq!(read("{\"ID\":\"7\"}\n{\"ID\":7}\n"), Ok(2));
    assert_eq!(read(r#"{"ID":"7"}{"ID":"7"} {"ID":"#), Ok(2), "what is malformed later ends the stream");
    assert_eq!(read(""), Ok(0));
    assert_eq!(read(r#"{"ID":"#).expect_err("half a document").code, tonic::Code::Unknown);
}

#[test]
fn responses_use_the_proto_field_names() {
    let range = method("kv/range");
    // A count of 1 and a header with a cluster ID that does not fit into a double.
    let message = [0x0a, 0x0a, 0x08, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 0x20, 0x01];
    let text = json::write(&range, &message).expect("a valid message");
    assert_eq!(text, r#"{"header":{"cluster_id":"9223372036854775807"},"count":"1"}"#);
}

#[test]
fn line_ends_are_ignored_only_in_base64() {
    let read = |path, text: &str| json::read(&method(path), text.to_owned().into()).unwrap().next();
    let txn =
        |key| format!(r#"{{"success":[{{"requestPut":{{"key":"{key}","lease":7587869389451234567}}}}]}}"#);
    for wrapped in [r"Zm9v\nYg==", r"Zm9vYg==\n", r"Zm9v\r\nYg==\u000a"] {
        assert_eq!(read("kv/txn", &txn(wrapped)), read("kv/txn", &txn("Zm9vYg==")), "{wrapped}");
    }
    assert!(read("auth/user/get", r#"{"name":"a\nb"}"#).unwrap().ends_with(b"a\nb"));
}

fn read_headers(headers: &[(&str, &str)]) -> Result<(http::HeaderMap, Option<std::time::Duration>), Failure> {
    let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    metadata::of_request(&headers.collect())
}

fn metadata_of(headers: &[(&str, &str)]) -> Result<http::HeaderMap, Failure> {
    read_headers(headers).map(|(metadata, _)| metadata)
}

#[test]
fn prefixed_headers_become_metadata() {
    let metadata = metadata_of(&[
        ("Grpc-Metadata-hasleader", "true"),
        ("Grpc-Metadata-Content-Type", "text/plain"),
        ("Grpc-Metadata-Grpc-Encoding", "gzip"),
        ("Token", "unprefixed"),
    ]);
    let expected = [("hasleader", "true")];
    let expected = expected.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    assert_eq!(metadata, Ok(expected.into_iter().collect()));
    // In etcd's order of precedence.
    let tokens = [("Grpc-Metadata-Token", "a"), ("Authorization", "b"), ("Grpc-Metadata-Authorization", "c")];
    for first in 0..tokens.len() {
        assert_eq!(metadata_of(&tokens[first..]).unwrap()["token"], tokens[first].1);
    }
}

#[test]
fn timeouts_are_read_as_by_etcd() {
    for (given, expected) in [
        ("+2S", Ok(Some(2_000_000_000))),
        ("1n", Ok(Some(1))),
        ("123456789012u", Ok(Some(123_456_789_012_000))),
        ("9223372036854775807H", Ok(Some(99_999_999_000_000_000))),
        ("0S", Ok(None)),
        ("-1S", Err(tonic::Code::DeadlineExceeded)),
        ("5x", Err(tonic::Code::InvalidArgument)),
        ("S", Err(tonic::Code::InvalidArgument)),
    ] {
        let found = read_headers(&[("Grpc-Timeout", given)]).map_err(|failure| failure.code);
        assert_eq!(found.map(|(_, timeout)| timeout.map(|it| it.as_nanos())), expected, "{given}");
    }
}
