//! Parses command-line arguments as Go's `flag` package does.
//!
//! Invariant: etcd accepts every value that is accepted here, and a rejected value gets etcd's error message,
//! because scripts depend on both.

use super::table::{self, Flag, Kind};

pub use cairn_core::go::format_duration;
pub(super) use cairn_core::go::{parse_duration, quote};

/// Flags that etcd removed in 3.4, with their replacements.
pub(super) const REMOVED: [(&str, &str); 2] = [
    ("ca-file", "--trusted-ca-file and --client-cert-auth"),
    ("peer-ca-file", "--peer-trusted-ca-file and --peer-client-cert-auth"),
];

/// Why the argument list could not be parsed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SyntaxError {
    /// `-h` or `--help` was found. Later arguments were not parsed.
    Help,
    /// Go's error message. etcd prints it and exits with status 2.
    Usage(String),
    /// A flag of [`REMOVED`].
    Removed { name: &'static str, instead: &'static str },
}

/// The flags in the order given, and the first argument that is not a flag.
#[derive(Debug, Default)]
pub(super) struct Parsed {
    pub(super) set: Vec<(&'static Flag, String)>,
    pub(super) stray: Option<String>,
}

/// Splits the arguments into flags and values. Values are checked in order, so the first error is reported,
/// as in Go.
pub(super) fn parse(args: impl Iterator<Item = String>) -> Result<Parsed, SyntaxError> {
    let mut parsed = Parsed::default();
    let mut args = args;
    while let Some(arg) = args.next() {
        if arg.len() < 2 || !arg.starts_with('-') {
            parsed.stray = Some(arg);
            break;
        }
        if arg == "--" {
            parsed.stray = args.next();
            break;
        }
        let body = arg.strip_prefix("--").unwrap_or(&arg[1..]);
        if body.is_empty() || body.starts_with('-') || body.starts_with('=') {
            return Err(SyntaxError::Usage(format!("bad flag syntax: {arg}")));
        }
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        let Some(flag) = table::find(name) else {
            if name == "h" || name == "help" {
                return Err(SyntaxError::Help);
            }
            if let Some((removed, instead)) = REMOVED.iter().find(|(removed, _)| *removed == name) {
                return Err(SyntaxError::Removed { name: removed, instead });
            }
            return Err(SyntaxError::Usage(format!("flag provided but not defined: -{name}")));
        };
        let value = match inline {
            Some(value) => value,
            None if flag.kind.stands_alone() => "true".to_owned(),
            None => match args.next() {
                Some(value) => value,
                None => return Err(SyntaxError::Usage(format!("flag needs an argument: -{name}"))),
            },
        };
        if let Err(why) = flag.kind.check(&value) {
            let text = match flag.kind {
                Kind::Bool => format!("invalid boolean value {} for -{name}: {why}", quote(&value)),
                _ => format!("invalid value {} for flag -{name}: {why}", quote(&value)),
            };
            return Err(SyntaxError::Usage(text));
        }
        parsed.set.push((flag, value));
    }
    Ok(parsed)
}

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

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_args(args: &[&str]) -> Result<Parsed, SyntaxError> {
        parse(args.iter().map(|a| (*a).to_owned()))
    }

    #[test]
    fn accepts_all_spellings_of_a_flag() {
        for args in [&["-name", "x"][..], &["--name", "x"], &["-name=x"], &["--name=x"]] {
            let parsed = parse_args(args).expect("legal");
            assert_eq!(parsed.set.len(), 1, "{args:?}");
            assert_eq!((parsed.set[0].0.name, parsed.set[0].1.as_str()), ("name", "x"));
        }
    }

    #[test]
    fn boolean_takes_no_separate_value() {
        let parsed = parse_args(&["--pre-vote", "false"]).expect("legal syntax");
        assert_eq!(parsed.set[0].1, "true");
        assert_eq!(parsed.stray.as_deref(), Some("false"));
    }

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
