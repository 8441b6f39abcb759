//! The command tree of `cairnctl`.
//!
//! `override_usage` holds only the text that follows the command's name. The `usage` module adapts clap to
//! Go's flag syntax and to etcdctl's help layout.

use clap::{Parser, Subcommand};

use crate::args::{Global, Words};
use crate::compat::{BEYOND_ETCDCTL, SINCE_3_6, SINCE_3_7};
use crate::{
    alarm, backup, check, completion, concurrency, downgrade, endpoint, kv, lease, maintenance, member,
    migrate, mirror, role, txn, user, utl, watch,
};

/// A simple command line client for etcd3.
#[derive(Debug, Parser)]
#[command(
    name = "cairnctl",
    about = "A simple command line client for etcd3.",
    override_usage = "",
    disable_version_flag = true
)]
pub(crate) struct Cli {
    /// The global flags.
    #[command(flatten)]
    pub(crate) global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Gets the key or a range of keys
    #[command(override_usage = "[options] <key> [range_end]")]
    Get(kv::GetArgs),
    /// Puts the given key into the store
    #[command(
        override_usage = "[options] <key> <value> (<value> can also be given from stdin)",
        long_about = long::PUT
    )]
    Put(kv::PutArgs),
    /// Removes the specified key or range of keys [key, range_end)
    #[command(override_usage = "[options] <key> [range_end]")]
    Del(kv::DelArgs),
    /// Txn processes all the requests in one transaction
    #[command(override_usage = "[options]")]
    Txn(txn::TxnArgs),
    /// Compacts the event history in etcd
    #[command(override_usage = "[options] <revision>")]
    Compaction(kv::CompactionArgs),
    /// Alarm related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Alarm(alarm::AlarmCommand),
    /// Defragments the storage of the etcd members with given endpoints
    Defrag(maintenance::DefragArgs),
    /// Endpoint related commands
    #[command(override_usage = "<subcommand>")]
    Endpoint(endpoint::EndpointArgs),
    #[command(
        about = "Transfers leadership to another etcd cluster member.",
        override_usage = "<transferee-member-id>"
    )]
    MoveLeader(Words),
    /// Watches events stream on keys or prefixes
    #[command(override_usage = "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]")]
    Watch(watch::WatchArgs),
    /// Prints the version of etcdctl
    Version(Words),
    /// Lease related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Lease(lease::LeaseCommand),
    /// Membership related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Member(member::MemberCommand),
    /// Manages etcd node snapshots
    #[command(subcommand, override_usage = "<subcommand>")]
    Snapshot(maintenance::SnapshotCommand),
    /// Makes a mirror at the destination etcd cluster
    #[command(override_usage = "[options] <destination>")]
    MakeMirror(mirror::MirrorArgs),
    /// Acquires a named lock
    #[command(override_usage = "<lockname> [exec-command arg1 arg2 ...]")]
    Lock(concurrency::LockArgs),
    /// Observes and participates in leader election
    #[command(override_usage = "<election-name> [proposal]")]
    Elect(concurrency::ElectArgs),
    /// Enable or disable authentication
    #[command(subcommand, override_usage = "<enable or disable>")]
    Auth(user::AuthCommand),
    /// User related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    User(user::UserCommand),
    /// Role related commands
    #[command(subcommand, override_usage = "<subcommand>")]
    Role(role::RoleCommand),
    /// commands for checking properties of the etcd cluster
    #[command(subcommand, override_usage = "<subcommand>")]
    Check(check::CheckCommand),
    /// Generate the autocompletion script for the specified shell
    #[command(subcommand, long_about = long::COMPLETION)]
    Completion(completion::CompletionCommand),
    /// Help about any command
    #[command(override_usage = "[command]", long_about = long::HELP)]
    Help(Words),
    /// Downgrade related commands
    #[command(subcommand, override_usage = "<subcommand>", display_order = SINCE_3_6)]
    Downgrade(downgrade::DowngradeCommand),
    /// Finds the problems of a cluster, and names their causes and remedies
    #[command(long_about = crate::doctor::ABOUT, display_order = BEYOND_ETCDCTL)]
    Doctor(Words),
    /// Works on data directories and snapshot files, without a server
    #[command(override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Utl(utl::UtlArgs),
    /// Lists, verifies and restores continuous archives and scheduled backups
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Backup(backup::BackupCommand),
    /// Shows which prefixes, clients, keys and watchers load or fill the cluster
    #[command(override_usage = "[prefixes|clients|keys|watchers|space|resources|limits] [options]", display_order = BEYOND_ETCDCTL)]
    Top(crate::top::TopArgs),
    /// Sets, lists and removes the limits of prefixes
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Prefix(crate::prefix::PrefixCommand),
    /// Enables the compression of values, and shows its effect
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Compression(crate::compression::CompressionCommand),
    /// Prints the KV history hash of a snapshot file or a data directory
    #[command(override_usage = "<filename or data directory>", display_order = BEYOND_ETCDCTL)]
    Hashkv(utl::HashArgs),
    /// Copies a running cluster into a new cluster, and switches to it
    #[command(override_usage = "--to=URL [options]", display_order = BEYOND_ETCDCTL)]
    Migrate(migrate::MigrateArgs),
    /// Converts a running cluster between etcd and Cairn, one member at a time
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Convert(crate::convert::ConvertCommand),
    /// Commands for the containers of a Kubernetes StatefulSet
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Pod(crate::pod::PodCommand),
    /// Commands for a data directory that was taken over from etcd
    #[command(subcommand, override_usage = "<subcommand>", display_order = BEYOND_ETCDCTL)]
    Takeover(crate::takeover::TakeoverCommand),
    /// Turns a stopped member's data directory into one of etcd, and keeps all writes
    #[command(display_order = BEYOND_ETCDCTL)]
    Revert(crate::revert::RevertArgs),
    /// Checks the log of a data directory against its database
    #[command(display_order = BEYOND_ETCDCTL)]
    Verify(utl::VerifyArgs),
    /// Creates a new member from what is readable in a damaged data directory
    #[command(display_order = BEYOND_ETCDCTL)]
    Salvage(Box<crate::salvage::SalvageArgs>),
    /// Creates a new member from the survivors of a cluster that has lost its quorum
    #[command(override_usage = "<data directory or export>... [options]", display_order = BEYOND_ETCDCTL)]
    Recover(Box<crate::salvage::RecoverArgs>),
    /// Sets a new password for root, which the cluster adopts at this member's next start
    #[command(display_order = BEYOND_ETCDCTL)]
    ResetRootPassword(crate::root_password::ResetArgs),
    /// Prints the flags of all commands
    #[command(display_order = SINCE_3_7)]
    Options(Words),
}

/// Multi-line descriptions.
mod long {
    pub(super) const PUT: &str = "\
Puts the given key into the store.

When <value> begins with '-', <value> is interpreted as a flag.
Insert '--' for workaround:

$ put <key> -- <value>
$ put -- <key> <value>

If <value> isn't given as a command line argument and '--ignore-value' is not specified,
this command tries to read the value from standard input.

If <lease> isn't given as a command line argument and '--ignore-lease' is not specified,
this command tries to read the value from standard input.

For example,
$ cat file | put <key>
will store the content of the file to <key>.";
    pub(super) const COMPLETION: &str = "\
Generate the autocompletion script for etcdctl for the specified shell.
See each sub-command's help for details on how to use the generated script.";
    pub(super) const HELP: &str = "\
Help provides help for any command in the application.
Simply type etcdctl help [path to command] for full details.";
}
