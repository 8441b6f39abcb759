//! `put`, `get`, `del` and `compaction`.
//!
//! The request builders and printers are separate functions, because `txn` reads the same commands from
//! stdin. Each command supports the same output formats as in etcdctl.

use std::fmt::Write as _;
use std::io::Read;
use std::time::Duration;

use cairn_client::Pool;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::kv_client::KvClient;
use cairn_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use cairn_core::types::prefix_end;
use clap::Args;
use prost::Message as _;
use tonic::{Response, Status};

use crate::args::Words;
use crate::client::Client;
use crate::compat::{Compat, SINCE_3_5, SINCE_3_6, SINCE_3_7};
use crate::error::{CtlError, EXIT_BAD_FEATURE, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json, json::Object};
use crate::parse::{int64, integer, parse_i64};

/// The flags of `put`.
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    words: Words,
    /// lease ID (in hexadecimal) to attach to the key
    #[arg(long, default_value = "0")]
    lease: String,
    /// return the previous key-value pair before modification
    #[arg(long)]
    prev_kv: bool,
    /// updates the key using its current value
    #[arg(long)]
    ignore_value: bool,
    /// updates the key using its current lease
    #[arg(long)]
    ignore_lease: bool,
}

/// The flags of `get`.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    words: Words,
    /// Linearizable(l) or Serializable(s)
    #[arg(long, default_value = "l")]
    consistency: String,
    /// Order of results; ASCEND or DESCEND (ASCEND by default)
    #[arg(long, default_value = "")]
    order: String,
    /// Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION
    #[arg(long, default_value = "")]
    sort_by: String,
    /// Maximum number of results
    #[arg(long, default_value = "0", value_parser = integer, allow_hyphen_values = true)]
    limit: i64,
    /// Get keys with matching prefix
    #[arg(long)]
    prefix: bool,
    /// Get keys that are greater than or equal to the given key using byte compare
    #[arg(long)]
    from_key: bool,
    /// Specify the kv revision
    #[arg(long, default_value = "0", value_parser = integer, allow_hyphen_values = true)]
    rev: i64,
    /// Get only the keys
    #[arg(long)]
    keys_only: bool,
    /// Get only the count
    #[arg(long, display_order = SINCE_3_5)]
    count_only: bool,
    /// Only write values when using the "simple" output format
    #[arg(long)]
    print_value_only: bool,
    /// Minimum create revision
    #[arg(long, default_value = "0", value_parser = integer, display_order = SINCE_3_6)]
    min_create_rev: i64,
    /// Maximum create revision
    #[arg(long, default_value = "0", value_parser = integer, display_order = SINCE_3_6)]
    max_create_rev: i64,
    /// Minimum modification revision
    #[arg(long, default_value = "0", value_parser = integer, display_order = SINCE_3_6)]
    min_mod_rev: i64,
    /// Maximum modification revision
    #[arg(long, default_value = "0", value_parser = integer, display_order = SINCE_3_6)]
    max_mod_rev: i64,
    /// Use the RangeStream RPC
    #[arg(long, display_order = SINCE_3_7)]
    stream: bool,
}

/// The flags of `del`.
#[derive(Debug, Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    words: Words,
    /// delete keys with matching prefix
    #[arg(long)]
    prefix: bool,
    /// return deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,
    /// delete keys that are greater than or equal to the given key using byte compare
    #[arg(long)]
    from_key: bool,
    /// delete the range [key, range_end)
    #[arg(long, display_order = SINCE_3_5)]
    range: bool,
}

/// The flags of `compaction`.
#[derive(Debug, Args)]
pub(crate) struct CompactionArgs {
    #[command(flatten)]
    words: Words,
    /// 'true' to wait for compaction to physically remove all old revisions
    #[arg(long)]
    physical: bool,
}

/// How long `del` waits before it deletes a range without `--range`, since 3.6.
const RANGE_DELAY: Duration = Duration::from_secs(2);
const CHOOSE_ONE: &str = "`--prefix` and `--from-key` cannot be set at the same time, choose one";
const ONE_ARGUMENT: &str =
    "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";

