//! `snapshot status`, `restore` and `export`, which work on files without a server.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::export;
use cairn_datadir::restore::{RestoreOptions, restore as restore_file};
use cairn_datadir::snapshot::{SnapshotFile, is_cairn_database};
use clap::Args;

use crate::args::Words;
use crate::compat::{Compat, SINCE_3_5};
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::log;
use crate::output::{self, Format, json, json::Object, table};
use crate::progress::Progress;

/// The flags of `snapshot restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) words: Words,
    /// Human-readable name for this member
    #[arg(long, default_value = "default")]
    name: String,
    /// Path to the data directory
    #[arg(long, default_value = "")]
    data_dir: String,
    /// Path to the WAL directory (use --data-dir if none given)
    #[arg(long, default_value = "")]
    wal_dir: String,
    /// Initial cluster configuration for restore bootstrap
    #[arg(long, default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Initial cluster token for the etcd cluster during restore bootstrap
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// List of this member's peer URLs to advertise to the rest of the cluster
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Ignore snapshot integrity hash value (required if copied from data directory)
    #[arg(long)]
    skip_hash_check: bool,
    /// How much to increase the latest revision after restore
    #[arg(long, default_value = "0", display_order = SINCE_3_5)]
    bump_revision: u64,
    /// Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0,
    /// disallowed otherwise)
    #[arg(long, display_order = SINCE_3_5)]
    mark_compacted: bool,
    /// Size of etcd's memory map in bytes; it has no effect, because Cairn does not map its database
    #[arg(long, default_value = "0", display_order = SINCE_3_5)]
    initial_memory_map_size: u64,
}

/// The flags of `snapshot export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    words: Words,
    /// Path to the data directory
    #[arg(long, default_value = "")]
    data_dir: String,
    /// Path to the WAL directory (use --data-dir if none given)
    #[arg(long, default_value = "")]
    wal_dir: String,
    /// Path to a database file to export without its log, instead of --data-dir
    #[arg(long, default_value = "")]
    database: String,
}

const WITHOUT_LOG: &str = "note: a database without its log lacks the last seconds of writes unless the member was \
                           stopped cleanly; snapshot export --data-dir reads the log too";
pub(crate) const WRITES_ELSEWHERE: &str = "note: other members may hold later acknowledged writes; cairnctl recover \
                                           chooses among the directories or exports of several members";

/// Runs `snapshot export`.
pub(crate) fn export(args: &ExportArgs) -> Outcome {
    let [path] = args.words.args.as_slice() else {
        return Err(CtlError::args("snapshot export requires exactly one argument"));
    };
    if args.data_dir.is_empty() == args.database.is_empty() {
        return Err(CtlError::args("snapshot export requires either --data-dir or --database"));
    }
    let path = Path::new(path);
    if args.database.is_empty() {
        let dir = DataDir::new(&args.data_dir, Some(args.wal_dir.as_str()).filter(|dir| !dir.is_empty()));
        let position = export::from_member(&dir, path)?;
        eprintln!("exported {position}");
        if position.promised.is_some() || position.has_lost_data {
            eprintln!(
                "warning: the member lacks later entries that it may have acknowledged; export another member too"
            );
        } else if position.has_other_quorum() {
            eprintln!("{WRITES_ELSEWHERE}");
        }
        let unconfirmed = position.last().index.saturating_since(position.committed);
        if unconfirmed > 0 {
            eprintln!(
                "note: included {unconfirmed} log entries that the member had not yet recorded as committed"
            );
        }
    } else {
        let view = SnapshotFile::open(Path::new(&args.database)).and_then(|file| file.cairn_view())?;
        let view = view
            .ok_or_else(|| CtlError::new(EXIT_ERROR, format!("{} is not a Cairn database", args.database)))?;
        export::from_view(view, path)?;
        eprintln!("{WITHOUT_LOG}");
    }
    output::print_line(&format!("Snapshot saved at {}", path.display()))
}

