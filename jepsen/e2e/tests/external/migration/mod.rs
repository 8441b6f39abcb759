//! Migration from etcd to Cairn and back: snapshot restore, in-place takeover, live migration and a shadow. The tests
//! fill a real etcd with keys, deletions, a compaction, leases, users, roles and v2 keys, and compare what
//! clients see.
//!
//! `CAIRN_MIGRATION_KEYS=100000` makes the tests larger.

mod histories;
mod live;
mod lives;
mod preflight;
mod refusals;
mod release;
mod restore;
mod revert;
mod rollback;
mod shadow;
mod site;
mod switch;
mod takeover;
mod undo;
