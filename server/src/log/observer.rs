//! Feeds the process's warnings and refusals to the [`Journal`] in its report.
//!
//! An event's target decides its topic; `cairn_client::observed` lists the targets. Only the fields that name a peer, an
//! address or a reason are read, so no key or value reaches the journal.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_client::observed;
use cairn_diagnosis::{Journal, Observation, Occurrence, Topic};
use cairn_net::excerpt;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata};

use super::SAMPLED;

const TEXT_BYTES_MAX: usize = 400;

/// The journal is global, as the logger is.
static JOURNAL: LazyLock<(Instant, Mutex<Journal>)> = LazyLock::new(|| (Instant::now(), Mutex::default()));

/// Returns the recent warnings and refusals.
pub(crate) fn observations() -> Vec<Observation> {
    with_journal(|journal, now| journal.recent(now))
}

/// Forgets the warnings of a start that has succeeded.
pub(crate) fn forget_warnings() {
    with_journal(|journal, _| journal.forget(Topic::Warning, None));
}

pub(super) fn wants(metadata: &Metadata<'_>) -> bool {
    topic(metadata).is_some()
}

pub(super) fn observe(event: &Event<'_>) {
    let Some(topic) = topic(event.metadata()) else { return };
    let mut fields = Fields::default();
    event.record(&mut fields);
    let Fields { message, peer, reason, mut address, subject } = fields;
    if event.metadata().target() == observed::DIAL_SUCCEEDED {
        return with_journal(|journal, _| journal.forget(topic, Some(&peer)));
    }
    // Each connection of a client has another port.
    if let Ok(socket) = address.parse::<SocketAddr>() {
        address = socket.ip().to_string();
    }
    if !subject.is_empty() {
        address = format!("{address} ({subject})");
    }
    with_journal(|journal, now| journal.add(now, Occurrence { topic, message, peer, reason, address }));
}

fn with_journal<T>(work: impl FnOnce(&mut Journal, Duration) -> T) -> T {
    let (started, journal) = &*JOURNAL;
    let mut journal = journal.lock().unwrap_or_else(PoisonError::into_inner);
    // The clock is read under the lock, so that the journal's times never go back.
    work(&mut journal, started.elapsed())
}

fn topic(metadata: &Metadata<'_>) -> Option<Topic> {
    match metadata.target() {
        observed::DIAL_FAILED | observed::DIAL_SUCCEEDED => Some(Topic::Dial),
        observed::OTHER_CLUSTER => Some(Topic::OtherCluster),
        observed::PEER_PORT => Some(Topic::PeerPort),
        observed::CLIENT_PORT => Some(Topic::ClientPort),
        observed::HANDSHAKE => Some(Topic::Handshake),
        observed::REQUEST => Some(Topic::Request),
        observed::LONG_COMMAND => Some(Topic::LongCommand),
        observed::ARCHIVE => Some(Topic::Archive),
        observed::REPEATED => Some(Topic::Warning),
        observed::OMITTED => None,
        _ if *metadata.level() > Level::WARN => None,
        // Other findings measure slowness and health, and have thresholds for them.
        SAMPLED
        | "cairn_net::respond::meter"
        | "cairn_net::http::probes"
        | "cairn_server::driver::slowness"
        | "cairn_server::driver::wal_writer" => Some(Topic::Remark),
        _ => Some(Topic::Warning),
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    peer: String,
    reason: String,
    address: String,
    subject: String,
}

impl Fields {
    fn slot(&mut self, field: &Field) -> Option<&mut String> {
        Some(match field.name() {
            "message" => &mut self.message,
            "peer" | "remote-peer-id" | "to" | "from" => &mut self.peer,
            "error" | "reason" | "why" | "remote-peer-cluster-id" => &mut self.reason,
            "remote-addr" | "remote" | "url" | "address" | "host" => &mut self.address,
            "subject" => &mut self.subject,
            _ => return None,
        })
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if let Some(slot) = self.slot(field) {
            *slot = excerpt::text(value, TEXT_BYTES_MAX).into_owned();
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if self.slot(field).is_some() {
            self.record_str(field, &format!("{value:?}"));
        }
    }
}
