//! Converts between the simulation's nanoseconds and the seconds that users read and write.

use cairn_sim::time::{MS, SECOND};

/// A day. The limit keeps sums of times from overflowing.
const SECONDS_MAX: f64 = 86_400.0;

/// Parses seconds, and rounds them to milliseconds.
///
/// # Errors
/// The text is not a number in the range.
pub fn parse(text: &str) -> Result<u64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.0..=SECONDS_MAX).contains(&seconds) => Ok((seconds * 1000.0).round() as u64 * MS),
        _ => Err(format!("\"{text}\" is not a number of seconds from 0 to {SECONDS_MAX}")),
    }
}

/// Formats a time with three decimals.
pub fn fixed(time: u64) -> String {
    format!("{}.{:03}", time / SECOND, time % SECOND / MS)
}

/// Formats a time without trailing zeros.
pub fn short(time: u64) -> String {
    fixed(time).trim_end_matches('0').trim_end_matches('.').to_owned()
}
