//! Keeps a member on its data if a release up to 0.3.0 has misread its settings.
//!
//! Those releases converted a YAML string that looks like a number, so `name: 1.10` selected the directory `1.1.etcd`.
//! They also accepted variables that are not UTF-8, with the invalid bytes replaced. The member's and the cluster's IDs
//! are stored with the data, so only the choice of the directories matters for a member's identity.

use std::fs;

use cairn_core::go::quote;

use super::table::FLAGS;
use super::values::{Source, Values};
use super::{Config, ConfigError, Notice, yaml};

/// Selects the directories that an earlier release has chosen for this file, if only those have files.
pub(super) fn keep_directories(
    file: &yaml::File<'_>,
    config: &mut Config,
    notices: &mut Vec<Notice>,
    has_files: &dyn Fn(&str) -> bool,
) {
    let mut keep = |key: &str, directory: &mut String, earlier: Option<String>| {
        if let Some(earlier) = earlier.filter(|earlier| earlier != directory)
            && has_files(&earlier)
            && !has_files(directory)
        {
            notices.push(Notice::warn(format!(
                "using the directory {} instead of {}, because an earlier release has read the key {key} as a number or a \
                 boolean; set {} to the directory in use, in quotes",
                quote(&earlier),
                quote(directory),
                if key == "name" { "data-dir" } else { key },
            )));
            *directory = earlier;
        }
    };
    match file.converted("data-dir").filter(|directory| !directory.is_empty()) {
        None => keep("name", &mut config.data_dir, file.converted("name").map(|name| format!("{name}.etcd"))),
        earlier => keep("data-dir", &mut config.data_dir, earlier),
    }
    if let Some(directory) = &mut config.wal_dir {
        keep("wal-dir", directory, file.converted("wal-dir"));
    }
}

/// Refuses variables that are not UTF-8. A member that has data gets a warning instead, because it may have run with them.
pub(super) fn check_variables(
    values: &Values,
    config: &Config,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    for flag in FLAGS.iter().filter(|flag| values.text(flag).contains(char::REPLACEMENT_CHARACTER)) {
        let Some(source @ Source::Env(_)) = values.source(flag.name) else { continue };
        if !has_files(&config.data_dir) {
            return Err(ConfigError::new(format!("{source} is not valid UTF-8")));
        }
        notices.push(Notice::warn(format!("{source} is not valid UTF-8, so its invalid bytes are replaced")));
    }
    Ok(())
}

/// Returns whether a directory is in use. A new volume is not.
pub(super) fn has_files(directory: &str) -> bool {
    fs::read_dir(directory).into_iter().flatten().flatten().any(|entry| entry.file_name() != "lost+found")
}
