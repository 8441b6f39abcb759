//! etcdutl's commands, which work on files without a server.
//!
//! They are available when the binary is invoked as `etcdutl`, under `cairnctl utl`, and as top-level
//! commands where etcdctl has no command of the same name.
//!
//! `backup` and `snapshot export` also work while the member is running. The other commands lock the data
//! directory.

use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_core::mvcc::{HashKv, Store};
use cairn_core::node::applied_position;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::import::Source;
use cairn_datadir::snapshot::SnapshotFile;
use cairn_datadir::{copy, hash, verify};
use clap::{Args, Parser, Subcommand};

use crate::args::Words;
use crate::compat::{BEYOND_ETCDCTL, Compat, SINCE_3_6, SINCE_3_7, Tool};
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::output::{self, Format, json::Object, table};
use crate::parse::integer;
use crate::snapshot::{self, RestoreArgs};
use crate::usage::{self, Parsed};
use crate::{completion, log, schema};

/// The pause between two looks at the lock of a data directory.
const LOCK_PAUSE: Duration = Duration::from_millis(50);
const NO_DATA_DIR: &str = "required flag(s) \"data-dir\" not set";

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
    #[command(flatten)]
    locking: Locking,
    #[command(subcommand)]
    command: EtcdutlCommand,
}

/// The flags and subcommands of `cairnctl utl`.
#[derive(Debug, Args)]
pub(crate) struct UtlArgs {
    #[command(flatten)]
    pub(crate) locking: Locking,
    #[command(subcommand)]
    pub(crate) command: UtlCommand,
}

/// The flag for a data directory that is in use.
#[derive(Debug, Args)]
pub(crate) struct Locking {
    /// time to wait to obtain a file lock on db file, 0 to block indefinitely
    #[arg(
        long,
        global = true,
        default_value = if Compat::V3_5.applies() { "10s" } else { "1ns" },
        value_parser = crate::parse::duration,
        display_order = SINCE_3_7
    )]
    timeout: Duration,
}

impl Locking {
    /// Waits until the directory is free or the timeout has passed. The command then takes the lock, or reports why it
    /// cannot.
    fn wait(&self, data_dir: &Path) {
        let (dir, start) = (DataDir::new(&data_dir.to_string_lossy(), None), Instant::now());
        while dir.is_in_use() && (self.timeout.is_zero() || start.elapsed() < self.timeout) {
            std::thread::sleep(LOCK_PAUSE);
        }
    }
}

/// The commands when the binary is invoked as `etcdutl`.
#[derive(Debug, Subcommand)]
enum EtcdutlCommand {
    #[command(flatten)]
    Utl(UtlCommand),
    /// Generate completion script
    #[command(subcommand, display_order = SINCE_3_6)]
    Completion(completion::CompletionCommand),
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
    /// commands for checking properties
    #[command(subcommand, override_usage = "<subcommand>")]
    Check(schema::CheckCommand),
    /// Defragments the storage of a data directory
    Defrag(DefragArgs),
    /// Prints the KV history hash of a snapshot file or a data directory
    #[command(override_usage = "<filename or data directory>", display_order = SINCE_3_6)]
    Hashkv(HashArgs),
    /// Sets the storage version of a data directory in etcd's format
    #[command(display_order = SINCE_3_6)]
    Migrate(schema::MigrateArgs),
    /// Manages etcd node snapshots
    #[command(subcommand, override_usage = "<subcommand>")]
    Snapshot(FileCommand),
    /// Checks the log of a data directory against its database
    #[command(display_order = BEYOND_ETCDCTL)]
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
    #[command(override_usage = "<filename> --data-dir {data dir} [options]", display_order = BEYOND_ETCDCTL)]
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
    #[arg(long, default_value = "0", value_parser = integer)]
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
        EtcdutlCommand::Utl(chosen) => {
            let missing = match &chosen {
                UtlCommand::Defrag(args) if args.data_dir.is_empty() => Some(NO_DATA_DIR.to_owned()),
                UtlCommand::Hashkv(args) if args.words.args.len() != 1 => {
                    Some(format!("accepts 1 arg(s), received {}", args.words.args.len()))
                }
                _ => None,
            };
            match missing.filter(|_| Compat::V3_5.applies()) {
                Some(text) => Err(usage::misuse(Tool::Etcdutl, &usage::locate(&command, line).0, text)),
                None => run(&utl.write_out, &utl.locking, chosen),
            }
        }
        EtcdutlCommand::Completion(shell) => completion::run(Tool::Etcdutl, command, &shell),
        EtcdutlCommand::Version(_) => crate::version(),
        EtcdutlCommand::Help(words) => {
            output::print(usage::topic(Tool::Etcdutl, &command, &words.args).as_bytes())
        }
    }
}

