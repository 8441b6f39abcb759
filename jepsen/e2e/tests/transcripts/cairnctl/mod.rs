//! `cairnctl` beside `etcdctl`: the same command lines at our server, the same outputs and exit codes.
//!
//! It is called `etcdctl` here, because texts name the program.

mod changes;
mod failover;
mod offline;
mod reading;
mod usage;
mod v2;
