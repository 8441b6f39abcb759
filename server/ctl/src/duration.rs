//! Go's notation for durations (`1m30s`, `500ms`, `1.5h`), used by flags and by `endpoint health`.

use std::time::Duration;

pub(crate) use cairn_core::go::format_duration as show;
use cairn_core::go::{parse_duration, quote};

/// Parses a non-negative duration. The error is Go's message.
pub(crate) fn parse(input: &str) -> Result<Duration, String> {
    let nanos = parse_duration(input).map_err(|reason| format!("time: {reason}"))?;
    u64::try_from(nanos)
        .map(Duration::from_nanos)
        .map_err(|_| format!("time: invalid duration {}", quote(input)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_what_go_parses() {
        assert_eq!(parse("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse("0"), Ok(Duration::ZERO));
        assert_eq!(parse("zz"), Err("time: invalid duration \"zz\"".to_owned()));
        assert!(parse("5").is_err() && parse("-1s").is_err());
    }
}
