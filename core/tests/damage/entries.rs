//! Every combination of corrupt copies of a few log entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::api::{RangeRequest, Request, ResponseBody};
use cairn_core::backend::mem::MemBackend;
use cairn_core::node::Input;
use cairn_core::testing::{MemLog, TestCluster, bootstrap};
use cairn_core::types::{Index, MemberId};

use crate::put;

const MEMBERS: usize = 3;
const ENTRIES: usize = 4;

/// Returns the complete logs of three members, and the indexes of the last four puts.
fn written() -> (BTreeMap<MemberId, MemLog>, Vec<Index>) {
    let mut cluster = TestCluster::new(MEMBERS, |_| {});
    cluster.run(Duration::from_secs(4));
    let leader = cluster.leader().unwrap();
    for i in 0..ENTRIES {
        cluster.call(leader, put(&format!("k{i}"), "value")).unwrap();
    }
    cluster.run(Duration::from_millis(200));
    let logs: BTreeMap<MemberId, MemLog> =
        cluster.members.iter().map(|(id, member)| (*id, member.log.clone())).collect();
    let last = logs[&leader].entries.last().unwrap().index;
    (logs, (last + 1 - ENTRIES as u64).through(last).collect())
}

/// Starts a cluster from these logs, with nothing flushed.
fn started(logs: &BTreeMap<MemberId, MemLog>) -> TestCluster {
    let mut cluster = TestCluster::stopped(MEMBERS, |_| {});
    for (id, log) in logs {
        let backend = Arc::new(MemBackend::new());
        bootstrap(&cluster.membership, &*backend);
        cluster.start(*id, log.clone(), backend);
    }
    cluster
}

/// CTRL (FAST'18), section 5.1: every combination of corrupt copies of four entries on three members.
#[test]
fn every_recoverable_case_is_recovered_and_no_other_is_served() {
    let (logs, at) = written();
    let ids: Vec<MemberId> = logs.keys().copied().collect();
    let (mut recovered, mut unavailable) = (0, 0);
    for case in 0u32..1 << (MEMBERS * ENTRIES) {
        let damaged = |member: usize, entry: usize| case >> (member * ENTRIES + entry) & 1 == 1;
        let mut logs = logs.clone();
        for (member, entry) in (0..MEMBERS).flat_map(|m| (0..ENTRIES).map(move |e| (m, e))) {
            if damaged(member, entry) {
                logs.get_mut(&ids[member]).unwrap().corrupt(at[entry]);
            }
        }
        let lost = (0..ENTRIES).any(|entry| (0..MEMBERS).all(|member| damaged(member, entry)));
        let mut cluster = started(&logs);
        cluster.deliver();
        for _ in 0..40 {
            cluster.now = cluster.now + Duration::from_millis(100);
            for id in &ids {
                cluster.input(*id, Input::Wakeup);
            }
            cluster.deliver();
            if cluster.leader().is_some() {
                break;
            }
        }
        match cluster.leader() {
            Some(leader) => {
                assert!(!lost, "case {case:03x} was served");
                for entry in 0..ENTRIES {
                    let get = RangeRequest { key: format!("k{entry}").into(), ..RangeRequest::default() };
                    let read = cluster.call(leader, Request::Range(get));
                    assert!(matches!(&read, Ok(ResponseBody::Range(range)) if range.kvs[0].value == "value"));
                }
                assert!(cluster.members.values().all(|member| member.log.damaged.is_empty()));
                recovered += 1;
            }
            None => {
                assert!(lost, "case {case:03x} was not recovered");
                unavailable += 1;
            }
        }
    }
    assert_eq!((recovered, unavailable), (2401, 1695));
}
