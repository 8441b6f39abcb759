//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use std::fmt::Write as _;
use std::time::Duration;

use cairn_client::Pool;
use cairn_client::error::is_endpoint_failure;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::lease_client::LeaseClient;
use cairn_core::error::Error;
use clap::{Args, Subcommand};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

use crate::args::Words;
use crate::client::Client;
use crate::compat::Compat;
use crate::error::{CtlError, EXIT_BAD_CONNECTION, Outcome};
use crate::output::{self, Format, json, json::Object};
use crate::parse::{int64, parse_i64};

/// The pause before the next endpoint is tried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The subcommands of `lease`.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Creates leases
    #[command(override_usage = "<ttl>")]
    Grant(Words),
    /// Revokes leases
    #[command(override_usage = "<leaseID>")]
    Revoke(Words),
    /// Get lease information
    #[command(override_usage = "<leaseID> [options]")]
    Timetolive(TimeToLiveArgs),
    /// List all active leases
    List(Words),
    /// Keeps leases alive (renew)
    #[command(override_usage = "[options] <leaseID>")]
    KeepAlive(KeepAliveArgs),
}

/// The flags of `lease timetolive`.
#[derive(Debug, Args)]
pub(crate) struct TimeToLiveArgs {
    #[command(flatten)]
    words: Words,
    /// Get keys attached to this lease
    #[arg(long)]
    keys: bool,
}

/// The flags of `lease keep-alive`.
#[derive(Debug, Args)]
pub(crate) struct KeepAliveArgs {
    #[command(flatten)]
    words: Words,
    /// Resets the keep-alive time to its original value and exits immediately
    #[arg(long)]
    once: bool,
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: LeaseCommand) -> Outcome {
    match command {
        LeaseCommand::Grant(words) => grant(client, &words).await,
        LeaseCommand::Revoke(words) => revoke(client, &words).await,
        LeaseCommand::Timetolive(args) => time_to_live(client, &args).await,
        LeaseCommand::List(_) => list(client).await,
        LeaseCommand::KeepAlive(args) => keep_alive(client, &args).await,
    }
}

/// Gives a failed request the exit code of `timetolive`, `list` and `keep-alive`.
fn failed(error: CtlError) -> CtlError {
    if error.status.is_some() { error.with_code(EXIT_BAD_CONNECTION) } else { error }
}

fn lease_id(words: &Words) -> Outcome<i64> {
    parse_i64(&words.text(0), 16)
        .map_err(|error| CtlError::args(format!("bad lease ID arg ({error}), expecting ID in Hex")))
}

/// Prints a response in the selected format. Of all responses except that of `revoke`, which alone has no `fields`,
/// etcdctl encodes only the header as protobuf.
fn show(
    client: &Client,
    response: &impl Message,
    simple: String,
    json: String,
    header: Option<pb::ResponseHeader>,
    fields: Option<&[(&str, i64)]>,
) -> Outcome {
    match client.format {
        Format::Simple => output::print(simple.as_bytes()),
        Format::Json => output::print_line(&json),
        Format::Fields => {
            let mut out = String::new();
            output::push_header(&mut out, &header.unwrap_or_default(), client.global.hex);
            for (name, number) in fields.unwrap_or_default() {
                let _ = writeln!(
                    out,
                    "\"{name}\" : {}",
                    output::lease_field(*number, client.global.hex && *name == "ID")
                );
            }
            output::print(out.as_bytes())
        }
        Format::Protobuf if fields.is_some() && Compat::V3_4.applies() => {
            output::print(&header.unwrap_or_default().encode_to_vec())
        }
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}

async fn grant(client: &Client, words: &Words) -> Outcome {
    if words.args.len() != 1 {
        return Err(CtlError::args("lease grant command needs TTL argument"));
    }
    let ttl = int64(&words.text(0)).map_err(|error| CtlError::args(format!("bad TTL ({error})")))?;
    let mut lease = LeaseClient::new(client.connect().await?);
    let granted = client.call(lease.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })).await;
    let response =
        granted.map_err(|error| CtlError::new(error.code, format!("failed to grant lease ({error})")))?;
    let simple = format!("lease {:016x} granted with TTL({}s)\n", response.id, response.ttl);
    let json = Object::new()
        .header_fields(&response.header)
        .raw("ID", response.id)
        .raw("TTL", response.ttl)
        .text("Error", &response.error)
        .end();
    let fields = [("ID", response.id), ("TTL", response.ttl)];
    show(client, &response, simple, json, response.header, Some(&fields))
}

async fn revoke(client: &Client, words: &Words) -> Outcome {
    if words.args.len() != 1 {
        return Err(CtlError::args("lease revoke command needs 1 argument"));
    }
    let id = lease_id(words)?;
    let mut lease = LeaseClient::new(client.connect().await?);
    let revoked = client.call(lease.lease_revoke(pb::LeaseRevokeRequest { id })).await;
    let response =
        revoked.map_err(|error| CtlError::new(error.code, format!("failed to revoke lease ({error})")))?;
    let json = Object::new().header(&response.header).end();
    show(client, &response, format!("lease {id:016x} revoked\n"), json, response.header, None)
}

