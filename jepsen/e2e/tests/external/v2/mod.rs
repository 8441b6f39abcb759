//! The v2 API: the same `curl` and `etcdctl` commands run against etcd 3.4 and Cairn on the same ports. Their
//! output must be equal, except for times and Raft terms and indexes.

mod auth;
mod etcdctl;
mod keys;
mod members;
mod run;
