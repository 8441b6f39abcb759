//! `salvage` and `recover`, which create a new member from what an accident has left, without a server.

use std::path::PathBuf;

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::recover::{RecoverSummary, recover as recover_member};
use cairn_datadir::restore::{RestoreOptions, RestoreSummary};
use cairn_datadir::salvage::{SalvageSummary, salvage};
use clap::{ArgAction, Args};

use crate::args::Words;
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
    #[command(flatten)]
    new: NewMemberArgs,
    /// Initial cluster token of the new cluster
    #[arg(long, default_value = "salvaged-cluster")]
    initial_cluster_token: String,
    /// Drop all users and roles and turn authentication off, if they are damaged
    #[arg(long)]
    discard_auth: bool,
}

/// The arguments of `recover`.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    words: Words,
    /// Path to a survivor's WAL directory; repeat it for each data directory that has a separate one, in the same order
    #[arg(long, action = ArgAction::Append)]
    from_wal_dir: Vec<String>,
    #[command(flatten)]
    new: NewMemberArgs,
    /// Initial cluster token of the new cluster
    #[arg(long, default_value = "recovered-cluster")]
    initial_cluster_token: String,
}

/// The flags that describe the new member.
#[derive(Debug, Args)]
struct NewMemberArgs {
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
    /// List of the new member's peer URLs to advertise to the rest of the cluster
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// How much to increase the latest revision, which is then marked as compacted
    #[arg(long, default_value = "1000000000")]
    bump_revision: u64,
}

impl NewMemberArgs {
    fn into_options(self, initial_cluster_token: String) -> RestoreOptions {
        RestoreOptions {
            snapshot: PathBuf::new(),
            skip_hash_check: true,
            name: self.name,
            data_dir: self.data_dir,
            wal_dir: self.wal_dir,
            initial_cluster: self.initial_cluster,
            initial_cluster_token,
            initial_advertise_peer_urls: self.initial_advertise_peer_urls,
            bump_revision: self.bump_revision,
            mark_compacted: self.bump_revision > 0,
        }
    }
}

/// Runs `salvage`. The findings go to standard output, one per line.
pub(crate) fn run(args: SalvageArgs) -> Outcome {
    if args.new.bump_revision == 0 {
        return Err(CtlError::args("--bump-revision must be greater than 0"));
    }
    let source = DataDir::new(&args.from_data_dir, args.from_wal_dir.as_deref());
    let options = args.new.into_options(args.initial_cluster_token);
    let SalvageSummary { restored, findings } =
        with_progress(|report| salvage(&source, &options, args.discard_auth, report))?;
    findings.iter().for_each(|finding| println!("{finding}"));
    // Damage can hide the members, so this note does not depend on them.
    eprintln!(
        "note: if the cluster had other members, they may hold acknowledged writes that are neither salvaged nor listed"
    );
    print_summary("salvaged", &restored, &format!(" with {} findings", findings.len()), &options);
    Ok(())
}

/// Runs `recover`. The findings go to standard output, one per line.
pub(crate) fn recover(args: RecoverArgs) -> Outcome {
    if args.words.args.is_empty() {
        return Err(CtlError::args(
            "recover requires the data directories or exports of the surviving members",
        ));
    }
    let sources: Vec<_> = args.words.args.iter().map(PathBuf::from).collect();
    let options = args.new.into_options(args.initial_cluster_token);
    let RecoverSummary { restored, findings } =
        with_progress(|report| recover_member(&sources, &args.from_wal_dir, &options, report))?;
    findings.iter().for_each(|finding| println!("{finding}"));
    print_summary("recovered", &restored, "", &options);
    Ok(())
}

fn with_progress<T>(work: impl FnOnce(&mut dyn FnMut(u64, u64)) -> Result<T, String>) -> Result<T, CtlError> {
    let progress = Progress::spinner("rows");
    let done = work(&mut |done, total| progress.set(done, (total > 0).then_some(total)));
    done.map_err(|error| CtlError::new(EXIT_ERROR, error))
}

fn print_summary(verb: &str, restored: &RestoreSummary, findings: &str, options: &RestoreOptions) {
    let data = &restored.data;
    eprintln!(
        "{verb} {} keys, {} leases, {} users and {} roles{findings}: authentication {}, revision {}, in {}",
        data.keys,
        data.leases,
        data.users,
        data.roles,
        if data.auth_enabled { "on" } else { "off" },
        data.revision,
        options.data_dir.display()
    );
}
