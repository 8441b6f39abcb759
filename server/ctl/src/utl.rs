//! etcdutl's commands, which work on files without a server.
//!
//! They are available when the binary is invoked as `etcdutl`, under `cairnctl utl`, and as top-level
//! commands where etcdctl has no command of the same name.
//!
//! `backup` and `snapshot export` also work while the member is running. The other commands lock the data
//! directory.

use std::ffi::OsString;
use std::path::Path;

use cairn_core::mvcc::{HashKv, Store};
use cairn_core::node::applied_position;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::restore::{RestoreOptions, restore};
use cairn_datadir::snapshot::SnapshotFile;
use cairn_datadir::{copy, verify};
use clap::{Args, Parser, Subcommand};

use crate::args::Words;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json::Object, table};
use crate::parse::int64;
use crate::snapshot::{self, RestoreArgs};
use crate::usage::{self, Parsed, Tool};

/// The command line of `etcdutl`.
#[derive(Debug, Parser)]
#[command(
    name = "etcdutl",
    about = "An administrative command line tool for etcd3.",
    override_usage = "",
    disable_version_flag = true
)]
struct Utl {
    /// set the output format (fields, json, protobuf, simple, table)
    #[arg(short = 'w', long, global = true, default_value = "simple")]
    write_out: String,
    #[command(subcommand)]
    command: EtcdutlCommand,
}

/// The commands when the binary is invoked as `etcdutl`.
#[derive(Debug, Subcommand)]
enum EtcdutlCommand {
    #[command(flatten)]
    Utl(UtlCommand),
    /// Prints the version of etcdutl
    Version(Words),
    /// Help about any command
    #[command(override_usage = "[command]")]
    Help(Words),
}

/// The commands that `etcdutl` and `cairnctl utl` share.
#[derive(Debug, Subcommand)]
pub(crate) enum UtlCommand {
    /// Backs up a member's data directory
    Backup(BackupArgs),
    /// Defragments the storage of a data directory
    Defrag(DefragArgs),
    /// Prints the KV history hash of a snapshot file or a data directory
    #[command(override_usage = "<filename or data directory>")]
    Hashkv(HashArgs),
    /// Manages etcd node snapshots
    #[command(subcommand, override_usage = "<subcommand>")]
    Snapshot(FileCommand),
    /// Checks the log of a data directory against its database
    Verify(VerifyArgs),
}

/// The subcommands of `snapshot` that need no server.
#[derive(Debug, Subcommand)]
pub(crate) enum FileCommand {
    /// Gets backend snapshot status of a given file
    #[command(override_usage = "<filename>")]
    Status(Words),
    /// Restores an etcd member snapshot to an etcd directory
    #[command(override_usage = "<filename> --data-dir {output dir} [options]")]
    Restore(Box<RestoreArgs>),
    /// Writes a snapshot file from a member's data directory, without a server
    #[command(override_usage = "<filename> --data-dir {data dir} [options]", display_order = usage::BEYOND_ETCDCTL)]
    Export(snapshot::ExportArgs),
}

/// The flags of `backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Path to the etcd data dir
    #[arg(long, default_value = "")]
    pub(crate) data_dir: String,
    /// Path to the etcd wal dir
    #[arg(long, default_value = "")]
    pub(crate) wal_dir: String,
    /// Path to the backup dir
    #[arg(long, default_value = "")]
    pub(crate) backup_dir: String,
    /// Path to the backup wal dir
    #[arg(long, default_value = "")]
    pub(crate) backup_wal_dir: String,
    /// Backup v3 backend data
    #[arg(long, default_value = "true")]
    pub(crate) with_v3: bool,
}

/// The flags of `defrag`.
#[derive(Debug, Args)]
pub(crate) struct DefragArgs {
    #[arg(long, default_value = "", help = "Required. Defragments a data directory not in use by etcd.")]
    data_dir: String,
}

