//! Parses booleans, numbers and durations as Go does.
//!
//! Invariant: etcd accepts every value that is accepted here, and a rejected value gets etcd's error message,
//! because scripts depend on both.

use std::time::Duration;

use cairn_core::go::parse_duration;

/// Parses a boolean like Go's `strconv.ParseBool`.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Why a number was rejected. Go reports the two cases differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NumberError {
    Syntax,
    Range,
}

/// Parses an unsigned integer with Go's base prefixes (`0x`, `0o`, `0b`, leading `0`) and digit separators.
pub(super) fn parse_uint(text: &str, bits: u32) -> Result<u64, NumberError> {
    let lower = text.to_ascii_lowercase();
    let (digits, radix, prefixed) = match lower.as_bytes() {
        [b'0', b'x', ..] => (&lower[2..], 16, true),
        [b'0', b'b', ..] => (&lower[2..], 2, true),
        [b'0', b'o', ..] => (&lower[2..], 8, true),
        [b'0', _, ..] => (&lower[1..], 8, true),
        _ => (&lower[..], 10, false),
    };
    // A separator is legal after a base prefix and between two digits.
    if digits.ends_with('_') || digits.contains("__") || (!prefixed && digits.starts_with('_')) {
        return Err(NumberError::Syntax);
    }
    let digits = digits.replace('_', "");
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(NumberError::Syntax);
    }
    let value = u64::from_str_radix(&digits, radix).map_err(|_| NumberError::Range)?;
    if bits < 64 && value >> bits != 0 { Err(NumberError::Range) } else { Ok(value) }
}

/// Parses a signed 64-bit integer in the same grammar as [`parse_uint`].
pub(super) fn parse_int(text: &str) -> Result<i64, NumberError> {
    let (negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let value = i128::from(parse_uint(digits, 64)?);
    i64::try_from(if negative { -value } else { value }).map_err(|_| NumberError::Range)
}

/// Like [`parse_int`], with Go's reason as the error.
pub(crate) fn parse_go_integer(text: &str) -> Result<i64, &'static str> {
    parse_int(text).map_err(|why| match why {
        NumberError::Syntax => "invalid syntax",
        NumberError::Range => "value out of range",
    })
}

/// Parses a non-negative Go duration.
pub(super) fn parse_go_duration(text: &str) -> Result<Duration, String> {
    let nanos = parse_duration(text)?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| format!("{text} is negative"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_follow_go() {
        assert_eq!(parse_uint("0x10", 64), Ok(16));
        assert_eq!(parse_uint("010", 64), Ok(8));
        assert_eq!(parse_uint("1_000", 64), Ok(1000));
        assert_eq!(parse_uint("1__0", 64), Err(NumberError::Syntax));
        assert_eq!(parse_uint("0x_1", 64), Ok(1));
        assert_eq!(parse_uint("-1", 64), Err(NumberError::Syntax));
        assert_eq!(parse_uint("99999999999", 32), Err(NumberError::Range));
        assert_eq!(parse_int("-9223372036854775808"), Ok(i64::MIN));
        assert_eq!(parse_int("9223372036854775808"), Err(NumberError::Range));
    }
}
