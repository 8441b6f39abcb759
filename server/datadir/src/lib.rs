//! A member's data directory, for the server and for the offline commands of `cairnctl`.
//!
//! [`data_dir::DataDir`] knows the layout and holds the lock. [`wal_disk::FsDisk`] and
//! [`backend_file::BackendFile`] implement the disk traits of [`cairn_core`] on real files, for the WAL and
//! the database. [`reserve`] holds space back for a full disk.
//!
//! The other modules work on whole directories and snapshot files:
//!
//! - [`snapshot`] reads a snapshot file in etcd's format, [`export`] writes one, and [`backups`] manages a
//!   directory of them. [`unfinished`] gives each writer a temporary name of its own.
//! - [`restore`] creates a new member from a snapshot, using [`import`]. [`salvage`] creates one from a damaged
//!   directory, and [`recover`] from the survivor of a cluster with the best [`position`].
//! - [`takeover`] converts a directory that etcd wrote, and can undo that or revert a member to etcd. [`etcd`] reads etcd's WAL and
//!   snapshot files.
//! - [`start`] collects the evidence that decides how a member starts, and [`restart`] opens the files of a member that
//!   has a log. [`records`] has the files in which a member leaves such evidence. [`unused`] deletes the files of a member without data.
//! - [`verify`] checks a directory without changing it, and [`copy`] defragments or copies one.
//! - [`shadow`] imports and compares the snapshots of an etcd cluster that the member follows.
//! - [`schema`] prepares etcd's directory for another etcd release.
//! - [`root_password`] passes a new password for `root` to the member's next start.
//!
//! Most errors are strings for the operator, which name the file and the remedy.

pub mod backend_file;
pub mod backups;
pub mod copy;
pub mod copy_on_write;
pub mod data_dir;
pub mod etcd;
pub mod export;
pub mod hash;
pub mod import;
mod lock;
mod member_files;
mod meta_rows;
pub mod miniature;
mod new_member;
pub mod open_reads;
mod page_cache;
pub mod peer_urls;
pub mod position;
mod read_only;
pub mod records;
pub mod recover;
pub mod reserve;
pub mod restart;
pub mod restore;
pub mod root_password;
pub mod salvage;
pub mod schema;
pub mod shadow;
pub mod snapshot;
pub mod start;
pub mod takeover;
pub mod unfinished;
pub mod unused;
pub mod verify;
pub mod wal_disk;
