//! What stands around a cluster: proxies, DNS, discovery, backups and the replacement of members, with real processes.

mod advertised;
mod backup;
mod dns;
mod documents;
mod http2;
mod leasing;
mod limits;
mod moving;
mod proxied;
mod proxy_access;
mod recovery;
mod replace;
mod run;
mod sockets;
mod stalled;
mod tokens;
mod watchers;