/// The flags of `hashkv`.
#[derive(Debug, Args)]
pub(crate) struct HashArgs {
    #[command(flatten)]
    words: Words,
    /// maximum revision to hash (default: latest revision)
    #[arg(long, default_value = "0", value_parser = int64)]
    rev: i64,
}

/// The flags of `verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Path to the data directory
    #[arg(long, default_value = "default.etcd")]
    data_dir: String,
    /// Path to the WAL directory (use --data-dir if none given)
    #[arg(long, default_value = "")]
    wal_dir: String,
}

/// The entry point when the binary is invoked as `etcdutl`.
pub(crate) fn main(line: &[OsString]) -> Outcome {
    let command = usage::command::<Utl>();
    let matches = match usage::parse(Tool::Etcdutl, &command, line)? {
        Parsed::Text(text) => return output::print(text.as_bytes()),
        Parsed::Run(matches, _) => matches,
    };
    let utl: Utl = crate::parsed(&matches)?;
    match utl.command {
        EtcdutlCommand::Utl(command) => run(&utl.write_out, command),
        EtcdutlCommand::Version(_) => {
            let version = crate::ETCDCTL_VERSION;
            output::print_line(&format!("etcdutl version: {version}\nAPI version: 3.4"))
        }
        EtcdutlCommand::Help(words) => {
            output::print(usage::topic(Tool::Etcdutl, &command, &words.args).as_bytes())
        }
    }
}

/// Runs a command.
pub(crate) fn run(format: &str, command: UtlCommand) -> Outcome {
    match command {
        UtlCommand::Backup(args) => backup(&args),
        UtlCommand::Defrag(args) => defrag(&args.data_dir),
        UtlCommand::Hashkv(args) => hashkv(format, &args),
        UtlCommand::Snapshot(FileCommand::Status(words)) => snapshot::status(format, &words),
        UtlCommand::Snapshot(FileCommand::Restore(args)) => snapshot::restore(*args),
        UtlCommand::Snapshot(FileCommand::Export(args)) => snapshot::export(&args),
        UtlCommand::Verify(args) => verify(&args),
    }
}

fn failed(error: String) -> CtlError {
    CtlError::new(EXIT_ERROR, error)
}

fn optional(path: &str) -> Option<&str> {
    Some(path).filter(|path| !path.is_empty())
}

/// Runs `backup`.
pub(crate) fn backup(args: &BackupArgs) -> Outcome {
    if args.data_dir.is_empty() || args.backup_dir.is_empty() {
        return Err(failed("backup needs --data-dir and --backup-dir".to_owned()));
    }
    if !args.with_v3 {
        return Err(failed(
            "--with-v3=false is not supported: a backup always contains the keys of both APIs".to_owned(),
        ));
    }
    let from = DataDir::new(&args.data_dir, optional(&args.wal_dir));
    let to = DataDir::new(&args.backup_dir, optional(&args.backup_wal_dir));
    copy::backup(&from, &to).map_err(failed)?;
    eprintln!("backed up {} to {}; start it with --force-new-cluster", args.data_dir, args.backup_dir);
    Ok(())
}

/// Runs `defrag --data-dir`.
pub(crate) fn defrag(data_dir: &str) -> Outcome {
    if data_dir.is_empty() {
        return Err(failed("required flag(s) \"data-dir\" not set".to_owned()));
    }
    copy::defragment(&DataDir::new(data_dir, None)).map_err(|error| {
        eprintln!("Failed to defragment etcd data[{data_dir}] ({error})");
        CtlError::silent(EXIT_ERROR)
    })
}

