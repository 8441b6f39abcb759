//! Says which members and which period a report covers.

use std::time::Duration;

use cairn_core::go::format_duration;
use serde_json::Value;

use super::render::{list, number, text};
use crate::output::size;

/// Returns what the report covers, and what it lacks.
pub(super) fn notes(report: &Value) -> Vec<String> {
    let members = list(&report["members"]);
    let missing: Vec<&Value> = members.iter().filter(|member| !member["error"].is_null()).collect();
    let partial: Vec<&Value> = members.iter().filter(|member| member["partial"] == true).collect();
    let coverage = format!("{} of {} members", members.len() - missing.len(), members.len());
    let total = |field: &str| number(&report["total"][field]);
    let period = span(report);
    let mut notes = Vec::new();
    match report["view"].as_str() {
        Some("limits") => return vec!["Held and limited prefixes, with the fullest first.".to_owned()],
        Some("watchers") => notes.push(format!("Watch streams at {coverage}.")),
        Some("resources") => {
            notes.push(format!("Present use at {coverage}. The quota has the writer of the last {period}."))
        }
        Some("space") => {
            notes.push(describe_space(report));
            notes.push(format!("The clients are the writers of the last {period} at {coverage}."));
        }
        _ => {
            let rate = total("requests") as f64 / seconds(report);
            let in_part = if partial.is_empty() {
                String::new()
            } else {
                format!(", {} of them in part", partial.len())
            };
            notes.push(format!(
                "{} requests ({rate:.1}/s) in the last {period} at {coverage}{in_part}.",
                total("requests")
            ));
            if seconds(report) < number(&report["askedSeconds"]) as f64 {
                notes.push("Earlier requests are unknown, because a start clears the counts.".to_owned());
            }
        }
    }
    if report["exact"] == false {
        notes.push("There are too many prefixes for exact rows.".to_owned());
    }
    for member in partial {
        notes.push(format!(
            "{} started {} ago, so its earlier clients are missing.",
            text(&member["name"]),
            span(member)
        ));
    }
    for member in missing {
        notes.push(format!(
            "The clients of {} are missing: {}.",
            text(&member["name"]),
            text(&member["error"])
        ));
    }
    notes
}

fn describe_space(report: &Value) -> String {
    let total = |field: &str| size(number(&report["total"][field]));
    let compaction = match number(&report["compactRevision"]) {
        0 => "never compacted".to_owned(),
        revision => format!("compacted at {revision}"),
    };
    let revision = number(&report["revision"]);
    format!(
        "{} live and {} of history at revision {revision}, {compaction}.",
        total("liveBytes"),
        total("historyBytes")
    )
}

/// Returns the seconds that a report or one of its members covers.
fn seconds(covered: &Value) -> f64 {
    covered["seconds"].as_f64().unwrap_or_default().max(1.0)
}

fn span(covered: &Value) -> String {
    format_duration(Duration::from_secs(seconds(covered) as u64))
}