/// Runs a command.
pub(crate) fn run(format: &str, locking: &Locking, command: UtlCommand) -> Outcome {
    match &command {
        UtlCommand::Defrag(DefragArgs { data_dir })
        | UtlCommand::Migrate(schema::MigrateArgs { data_dir, .. })
        | UtlCommand::Verify(VerifyArgs { data_dir, .. }) => locking.wait(Path::new(data_dir)),
        UtlCommand::Hashkv(args) => {
            let path = args.words.text(0);
            locking.wait(Path::new(path.strip_suffix("member/snap/db").unwrap_or(&path)));
        }
        _ => {}
    }
    match command {
        UtlCommand::Check(command) => schema::check(&command),
        UtlCommand::Migrate(args) => schema::migrate(&args),
        UtlCommand::Backup(args) => backup(&args),
        UtlCommand::Defrag(args) => defrag(&args.data_dir),
        UtlCommand::Hashkv(args) => hashkv(format, &args),
        UtlCommand::Snapshot(FileCommand::Status(words)) => snapshot::status(format, &words),
        UtlCommand::Snapshot(FileCommand::Restore(args)) => snapshot::restore(*args),
        UtlCommand::Snapshot(FileCommand::Export(args)) => snapshot::export(&args),
        UtlCommand::Verify(args) => verify(&args),
    }
}

fn failed(error: impl Into<String>) -> CtlError {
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
    if copy::backup(&from, &to).map_err(failed)?.has_other_quorum() {
        eprintln!("{}", crate::snapshot::WRITES_ELSEWHERE);
    }
    eprintln!("backed up {} to {}; start it with --force-new-cluster", args.data_dir, args.backup_dir);
    Ok(())
}

/// Runs `defrag --data-dir`.
pub(crate) fn defrag(data_dir: &str) -> Outcome {
    if data_dir.is_empty() {
        return Err(failed(NO_DATA_DIR.to_owned()));
    }
    let dir = DataDir::new(data_dir, None);
    let log_step = |message| {
        if Compat::V3_5.applies() {
            let size = output::size(dir.backend().metadata().map_or(0, |file| file.len()));
            log::offline(
                "info",
                message,
                &[("path", &dir.backend().to_string_lossy()), ("current-db-size", &size)],
            );
        }
    };
    let found = if Compat::V3_5.applies() { SnapshotFile::open(&dir.backend()).map(drop) } else { Ok(()) };
    let defragmented = found.and_then(|()| {
        log_step("defragmenting");
        copy::defragment(&dir).map(|()| log_step("finished defragmenting directory"))
    });
    defragmented.map_err(|error| {
        let text = format!("Failed to defragment etcd data[{data_dir}] ({error})");
        match Tool::current() {
            _ if !Compat::V3_5.applies() => CtlError::plain(EXIT_ERROR, text),
            Tool::Etcdctl => failed(error),
            Tool::Cairnctl | Tool::Etcdutl => failed(text),
        }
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
    let file = SnapshotFile::open(path)?;
    if let Some(view) = file.cairn_view()? {
        // A member's database is at `member/snap/db` in its data directory.
        let root = path.ancestors().nth(3).filter(|_| path.ends_with("member/snap/db"));
        let Some(root) = root.filter(|root| root.join("member/wal").exists()) else {
            return view.hash_kv(revision)?.map_err(|error| error.to_string());
        };
        let root = if root.as_os_str().is_empty() { Path::new(".") } else { root };
        return hash_of_member(&DataDir::new(&text(root)?, None), revision);
    }
    hash::hash_kv(&Source::open(&file)?, revision)?.map_err(|error| error.to_string())
}

fn hash_of_member(dir: &DataDir, revision: i64) -> Result<HashKv, String> {
    let _locked = dir.open_existing()?;
    let backend = verify::open_read_only(dir)?;
    let view = Store::open(backend)?.view();
    let applied = applied_position(&view)?.index;
    let waiting = verify::read_log(dir)?.hard_state.commit.saturating_since(applied);
    if waiting > 0 {
        eprintln!("{waiting} log entries are not in the database yet; start the member once to apply them");
    }
    view.hash_kv(revision)?.map_err(|error| error.to_string())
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
