//! Random requests from concurrent clients of all members. Names come from small sets, so etcd refuses many requests, and
//! most of those are in its log too.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::comparison::defects;

use crate::migration::lives::client::Client;
use crate::migration::lives::requests::{Requests, Writes};
use crate::migration::lives::{Journal, pick};
use crate::migration::release::Release;

const CLIENTS: u64 = 12;
const WRITES: Writes = [("Put", 8), ("DeleteRange", 2), ("Txn", 16), ("LeaseGrant", 2), ("LeaseRevoke", 1)];

/// How many requests etcd has accepted and refused.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    pub(super) accepted: u64,
    pub(super) refused: u64,
}

/// Sends at least `count` requests.
pub(super) fn run(urls: &[String], release: &Release, rng: &mut Rng, count: u64, outcomes: &mut Outcomes) {
    std::thread::scope(|scope| {
        let spawn = |url: &String| {
            let (mut rng, client) = (Rng::new(rng.next_u64()), Client::new(url.clone()));
            scope.spawn(move || {
                let journal = Journal::new();
                let mut requests = Requests { client: &client, release, rng: &mut rng, journal: &journal };
                (0..count.div_ceil(CLIENTS)).for_each(|_| step(&mut requests));
                journal.steps.take()
            })
        };
        let clients: Vec<_> = urls.iter().cycle().take(CLIENTS as usize).map(spawn).collect();
        for (kind, _) in clients.into_iter().flat_map(|client| client.join().unwrap()) {
            *if kind.ends_with("refused") { &mut outcomes.refused } else { &mut outcomes.accepted } += 1;
        }
    });
}

fn step(requests: &mut Requests<'_>) {
    match requests.rng.below(1000) {
        0..2 => requests.switch_auth(),
        2..22 => requests.change_users(),
        22..32 => requests.compact(),
        32..34 => change_members(requests),
        34..54 => {
            let (id, ttl) = (requests.rng.below(50) as i64, pick(requests.rng, &[-1, 0, 1, 3600, i64::MAX]));
            // These leases have no keys, so the short ones expire without changing the revision.
            requests.send("lease grant", pb::LeaseGrantRequest { id: id + 2, ttl });
        }
        point => {
            let (is_root, is_strict) = (point >= 254, requests.release.has_strict_permissions());
            requests
                .write_one_of(&WRITES, is_root, |it| is_strict || !defects::is_checked_laxly(it, is_root));
        }
    }
}

/// Proposes changes that etcd refuses or that change nothing.
fn change_members(requests: &mut Requests<'_>) {
    let members = requests.client.must(pb::MemberListRequest::default()).members;
    let [one, other] = [(); 2].map(|()| members[requests.rng.below(members.len() as u64) as usize].clone());
    match requests.rng.below(3) {
        // etcd would list an updated learner as a voter.
        0 if !one.is_learner => requests
            .send("member update", pb::MemberUpdateRequest { id: one.id, peer_ur_ls: other.peer_ur_ls }),
        1 => requests.send("member remove", pb::MemberRemoveRequest { id: 1 }),
        _ => {
            let peer_ur_ls = vec![one.peer_ur_ls[0].replace("127.0.0.1", "localhost")];
            requests.send("learner add", pb::MemberAddRequest { peer_ur_ls, is_learner: true });
        }
    }
}
