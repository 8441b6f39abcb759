//! etcdutl's `migrate` and `check v2store`, which prepare etcd's data directory for another etcd release.

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::schema::{self, Migration, V2Content};
use clap::{Args, Subcommand};

use crate::args::Words;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::{log, output};

/// The flags of `migrate`.
#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    _words: Words,
    /// Path to the etcd data dir
    #[arg(long, required = true)]
    pub(crate) data_dir: String,
    /// etcd release to migrate to, as X.Y; at least 3.5
    #[arg(long, required = true)]
    target_version: String,
    /// Set the storage version even if the release is unknown
    #[arg(long)]
    force: bool,
}

/// The subcommands of `check`.
#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Checks that a data directory has no keys or users of the v2 API
    V2store {
        #[command(flatten)]
        _words: Words,
        /// Path to the data directory
        #[arg(long, required = true)]
        data_dir: String,
        /// Path to the WAL directory (use --data-dir if none given)
        #[arg(long, default_value = "")]
        wal_dir: String,
    },
}

/// Runs `migrate`.
pub(crate) fn migrate(args: &MigrateArgs) -> Outcome {
    let (text, quoted) = (&args.target_version, output::quote(&args.target_version));
    let target = schema::parse_version(text).filter(|_| text.matches('.').count() == 1).ok_or_else(|| {
        CtlError::args(format!("wrong target version format, expected \"X.Y\", got {quoted}"))
    })?;
    if target < schema::OLDEST {
        return Err(CtlError::args(format!("target version {quoted} not supported. Minimal \"3.5\"")));
    }
    let migrated = schema::migrate(&DataDir::new(&args.data_dir, None), target, args.force);
    let (level, message) = match migrated.map_err(|error| CtlError::new(EXIT_ERROR, error))? {
        Migration::UpToDate => ("info", "storage version up-to-date"),
        Migration::Done => ("info", "updated storage version"),
        Migration::Forced if target == schema::OLDEST => ("warn", "forcefully cleared storage version"),
        Migration::Forced => ("warn", "forcefully set storage version"),
    };
    log::offline(level, message, &[("storage-version", text)]);
    Ok(())
}

/// Runs a subcommand of `check`.
pub(crate) fn check(CheckCommand::V2store { data_dir, wal_dir, .. }: &CheckCommand) -> Outcome {
    let dir = DataDir::new(data_dir, Some(wal_dir.as_str()).filter(|dir| !dir.is_empty()));
    let V2Content { in_store, in_log } =
        schema::find_v2_content(&dir).map_err(|error| CtlError::new(EXIT_ERROR, error))?;
    let found = match (in_store, in_log) {
        (false, false) => {
            return output::print_line("No custom content found in both v2store and WAL records.");
        }
        (true, false) => "detected custom content in v2store",
        (false, true) => "detected custom v2 content in WAL records",
        (true, true) => "detected custom v2 content in both v2store and WAL records",
    };
    Err(CtlError::new(EXIT_ERROR, found))
}
