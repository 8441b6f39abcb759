//! Raises the limit on open files, and divides it among the ports of a process in any role.
//!
//! Connections must not use up the descriptors for the WAL and the database: a member that cannot open a WAL segment has
//! to exit. Each kind of port has a share of its own, so that peers and monitoring connect while clients hold theirs.
//!
//! Invariant: no port can be served without slots, and only this module creates them.

use std::sync::Arc;

use cairn_net::listener::{ListenerOptions, Slots, WhenFull};
use cairn_net::respond::budget::Budget;
use cairn_net::routes::Port;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The smallest number of descriptors that clients do not get, as in etcd.
const RESERVED_MIN: usize = 150;
/// The descriptors for files and outgoing connections, and those of the runtime on each core.
const OWN: usize = 56;
const OWN_PER_CORE: usize = 4;
/// Each share other than the clients' is this fraction of the limit, between [`SHARE_MIN`] and its maximum.
const SHARE_DIVISOR: usize = 24;
const SHARE_MIN: usize = 16;
const PEERS_MAX: usize = 1024;
const METRICS_MAX: usize = 40;
const DNS_CONNECTIONS_MAX: usize = 512;
const DNS_FORWARDED_MAX: usize = 2048;

/// What a process does with a client's connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Role {
    Member,
    /// A proxy may need a second descriptor for each client, for a connection to a member.
    Proxy,
}

/// The connection limits of a process.
#[derive(Debug)]
pub(crate) struct Guards {
    pub(crate) clients: Arc<Slots>,
    peers: Arc<Slots>,
    metrics: Arc<Slots>,
    pub(crate) dns: Arc<Slots>,
    /// The number of UDP queries that may wait for another name server, each with a socket.
    pub(crate) dns_forwarded: usize,
}

impl Guards {
    /// Raises the soft limit as far as the system allows, and divides it.
    pub(crate) fn new(role: Role, serves_dns: bool) -> Self {
        let given @ Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let raised = cairn_platform::open_files_max(given);
        let limit = match setrlimit(Resource::Nofile, Rlimit { current: raised, maximum }) {
            Ok(()) => raised,
            Err(error) => {
                tracing::warn!(%error, limit = current, "cannot raise the limit on open files");
                current
            }
        };
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let guards = Self::divide(
            limit,
            std::thread::available_parallelism().map_or(1, usize::from),
            role,
            serves_dns,
        );
        let connections = guards.clients.count();
        if connections < RESERVED_MIN {
            tracing::warn!(
                limit,
                connections,
                "the limit on open files is low: few clients can be connected at once"
            );
        }
        guards
    }

    fn divide(limit: usize, cores: usize, role: Role, serves_dns: bool) -> Self {
        let [peers, metrics, dns, dns_forwarded] =
            [PEERS_MAX, METRICS_MAX, DNS_CONNECTIONS_MAX, DNS_FORWARDED_MAX]
                .map(|max| (limit / SHARE_DIVISOR).clamp(SHARE_MIN, max));
        // A query over TCP may be forwarded too.
        let for_dns = if serves_dns { 2 * dns + dns_forwarded } else { 0 };
        let needed = OWN + OWN_PER_CORE * cores + peers + metrics + for_dns;
        let left = limit.saturating_sub(needed.max(RESERVED_MIN.min(limit / 2))).max(SHARE_MIN);
        let clients = match role {
            Role::Member => left,
            Role::Proxy => left / 2,
        };
        let [peers, metrics, dns] = [peers, metrics, dns].map(|count| Slots::new(count, WhenFull::CloseIdle));
        Self { clients: Slots::new(clients, WhenFull::Wait), peers, metrics, dns, dns_forwarded }
    }

    /// Returns the default options of a port. `budget` is that of the whole process.
    pub(crate) fn options(&self, port: Port, budget: &Budget) -> ListenerOptions {
        let slots = match port {
            Port::Client | Port::ClientGrpc | Port::ClientHttp => &self.clients,
            Port::Metrics => &self.metrics,
            Port::Peer => &self.peers,
        };
        ListenerOptions::new(slots.clone(), budget.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_leave_room_for_the_process_itself() {
        assert_eq!(Guards::divide(1024, 2, Role::Member, false).clients.count(), 874);
        for (limit, cores) in [(256, 2), (1024, 2), (1024, 128), (65_536, 8), (usize::MAX, 8)] {
            for (role, each) in [(Role::Member, 1), (Role::Proxy, 2)] {
                let Guards { clients, peers, metrics, dns, dns_forwarded } =
                    Guards::divide(limit, cores, role, true);
                let used = each * clients.count()
                    + peers.count()
                    + metrics.count()
                    + 2 * dns.count()
                    + dns_forwarded;
                assert!(used + OWN + OWN_PER_CORE * cores <= limit, "{limit} files, {cores} cores, {role:?}");
            }
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_soft_limit_is_raised_to_the_hard_limit() {
        Guards::new(Role::Member, false);
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
    }
}
