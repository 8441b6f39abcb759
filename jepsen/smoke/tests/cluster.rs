//! A real cluster of three members loses no acknowledged write when its leaders are killed.
//!
//! The fault tests in `jepsen` check much more, but they compile only on Linux.

use std::collections::BTreeMap;

use cairn_harness::client::{Client, retry, revision, text};
use cairn_harness::{Cluster, Result, programs};
use tokio::task::JoinSet;

const WRITES_PER_ROUND: usize = 100;

/// Returns the key and the revision of its acknowledged write.
async fn write(client: Client, key: String) -> Result<(String, i64)> {
    let response = retry("put", || client.put(&key, &key)).await?;
    Ok((key, revision(&response.header)))
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_the_leader_loses_no_acknowledged_write() -> Result<()> {
    let mut cluster = Cluster::start(&programs::cairn()?, 3, &[])?;
    let mut acknowledged = BTreeMap::new();
    for round in 0..3 {
        let leader = cluster.leader_async().await?.index;
        let follower = cluster.client((leader + 1) % 3);
        let mut writes = JoinSet::new();
        for number in 0..WRITES_PER_ROUND {
            writes.spawn(write(follower.clone(), format!("key/{round}/{number}")));
        }
        // The leader dies after the first acknowledgement, while other writes are in flight.
        let first = writes.join_next().await.expect("there are writes").expect("no write panics");
        cluster.members[leader].kill();
        writes.spawn(write(follower, format!("key/{round}/after")));
        for outcome in writes.join_all().await.into_iter().chain([first]) {
            let (key, revision) = outcome?;
            acknowledged.insert(key, revision);
        }
        cluster.members[leader].start()?;
    }

    for client in cluster.clients() {
        for (key, revision) in &acknowledged {
            let stored = retry("get", || client.read(key)).await?.kvs;
            // An attempt that timed out may have been applied after the acknowledged one.
            let is_kept =
                matches!(&stored[..], [kv] if text(&kv.value) == *key && kv.mod_revision >= *revision);
            assert!(is_kept, "{key} was written at {revision}, but {} has {stored:?}", client.url);
        }
    }
    Ok(())
}