/// Runs `hashkv`.
pub(crate) fn hashkv(format: &str, args: &HashArgs) -> Outcome {
    let format = Format::named(format)?;
    let [path] = args.words.args.as_slice() else {
        return Err(CtlError::args("hashkv requires exactly one argument"));
    };
    let hash = hash_of(Path::new(path), args.rev).map_err(failed)?;
    let cells = [hash.hash.to_string(), hash.hash_revision.to_string(), hash.compact_revision.to_string()];
    match format {
        Format::Simple => output::print_line(&cells.join(", ")),
        Format::Table => {
            let titles = ["HASH", "HASH REVISION", "COMPACT REVISION"];
            output::print(table::draw(&titles, &[cells.to_vec()]).as_bytes())
        }
        Format::Json => output::print_line(
            &Object::new()
                .raw("hash", hash.hash)
                .raw("hashRevision", hash.hash_revision)
                .raw("compactRevision", hash.compact_revision)
                .end(),
        ),
        Format::Fields => output::print_line(&format!(
            "\"Hash\" : {}\n\"Hash revision\" : {}\n\"Compact revision\" : {}",
            cells[0], cells[1], cells[2]
        )),
        Format::Protobuf => Err(format.unsupported()),
    }
}

/// Hashes a data directory, its database file, or a snapshot.
fn hash_of(path: &Path, revision: i64) -> Result<HashKv, String> {
    let text = |path: &Path| path.to_str().map(str::to_owned).ok_or("the path is not UTF-8".to_owned());
    if path.is_dir() {
        let dir = DataDir::new(&text(path)?, None);
        return match cairn_datadir::etcd::is_etcd_data(&dir) {
            Ok(true) => hash_of(&dir.backend(), revision),
            _ => hash_of_member(&dir, revision),
        };
    }
    if let Some(view) = SnapshotFile::open(path)?.cairn_view()? {
        // A member's database is at `member/snap/db` in its data directory.
        let root = path.ancestors().nth(3).filter(|_| path.ends_with("member/snap/db"));
        let Some(root) = root.filter(|root| root.join("member/wal").exists()) else {
            return view.hash_kv(revision).map_err(|fatal| fatal.0)?.map_err(|error| error.to_string());
        };
        let root = if root.as_os_str().is_empty() { Path::new(".") } else { root };
        return hash_of_member(&DataDir::new(&text(root)?, None), revision);
    }
    let directory =
        tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let data_dir = directory.path().join("restored");
    let options = RestoreOptions {
        snapshot: path.to_owned(),
        skip_hash_check: true,
        name: "default".to_owned(),
        data_dir: data_dir.clone(),
        wal_dir: None,
        initial_cluster: "default=http://localhost:2380".to_owned(),
        initial_cluster_token: "etcd-cluster".to_owned(),
        initial_advertise_peer_urls: "http://localhost:2380".to_owned(),
        bump_revision: 0,
        mark_compacted: false,
    };
    restore(&options, &mut |_, _| {})?;
    hash_of_member(&DataDir::new(&text(&data_dir)?, None), revision)
}

fn hash_of_member(dir: &DataDir, revision: i64) -> Result<HashKv, String> {
    let _locked = dir.open_existing()?;
    let backend = verify::open_read_only(dir)?;
    let view = Store::open(backend).map_err(|fatal| fatal.0)?.view();
    let applied = applied_position(&view).map_err(|fatal| fatal.0)?.index;
    let waiting = verify::read_log(dir)?.hard_state.commit.saturating_sub(applied);
    if waiting > 0 {
        eprintln!("{waiting} log entries are not in the database yet; start the member once to apply them");
    }
    view.hash_kv(revision).map_err(|fatal| fatal.0)?.map_err(|error| error.to_string())
}

/// Runs `verify`.
pub(crate) fn verify(args: &VerifyArgs) -> Outcome {
    let found = verify::verify(&DataDir::new(&args.data_dir, optional(&args.wal_dir))).map_err(failed)?;
    for repair in &found.repairs {
        eprintln!("{repair}");
    }
    let (log, hash) = (found.log_start.index + 1, found.hash);
    output::print_line(&format!(
        "member {:x} of cluster {:x} is sound\nlog: entries {log} to {}, committed {}\ndatabase: entry {} of term {}, \
         {} rows\nkeys: revision {}, compacted {}, hash {}",
        found.owner.member_id,
        found.owner.cluster_id,
        found.last,
        found.committed,
        found.applied.index,
        found.applied.term,
        found.rows,
        found.revision,
        hash.compact_revision,
        hash.hash
    ))
}
