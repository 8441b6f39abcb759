//! Cairn's server process: configuration, driver, files, metrics.

mod audit;
pub mod backup;
mod boot;
mod bootstrap;
mod call_log;
pub mod config;
mod corruption;
mod debug_vars;
mod descriptors;
pub mod dns;
mod driver;
mod events;
pub mod init;
pub mod log;
mod member;
pub mod metrics;
mod ports;
pub mod profile;
pub mod program;
mod promote;
pub mod proxy;
mod ready;
mod run;
mod security;
mod ui;
pub mod version;
pub mod views;

pub use run::run;

pub(crate) use cairn_datadir::{backend_file, data_dir, wal_disk};
