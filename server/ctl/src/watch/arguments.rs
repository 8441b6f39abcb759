//! The arguments of `watch`: a key, a range end, and after `--` a command to run for each event.
//!
//! `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END` can replace the first two arguments, but cannot be
//! combined with them.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::types::prefix_end;

use super::Flags;
use crate::error::{CtlError, Outcome};

const COUNT: &str = "bad number of arguments";

/// The key and range end from the environment.
#[derive(Clone, Debug, Default)]
pub(super) struct Environment {
    pub(super) key: OsString,
    pub(super) range_end: OsString,
}

impl Environment {
    /// Reads the variables.
    ///
    /// # Errors
    /// The range end is set without a key.
    pub(super) fn read() -> Outcome<Self> {
        let read = |name| std::env::var_os(name).unwrap_or_default();
        let (key, range_end) = (read("ETCDCTL_WATCH_KEY"), read("ETCDCTL_WATCH_RANGE_END"));
        if key.is_empty() && !range_end.is_empty() {
            let range_end = crate::output::quote(range_end.as_encoded_bytes());
            return Err(CtlError::args(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={range_end}"
            )));
        }
        Ok(Self { key, range_end })
    }

    /// Returns the key and range end, from either the arguments or the environment.
    pub(super) fn range(&self, words: Vec<OsString>) -> Outcome<Vec<OsString>> {
        match (self.key.is_empty(), words.is_empty()) {
            (true, _) => Ok(words),
            (false, false) => Err(CtlError::args(format!("{COUNT} (found conflicting environment key)"))),
            (false, true) => {
                let range = [&self.key, &self.range_end].into_iter().filter(|word| !word.is_empty());
                Ok(range.cloned().collect())
            }
        }
    }
}

/// Splits the arguments at the first `--`.
///
/// # Errors
/// No command follows the `--`.
pub(super) fn command(words: &[OsString]) -> Outcome<(&[OsString], &[OsString])> {
    match words.iter().position(|word| word == "--") {
        None => Ok((words, &[])),
        Some(at) if at + 1 == words.len() => {
            Err(CtlError::args(format!("{COUNT} (found separator --, but no commands)")))
        }
        Some(at) => Ok((&words[..at], &words[at + 1..])),
    }
}

/// Builds the request for a range.
///
/// # Errors
/// The key is missing, or a range end is combined with `--prefix`.
pub(super) fn request(range: Vec<OsString>, flags: &Flags) -> Outcome<pb::WatchCreateRequest> {
    let mut range = range.into_iter().map(OsString::into_vec);
    let key = range.next().ok_or_else(|| CtlError::args(COUNT))?;
    // With more than two arguments, etcdctl watches only the key.
    let end = range.next().filter(|_| range.next().is_none());
    if flags.prefix && end.is_some() {
        return Err(CtlError::args("`range_end` and `--prefix` are mutually exclusive"));
    }
    let (key, range_end) = match (flags.prefix, key.is_empty()) {
        (true, true) => (vec![0], vec![0]),
        (true, false) => (key.clone(), prefix_end(&key)),
        // For an empty key, etcd's client watches the smallest possible key.
        (false, true) => (vec![0], end.unwrap_or_default()),
        (false, false) => (key, end.unwrap_or_default()),
    };
    Ok(pb::WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        start_revision: flags.rev,
        progress_notify: flags.progress_notify,
        prev_kv: flags.prev_kv,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn a_command_follows_the_separator() {
        let line = words("a b -- echo -- x");
        let (range, run) = command(&line).unwrap();
        assert_eq!((range.to_vec(), run.to_vec()), (words("a b"), words("echo -- x")));
        assert!(command(&words("a --")).is_err());
    }

    #[test]
    fn the_environment_and_the_arguments_exclude_each_other() {
        let environment = Environment { key: "a".into(), range_end: "b".into() };
        assert_eq!(environment.range(Vec::new()).unwrap(), words("a b"));
        assert!(environment.range(words("c")).is_err());
        assert_eq!(Environment::default().range(words("c")).unwrap(), words("c"));
    }
}
