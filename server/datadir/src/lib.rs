//! A member's data directory, for the server and for the tools that work on it while no server does.

pub mod backend_file;
pub mod backups;
pub mod copy;
pub mod data_dir;
pub mod etcd;
pub mod export;
pub mod import;
mod member_files;
mod new_member;
pub mod peer_urls;
pub mod restore;
pub mod snapshot;
pub mod takeover;
pub mod untouched;
pub mod verify;
pub mod wal_disk;
