//! `cairnctl` compared with `etcdctl`: the same command lines against Cairn must give the same output and
//! exit codes.
//!
//! `cairnctl` runs under the name `etcdctl` here, because its messages include the program name.

mod behaviour;
mod changes;
mod failover;
mod inventory;
mod reading;
mod releases;
mod usage;
mod v2;
