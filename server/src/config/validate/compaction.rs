//! Validates the flags of automatic compaction.

use std::time::Duration;

use cairn_core::go::{parse_duration, quote};
use cairn_core::node::AutoCompaction;

use super::super::syntax::parse_int;
use super::super::values::Values;
use super::super::{ConfigError, Notice};

pub(super) fn auto_compaction(
    values: &Values,
    notices: &mut Vec<Notice>,
) -> Result<Option<AutoCompaction>, ConfigError> {
    let mode = values.str("auto-compaction-mode");
    // An empty mode is the default of etcd 3.4 and 3.5 in files, and counts as periodic.
    if !matches!(mode, "periodic" | "revision" | "") {
        return Err(
            values.error("auto-compaction-mode", format!("unknown auto-compaction-mode {}", quote(mode)))
        );
    }
    let text = values.str("auto-compaction-retention");
    let text = if text.is_empty() { "0" } else { text };
    // Unlike in an integer flag, a leading zero does not mean octal. Forms such as `1_000` are accepted beyond etcd's.
    let number = text.parse().or_else(|_| parse_int(text)).ok().filter(|number| *number >= 0);
    let parse_failure = |why: String| {
        values.bare_error("auto-compaction-retention", format!("error parsing CompactionRetention: {why}"))
    };
    let nanos = match number {
        Some(_) => 0,
        None => parse_duration(text).map_err(|why| parse_failure(format!("time: {why}")))?,
    };
    if nanos < 0 {
        notices.push(Notice::warn(format!(
            "auto-compaction-retention {} is negative, so automatic compaction is off",
            quote(text)
        )));
        return Ok(None);
    }
    Ok(Some(match (mode, number) {
        ("revision", None) if nanos != 0 => {
            notices.push(Notice::warn(format!(
                "auto-compaction-retention {} is a duration but the mode is revision: it keeps {nanos} revisions",
                quote(text)
            )));
            AutoCompaction::Revision(nanos)
        }
        (_, None) if nanos == 0 => return Ok(None),
        (_, Some(0)) => return Ok(None),
        ("revision", Some(revisions)) => AutoCompaction::Revision(revisions),
        (_, Some(hours)) => {
            let hours = u64::try_from(hours).expect("negative numbers were filtered");
            AutoCompaction::Periodic(Duration::from_secs(hours.saturating_mul(3600)))
        }
        (_, None) => AutoCompaction::Periodic(Duration::from_nanos(nanos.unsigned_abs())),
    }))
}
