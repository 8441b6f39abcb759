//! `revert`: turns the data directory of a stopped member into a current one of etcd.
//!
//! The command asks nothing and succeeds on etcd's own files, so that it can run before each start of etcd.

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::takeover::revert::{self, RevertSummary};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::print_line;

/// The flags of `revert`.
#[derive(Debug, Args)]
pub(crate) struct RevertArgs {
    /// Path to the data directory
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    data_dir: String,
    /// Path to the WAL directory (use --data-dir if none given)
    #[arg(long)]
    wal_dir: Option<String>,
    /// Succeed if the data directory does not exist, as before the first start of a member
    #[arg(long)]
    if_present: bool,
}

/// Runs `revert`.
pub(crate) fn run(RevertArgs { data_dir, wal_dir, if_present }: &RevertArgs) -> Outcome {
    let dir = DataDir::new(data_dir, wal_dir.as_deref().filter(|path| !path.is_empty()));
    if !if_present && let Err(error) = dir.root().metadata() {
        let advice = "check --data-dir, or add --if-present if the member may never have run";
        return Err(CtlError::new(EXIT_ERROR, format!("cannot revert {data_dir}: {error}; {advice}")));
    }
    let summary = match revert::revert(&dir).map_err(|error| CtlError::new(EXIT_ERROR, error))? {
        revert::Outcome::Empty => {
            return print_line(&format!("{data_dir} has no member's data: nothing to do."));
        }
        revert::Outcome::Etcd => return print_line(&format!("{data_dir} has etcd's files: nothing to do.")),
        revert::Outcome::Reverted(summary) => summary,
    };
    let RevertSummary { ids, term, last, has_peers, version } = summary;
    print_line(&format!(
        "Reverted member {:x} of cluster {:x}, with term {term} and last index {last}.",
        ids.member_id, ids.cluster_id
    ))?;
    let release = if has_peers { "The release of etcd that the cluster ran last" } else { "etcd 3.4 to 3.7" };
    let version = version.map(|version| format!(" The cluster version is {version}.")).unwrap_or_default();
    print_line(&format!("{release} can start on {data_dir}.{version}"))
}
