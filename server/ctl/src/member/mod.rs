//! `member list`, `add`, `remove`, `update`, `promote` and `replace`.

pub(crate) mod replace;

use std::fmt::Write as _;
use std::time::Duration;

use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::cluster_client::ClusterClient;
use cairn_core::error::Error;
use clap::{Args, Subcommand};
use prost::Message as _;
use tokio::time::{Instant, sleep};

use self::replace::ReplaceArgs;
use crate::args::Words;
use crate::client::Client;
use crate::compat::{BEYOND_ETCDCTL, Compat, SINCE_3_6, Tool};
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json, json::Object, table};
use crate::parse::member_id;
use crate::terminal;

/// The longest time for which a refused change is repeated. A voter counts as healthy after five seconds of connection.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(10);
/// The pause before a refused change is repeated.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);

/// The subcommands of `member`.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Lists all members in the cluster
    #[command(
        long_about = "When --write-out is set to simple, this command prints out comma-separated member lists for each \
                      endpoint.\nThe items in the lists are ID, Status, Name, Peer Addrs, Client Addrs, Is Learner."
    )]
    List(ListArgs),
    /// Adds a member into the cluster
    #[command(override_usage = "<memberName> [options]")]
    Add(AddArgs),
    /// Removes a member from the cluster
    #[command(override_usage = "<memberID>")]
    Remove(Words),
    /// Updates a member in the cluster
    #[command(override_usage = "<memberID> [options]")]
    Update(UpdateArgs),
    /// Promotes a non-voting member in the cluster
    #[command(
        override_usage = "<memberID>",
        long_about = "Promotes a non-voting learner member to a voting one in the cluster."
    )]
    Promote(Words),
    /// Replaces a member. While the old member is up, the new member becomes a voter first
    #[command(override_usage = "<memberID or name> <memberName> [options]", display_order = BEYOND_ETCDCTL)]
    Replace(ReplaceArgs),
}

/// The flags of `member list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    _words: Words,
    /// Linearizable(l) or Serializable(s)
    #[arg(long, default_value = default_consistency(), display_order = SINCE_3_6)]
    consistency: String,
}

/// Returns the default of `--consistency`. etcdctl 3.4 needs no quorum to list the members.
fn default_consistency() -> &'static str {
    if Compat::current() == Compat::V3_4 { "s" } else { "l" }
}

/// The flags of `member add`.
#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    words: Words,
    #[arg(long, default_value = "", help = "comma separated peer URLs for the new member.")]
    peer_urls: String,
    /// indicates if the new member is raft learner
    #[arg(long)]
    learner: bool,
}

/// The flags of `member update`.
#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    words: Words,
    #[arg(long, default_value = "", help = "comma separated peer URLs for the updated member.")]
    peer_urls: String,
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: MemberCommand) -> Outcome {
    match command {
        MemberCommand::List(args) => show(client, &list_with(client, &args.consistency).await?),
        MemberCommand::Add(args) => add(client, &args).await,
        MemberCommand::Remove(words) => remove(client, &words).await,
        MemberCommand::Update(args) => update(client, &args).await,
        MemberCommand::Promote(words) => promote(client, &words).await,
        MemberCommand::Replace(args) => replace::run(client, &args).await,
    }
}

fn id(words: &Words) -> Outcome<u64> {
    if words.args.len() != 1 {
        return Err(CtlError::args("member ID is not provided"));
    }
    member_id(&words.text(0))
        .map_err(|error| CtlError::args(format!("bad member ID arg ({error}), expecting ID in Hex")))
}

fn urls(list: &str) -> Outcome<Vec<String>> {
    if list.is_empty() {
        return Err(CtlError::args("member peer urls not provided"));
    }
    Ok(list.split(',').map(str::to_owned).collect())
}

/// Validates peer URLs before sending them, as etcd's client does.
fn check(urls: &[String]) -> Outcome {
    for url in urls.iter().map(|url| url.trim()) {
        let wrong = |what: &str| Err(CtlError::new(EXIT_ERROR, format!("{what}: {url}")));
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        if !["http", "https", "unix", "unixs"].contains(&scheme) {
            return wrong("URL scheme must be http, https, unix, or unixs");
        }
        let (address, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
        if !address.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']')) {
            return wrong("URL address does not have the form \"host:port\"");
        }
        if !path.is_empty() {
            return wrong("URL must not contain a path");
        }
    }
    Ok(())
}

