//! Tries each row of `docs/limits.md` on each port of each role, with 1,024 open files and a cap on memory.
//!
//! The ports come from the programs' help and the rows from the page, so a new port is tried without a change here, and
//! a new row fails until it has a trial. `CAIRN_FULL_LIMITS=1` gives the floods their full size, and
//! `CAIRN_LIMIT=TEXT` selects the rows that contain a text.

mod floods;
mod requests;
mod site;

use std::time::Instant;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::site::{Port, Site};

/// Selects the ports whose protocols can reach a limit.
type Ports = fn(&Port) -> bool;
type Trial = fn(&Site, &Port);

const HTTP: Ports = |port| !port.is_dns();

/// The start of each row, with its ports and its trial. The database is filled last.
const ROWS: &[(&str, Ports, Trial)] = &[
    ("size of a request", HTTP, requests::size),
    ("operations in a transaction", HTTP, requests::operations),
    ("levels of nested transactions", HTTP, requests::nested_transactions),
    ("nesting depth of a protobuf message", HTTP, requests::nested_message),
    ("levels of a JSON request", HTTP, requests::nested_json),
    ("levels of a v2 key", HTTP, requests::nested_key),
    ("header fields", HTTP, requests::headers),
    ("path and query", HTTP, requests::path),
    ("client text", HTTP, requests::text),
    ("records that one DNS query reads", Port::is_dns, requests::aliases),
    ("unread requests", HTTP, floods::small_frames),
    ("unread responses", Port::is_for_clients, floods::unread_responses),
    ("connections to client ports", Port::is_for_clients, floods::client_connections),
    ("connections to peer ports", |port| port.flag.contains("peer"), floods::idle_connections),
    ("connections to metrics ports", |port| port.flag.contains("metrics"), floods::idle_connections),
    ("TCP connections to DNS ports", Port::is_dns, floods::idle_connections),
    ("forwarded DNS queries", Port::is_dns, floods::forwarded_queries),
    (
        "requests in progress at an HTTP proxy",
        |port| port.has_json && port.role == "HTTP proxy",
        floods::polls,
    ),
    ("pending calls at a gRPC proxy", |port| port.has_grpc && port.role == "gRPC proxy", floods::reads),
    ("pending v2 long polls", |port| port.has_json && port.role != "HTTP proxy", floods::polls),
    ("pending requests per member", Port::is_for_clients, floods::reads),
    ("committed entries that are not applied", Port::is_for_clients, floods::writes),
    ("queued large reads", Port::is_for_clients, floods::large_reads),
    ("size of the database", HTTP, requests::quota),
];

#[test]
fn every_limit_holds_on_every_port_of_every_role() {
    let page = include_str!("../../../../../docs/limits.md");
    let documented: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("| ")).skip(1).collect();
    for row in &documented {
        assert!(ROWS.iter().any(|(name, ..)| row.starts_with(name)), "no trial for the row {row}");
    }
    assert_eq!(documented.len(), ROWS.len());
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();

    let (start, mut site) = (Instant::now(), Site::start());
    site.members().into_iter().for_each(requests::fill);
    let selected = std::env::var("CAIRN_LIMIT").unwrap_or_default();
    for (row, applies, trial) in ROWS.iter().filter(|(row, ..)| row.contains(&selected)) {
        assert!(site.ports.iter().any(applies), "no port has the limit on {row}");
        for port in site.ports.iter().filter(|port| applies(port)) {
            println!("{:.1?} {row}: {} --{}", start.elapsed(), port.role, port.flag);
            trial(&site, port);
        }
        site.check();
    }
}
