//! TLS as operators and clients see it: real processes, certificates of cfssl and of every wrong kind,
//! `etcdctl` and `curl`.

mod authority;
mod cases;
mod cfssl;
mod moving;
mod rotation;
mod server;
mod silent;
mod users;
