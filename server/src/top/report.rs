//! The JSON of the reports. All keys and names in it are printable text.

use cairn_usage::{Client, Dimension, Row, Subject, Summary, printable};
use serde_json::{Value, json};

use crate::scans::{Sizes, Space};

/// Reports the first rows of a sorted summary.
pub(super) fn requests(dimension: Dimension, summary: &Summary, rows_max: usize) -> Value {
    let rows = summary.rows.iter().take(rows_max).map(|row| {
        let mut out = json!(row.counts);
        if dimension == Dimension::Clients {
            let client = Client::decode(&row.name, row.main_port());
            let prefix = row.partner.winner(row.counts.load);
            out["name"] = json!(client.to_string());
            out["address"] = json!(client.remote());
            out["user"] = json!(printable(client.user));
            out["certificate"] = json!(printable(client.certificate));
            out["prefix"] = json!(prefix.map(|prefix| Subject::decode(prefix).to_string()));
        } else {
            out["name"] = json!(Subject::decode(&row.name).to_string());
            out["client"] = json!(main_client(row));
        }
        out
    });
    json!({ "total": summary.total, "rows": rows.collect::<Vec<_>>() })
}

/// Reports the largest prefixes. `writers` supplies the clients of those that were written recently.
pub(super) fn space(space: Space, writers: &Summary, rows_max: usize) -> Value {
    let rows = space.rows.iter().take(rows_max).map(|(name, sizes)| {
        let subject = Subject::decode(name);
        let prefix = subject.prefix().encode();
        // Writes are counted by prefix. A part of a prefix has the same writer only if the others cannot have filled it.
        let is_explained = |row: &&Row| {
            *name == prefix || row.counts.load.saturating_sub(row.partner.lead) < sizes.stored_bytes
        };
        let written = writers.rows.iter().find(|row| row.name == prefix).filter(is_explained);
        let key = sizes.largest_key.winner(sizes.stored_bytes);
        let mut out = sizes_json(sizes);
        out["name"] = json!(subject.to_string());
        out["key"] = json!(key.map(|key| Subject::of_range(key, &[]).to_string()));
        out["client"] = json!(written.and_then(main_client));
        out
    });
    json!({
        "revision": space.revision, "compactRevision": space.compact_revision, "exact": space.is_exact,
        "total": sizes_json(&space.total), "rows": rows.collect::<Vec<_>>(),
    })
}

fn sizes_json(sizes: &Sizes) -> Value {
    json!({
        "bytes": sizes.stored_bytes.max(sizes.live_bytes),
        "liveBytes": sizes.live_bytes,
        "historyBytes": sizes.stored_bytes.saturating_sub(sizes.live_bytes),
        "keys": sizes.keys,
        "oldVersions": sizes.versions.saturating_sub(sizes.keys),
    })
}

fn main_client(row: &Row) -> Option<String> {
    let name = row.partner.winner(row.counts.load)?;
    Some(Client::decode(name, row.main_port()).to_string())
}
