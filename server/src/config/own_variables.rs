//! The variables of the settings that etcd lacks.
//!
//! etcd ignores these names, so a site may use them for its own scripts, as with `ETCD_BACKUP_DIR`. An unusable one
//! therefore does not prevent the start.
//!
//! Invariant: an ignored variable neither opens an access nor loses data. A service's variables are ignored together, so
//! that no service runs with a default, such as a shorter retention, in place of what the operator meant.

use std::collections::BTreeMap;

use cairn_datadir::takeover::check_writable;

use super::retired::Built;
use super::table::{FLAGS, Flag};
use super::values::{Source, Values};
use super::{ConfigError, Notice};

type Env = BTreeMap<String, String>;

/// Each entry is a part of the names of the flags that are ignored together. The settings that restrict or record
/// access are missing, and so is the dry run, without which a server would start.
const GROUPS: [&str; 10] = [
    "archive-",
    "auto-defrag",
    "auto-promote",
    "backend-cache-bytes",
    "backup-",
    "dns-",
    "response-buffer-bytes",
    "scrub-interval",
    "shadow-check-interval",
    "ui-writable",
];

/// Builds the configuration, without the groups of variables that would make it invalid.
pub(super) fn tolerate(
    flags: &Values,
    env: &Env,
    build: impl Fn(&Env) -> Result<Built, ConfigError>,
) -> Result<Built, ConfigError> {
    if let Ok(built) = build(env) {
        return Ok(built);
    }
    let mut usable = env.clone();
    let groups = GROUPS.map(|group| take_group(flags, &mut usable, group));
    let mut built = build(&usable)?;
    let mut ignored = Vec::new();
    for group in groups.into_iter().filter(|group| !group.is_empty()) {
        let mut extended = usable.clone();
        extended.extend(group.clone());
        match build(&extended) {
            Ok(more) => (built, usable) = (more, extended),
            Err(error) => ignored.extend(group.into_keys().map(|name| (name, error.clone()))),
        }
    }
    let (mut config, mut notices) = built;
    for (name, error) in ignored {
        notices.push(Notice::warn(format!("environment variable {name} is ignored: {error}")));
        config.ignored_variables.push(name);
    }
    Ok((config, notices))
}

/// Checks a backup directory that a variable names, while that variable can still be ignored.
pub(super) fn check_backup_directory(flags: &Values, values: &Values) -> Result<(), ConfigError> {
    let name = "backup-dir";
    if !matches!(values.source(name), Some(Source::Env(_))) || has_flag(flags, "backup-") {
        return Ok(());
    }
    let path = std::path::Path::new(values.str(name));
    let is_dangling = path.ancestors().any(|part| part.is_symlink() && !part.exists());
    let result = match path.read_dir() {
        _ if is_dangling => Err("a symbolic link has no target".to_owned()),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.to_string()),
        _ => check_writable(path),
    };
    result.map_err(|error| values.error(name, format!("cannot use --{name} {}: {error}", path.display())))
}

/// Moves a group's variables out of `env`, unless a flag shows that they are meant for Cairn.
fn take_group(flags: &Values, env: &mut Env, group: &str) -> Env {
    if has_flag(flags, group) {
        return Env::new();
    }
    let variables = settings(group).filter_map(|flag| env.remove_entry(&flag.env()));
    variables.filter(|(_, value)| !value.is_empty()).collect()
}

fn has_flag(flags: &Values, group: &str) -> bool {
    settings(group).any(|flag| flags.is_set(flag.name))
}

fn settings(group: &str) -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(move |flag| flag.since == "cairn" && flag.name.contains(group))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{config, exit, run_env};

    #[test]
    fn an_unusable_variable_disables_its_whole_service_and_no_other() {
        let directory = tempfile::tempdir().unwrap();
        for (path, keep) in [(directory.path().to_str().unwrap(), "30d"), ("/dev/null/backups", "30")] {
            let env = [("ETCD_BACKUP_DIR", path), ("ETCD_BACKUP_KEEP", keep), ("ETCD_AUTO_DEFRAG", "true")];
            let (config, _) = config(run_env(&[], &env, &[]));
            assert_eq!(config.ignored_variables, ["ETCD_BACKUP_DIR", "ETCD_BACKUP_KEEP"]);
            assert!(config.backup.is_none() && config.auto_defrag);
        }
    }

    #[test]
    fn flags_restrictions_and_the_settings_of_etcd_still_fail() {
        for (flags, variable) in [
            (&["--backup-dir=b"][..], "ETCD_BACKUP_KEEP"),
            (&[], "ETCD_ENABLE_UI"),
            (&[], "ETCD_CLIENT_REQUESTS_PER_SECOND_PER_USER"),
            (&[], "ETCD_DRY_RUN"),
            (&[], "ETCD_SNAPSHOT_COUNT"),
        ] {
            let (_, _, stderr) = exit(run_env(flags, &[(variable, "some")], &[]));
            assert!(stderr.contains(variable), "{stderr}");
        }
    }
}
