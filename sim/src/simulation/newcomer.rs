//! A member returns to a cluster whose leader joined while it was away.
//!
//! Random faults produce this state in fewer than one seed of a thousand, so some seeds end with it.

use cairn_core::api::Request;
use cairn_core::node::Role;

use crate::options::SECOND;
use crate::simulation::Cluster;

/// One seed in this many has the scenario.
const SEEDS: u64 = 50;

impl Cluster {
    /// Runs the scenario in a calm cluster with two followers or more. The caller checks that all members converge.
    pub(crate) fn return_to_newcomer(&mut self) {
        if self.options.seed % SEEDS != SEEDS - 1 {
            return;
        }
        let before = self.statuses();
        let mut followers = before.values().filter(|status| status.role == Role::Follower);
        let (Some(leader), Some(away)) = (self.leader(), followers.nth(1).map(|status| status.member_id))
        else {
            return;
        };
        // A paused member keeps its connections, so the leader allows the change.
        if let Some(member) = self.members.get_mut(&away) {
            member.paused = true;
        }
        let peer_urls = vec!["http://10.0.1.1:2380".to_owned()];
        self.ask(leader, Request::MemberAdd { peer_urls, is_learner: false, unix_seconds: 1 }, None);
        self.run_to(self.now + 5 * SECOND);
        let newcomer = self.statuses().into_keys().find(|id| !before.contains_key(id));
        if let (Some(leader), Some(target)) = (self.leader(), newcomer) {
            self.ask(leader, Request::MoveLeader { target }, None);
            self.run_to(self.now + 2 * SECOND);
        }
        // It restarts without the messages that arrived during the pause.
        self.crash(away);
    }
}
