//! Splits command-line arguments into flags and values as Go's `flag` package does, with its error messages.

use cairn_core::go::quote;

use super::table::{self, Flag, Kind};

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
            None if flag.kind.value_is_optional() => "true".to_owned(),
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
}
