//! `prefix limit`, `prefix list`, `prefix unlimit` and `prefix release`.

use bytes::Bytes;
use bytesize::ByteSize;
use cairn_client::Pool;
use cairn_client::proto::prefixpb as pb;
use cairn_client::proto::prefixpb::prefixes_client::PrefixesClient;
use cairn_core::api::{Hold, Limits, PrefixUse, Prefixes};
use cairn_core::error::Error;
use cairn_diagnosis::Prefix;
use clap::{Args, Subcommand};
use serde_json::json;
use tonic::Code;

use crate::args::Words;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format};

/// The subcommands of `prefix`.
#[derive(Debug, Subcommand)]
pub(crate) enum PrefixCommand {
    /// Sets or changes the limits of a prefix
    #[command(override_usage = "<prefix> [options]")]
    Limit(LimitArgs),
    /// Lists the limited and the held prefixes, with their use
    List(Words),
    /// Removes the limits of a prefix
    #[command(override_usage = "<prefix>")]
    Unlimit(Words),
    /// Gives up an unfinished revert, so that clients see the prefix as it is
    #[command(override_usage = "<prefix>")]
    Release(Words),
}

/// The flags of `prefix limit`.
#[derive(Debug, Args)]
pub(crate) struct LimitArgs {
    #[command(flatten)]
    words: Words,
    /// Maximum size of the keys with their history, such as 2GiB; 0 for no limit
    #[arg(long, value_parser = size)]
    bytes: Option<u64>,
    /// Maximum number of keys; 0 for no limit
    #[arg(long)]
    keys: Option<u64>,
    /// Maximum size of the puts per second, such as 5MiB; 0 for no limit
    #[arg(long, value_parser = size)]
    write_bytes_per_second: Option<u64>,
}

fn size(text: &str) -> Result<u64, &'static str> {
    match text.parse::<ByteSize>() {
        // A fraction of a byte would otherwise remove the limit.
        Ok(ByteSize(bytes)) if bytes > 0 || !text.contains('.') => Ok(bytes),
        _ => Err("expected a size such as 1000000, 500MB or 2GiB"),
    }
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: PrefixCommand) -> Outcome {
    if let PrefixCommand::List(words) = &command {
        return list(client, words).await;
    }
    if client.format != Format::Simple {
        return Err(client.format.unsupported());
    }
    let service = async || client.connect().await.map(PrefixesClient::new);
    let (prefix, result, done) = match &command {
        PrefixCommand::Limit(LimitArgs { bytes: None, keys: None, write_bytes_per_second: None, .. }) => {
            return Err(CtlError::args("prefix limit requires --bytes, --keys or --write-bytes-per-second"));
        }
        &PrefixCommand::Limit(LimitArgs { ref words, bytes, keys, write_bytes_per_second }) => {
            let (prefix, limits) =
                (only_prefix(words)?, Some(pb::Limits { bytes, keys, write_bytes_per_second }));
            let request = pb::LimitRequest { prefix: prefix.clone(), limits };
            (prefix, client.call(service().await?.limit(request)).await, "has its new limits")
        }
        PrefixCommand::Unlimit(words) => {
            let prefix = only_prefix(words)?;
            let request = pb::UnlimitRequest { prefix: prefix.clone() };
            (prefix, client.call(service().await?.unlimit(request)).await, "has no limits any more")
        }
        PrefixCommand::Release(words) => {
            let prefix = only_prefix(words)?;
            let request = pb::ReleaseRequest { prefix: prefix.clone(), id: None };
            (prefix, client.call(service().await?.release(request)).await, "is released")
        }
        PrefixCommand::List(_) => unreachable!("the list has returned above"),
    };
    result.map_err(explain)?;
    output::print_line(&format!("Prefix \"{}\" {done}", cairn_usage::printable(&prefix)))
}

fn only_prefix(words: &Words) -> Outcome<Bytes> {
    match words.args.len() {
        1 => Ok(words.bytes(0).into()),
        _ => Err(CtlError::args("the command requires one prefix")),
    }
}

/// Returns whether the endpoints lack the service.
pub(crate) fn is_unimplemented(error: &CtlError) -> bool {
    error.status.as_ref().is_some_and(|status| status.code() == Code::Unimplemented)
}

fn explain(error: CtlError) -> CtlError {
    if is_unimplemented(&error) {
        CtlError::new(
            EXIT_ERROR,
            "the endpoint is etcd, a proxy or a release before 0.6.0, which has no limits of prefixes",
        )
    } else if error.cause() == Some(Error::PrefixOverlaps) {
        CtlError { text: format!("{}; cairnctl prefix list shows them", error.text), ..error }
    } else {
        error
    }
}

/// Returns the limited and the held prefixes.
pub(crate) async fn fetch(client: &Client, pool: &Pool) -> Outcome<pb::ListResponse> {
    client
        .call(
            PrefixesClient::new(pool.clone()).max_decoding_message_size(usize::MAX).list(pb::ListRequest {}),
        )
        .await
}

async fn list(client: &Client, words: &Words) -> Outcome {
    if !words.args.is_empty() {
        return Err(CtlError::args("prefix list takes no argument"));
    }
    let found = fetch(client, &client.connect().await?).await.map_err(explain)?;
    let prefixes = Prefixes {
        limited: found.limited.into_iter().map(use_of).collect(),
        held: found
            .held
            .into_iter()
            .map(|pb::HoldRequest { prefix, id, target }| Hold { prefix, id, target })
            .collect(),
    };
    let report = json!({ "view": "limits", "rows": Prefix::rows(&prefixes, |prefix| Some(cairn_usage::printable(prefix))) });
    match client.format {
        Format::Json => output::print_line(&report.to_string()),
        Format::Simple | Format::Table => {
            output::print_line(&crate::top::table(&report, "", usize::MAX).join("\n"))
        }
        Format::Protobuf | Format::Fields => Err(client.format.unsupported()),
    }
}

fn use_of(wire: pb::Use) -> PrefixUse {
    let pb::Use { prefix, number, limits, keys, live_bytes, history_bytes, counted } = wire;
    let limits = limits.unwrap_or_default();
    let limits = Limits {
        bytes: limits.bytes(),
        keys: limits.keys(),
        write_bytes_per_second: limits.write_bytes_per_second(),
    };
    PrefixUse { prefix, number, limits, keys, live_bytes, history_bytes, is_counted: counted }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        let cases = [
            ("0", 0),
            ("1000", 1000),
            ("5MB", 5_000_000),
            ("2GiB", 2 << 30),
            ("2Gi", 2 << 30),
            ("1.5 kB", 1500),
        ];
        cases.into_iter().for_each(|(text, bytes)| assert_eq!(size(text), Ok(bytes), "{text}"));
        ["", "-1", "0.5", "1,5GB", "lots", "5MiB/s"]
            .into_iter()
            .for_each(|text| assert!(size(text).is_err(), "{text}"));
    }
}
