//! Random requests from concurrent clients of all members. Names come from small sets, so etcd refuses many requests, and
//! most of those are in its log too.

use bytes::Bytes;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use pb::compare::TargetUnion;
use pb::request_op::Request;

use crate::migration::lives::client::Client;
use crate::migration::lives::requests::{LEASES, Requests};
use crate::migration::lives::{Journal, pick};
use crate::migration::release::Release;

const CLIENTS: u64 = 12;
/// Reading a compacted or a future revision makes the whole transaction fail.
const ANY_REVISION: [i64; 5] = [0, 0, 0, 1, i64::MAX];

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
                let mut requests = Requests { client: &client, rng: &mut rng, journal: &journal };
                (0..count.div_ceil(CLIENTS)).for_each(|_| step(&mut requests, release));
                journal.steps.take()
            })
        };
        let clients: Vec<_> = urls.iter().cycle().take(CLIENTS as usize).map(spawn).collect();
        for (kind, _) in clients.into_iter().flat_map(|client| client.join().unwrap()) {
            *if kind.ends_with("refused") { &mut outcomes.refused } else { &mut outcomes.accepted } += 1;
        }
    });
}

fn step(requests: &mut Requests<'_>, release: &Release) {
    let everywhere = release.applies_reads_everywhere();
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
        54..254 => {
            let user = requests.client.as_user(requests.login());
            let mut requests = Requests { client: &user, rng: requests.rng, journal: requests.journal };
            if release.has_strict_permissions() {
                write(&mut requests, if everywhere { &ANY_REVISION } else { &[] });
            } else if requests.rng.chance(1, 5) {
                let id = pick(requests.rng, &LEASES);
                requests.send("lease revoke", pb::LeaseRevokeRequest { id });
            } else {
                let put = pb::PutRequest { prev_kv: false, ..requests.put() };
                requests.send("put", put);
            }
        }
        _ if !release.has_strict_permissions() => write_to_old_release(requests),
        _ => write(requests, if everywhere { &ANY_REVISION } else { &[0] }),
    }
}

/// Transactions read at the revisions in `reads`.
fn write(requests: &mut Requests<'_>, reads: &[i64]) {
    if requests.rng.chance(2, 3) {
        return requests.write();
    }
    let txn = txn(requests, reads, 0);
    requests.send("transaction", txn);
}

/// Writes as `root`. Any request may carry an outdated auth revision or no user, so this omits the requests that an old release
/// then treats differently: lease revocations, and transactions that access keys only in nested transactions.
fn write_to_old_release(requests: &mut Requests<'_>) {
    if requests.rng.chance(2, 3) {
        return requests.write_without_revoking();
    }
    let mut txn = txn(requests, &[0], 0);
    if txn.compare.is_empty() {
        txn.compare.push(compare(requests));
    }
    requests.send("transaction", txn);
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

fn txn(requests: &mut Requests<'_>, reads: &[i64], depth: u32) -> pb::TxnRequest {
    let compare = (0..requests.rng.below(3)).map(|_| compare(requests)).collect();
    let [success, failure] =
        [(); 2].map(|()| (0..=requests.rng.below(3)).map(|_| operation(requests, reads, depth)).collect());
    pb::TxnRequest { compare, success, failure }
}

fn compare(requests: &mut Requests<'_>) -> pb::Compare {
    let pb::DeleteRangeRequest { key, range_end, .. } = requests.delete();
    let (target, number) = (requests.rng.below(5) as i32, pick(requests.rng, &[0, 1, 2, 1000]));
    let target_union = Some(match target {
        0 => TargetUnion::Version(number),
        1 => TargetUnion::CreateRevision(number),
        2 => TargetUnion::ModRevision(number),
        3 => TargetUnion::Value(format!("{number}").into()),
        _ => TargetUnion::Lease(number),
    });
    pb::Compare { result: requests.rng.below(4) as i32, target, key, range_end, target_union }
}

fn operation(requests: &mut Requests<'_>, reads: &[i64], depth: u32) -> pb::RequestOp {
    let (put, delete) = (requests.put(), requests.delete());
    let request = match requests.rng.below(12) {
        0 => Request::RequestPut(pb::PutRequest { lease: pick(requests.rng, &LEASES), ..put }),
        1 => Request::RequestPut(pb::PutRequest { ignore_lease: true, ..put }),
        2 => Request::RequestPut(pb::PutRequest { ignore_value: true, value: Bytes::new(), ..put }),
        3 | 4 => Request::RequestDeleteRange(delete),
        5 if !reads.is_empty() => {
            let revision = pick(requests.rng, reads);
            Request::RequestRange(pb::RangeRequest {
                key: delete.key,
                range_end: delete.range_end,
                revision,
                ..Default::default()
            })
        }
        6 if depth < 2 => Request::RequestTxn(txn(requests, reads, depth + 1)),
        _ => Request::RequestPut(put),
    };
    pb::RequestOp { request: Some(request) }
}
