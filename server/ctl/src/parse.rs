//! Parsers for numbers, Booleans and durations that accept Go's syntax and fail with Go's messages.

use std::num::IntErrorKind;
use std::time::Duration;

use cairn_core::go::{parse_duration, quote};

use crate::compat::Compat;

/// Parses a decimal integer. The error is Go's message.
pub(crate) fn int64(input: &str) -> Result<i64, String> {
    parse_i64(input, 10)
}

/// Parses the value of an integer flag, whose prefix selects the radix. The error is Go's message.
pub(crate) fn integer(input: &str) -> Result<i64, String> {
    let (sign, digits) = input.split_at(usize::from(input.starts_with(['-', '+'])));
    let (radix, digits) = match digits.to_ascii_lowercase().as_bytes() {
        [b'0', b'x', ..] => (16, &digits[2..]),
        [b'0', b'o', ..] => (8, &digits[2..]),
        [b'0', b'b', ..] => (2, &digits[2..]),
        [b'0', ..] if Compat::V3_4.applies() => (8, digits),
        _ => (10, digits),
    };
    // A separator is legal after a prefix and between two digits.
    let is_separated =
        !(digits.ends_with('_') || digits.contains("__") || (radix == 10 && digits.starts_with('_')));
    let digits = if is_separated { digits.replace('_', "") } else { digits.to_owned() };
    let number = format!("{sign}{digits}");
    parse_i64(&number, radix).map_err(|error| error.replace(&quote(&number), &quote(input)))
}

/// Parses an integer in `radix`. The error is Go's message.
pub(crate) fn parse_i64(input: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(input, radix).map_err(|error| {
        number_error(
            "ParseInt",
            input,
            matches!(error.kind(), IntErrorKind::PosOverflow | IntErrorKind::NegOverflow),
        )
    })
}

/// Parses a Boolean like Go's `strconv.ParseBool`.
pub(crate) fn boolean(input: &str) -> Result<bool, String> {
    match input {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(number_error("ParseBool", input, false)),
    }
}

/// Parses a hexadecimal member ID.
pub(crate) fn member_id(input: &str) -> Result<u64, String> {
    u64::from_str_radix(input, 16)
        .map_err(|error| number_error("ParseUint", input, *error.kind() == IntErrorKind::PosOverflow))
}

/// Parses a non-negative duration. The error is Go's message.
pub(crate) fn duration(input: &str) -> Result<Duration, String> {
    let nanos = parse_duration(input).map_err(|reason| format!("time: {reason}"))?;
    u64::try_from(nanos)
        .map(Duration::from_nanos)
        .map_err(|_| format!("time: invalid duration {}", quote(input)))
}

/// Returns Go's message for a number that cannot be parsed.
fn number_error(function: &str, input: &str, overflow: bool) -> String {
    let why = if overflow { "value out of range" } else { "invalid syntax" };
    format!("strconv.{function}: parsing {}: {why}", quote(input))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_may_have_separators() {
        assert_eq!(["1_000", "-0x_10"].map(integer), [Ok(1000), Ok(-16)]);
        assert!(["_1", "1_", "1__0", "_"].into_iter().all(|text| integer(text).is_err()));
    }

    #[test]
    fn durations_use_go_syntax() {
        assert_eq!(duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        assert_eq!(duration("zz"), Err("time: invalid duration \"zz\"".to_owned()));
        assert!(duration("5").is_err() && duration("-1s").is_err());
    }
}
