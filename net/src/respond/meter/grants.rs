//! Remembers who has granted the latest leases at this member. The replicated state does not record that.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cairn_core::types::LeaseId;
use cairn_usage::{Client, Holders, Holding};

/// The number of grants that are kept. A client that leaks leases is among the latest.
const GRANTS_MAX: usize = 8192;

/// The latest grants, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Grants(VecDeque<Grant>);

#[derive(Clone, Debug)]
struct Grant {
    id: LeaseId,
    client: Arc<[u8]>,
    port: u16,
}

impl Grants {
    pub(super) fn add(&mut self, id: LeaseId, client: Client<'_>) {
        if self.0.len() == GRANTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Grant { id, client: client.encode().into(), port: client.port });
    }

    /// Counts the `live` leases by the client that has granted them.
    pub(super) fn holding(self, live: &[LeaseId]) -> Holding {
        // A client may choose an ID again, so the latest grant replaces earlier ones.
        let by_id: BTreeMap<_, _> = self.0.iter().map(|grant| (grant.id, grant)).collect();
        let mut holders = Holders::default();
        for grant in live.iter().filter_map(|id| by_id.get(id)) {
            holders.add(Client::decode(&grant.client, grant.port), None, 1);
        }
        Holding { used: live.len() as u64, ..holders.largest() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_leases_have_no_holder() {
        let [leaking, expiring] = [b"a", b"b"].map(|user| Client { user, ..Client::default() });
        let mut grants = Grants::default();
        (0..20_000).for_each(|id| grants.add(id, if id % 10 == 0 { leaking } else { expiring }));
        assert_eq!(grants.0.len(), GRANTS_MAX);
        let live: Vec<LeaseId> = (0..20_000).filter(|id| id % 10 == 0 || *id > 19_900).collect();
        let holding = grants.holding(&live);
        assert_eq!((holding.used, holding.held, holding.holder()), (2090, 819, Some(leaking)));
    }
}
