//! Raises the limit on open files and divides it between clients and the member.
//!
//! Clients that never close their connections must not use up the descriptors for the WAL and the database: a
//! member that cannot open a WAL segment has to exit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for files and peers, as in etcd. At most half of the limit is reserved.
const RESERVED_DESCRIPTORS: u64 = 150;

/// Raises the soft limit to the hard limit, and returns the maximum number of client connections.
pub(crate) fn connections_max() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => maximum,
        Err(error) => {
            tracing::warn!(%error, limit = current, "cannot raise the limit on open files");
            current
        }
    };
    let connections = raised.map_or(u64::MAX, for_clients);
    if connections < RESERVED_DESCRIPTORS {
        tracing::warn!(
            limit = raised,
            connections,
            "the limit on open files is low: few clients can be connected at once"
        );
    }
    usize::try_from(connections).unwrap_or(usize::MAX)
}

fn for_clients(limit: u64) -> u64 {
    limit - RESERVED_DESCRIPTORS.min(limit / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_under_any_limit() {
        assert_eq!([1024, 300, 299, 100, 1, 0].map(for_clients), [874, 150, 150, 50, 1, 0]);
    }

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_limit() {
        connections_max();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
    }
}
