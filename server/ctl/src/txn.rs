//! `txn`: reads the comparisons, the success requests and the failure requests from stdin. An empty line ends
//! each list. As in etcdctl, an input that ends earlier is refused: its writer may have failed halfway, and a file may have
//! been cut off too.
//!
//! Each request is a command line of `put`, `get` or `del`.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::io::BufRead;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::request_op::Request;
use cairn_client::proto::etcdserverpb::response_op::Response;
use clap::{Args, Parser};
use prost::Message as _;

use crate::args::Words;
use crate::client::Client;
use crate::compat::Compat;
use crate::error::{CtlError, EXIT_INVALID_INPUT, Outcome};
use crate::output::{self, Format, json::Object};
use crate::parse::{int64, parse_i64};
use crate::words::{self, quoted};
use crate::{kv, usage};

/// The flags of `txn`.
#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    #[command(flatten)]
    words: Words,
    /// Input transaction in interactive mode
    #[arg(short, long)]
    interactive: bool,
}

/// A request within a transaction.
#[derive(Debug, Parser)]
enum Operation {
    Put(kv::PutArgs),
    Get(kv::GetArgs),
    Del(kv::DelArgs),
}

/// Runs `txn`.
pub(crate) async fn txn(client: &Client, args: TxnArgs) -> Outcome {
    if !args.words.args.is_empty() {
        return Err(CtlError::args("txn command does not accept argument"));
    }
    client.check().await?;
    // Read before connecting, because the server would close a connection that is idle while the user types.
    let request = read(&mut std::io::stdin().lock(), args.interactive)?;
    let mut kv = KvClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let response = client.call(kv.txn(request)).await?;
    match client.format {
        Format::Simple => output::print(&simple(&response, client.global.hex)),
        Format::Json => output::print_line(&json(&response)),
        Format::Fields => output::print(fields(&response, client.global.hex).as_bytes()),
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}

fn read(input: &mut dyn BufRead, interactive: bool) -> Outcome<pb::TxnRequest> {
    let mut input = Lines { input, ready: VecDeque::new(), has_started: false, has_text: false };
    let mut list = |name: &str, hint: &str| -> Outcome<Vec<String>> {
        if interactive {
            output::print_line(&format!("{name}{hint}:"))?;
        }
        let mut lines = Vec::new();
        loop {
            match input.read()? {
                Some(line) if line.is_empty() => return Ok(lines),
                Some(line) => lines.push(line),
                // For a user who types, the end of the input cancels the transaction.
                None if interactive || !input.has_text => return Err(invalid("EOF")),
                None => {
                    return Err(invalid(format!(
                        "EOF: the input ends within the {name}; end each of the three lists with an empty line"
                    )));
                }
            }
        }
    };
    let compares = list("compares", "")?;
    let compare = compares.iter().map(|line| compare(line).map_err(invalid)).collect::<Outcome<_>>()?;
    let mut requests = |name| -> Outcome<Vec<pb::RequestOp>> {
        list(name, " (get, put, del)")?.iter().map(|line| request(line)).collect()
    };
    let success = requests("success requests")?;
    let failure = requests("failure requests")?;
    Ok(pb::TxnRequest { compare, success, failure })
}

/// The trimmed lines of the input. Text without a line end is no line.
struct Lines<'a> {
    input: &'a mut dyn BufRead,
    ready: VecDeque<String>,
    has_started: bool,
    has_text: bool,
}

impl Lines<'_> {
    fn read(&mut self) -> Outcome<Option<String>> {
        if self.ready.is_empty() {
            let mut text = String::new();
            self.input.read_line(&mut text)?;
            // CR ends lines only in an input without LF. Elsewhere it may be a part of a value.
            let end = if self.has_started || text.ends_with('\n') { '\n' } else { '\r' };
            self.has_started = true;
            self.has_text |= !text.trim().is_empty();
            let lines = text.trim_start_matches('\u{feff}').split_inclusive(end);
            self.ready.extend(lines.filter(|line| line.ends_with(end)).map(|line| line.trim().to_owned()));
        }
        Ok(self.ready.pop_front())
    }
}