async fn add(client: &Client, args: &AddArgs) -> Outcome {
    let names = &args.words.args;
    if names.is_empty() {
        return Err(CtlError::args("member name not provided"));
    }
    if names.len() > 1 {
        let hints = names.iter().map(|name| name.to_string_lossy());
        let hints = hints.filter(|name| name.to_lowercase().starts_with("http"));
        let hints: String = hints.map(|name| format!(", did you mean --peer-urls={name}")).collect();
        return Err(CtlError::args(format!("too many arguments{hints}")));
    }
    let name = args.words.name(0)?;
    let peer_ur_ls = urls(&args.peer_urls)?;
    let mut cluster = ClusterClient::new(client.connect().await?);
    check(&peer_ur_ls)?;
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner: args.learner };
    // A member's ID depends on the second of its addition, so it can equal that of a member that was just removed.
    let refusals = [Error::Unhealthy, Error::MemberNotFound];
    let change = async || client.call(cluster.member_add(request.clone())).await;
    let response = repeat_refused(client, &refusals, change).await?;
    let added = response.member.clone().unwrap_or_default();
    let done = if added.is_learner && Compat::V3_6.applies() { "added as learner to" } else { "added to" };
    changed(client, &response, &response.header, &response.members, Some(&added), (added.id, done))?;
    if client.format != Format::Simple {
        return Ok(());
    }
    let mut conf = Vec::new();
    for member in &response.members {
        let shown = if member.id == added.id { &name } else { &member.name };
        conf.extend(member.peer_ur_ls.iter().map(|url| format!("{shown}={url}")));
    }
    let quote = |text: &str| output::quote(text.as_bytes());
    let conf = quote(&conf.join(","));
    let peers = if Compat::V3_4.applies() { args.peer_urls.clone() } else { added.peer_ur_ls.join(",") };
    let (name, peers) = (quote(&name), quote(&peers));
    output::print_line(&format!(
        "\nETCD_NAME={name}\nETCD_INITIAL_CLUSTER={conf}\nETCD_INITIAL_ADVERTISE_PEER_URLS={peers}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\""
    ))
}

async fn remove(client: &Client, words: &Words) -> Outcome {
    let id = id(words)?;
    let mut cluster = ClusterClient::new(client.connect().await?);
    let change = async || client.call(cluster.member_remove(pb::MemberRemoveRequest { id })).await;
    let response = repeat_refused(client, &[Error::Unhealthy], change).await?;
    changed(client, &response, &response.header, &response.members, None, (id, "removed from"))
}

async fn update(client: &Client, args: &UpdateArgs) -> Outcome {
    let id = id(&args.words)?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: urls(&args.peer_urls)? };
    let mut cluster = ClusterClient::new(client.connect().await?);
    check(&request.peer_ur_ls)?;
    let response = client.call(cluster.member_update(request)).await?;
    changed(client, &response, &response.header, &response.members, None, (id, "updated in"))
}

async fn promote(client: &Client, words: &Words) -> Outcome {
    let id = id(words)?;
    let mut cluster = ClusterClient::new(client.connect().await?);
    let response = client.call(cluster.member_promote(pb::MemberPromoteRequest { id })).await?;
    changed(client, &response, &response.header, &response.members, None, (id, "promoted in"))
}

/// Repeats a change for a few seconds while it fails with one of `refusals`, which prove that it had no effect. Like etcd's
/// tool, `etcdctl` and the compatibility modes try once.
async fn repeat_refused<T>(
    client: &Client,
    refusals: &[Error],
    mut change: impl AsyncFnMut() -> Outcome<T>,
) -> Outcome<T> {
    if Tool::current() != Tool::Cairnctl || Compat::V3_4.applies() {
        return change().await;
    }
    let end = Instant::now() + client.global.command_timeout.min(REPEAT_TIME_MAX);
    loop {
        let outcome = change().await;
        let cause = outcome.as_ref().err().and_then(CtlError::cause);
        let is_refused = cause.is_some_and(|cause| refusals.contains(&cause));
        if !is_refused || Instant::now() >= end {
            return outcome;
        }
        sleep(REPEAT_PAUSE).await;
    }
}

/// Prints the result of a membership change.
fn changed(
    client: &Client,
    response: &impl prost::Message,
    header: &Option<pb::ResponseHeader>,
    members: &[pb::Member],
    added: Option<&pb::Member>,
    (id, done): (u64, &str),
) -> Outcome {
    match client.format {
        Format::Simple => {
            let cluster = header.unwrap_or_default().cluster_id;
            output::print_line(&format!("Member {id:16x} {done} cluster {cluster:16x}"))
        }
        Format::Json => output::print_line(&json_members(
            header,
            added,
            members,
            client.global.hex && Compat::V3_7.applies(),
        )),
        Format::Protobuf => output::print(&response.encode_to_vec()),
        Format::Fields | Format::Table => Err(client.format.unsupported()),
    }
}

