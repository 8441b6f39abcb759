//! The v2 API: the same commands of `curl`, and of Debian's `etcdctl` with `ETCDCTL_API=2`, against etcd 3.4 and
//! Cairn on the same ports. Whatever they print must be equal, but for times and what Raft counts.

mod auth;
mod etcdctl;
mod keys;
mod members;
mod run;
