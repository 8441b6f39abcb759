//! The flags and variables that a configuration file must not override silently.
//!
//! Invariant: a file neither turns a dry run into a start, nor drops a requested backup or restriction. etcd lacks all these
//! settings, so no command line of etcd is refused here.

use std::collections::BTreeMap;

use super::table::{FLAGS, Flag};
use super::values::Values;
use super::{Config, ConfigError, env, yaml, yaml_keys};

/// Returns whether a setting asks for a backup or a restriction, or changes one.
fn is_protection(flag: &Flag) -> bool {
    flag.section == "Backups" || matches!(flag.name, "audit-log" | "client-cert-allowed-cn")
}

/// Applies the flags and variables of a dry run to the `config` from the file at `path`.
///
/// # Errors
/// One of the variables is invalid, or the file lacks a protection that a flag or a variable sets.
pub(super) fn apply(
    flags: &Values,
    variables: &BTreeMap<String, String>,
    (path, file): (&str, &yaml::File<'_>),
    config: &mut Config,
) -> Result<(), ConfigError> {
    let counts = |flag: &Flag| is_protection(flag) || flag.name == "dry-run";
    let mut variables = variables.clone();
    variables.retain(|key, _| {
        FLAGS.iter().any(|flag| counts(flag) && !flags.is_set(flag.name) && flag.env() == *key)
    });
    let mut values = flags.clone();
    env::apply(&mut values, &variables, &mut Vec::new())?;
    config.dry_run |= values.bool("dry-run");
    for flag in FLAGS.iter().filter(|flag| is_protection(flag)) {
        let name = flag.name;
        // An empty value in the file turns a service off.
        let is_in_file = match name {
            "archive-url" => config.archive.is_some(),
            "backup-dir" => config.backup.is_some(),
            "audit-log" => config.audit_log.is_some(),
            "client-cert-allowed-cn" => !config.client_tls.options.allowed_common_names.is_empty(),
            _ => file.source(flag).is_some(),
        };
        if let Some(source) = values.source(name).filter(|_| !is_in_file && !values.str(name).is_empty()) {
            let key = yaml_keys::keys(flag).next().unwrap_or(name);
            return Err(ConfigError::new(format!("{source} has no effect beside a configuration file"))
                .note(format!("remove it, or set the key {key} in {path}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{config, exit, run_env};

    #[test]
    fn a_file_drops_no_backup_and_no_restriction() {
        for (name, key) in [
            ("archive-url", "archive-url"),
            ("backup-dir", "backup-dir"),
            ("audit-log", "audit-log"),
            ("client-cert-allowed-cn", "client-transport-security.allowed-cn"),
        ] {
            let (flag, variable) = (format!("--{name}=x"), super::super::table::find(name).unwrap().env());
            let files = [("f", "name: a")];
            for loaded in [
                run_env(&["--config-file=f", &flag], &[], &files),
                run_env(&["--config-file=f"], &[(&variable, "x")], &files),
            ] {
                let (code, _, stderr) = exit(loaded);
                assert!(code == 1 && stderr.contains(&format!("set the key {key} in f")), "{stderr}");
            }
        }
        let env = [("ETCD_BACKUP_DIR", "x"), ("ETCD_ARCHIVE_URL", ""), ("ETCD_SNAPSHOT_COUNT", "many")];
        let (config, _) = config(run_env(&["--config-file=f"], &env, &[("f", "backup-dir: b")]));
        assert_eq!(config.backup.unwrap().directory.to_str(), Some("b"));
        let loaded = run_env(&["--config-file=f", "--backup-command=true"], &[], &[("f", "backup-dir: b")]);
        assert!(exit(loaded).2.contains("set the key backup-command in f"));
    }

    #[test]
    fn a_file_turns_no_dry_run_into_a_start() {
        let load = |variable, value| run_env(&["--config-file=f"], &[(variable, value)], &[("f", "name: a")]);
        assert!(config(load("ETCD_DRY_RUN", "true")).0.dry_run);
        assert!(exit(load("ETCD_DRY_RUN", "yes")).2.contains("ETCD_DRY_RUN"));
    }
}
