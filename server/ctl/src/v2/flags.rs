//! Parses etcdctl's v2 command line, which uses Go's flag syntax.
//!
//! A flag starts with one or two dashes, and takes its value after `=` or from the next argument. Global
//! flags precede the command; a command's own flags may appear anywhere before `--`.

use std::collections::BTreeMap;

/// A flag definition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flag {
    /// The flag's name, optionally followed by its abbreviation.
    pub(crate) names: &'static [&'static str],
    /// Whether the flag takes a value; otherwise it is a Boolean.
    pub(crate) takes_value: bool,
}

/// Defines a flag that takes a value.
pub(crate) const fn value(names: &'static [&'static str]) -> Flag {
    Flag { names, takes_value: true }
}

/// Defines a Boolean flag.
pub(crate) const fn switch(names: &'static [&'static str]) -> Flag {
    Flag { names, takes_value: false }
}

/// The parsed flags, by their first name, and the positional arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parsed {
    flags: BTreeMap<&'static str, String>,
    /// The positional arguments.
    pub(crate) words: Vec<String>,
}

impl Parsed {
    /// Returns a flag's value, or an empty string if it was not given.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.flags.get(name).map_or("", String::as_str)
    }

    /// Returns whether a Boolean flag is set.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    /// Parses a flag's value as a number; 0 if it was not given.
    pub(crate) fn number<N: std::str::FromStr + Default>(&self, name: &str) -> Result<N, String> {
        match self.text(name) {
            "" => Ok(N::default()),
            text => text.parse().map_err(|_| {
                let quoted = crate::output::quote(text.as_bytes());
                format!("invalid value {quoted} for flag -{name}: parse error")
            }),
        }
    }

    /// Sets a flag from an environment variable, unless the command line has set it.
    pub(crate) fn default_from(&mut self, name: &'static str, variable: &str) {
        if let Ok(text) = std::env::var(variable)
            && !text.is_empty()
        {
            self.flags.entry(name).or_insert(text);
        }
    }
}

/// Splits a word that looks like a flag into its name and the value after `=`.
fn split(word: &str) -> Option<(&str, Option<&str>)> {
    let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    if name.is_empty() {
        return None;
    }
    Some(match name.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (name, None),
    })
}

fn find<'f>(known: &'f [Flag], name: &str) -> Option<&'f Flag> {
    known.iter().find(|flag| flag.names.contains(&name))
}

/// Parses flags up to the first positional argument, and leaves the remaining arguments unparsed.
///
/// # Errors
/// An unknown flag, a missing value or an invalid Boolean. The message is Go's.
pub(crate) fn leading(known: &[Flag], words: &[String]) -> Result<Parsed, String> {
    let mut parsed = Parsed::default();
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        if word == "--" {
            break;
        }
        let Some((name, value)) = split(word) else {
            parsed.words.push(word.clone());
            break;
        };
        let flag = find(known, name).ok_or_else(|| format!("flag provided but not defined: -{name}"))?;
        let value = match (value, flag.takes_value) {
            (Some(value), true) => value.to_owned(),
            (None, true) => rest.next().cloned().ok_or_else(|| format!("flag needs an argument: -{name}"))?,
            (None, false) => "true".to_owned(),
            (Some(value), false) => match crate::parse::boolean(value) {
                Ok(on) => on.to_string(),
                Err(_) => {
                    let quoted = crate::output::quote(value.as_bytes());
                    return Err(format!("invalid boolean value {quoted} for -{name}: parse error"));
                }
            },
        };
        parsed.flags.insert(flag.names[0], value);
    }
    parsed.words.extend(rest.cloned());
    Ok(parsed)
}

/// Parses a command's flags anywhere before `--`.
///
/// # Errors
/// As for [`leading`]. An unknown flag after the first positional argument is treated as a positional
/// argument.
pub(crate) fn anywhere(known: &[Flag], words: &[String]) -> Result<Parsed, String> {
    let (mut flags, mut arguments) = (Vec::new(), Vec::new());
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        if word == "--" {
            arguments.push(word.clone());
            break;
        }
        match split(word).and_then(|(name, value)| Some((find(known, name)?, value))) {
            Some((flag, value)) => {
                flags.push(word.clone());
                if flag.takes_value && value.is_none() {
                    flags.extend(rest.next().cloned());
                }
            }
            None => arguments.push(word.clone()),
        }
    }
    arguments.extend(rest.cloned());
    // The parser consumes only a leading `--`, so remove a `--` that follows positional arguments.
    if arguments.first().is_some_and(|word| word != "--")
        && let Some(at) = arguments.iter().position(|word| word == "--")
    {
        arguments.remove(at);
    }
    flags.append(&mut arguments);
    leading(known, &flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: &[Flag] = &[value(&["ttl"]), switch(&["recursive", "r"])];

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn flags_may_follow_positional_arguments() {
        let parsed = anywhere(KNOWN, &words("/a value --ttl 5 -r")).expect("known flags");
        assert_eq!((parsed.text("ttl"), parsed.is_on("recursive")), ("5", true));
        assert_eq!(parsed.words, words("/a value"));
        assert_eq!(anywhere(KNOWN, &words("-ttl=7 /a")).expect("one dash").text("ttl"), "7");
    }

    #[test]
    fn arguments_after_a_terminator_are_not_flags() {
        assert_eq!(anywhere(KNOWN, &words("-- /a -r")).expect("arguments").words, words("/a -r"));
        assert_eq!(anywhere(KNOWN, &words("/a -- -r")).expect("arguments").words, words("/a -r"));
    }

    #[test]
    fn an_unknown_flag_is_rejected_only_before_positional_arguments() {
        let error = anywhere(KNOWN, &words("--nope /a")).expect_err("not a flag");
        assert_eq!(error, "flag provided but not defined: -nope");
        assert_eq!(anywhere(KNOWN, &words("/a -o json")).expect("arguments").words, words("/a -o json"));
        assert_eq!(leading(KNOWN, &words("--ttl")).expect_err("no value"), "flag needs an argument: -ttl");
    }
}