fn invalid(text: impl Into<String>) -> CtlError {
    CtlError::new(EXIT_INVALID_INPUT, text)
}

/// Parses `target("key") relation "value"`.
fn compare(line: &str) -> Result<pb::Compare, String> {
    let (target, rest) = line.split_once('(').ok_or_else(|| format!("malformed comparison: {line}"))?;
    let (mut key, mut relation, mut value) = (Vec::new(), "", None);
    if let Some((text, rest)) = quoted(rest.trim_start()) {
        key = text;
        // Go's scanner requires whitespace around the relation.
        if let Some(rest) = rest.strip_prefix(')').filter(|rest| rest.starts_with(char::is_whitespace)) {
            let rest = rest.trim_start();
            let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
            relation = &rest[..end];
            value = quoted(rest[end..].trim_start()).map(|(value, _)| value);
        }
    }
    let Some(value) = value else {
        let key = output::quote(&key);
        return Err(format!("malformed comparison: {line}; got {target}({key}) {relation} \"\""));
    };
    let result = match relation {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => {
            return Err(format!(
                "malformed comparison: {line} (unknown relation {relation}, use =, !=, > or <)"
            ));
        }
    };
    let text = String::from_utf8_lossy(&value).into_owned();
    let number = |radix| {
        let number = if radix == 10 { int64(&text) } else { parse_i64(&text, radix) };
        number.map_err(|_| format!("invalid txn compare request: {line}"))
    };
    let (target, target_union) = match target.trim() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        other => return Err(format!("malformed comparison: {line} (unknown target {other})")),
    };
    Ok(pb::Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(target_union),
        ..Default::default()
    })
}

