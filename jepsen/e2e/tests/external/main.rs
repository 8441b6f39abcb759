//! End-to-end tests that need etcd, other programs or user namespaces. The README lists the requirements.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

mod archive;
mod bolt;
mod container;
mod differential;
mod doctor;
mod flags;
mod gateway;
mod jwt;
mod large_ranges;
mod manual;
mod metrics;
mod migration;
mod pings;
mod power_loss;
mod proxy;
mod scripts;
mod slow_readers;
mod snapshots;
mod tls;
mod transcripts;
mod v2;
