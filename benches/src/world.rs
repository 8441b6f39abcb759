//! An in-memory cluster without threads, disks or sockets, so that a benchmark measures only the core.
//!
//! The clock advances a little in each round of work, so ticks and heartbeats are included.

use std::time::Duration;

use cairn_core::api::Request;
use cairn_core::caller::Caller;
use cairn_core::testing::{NoLog, TestCluster};
use cairn_core::types::MemberId;

/// How far the clock advances in each round.
const ROUND: Duration = Duration::from_micros(100);
/// How many rounds an election or a batch of requests may take.
const ROUNDS_MAX: usize = 1_000_000;

/// A cluster with an elected leader.
#[derive(Debug)]
pub struct World {
    cluster: TestCluster<NoLog>,
    leader: MemberId,
}

impl World {
    /// Starts `size` members and runs them until they have a leader.
    ///
    /// # Panics
    /// Panics if no leader is elected.
    pub fn new(size: usize) -> Self {
        let mut cluster = TestCluster::with_logs(size, |_| {}, |_| NoLog);
        for _ in 0..ROUNDS_MAX {
            cluster.step(ROUND);
            if let Some(leader) = cluster.leader() {
                return Self { cluster, leader };
            }
        }
        panic!("no leader was elected");
    }

    /// Passes all `requests` to the leader as one batch, and runs the cluster until all have completed.
    ///
    /// # Panics
    /// Panics if a request fails or gets no response.
    pub fn call(&mut self, requests: impl IntoIterator<Item = Request>) {
        let mut pending = 0;
        for request in requests {
            self.cluster.enqueue(self.leader, Caller::Anonymous, request, None);
            pending += 1;
        }
        for _ in 0..ROUNDS_MAX {
            self.cluster.step(ROUND);
            while let Some((_, result)) = self.cluster.replies.pop_first() {
                result.expect("the requests are valid");
                pending -= 1;
            }
            if pending == 0 {
                return;
            }
        }
        panic!("{pending} requests received no response");
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::api::{PutRequest, RangeRequest};
    use cairn_core::types::Index;

    use super::*;

    #[test]
    fn all_requests_complete_with_one_member_and_with_three() {
        for size in [1, 3] {
            let mut world = World::new(size);
            let put = |i: u64| PutRequest { key: i.to_string().into(), ..PutRequest::default() };
            world.call((0..500).map(|i| Request::Put(put(i))));
            world.call([Request::Range(RangeRequest { key: "7".into(), ..RangeRequest::default() })]);
            assert!(world.cluster.members.values().all(|member| member.node.status().applied >= Index(500)));
        }
    }
}
