//! `salvage`, which creates a new member from a damaged data directory without a server.

use std::path::PathBuf;

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::restore::RestoreOptions;
use cairn_datadir::salvage::{SalvageSummary, salvage};
use clap::Args;

use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::progress::Progress;

/// The flags of `salvage`.
#[derive(Debug, Args)]
pub(crate) struct SalvageArgs {
    /// Path to the damaged data directory, which is not changed
    #[arg(long)]
    from_data_dir: String,
    /// Path to the damaged member's WAL directory, if it has a separate one
    #[arg(long)]
    from_wal_dir: Option<String>,
    /// Path to the new data directory
    #[arg(long)]
    data_dir: PathBuf,
    /// Path to the new WAL directory (use --data-dir if none given)
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// Human-readable name for the new member
    #[arg(long, default_value = "default")]
    name: String,
    /// Initial cluster configuration of the new cluster
    #[arg(long, default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Initial cluster token of the new cluster
    #[arg(long, default_value = "salvaged-cluster")]
    initial_cluster_token: String,
    /// List of the new member's peer URLs to advertise to the rest of the cluster
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// How much to increase the latest revision, which is then marked as compacted
    #[arg(long, default_value = "1000000000")]
    bump_revision: u64,
    /// Drop all users and roles and turn authentication off, if they are damaged
    #[arg(long)]
    discard_auth: bool,
}

/// Runs `salvage`. The findings go to standard output, one per line.
pub(crate) fn run(args: SalvageArgs) -> Outcome {
    if args.bump_revision == 0 {
        return Err(CtlError::args("--bump-revision must be greater than 0"));
    }
    let source = DataDir::new(&args.from_data_dir, args.from_wal_dir.as_deref());
    let options = RestoreOptions {
        snapshot: source.backend(),
        skip_hash_check: true,
        name: args.name,
        data_dir: args.data_dir,
        wal_dir: args.wal_dir,
        initial_cluster: args.initial_cluster,
        initial_cluster_token: args.initial_cluster_token,
        initial_advertise_peer_urls: args.initial_advertise_peer_urls,
        bump_revision: args.bump_revision,
        mark_compacted: true,
    };
    let progress = Progress::spinner("rows");
    let mut report = |done, total| progress.set(done, (total > 0).then_some(total));
    let salvaged = salvage(&source, &options, args.discard_auth, &mut report);
    drop(progress);
    let SalvageSummary { restored, findings } = salvaged.map_err(|error| CtlError::new(EXIT_ERROR, error))?;
    findings.iter().for_each(|finding| println!("{finding}"));
    let data = restored.data;
    eprintln!(
        "salvaged {} keys, {} leases, {} users and {} roles with {} findings: authentication {}, revision {}, in {}",
        data.keys,
        data.leases,
        data.users,
        data.roles,
        findings.len(),
        if data.auth_enabled { "on" } else { "off" },
        data.revision,
        options.data_dir.display()
    );
    Ok(())
}
