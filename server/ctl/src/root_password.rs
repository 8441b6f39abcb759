//! `reset-root-password`, which needs access to a member's files instead of a login.

use bcrypt::Version;
use cairn_core::api::Secret;
use cairn_core::auth::ROOT;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::root_password::{self, Reset};
use clap::Args;

use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output;
use crate::user::{Interactive, new_password};

/// The default of the server's `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores bytes beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;

/// The flags of `reset-root-password`.
#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// Path to the data directory of one member
    #[arg(long)]
    data_dir: String,
    /// Path to the WAL directory (use --data-dir if none given)
    #[arg(long)]
    wal_dir: Option<String>,
    #[command(flatten)]
    interactive: Interactive,
}

/// Runs `reset-root-password`.
pub(crate) fn reset(args: &ResetArgs) -> Outcome {
    let dir = DataDir::new(&args.data_dir, args.wal_dir.as_deref());
    let old = root_password::check(&dir)?;
    let password = new_password(ROOT, &args.interactive)?;
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(CtlError::args(format!("the password must have 1 to {PASSWORD_BYTES_MAX} bytes")));
    }
    let hash = bcrypt::hash_with_result(&password, BCRYPT_COST)
        .map_err(|error| CtlError::new(EXIT_ERROR, error.to_string()))?;
    // etcd can read a hash with Go's version tag.
    let new = Secret(hash.format_for_version(Version::TwoA));
    root_password::store(&dir, &Reset { new, old })?;
    output::print_line(
        "Restart this member. The password is valid on all members once it logs \"reset the password of root\".",
    )
}