/// Parses a command line of `put`, `get` or `del`. Errors from those commands keep their exit codes.
fn request(line: &str) -> Outcome<pb::RequestOp> {
    let words = words::split(line)?;
    if words.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {line}")));
    }
    let operation = usage::parse_line(words).map_err(|_| invalid(format!("invalid txn request: {line}")))?;
    let request = match operation {
        // stdin holds the transaction, so a put cannot read its value from there.
        Operation::Put(args) => Request::RequestPut(kv::put_request(&args, &mut std::io::empty())?),
        Operation::Get(args) => Request::RequestRange(kv::get_request(&args)?),
        Operation::Del(args) => Request::RequestDeleteRange(kv::del_request(&args)?),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

fn simple(response: &pb::TxnResponse, hex: bool) -> Vec<u8> {
    let mut out = if response.succeeded { b"SUCCESS\n".to_vec() } else { b"FAILURE\n".to_vec() };
    for response in response.responses.iter().filter_map(|response| response.response.as_ref()) {
        out.push(b'\n');
        out.extend(match response {
            Response::ResponsePut(put) => kv::simple_put(put, hex),
            Response::ResponseRange(range) => kv::simple_get(range, hex, false),
            Response::ResponseDeleteRange(del) => kv::simple_del(del, hex),
            Response::ResponseTxn(txn) => simple(txn, hex),
        });
    }
    out
}

fn json(response: &pb::TxnResponse) -> String {
    let operation = |response: &pb::ResponseOp| {
        let (names, body) = match &response.response {
            Some(Response::ResponsePut(put)) => (["ResponsePut", "response_put"], kv::json_put(put)),
            Some(Response::ResponseRange(range)) => {
                (["ResponseRange", "response_range"], kv::json_get(range))
            }
            Some(Response::ResponseDeleteRange(del)) => {
                (["ResponseDeleteRange", "response_delete_range"], kv::json_del(del))
            }
            Some(Response::ResponseTxn(txn)) => (["ResponseTxn", "response_txn"], json(txn)),
            None => return "{\"Response\":null}".to_owned(),
        };
        let name = names[usize::from(Compat::V3_5.applies())];
        Object::new().raw("Response", Object::new().raw(name, body).end()).end()
    };
    Object::new()
        .header(&response.header)
        .opt_bool("succeeded", response.succeeded)
        .opt_list("responses", &response.responses, operation)
        .end()
}

fn fields(response: &pb::TxnResponse, hex: bool) -> String {
    let mut out = String::new();
    output::push_header(&mut out, &response.header.unwrap_or_default(), hex);
    let _ = writeln!(out, "\"Succeeded\" : {}", response.succeeded);
    for response in response.responses.iter().filter_map(|response| response.response.as_ref()) {
        out.push_str(&match response {
            Response::ResponsePut(put) => kv::fields_put(put, hex),
            Response::ResponseRange(range) => kv::fields_get(range, hex),
            Response::ResponseDeleteRange(del) => kv::fields_del(del, hex),
            Response::ResponseTxn(txn) => fields(txn, hex),
        });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_end_with_an_empty_line() {
        let input = "mod(\"a\") > \"0\"\n\nput a \"x y\"\nget a --limit=1\n\ndel \"\\x01\" --prefix\n\n";
        let request = read(&mut input.as_bytes(), false).unwrap();
        assert_eq!((request.compare.len(), request.success.len(), request.failure.len()), (1, 2, 1));
        let Some(Request::RequestPut(put)) = &request.success[0].request else { panic!("{request:?}") };
        assert_eq!(put.value, "x y");
        let Some(Request::RequestDeleteRange(del)) = &request.failure[0].request else {
            panic!("{request:?}")
        };
        assert_eq!((&del.key[..], &del.range_end[..]), (&b"\x01"[..], &b"\x02"[..]));
    }

    #[test]
    fn errors_quote_the_invalid_line() {
        let text = |input: &str| read(&mut input.as_bytes(), false).unwrap_err().text;
        assert_eq!(text("xyz\n\n"), "malformed comparison: xyz");
        assert_eq!(
            text("foo(\"a\") = \"b\"\n\n"),
            "malformed comparison: foo(\"a\") = \"b\" (unknown target foo)"
        );
        assert_eq!(text("mod(\"a\") = \"b\"\n\n"), "invalid txn compare request: mod(\"a\") = \"b\"");
        assert_eq!(text("\nfoo\n\n"), "invalid txn compare request: foo");
        assert_eq!(text("\nfoo a\n\n"), "invalid txn request: foo a");
        assert_eq!([text(""), text("\n")], ["EOF"; 2]);
        assert!(text("\nput a 1\n").starts_with("EOF: the input ends within the success requests;"));
    }

    #[test]
    fn line_ends_do_not_change_a_transaction() {
        let parse = |input: &str| read(&mut input.as_bytes(), false).unwrap();
        for whole in ["mod(\"a\") > \"0\"\n\nput a 1\nget a\n\nput b 2\n\n", "\nput a 1\n\n\n"] {
            for input in [whole, &format!("\u{feff}{whole}")] {
                for end in ["\n", "\r\n", "\r"] {
                    assert_eq!(parse(&input.replace('\n', end)), parse(whole), "{input:?} with {end:?}");
                }
            }
        }
        assert_eq!(parse("\nput a \"1\r2\"\n\n\n"), parse("\nput a \"1\\r2\"\n\n\n"));
    }

    #[test]
    fn every_cut_is_refused() {
        for end in ["\n", "\r\n", "\r"] {
            let input = "val(\"a\") = \"9\"\n\nput a 750\ndel --prefix \"/b/\"\n\n  del /old/1\n\n"
                .replace('\n', end);
            let parse = |length: usize| read(&mut &input.as_bytes()[..length], false);
            assert_eq!(parse(input.len()).unwrap().failure.len(), 1);
            for length in 0..input.len() {
                let error = parse(length).unwrap_err();
                assert!(
                    error.code == EXIT_INVALID_INPUT && error.text.starts_with("EOF"),
                    "{length}: {error}"
                );
            }
        }
    }
}
