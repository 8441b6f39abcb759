//! Reads flags from environment variables.
//!
//! A flag's variable is `ETCD_` followed by its name in upper case. Setting both a flag and its variable is
//! an error, even if both match. An unknown variable causes a warning, and an empty variable sets nothing.

use std::collections::BTreeMap;

use cairn_core::go::quote;

use super::args::REMOVED;
use super::table::{FLAGS, Flag, Kind, Status};
use super::values::{Source, Values, typo_hint};
use super::{ConfigError, Notice};
use crate::log::LogLevel;

/// Recognized variables that are handled elsewhere or ignored.
const SPECIAL: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", "ETCD_CONFIG_FILE"];

/// Returns whether a flag has no variable. Images and charts set `ETCD_VERSION` to the version that they
/// contain.
pub(super) fn has_no_variable(flag: &Flag) -> bool {
    flag.name == "version"
}

/// Adds the values from the environment to `values`.
pub(super) fn apply(
    values: &mut Values,
    env: &BTreeMap<String, String>,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    for (key, _) in env.iter().filter(|(key, _)| key.starts_with("ETCD_")) {
        if FLAGS.iter().any(|flag| values.is_set(flag.name) && flag.env() == *key) {
            return Err(ConfigError::bare(format!(
                "conflicting environment variable {} is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag)",
                quote(key)
            )));
        }
    }
    let mut failure = None;
    let mut used = Vec::new();
    // etcd visits flags by name and reports the last failure.
    let mut flags: Vec<_> = FLAGS.iter().filter(|flag| !has_no_variable(flag)).collect();
    flags.sort_by_key(|flag| flag.name);
    for flag in flags {
        let key = flag.env();
        let Some(value) = env.get(&key).filter(|value| !value.is_empty()) else { continue };
        if let Err(why) = flag.kind.check(value) {
            // Report an invalid boolean with the same reason as the flag parser.
            let why = if flag.kind == Kind::Bool { "parse error".to_owned() } else { why };
            let error = ConfigError::new(format!("invalid value {} for {key}: {why}", quote(value)));
            failure = Some(typo_hint(value).into_iter().fold(error, ConfigError::note));
            continue;
        }
        if flag.status == Status::Legacy {
            notices.push(Notice::warn(format!("flag \"-{}\" is no longer supported - ignoring.", flag.name)));
        }
        notices.push(Notice::new(
            LogLevel::Info,
            "recognized and used environment variable",
            &[("variable-name", &key), ("variable-value", if secret(flag.name) { "***" } else { value })],
        ));
        if let Some(hint) = typo_hint(value).filter(|_| flag.name != "log-rotation-config-json") {
            notices.push(Notice::new(LogLevel::Warn, hint, &[("environment-variable", &key)]));
        }
        values.insert(flag, Source::Env(key.clone()), value.clone());
        used.push(key);
    }
    for (key, value) in env.iter().filter(|(key, _)| key.starts_with("ETCD_")) {
        if !used.contains(key) && !SPECIAL.contains(&key.as_str()) {
            // Other programs' variables include passwords, such as `ETCD_ROOT_PASSWORD`.
            let pair = format!("{key}={}", if value.is_empty() { "" } else { "***" });
            let mut fields = vec![("environment-variable", pair.as_str())];
            let name = key["ETCD_".len()..].to_ascii_lowercase().replace('_', "-");
            if let Some((_, instead)) = REMOVED.iter().find(|(removed, _)| *removed == name) {
                fields.push(("use-instead", instead));
            }
            notices.push(Notice::new(LogLevel::Warn, "unrecognized environment variable", &fields));
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Returns whether a value must be masked in the log. etcd logs every value, including passwords.
fn secret(name: &str) -> bool {
    matches!(
        name,
        "backup-command"
            | "discovery-password"
            | "discovery-proxy"
            | "discovery-token"
            | "discovery-user"
            | "dns-user"
    )
}