/// Fetches the member list.
pub(crate) async fn list(client: &Client) -> Outcome<pb::MemberListResponse> {
    list_with(client, default_consistency()).await
}

async fn list_with(client: &Client, consistency: &str) -> Outcome<pb::MemberListResponse> {
    let linearizable = !crate::kv::is_serializable(consistency)?;
    let mut cluster = ClusterClient::new(client.connect().await?);
    client.call(cluster.member_list(pb::MemberListRequest { linearizable })).await
}

fn row(member: &pb::Member) -> Vec<String> {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        terminal::name(&member.name).into(),
        terminal::name(&member.peer_ur_ls.join(",")).into(),
        terminal::name(&member.client_ur_ls.join(",")).into(),
        member.is_learner.to_string(),
    ]
}

/// Formats a response as JSON. With `hex`, the IDs are hexadecimal strings.
fn json_members(
    header: &Option<pb::ResponseHeader>,
    added: Option<&pb::Member>,
    members: &[pb::Member],
    hex: bool,
) -> String {
    let mut object = Object::new();
    if hex {
        let header = header.unwrap_or_default();
        let ids = Object::new()
            .text("cluster_id", &format!("{:x}", header.cluster_id))
            .text("member_id", &format!("{:x}", header.member_id));
        object = object.raw(
            "header",
            ids.opt_number("revision", header.revision).opt_number("raft_term", header.raft_term).end(),
        );
    } else {
        object = object.header(header);
    }
    if let Some(member) = added {
        object = object.raw("member", json_member(member, hex));
    }
    object.opt_list("members", members, |member| json_member(member, hex)).end()
}

fn json_member(member: &pb::Member, hex: bool) -> String {
    let string = |text: &String| json::string(text);
    let object = if hex {
        Object::new().text("ID", &format!("{:x}", member.id))
    } else {
        Object::new().opt_number("ID", member.id)
    };
    // Before 3.7, the hexadecimal form omits no field but `isLearner`, and 3.5 spells one name differently.
    if hex && !Compat::V3_7.applies() {
        let list =
            |urls: &[String]| if urls.is_empty() { "null".to_owned() } else { json::list(urls, string) };
        let client_urls = if Compat::V3_6.applies() { "clientURLs" } else { "clientURLS" };
        let object = object.text("name", &member.name).raw("peerURLs", list(&member.peer_ur_ls));
        return object.raw(client_urls, list(&member.client_ur_ls)).end();
    }
    object
        .opt_text("name", &member.name)
        .opt_list("peerURLs", &member.peer_ur_ls, string)
        .opt_list("clientURLs", &member.client_ur_ls, string)
        .opt_bool("isLearner", member.is_learner)
        .end()
}

fn show(client: &Client, response: &pb::MemberListResponse) -> Outcome {
    let rows: Vec<_> = response.members.iter().map(row).collect();
    match client.format {
        Format::Simple => {
            let lines: String = rows.iter().map(|row| format!("{}\n", row.join(", "))).collect();
            output::print(lines.as_bytes())
        }
        Format::Table => {
            let titles = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
            output::print(table::draw(&titles, &rows).as_bytes())
        }
        Format::Json => {
            let hex = client.global.hex && Compat::V3_5.applies();
            output::print_line(&json_members(&response.header, None, &response.members, hex))
        }
        Format::Fields => {
            let mut out = String::new();
            output::push_header(&mut out, &response.header.unwrap_or_default(), client.global.hex);
            for member in &response.members {
                let quote = |text: &str| output::quote(text.as_bytes());
                let _ = writeln!(
                    out,
                    "\"ID\" : {}\n\"Name\" : {}",
                    output::id_field(member.id, client.global.hex),
                    quote(&member.name)
                );
                for url in &member.peer_ur_ls {
                    let _ = writeln!(out, "\"PeerURL\" : {}", quote(url));
                }
                for url in &member.client_ur_ls {
                    let _ = writeln!(out, "\"ClientURL\" : {}", quote(url));
                }
                let _ = writeln!(out, "\"IsLearner\" : {}\n", member.is_learner);
            }
            output::print(out.as_bytes())
        }
        Format::Protobuf => output::print(&response.encode_to_vec()),
    }
}