async fn time_to_live(client: &Client, args: &TimeToLiveArgs) -> Outcome {
    if args.words.args.len() != 1 {
        return Err(CtlError::args("lease timetolive command needs lease ID as argument"));
    }
    let id = lease_id(&args.words)?;
    let mut lease = LeaseClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let request = pb::LeaseTimeToLiveRequest { id, keys: args.keys };
    let response = client.call(lease.lease_time_to_live(request)).await.map_err(failed)?;
    let mut simple = match (response.granted_ttl, response.ttl) {
        (0, -1) => format!("lease {id:016x} already expired"),
        (granted, left) => {
            let mut line = format!("lease {id:016x} granted with TTL({granted}s), remaining({left}s)");
            if args.keys {
                let keys: Vec<_> = response.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
                let _ = write!(line, ", attached keys([{}])", crate::terminal::name(&keys.join(" ")));
            }
            line
        }
    };
    simple.push('\n');
    let keys = match response.keys.as_slice() {
        [] => "null".to_owned(),
        keys => json::list(keys, |key| json::bytes(key)),
    };
    let json = Object::new()
        .header_fields(&response.header)
        .raw("id", response.id)
        .raw("ttl", response.ttl)
        .raw("granted-ttl", response.granted_ttl)
        .raw("keys", keys)
        .end();
    let fields = [("ID", response.id), ("TTL", response.ttl), ("GrantedTTL", response.granted_ttl)];
    show(client, &response, simple, json, response.header, Some(&fields))?;
    if client.format == Format::Fields {
        for key in &response.keys {
            output::print_line(&format!("\"Key\" : {}", output::quote(key)))?;
        }
    }
    Ok(())
}

async fn list(client: &Client) -> Outcome {
    let mut lease = LeaseClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let response = client.call(lease.lease_leases(pb::LeaseLeasesRequest {})).await.map_err(failed)?;
    let mut simple = format!("found {} leases\n", response.leases.len());
    for lease in &response.leases {
        let _ = writeln!(simple, "{:016x}", lease.id);
    }
    let leases = json::list(&response.leases, |lease| Object::new().raw("id", lease.id).end());
    let json = Object::new().header_fields(&response.header).raw("leases", leases).end();
    let fields: Vec<_> = response.leases.iter().map(|lease| ("ID", lease.id)).collect();
    show(client, &response, simple, json, response.header, Some(&fields))
}

async fn keep_alive(client: &Client, args: &KeepAliveArgs) -> Outcome {
    if args.words.args.len() != 1 {
        return Err(CtlError::args("lease keep-alive command needs lease ID as argument"));
    }
    let id = lease_id(&args.words)?;
    let pool = client.connect().await?;
    if args.once {
        let response =
            pool.renew_lease(id, MetadataMap::new()).await.map_err(|status| failed(status.into()))?;
        if response.ttl <= 0 {
            return Err(CtlError::new(EXIT_BAD_CONNECTION, Error::LeaseNotFound.to_string()));
        }
        return show_renewal(client, &response);
    }
    // The TTL is unknown until the first response.
    let initial_ttl = client.global.command_timeout;
    keep(&pool, id, initial_ttl, |response| show_renewal(client, response)).await.map_err(failed)?;
    match client.format {
        Format::Simple => output::print_line(&format!("lease {id:016x} expired or revoked.")),
        _ => Ok(()),
    }
}

fn show_renewal(client: &Client, response: &pb::LeaseKeepAliveResponse) -> Outcome {
    let simple = format!("lease {:016x} keepalived with TTL({})\n", response.id, response.ttl);
    let json =
        Object::new().header_fields(&response.header).raw("ID", response.id).raw("TTL", response.ttl).end();
    let fields = [("ID", response.id), ("TTL", response.ttl)];
    show(client, response, simple, json, response.header, Some(&fields))
}

/// Renews a lease three times per TTL, with failover, until the lease no longer exists.
///
/// # Errors
/// The server refused the renewal, or `on_renewal` failed.
pub(crate) async fn keep(
    pool: &Pool,
    id: i64,
    mut ttl: Duration,
    mut on_renewal: impl FnMut(&pb::LeaseKeepAliveResponse) -> Outcome,
) -> Outcome {
    let mut end = Instant::now() + ttl;
    let mut stream = None;
    while Instant::now() < end {
        let pause = (ttl / 3).max(RETRY_PAUSE);
        // The timeout keeps a hung endpoint from letting the lease expire.
        match timeout(pause, renew(pool, id, &mut stream)).await {
            Ok(Ok(result)) if result.ttl <= 0 => return Ok(()),
            Ok(Ok(result)) => {
                ttl = Duration::from_secs(u64::try_from(result.ttl).unwrap_or(1));
                end = Instant::now() + ttl;
                on_renewal(&result)?;
                sleep(ttl / 3).await;
            }
            Ok(Err(status)) if !is_endpoint_failure(&status) => return Err(status.into()),
            Ok(Err(_)) | Err(_) => {
                pool.fail_over();
                sleep(RETRY_PAUSE).await;
            }
        }
    }
    Ok(())
}

type RenewalStream = (mpsc::Sender<pb::LeaseKeepAliveRequest>, Streaming<pb::LeaseKeepAliveResponse>);

/// Renews a lease on a stream that stays open, as etcdctl does, because dashboards count these streams. Only a stream
/// that has responded is kept.
async fn renew(
    pool: &Pool,
    id: i64,
    stream: &mut Option<RenewalStream>,
) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let request = pb::LeaseKeepAliveRequest { id };
    let open = match stream.take() {
        Some(open) => open.0.try_send(request).is_ok().then_some(open),
        None => {
            let (requests, queue) = mpsc::channel(1);
            // The request comes first, because etcd sends its headers only with a response.
            requests.try_send(request).expect("a new channel has room");
            let responses = pool.connect().await?.keep_alive(ReceiverStream::new(queue)).await;
            responses.ok().map(|responses| (requests, responses))
        }
    };
    if let Some((requests, mut responses)) = open
        && let Ok(Some(response)) = responses.message().await
    {
        *stream = Some((requests, responses));
        return Ok(response);
    }
    // For a single renewal, the pool logs in again or moves to another endpoint.
    pool.renew_lease(id, MetadataMap::new()).await
}