/// Runs `snapshot status`.
pub(crate) fn status(format: &str, words: &Words) -> Outcome {
    let format = Format::named(format)?;
    let [path] = words.args.as_slice() else {
        return Err(CtlError::args("snapshot status requires exactly one argument"));
    };
    let file = SnapshotFile::open(Path::new(path))?;
    let status = file.status()?;
    let (keys, version) = if Compat::V3_6.applies() {
        (file.live_keys()?, Some(file.storage_version()?.unwrap_or_default()))
    } else {
        (status.rows, None)
    };
    let mut cells = vec![
        format!("{:x}", status.hash),
        status.revision.to_string(),
        keys.to_string(),
        output::size(status.size),
    ];
    cells.extend(version.clone());
    match format {
        Format::Simple => output::print_line(&cells.join(", ")),
        Format::Table => {
            let titles = &["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"][..cells.len()];
            output::print(table::draw(titles, &[cells]).as_bytes())
        }
        Format::Json => {
            let object = Object::new()
                .raw("hash", status.hash)
                .raw("revision", status.revision)
                .raw("totalKey", keys)
                .raw("totalSize", status.size);
            output::print_line(
                &version.iter().fold(object, |object, version| object.text("version", version)).end(),
            )
        }
        Format::Fields => {
            let mut out = String::new();
            let _ = writeln!(out, "\"Hash\" : {}\n\"Revision\" : {}", status.hash, status.revision);
            let _ = writeln!(out, "\"Keys\" : {keys}\n\"Size\" : {}", status.size);
            out.extend(version.map(|version| format!("\"Version\" : {version}\n")));
            output::print(out.as_bytes())
        }
        Format::Protobuf => Err(format.unsupported()),
    }
}

/// Runs `snapshot restore`.
pub(crate) fn restore(args: RestoreArgs) -> Outcome {
    let [path] = args.words.args.as_slice() else {
        return Err(CtlError::args("snapshot restore requires exactly one argument"));
    };
    if args.mark_compacted != (args.bump_revision > 0) {
        let condition = if Compat::V3_5.applies() { "--revision-bump > 0" } else { "--bump-revision" };
        return Err(CtlError::args(format!("--mark-compacted required if {condition}")));
    }
    let data_dir = if args.data_dir.is_empty() { format!("{}.etcd", args.name) } else { args.data_dir };
    let dir = DataDir::new(&data_dir, Some(args.wal_dir.as_str()).filter(|dir| !dir.is_empty()));
    let log_step = |message| {
        let (wal, snap) = (dir.wal().to_string_lossy(), dir.snap());
        let fields = [
            ("path", path.to_string_lossy()),
            ("wal-dir", wal),
            ("data-dir", dir.root().to_string_lossy()),
            ("snap-dir", snap.to_string_lossy()),
        ];
        log::offline("info", message, &fields.each_ref().map(|(name, value)| (*name, value.as_ref())));
    };
    log_step("restoring snapshot");
    let options = RestoreOptions {
        snapshot: PathBuf::from(path),
        skip_hash_check: args.skip_hash_check,
        name: args.name,
        data_dir: data_dir.into(),
        wal_dir: Some(args.wal_dir).filter(|dir| !dir.is_empty()).map(PathBuf::from),
        initial_cluster: args.initial_cluster,
        initial_cluster_token: args.initial_cluster_token,
        initial_advertise_peer_urls: args.initial_advertise_peer_urls,
        bump_revision: args.bump_revision,
        mark_compacted: args.mark_compacted,
    };
    let progress = Progress::spinner("rows");
    let restored =
        restore_file(&options, &mut |done, total| progress.set(done, (total > 0).then_some(total)));
    drop(progress);
    let restored = restored.map_err(|error| CtlError::new(EXIT_ERROR, error))?;
    if is_cairn_database(&options.snapshot) {
        eprintln!("{WITHOUT_LOG}");
    }
    match restored.v2 {
        Some(v2) if v2.withheld => eprintln!(
            "warning: the snapshot lacks the cluster's v2 data, because only the v2 API had authentication enabled; \
             scheduled backups and snapshot export include that data"
        ),
        Some(v2) => eprintln!("restored v2 keys and users at index {}; --enable-v2 serves them", v2.index),
        None => {}
    }
    if Compat::V3_4.applies() {
        for member in &restored.members {
            let mut fields = vec![
                ("cluster-id", json::string(&format!("{:x}", restored.cluster_id))),
                ("local-member-id", json::string("0")),
                ("added-peer-id", json::string(&format!("{:x}", member.id))),
                ("added-peer-peer-urls", json::list(&member.peer_urls, |url| json::string(url))),
            ];
            fields.extend(
                Compat::V3_5.applies().then(|| ("added-peer-is-learner", member.is_learner.to_string())),
            );
            log::offline_json("info", "added member", &fields);
        }
        log_step("restored snapshot");
        return Ok(());
    }
    let data = restored.data;
    eprintln!(
        "restored snapshot: {} keys, {} leases, {} users, {} roles, authentication {}, revision {}, in {} for member \
         {:x} of cluster {:x}",
        data.keys,
        data.leases,
        data.users,
        data.roles,
        if data.auth_enabled { "on" } else { "off" },
        data.revision,
        options.data_dir.display(),
        restored.member_id,
        restored.cluster_id
    );
    Ok(())
}