async fn connect(client: &Client) -> Outcome<KvClient<Pool>> {
    Ok(KvClient::new(client.connect().await?).max_decoding_message_size(usize::MAX))
}

/// Runs `put`.
pub(crate) async fn put(client: &Client, args: PutArgs) -> Outcome {
    let request = put_request(&args, &mut std::io::stdin())?;
    let mut kv = connect(client).await?;
    let response = client.call(kv.put(request)).await?;
    match client.format {
        Format::Simple => output::print(&simple_put(&response, client.global.hex)),
        Format::Json => output::print_line(&json_put(&response)),
        Format::Fields => output::print(fields_put(&response, client.global.hex).as_bytes()),
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}

/// Builds the request of a `put`. A missing value is read from `input`.
pub(crate) fn put_request(args: &PutArgs, input: &mut dyn Read) -> Outcome<pb::PutRequest> {
    const USAGE: &str = "put command needs 1 argument and input from stdin or 2 arguments";
    if args.words.args.is_empty() {
        return Err(CtlError::args(USAGE));
    }
    if args.ignore_value && args.words.args.len() > 1 {
        return Err(CtlError::args("put command needs only 1 argument when 'ignore-value' is set"));
    }
    let value = if args.ignore_value {
        Vec::new()
    } else if args.words.args.len() > 1 {
        args.words.bytes(1)
    } else {
        let mut value = Vec::new();
        // Empty input means a forgotten argument, not an empty value.
        match input.read_to_end(&mut value) {
            Ok(n) if n > 0 => value,
            _ => return Err(CtlError::args(USAGE)),
        }
    };
    let lease = parse_i64(&args.lease, 16)
        .map_err(|e| CtlError::args(format!("bad lease ID ({e}), expecting ID in Hex")))?;
    Ok(pb::PutRequest {
        key: args.words.bytes(0).into(),
        value: value.into(),
        lease,
        prev_kv: args.prev_kv,
        ignore_value: args.ignore_value,
        ignore_lease: args.ignore_lease,
    })
}

/// Runs `get`.
pub(crate) async fn get(client: &Client, args: GetArgs) -> Outcome {
    let request = get_request(&args)?;
    if args.print_value_only && client.format != Format::Simple {
        return Err(CtlError::args("print-value-only is only for `--write-out=simple`"));
    }
    if args.count_only && client.format != Format::Fields {
        return Err(CtlError::args("--count-only is only for `--write-out=fields`"));
    }
    let mut kv = connect(client).await?;
    let response = if args.stream {
        client.call(range_stream(&mut kv, request)).await?
    } else {
        client.call(kv.range(request)).await?
    };
    show_get(client, &response, args.print_value_only)
}

/// Prints a range response in the selected format.
pub(crate) fn show_get(client: &Client, response: &pb::RangeResponse, value_only: bool) -> Outcome {
    match client.format {
        Format::Simple => output::print(&simple_get(response, client.global.hex, value_only)),
        Format::Json => output::print_line(&json_get(response)),
        Format::Fields => output::print(fields_get(response, client.global.hex).as_bytes()),
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}

/// Reads a range as a stream, and merges the parts.
async fn range_stream(
    kv: &mut KvClient<Pool>,
    request: pb::RangeRequest,
) -> Result<Response<pb::RangeResponse>, Status> {
    let (mut parts, mut merged) =
        (kv.range_stream(request).await?.into_inner(), pb::RangeResponse::default());
    while let Some(part) = parts.message().await? {
        let part = part.range_response.unwrap_or_default();
        merged.kvs.extend(part.kvs);
        merged.header = part.header.or(merged.header);
        merged.more |= part.more;
        merged.count = merged.count.max(part.count);
    }
    Ok(Response::new(merged))
}

/// Builds the request of a `get`.
pub(crate) fn get_request(args: &GetArgs) -> Outcome<pb::RangeRequest> {
    let words = &args.words;
    if words.args.is_empty() {
        return Err(CtlError::args(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    if args.prefix && args.from_key {
        return Err(CtlError::args(CHOOSE_ONE));
    }
    if args.keys_only && args.count_only && Compat::V3_5.applies() {
        return Err(CtlError::args(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let feature = |text: String| CtlError::new(EXIT_BAD_FEATURE, text);
    let serializable = is_serializable(&args.consistency)?;
    if words.args.len() > 1 && (args.prefix || args.from_key) {
        return Err(CtlError::args(ONE_ARGUMENT));
    }
    let mut order = match args.order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(feature(format!("bad sort order {}", args.order))),
    };
    let target = match args.sort_by.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(feature(format!("bad sort target {}", args.sort_by))),
    };
    if target == SortTarget::Key && order == SortOrder::Ascend {
        // This is the server's natural order, and requesting it explicitly would make the server sort.
        order = SortOrder::None;
    } else if target != SortTarget::Key && order == SortOrder::None && !args.stream && !Compat::V3_4.applies()
    {
        // etcdctl sends no order, and etcd then applies the limit before it sorts.
        order = SortOrder::Ascend;
    }
    for (name, min, max) in
        [("Create", args.min_create_rev, args.max_create_rev), ("Mod", args.min_mod_rev, args.max_mod_rev)]
    {
        if max > 0 && min > max {
            return Err(feature(format!("getMin{name}Rev(={min}) > getMax{name}Rev(={max})")));
        }
    }
    let (key, range_end) = range(words, args.prefix, args.from_key);
    Ok(pb::RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: args.limit,
        revision: args.rev,
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: args.keys_only,
        count_only: args.count_only,
        min_mod_revision: args.min_mod_rev.max(0),
        max_mod_revision: args.max_mod_rev.max(0),
        min_create_revision: args.min_create_rev.max(0),
        max_create_revision: args.max_create_rev.max(0),
    })
}

/// Parses the value of `--consistency`.
pub(crate) fn is_serializable(consistency: &str) -> Outcome<bool> {
    match consistency {
        "l" => Ok(false),
        "s" => Ok(true),
        other => {
            Err(CtlError::new(EXIT_BAD_FEATURE, format!("unknown consistency flag {}", output::quote(other))))
        }
    }
}

/// Returns the key and the range end. With `prefix` or `from_key`, an empty key selects all keys.
fn range(words: &Words, prefix: bool, from_key: bool) -> (Vec<u8>, Vec<u8>) {
    let key = words.bytes(0);
    if (prefix || from_key) && key.is_empty() {
        (vec![0], vec![0])
    } else if prefix {
        let end = prefix_end(&key);
        (key, end)
    } else if from_key {
        (key, vec![0])
    } else {
        (key, words.bytes(1))
    }
}

/// Runs `del`.
pub(crate) async fn del(client: &Client, args: DelArgs) -> Outcome {
    let request = del_request(&args)?;
    let mut kv = connect(client).await?;
    let response = client.call(kv.delete_range(request)).await?;
    match client.format {
        Format::Simple => output::print(&simple_del(&response, client.global.hex)),
        Format::Json => output::print_line(&json_del(&response)),
        Format::Fields => output::print(fields_del(&response, client.global.hex).as_bytes()),
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}

/// Builds the request of a `del`.
pub(crate) fn del_request(args: &DelArgs) -> Outcome<pb::DeleteRangeRequest> {
    if args.words.args.is_empty() || args.words.args.len() > 2 {
        return Err(CtlError::args(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    if args.prefix && args.from_key {
        return Err(CtlError::args(CHOOSE_ONE));
    }
    if args.words.args.len() > 1 && (args.prefix || args.from_key) {
        return Err(CtlError::args(ONE_ARGUMENT));
    }
    let (key, range_end) = range(&args.words, args.prefix, args.from_key);
    let is_unconfirmed = args.words.args.len() > 1 && !args.range;
    if is_unconfirmed && Compat::V3_6.applies() {
        eprintln!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
             cancel. You can provide `--range` flag to avoid the delay.",
            output::quote(&key),
            output::quote(&range_end)
        );
        std::thread::sleep(RANGE_DELAY);
    } else if is_unconfirmed && Compat::V3_5.applies() {
        eprintln!(
            "In etcd v3.6, the operation will be suspended for a few seconds to provide the user time to verify range."
        );
    }
    Ok(pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: args.prev_kv })
}

/// Runs `compaction`.
pub(crate) async fn compaction(client: &Client, args: CompactionArgs) -> Outcome {
    if args.words.args.len() != 1 {
        return Err(CtlError::args("compaction command needs 1 argument"));
    }
    let revision = int64(&args.words.text(0)).map_err(|e| CtlError::new(EXIT_ERROR, e))?;
    let mut kv = connect(client).await?;
    client.call(kv.compact(pb::CompactionRequest { revision, physical: args.physical })).await?;
    output::print_line(&format!("compacted revision {revision}"))
}

/// Formats a put response as `OK` and the previous key-value pair.
pub(crate) fn simple_put(response: &pb::PutResponse, hex: bool) -> Vec<u8> {
    let mut out = b"OK\n".to_vec();
    if let Some(kv) = &response.prev_kv {
        output::push_kv(&mut out, kv, hex, false);
    }
    out
}

/// Formats a range response as its key-value pairs.
pub(crate) fn simple_get(response: &pb::RangeResponse, hex: bool, value_only: bool) -> Vec<u8> {
    let mut out = Vec::new();
    for kv in &response.kvs {
        output::push_kv(&mut out, kv, hex, value_only);
    }
    out
}

/// Formats a delete response as the count and the previous key-value pairs.
pub(crate) fn simple_del(response: &pb::DeleteRangeResponse, hex: bool) -> Vec<u8> {
    let mut out = format!("{}\n", response.deleted).into_bytes();
    for kv in &response.prev_kvs {
        output::push_kv(&mut out, kv, hex, false);
    }
    out
}

/// Formats a put response as JSON.
pub(crate) fn json_put(response: &pb::PutResponse) -> String {
    let object = Object::new().header(&response.header);
    match &response.prev_kv {
        Some(kv) => object.raw("prev_kv", json::kv(kv)).end(),
        None => object.end(),
    }
}

/// Formats a range response as JSON.
pub(crate) fn json_get(response: &pb::RangeResponse) -> String {
    Object::new()
        .header(&response.header)
        .opt_list("kvs", &response.kvs, json::kv)
        .opt_bool("more", response.more)
        .opt_number("count", response.count)
        .end()
}

/// Formats a delete response as JSON.
pub(crate) fn json_del(response: &pb::DeleteRangeResponse) -> String {
    Object::new()
        .header(&response.header)
        .opt_number("deleted", response.deleted)
        .opt_list("prev_kvs", &response.prev_kvs, json::kv)
        .end()
}

/// Formats a put response as fields.
pub(crate) fn fields_put(response: &pb::PutResponse, hex: bool) -> String {
    let mut out = String::new();
    output::push_header(&mut out, &response.header.unwrap_or_default(), hex);
    if let Some(kv) = &response.prev_kv {
        output::push_kv_fields(&mut out, "Prev", kv, hex);
    }
    out
}

/// Formats a range response as fields.
pub(crate) fn fields_get(response: &pb::RangeResponse, hex: bool) -> String {
    let mut out = String::new();
    output::push_header(&mut out, &response.header.unwrap_or_default(), hex);
    for kv in &response.kvs {
        output::push_kv_fields(&mut out, "", kv, hex);
    }
    let _ = writeln!(out, "\"More\" : {}\n\"Count\" : {}", response.more, response.count);
    out
}

/// Formats a delete response as fields.
pub(crate) fn fields_del(response: &pb::DeleteRangeResponse, hex: bool) -> String {
    let mut out = String::new();
    output::push_header(&mut out, &response.header.unwrap_or_default(), hex);
    let _ = writeln!(out, "\"Deleted\" : {}", response.deleted);
    for kv in &response.prev_kvs {
        output::push_kv_fields(&mut out, "Prev", kv, hex);
    }
    out
}
