//! Checks the bounds of numbers and durations.

use std::time::Duration;

use cairn_core::go::quote;
use cairn_net::peer::MESSAGE_BYTES_MAX;

use super::super::values::Values;
use super::super::{ClusterState, Config, ConfigError, Notice, urls};
use crate::log::LogLevel;

const ELECTION_MS_MAX: u64 = 50_000;
const CACHE_BYTES_MIN: u64 = 1 << 20;
const CACHE_BYTES_MAX: u64 = 64 << 30;
const QUOTA_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;
const QUOTA_RECOMMENDED_MAX: u64 = 8 * 1024 * 1024 * 1024;
/// The largest request that fits into one peer message with its framing. A larger entry could never be
/// replicated, and would block all later entries.
const REQUEST_BYTES_MAX: u64 = (MESSAGE_BYTES_MAX - (4 << 20)) as u64;
const REQUEST_BYTES_RECOMMENDED_MAX: u64 = 10 * 1024 * 1024;

pub(super) fn intervals(values: &Values) -> Result<(u64, u64), ConfigError> {
    let (heartbeat, election) = (values.uint("heartbeat-interval"), values.uint("election-timeout"));
    for (name, ms) in [("heartbeat-interval", heartbeat), ("election-timeout", election)] {
        if ms == 0 {
            return Err(values.error(name, format!("--{name} must be >0 (set to 0ms)")));
        }
    }
    if heartbeat.saturating_mul(5) > election {
        let text = format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        );
        return Err(values.error("election-timeout", text));
    }
    if election > ELECTION_MS_MAX {
        let text = format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        );
        return Err(values.error("election-timeout", text));
    }
    Ok((heartbeat, election))
}

pub(super) fn backend_cache_bytes(values: &Values) -> Result<usize, ConfigError> {
    let name = "backend-cache-bytes";
    let bytes = values.uint(name);
    if !(CACHE_BYTES_MIN..=CACHE_BYTES_MAX).contains(&bytes) {
        let text =
            format!("--{name} must be between {CACHE_BYTES_MIN} and {CACHE_BYTES_MAX} (set to {bytes})");
        return Err(values.error(name, text));
    }
    Ok(usize::try_from(bytes).unwrap_or(usize::MAX))
}

pub(super) fn quota(values: &Values, notices: &mut Vec<Notice>) -> Option<u64> {
    match values.int("quota-backend-bytes") {
        0 => Some(QUOTA_DEFAULT),
        bytes => {
            let bytes = u64::try_from(bytes).ok()?;
            if bytes > QUOTA_RECOMMENDED_MAX {
                notices.push(Notice::new(
                    LogLevel::Warn,
                    "quota exceeds the recommended maximum value",
                    &[
                        ("quota-size-bytes", &bytes.to_string()),
                        ("quota-maximum-size-bytes", &QUOTA_RECOMMENDED_MAX.to_string()),
                    ],
                ));
            }
            Some(bytes)
        }
    }
}

pub(super) fn at_least(values: &Values, name: &str, least: Duration, notices: &mut Vec<Notice>) -> Duration {
    values.warn_below(name, least, notices);
    values.duration(name).max(least)
}

pub(super) fn at_least_one(values: &Values, name: &str) -> Result<u64, ConfigError> {
    match values.int(name) {
        number if number > 0 => Ok(number.unsigned_abs()),
        number => Err(values.error(name, format!("--{name} must be >0 (set to {number})"))),
    }
}

pub(super) fn max_request_bytes(values: &Values, notices: &mut Vec<Notice>) -> u64 {
    let bytes = values.uint("max-request-bytes");
    if bytes > REQUEST_BYTES_MAX {
        notices.push(Notice::warn(format!(
            "--max-request-bytes is lowered from {bytes} to {REQUEST_BYTES_MAX}: larger requests cannot reach other members"
        )));
    }
    bytes.min(REQUEST_BYTES_MAX)
}

pub(super) fn warn_about_limits(config: &Config, values: &Values, notices: &mut Vec<Notice>) {
    if config.max_request_bytes > REQUEST_BYTES_RECOMMENDED_MAX {
        notices.push(Notice::new(
            LogLevel::Warn,
            "exceeded recommended request limit",
            &[
                ("max-request-bytes", &config.max_request_bytes.to_string()),
                ("recommended-request-bytes", &REQUEST_BYTES_RECOMMENDED_MAX.to_string()),
            ],
        ));
    }
    if !matches!(values.str("metrics"), "basic" | "extensive") {
        let text = format!("unknown metrics level {}, using basic", quote(values.str("metrics")));
        notices.push(Notice::warn(text));
    }
    if config.unsafe_no_fsync {
        notices.push(Notice::warn("running with --unsafe-no-fsync: a crash can lose acknowledged writes"));
    }
    // The list of a joining member also has learners, and members that are about to leave.
    if config.initial_cluster_state == ClusterState::New
        && let Ok(members) = urls::parse_map(&config.initial_cluster)
        && !members.is_empty()
        && members.len() % 2 == 0
    {
        let count = members.len().to_string();
        notices.push(Notice::new(
            LogLevel::Warn,
            "the initial cluster has an even number of members; one fewer tolerates as many failures",
            &[("members", &count)],
        ));
    }
}
