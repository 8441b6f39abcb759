//! The audit log (`--audit-log`): one JSON line for each write and each rejected request.
//!
//! A dedicated thread writes and rotates the file, so a slow disk does not delay requests. When the queue is
//! full, records are dropped and counted.
//!
//! A key, name or path is cut after 512 bytes, and then ends with its full length. A line lists up to 16 keys or
//! ranges, and counts the others in `more_keys`. For a failed request, the list also ends at 512 bytes. Users of the v2
//! API appear as `v2:NAME`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_core::caller::Caller;
use cairn_core::types::KeyRange;
use cairn_net::respond::audit::{Audit, Record};
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use serde_json::{Map, Value, json};

use crate::log::{RotatedFile, Rotation, timestamp};
use crate::metrics::Metrics;

/// The capacity of the queue of unwritten records.
const QUEUED_MAX: usize = 16_384;
/// The size at which the file is rotated, and the number of old files to keep.
const ROTATION: Rotation =
    Rotation { size_bytes_max: 100 << 20, age_days_max: 0, backups_max: 10, compress: false };

/// Queues audit records for the writer thread.
#[derive(Debug)]
pub(crate) struct AuditLog {
    records: Sender<Record>,
    metrics: Arc<Metrics>,
}

impl AuditLog {
    /// Opens the file and starts the writer thread, which exits when the `AuditLog` is dropped.
    pub(crate) fn open(path: &Path, metrics: Arc<Metrics>) -> io::Result<Self> {
        let file = RotatedFile::open_private(path, ROTATION)?;
        let (records, queue) = bounded(QUEUED_MAX);
        let counts = metrics.clone();
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || write(file, &queue, &counts))?;
        Ok(Self { records, metrics })
    }
}

impl Audit for AuditLog {
    fn record(&self, record: Record) {
        if let Err(TrySendError::Full(_)) = self.records.try_send(record) {
            self.metrics.audit_dropped();
        }
    }
}

fn write(mut file: RotatedFile, queue: &Receiver<Record>, metrics: &Metrics) {
    let mut failing = false;
    for record in queue {
        let written = file.write(line(&record).as_bytes());
        if let Err(error) = &written {
            metrics.audit_dropped();
            if !failing {
                tracing::error!(%error, "the audit log cannot be written; its lines are dropped and counted");
            }
        }
        failing = written.is_err();
    }
}

fn line(record: &Record) -> String {
    let mut fields = Map::new();
    fields.insert("time".to_owned(), timestamp(record.time).into());
    let user = match &record.caller {
        Caller::User(user) => user.name.as_str(),
        Caller::Anonymous => "",
        Caller::Internal => "(member)",
    };
    fields.insert("user".to_owned(), user.into());
    let address = record.address.map_or_else(String::new, |address| address.to_string());
    fields.insert("address".to_owned(), address.into());
    fields.insert("method".to_owned(), record.method.as_str().into());
    if !record.ranges.is_empty() {
        fields.insert("keys".to_owned(), record.ranges.iter().map(range).collect());
    }
    if record.more_ranges > 0 {
        fields.insert("more_keys".to_owned(), record.more_ranges.into());
    }
    let optional = [
        ("subject", record.subject.clone().map(Value::from)),
        ("revision", record.revision.map(Value::from)),
        ("error", record.error.clone().map(Value::from)),
    ];
    fields.extend(optional.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
    let micros = u64::try_from(record.duration.as_micros()).unwrap_or(u64::MAX);
    fields.insert("duration_us".to_owned(), micros.into());
    format!("{}\n", Value::Object(fields))
}

/// Formats a single key as a string, and a range as `{"from": .., "to": ..}`. An unbounded range has no `to`.
fn range(range: &KeyRange) -> Value {
    let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
    match range {
        KeyRange::Single(key) => text(key).into(),
        KeyRange::HalfOpen(from, to) => json!({ "from": text(from), "to": text(to) }),
        KeyRange::From(from) => json!({ "from": text(from) }),
    }
}
