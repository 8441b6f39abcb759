//! The end of a scenario: collects the members' changes and final states, and checks the history against them.

use std::time::Duration;

use cairn_checkers::{Change, Kv, Replay, durability, suite};
use cairn_client::proto::etcdserverpb::RangeRequest;
use cairn_harness::client::{Client, prefix_range, prefix_watcher, revision};
use cairn_harness::figures::Figures;
use cairn_harness::{Cluster, Deadline, Error, Result, TIMEOUT};

use super::{PREFIX, ROOT, WRITER_PREFIX, Workloads, writer};
use crate::{control, report, wire};

/// The pause between two comparisons of the members' hashes, which are expensive to compute.
const HASH_INTERVAL: Duration = Duration::from_millis(100);

impl Workloads {
    /// Stops the clients. If the fault phase succeeded, checks the history and adds the checks' figures to `outcome`.
    ///
    /// # Errors
    /// Returns the fault phase's error or the first violation, with the seed and the members' logs.
    pub async fn finish(self, cluster: &Cluster, outcome: Result<Figures>) -> Result<Figures> {
        self.finish_with(cluster, &cluster.clients(), outcome).await
    }

    /// Like [`Self::finish`], through the given client of each member.
    pub(crate) async fn finish_with(
        mut self,
        cluster: &Cluster,
        clients: &[Client],
        outcome: Result<Figures>,
    ) -> Result<Figures> {
        let outcome = outcome.map_err(|error| error.with(format!("the last operations:\n{}", self.tail(40))));
        let (stopped, seed) = (self.stop().await, self.seed);
        let checked = async {
            let mut figures = outcome?;
            stopped?;
            figures.add("seed", seed);
            figures.extend(self.check(clients, None).await?);
            Ok::<_, Error>(figures)
        };
        checked.await.map_err(|error| control::with_logs(cluster, error.with(format!("seed {seed}"))))
    }

    /// After [`Self::stop`], waits until all members have the same data, and checks the history and each member's state
    /// against the changes. If the cluster has other users, `shared_since` is the first revision of this run.
    ///
    /// # Errors
    /// The members differ, or a checker finds a violation.
    pub async fn check(&self, clients: &[Client], shared_since: Option<i64>) -> Result<Figures> {
        let (last, hash) = wait_for_equal_data(clients, shared_since.is_some()).await?;
        report::holds("equal data (HashKV)", clients.len() as u64, "members");
        let prefix = if self.has_writers { WRITER_PREFIX } else { PREFIX };
        let mut states: Vec<Vec<Kv>> = Vec::new();
        for client in clients {
            let request = RangeRequest { revision: last, serializable: true, ..prefix_range(prefix) };
            let state = client.with_timeout(TIMEOUT).range(request).await.or_fail("read the final state")?;
            states.push(state.kvs.iter().map(wire::kv).collect());
        }
        // The writers delete nothing, so their last change is in the state. The other workloads make every revision.
        let newest = states.iter().flatten().map(|kv| kv.mod_revision).max().unwrap_or(0);
        let (watched, end) = if self.has_writers { (prefix, newest) } else { (ROOT, last) };
        // The newest member has recovered or copied most of its history.
        let changes = read_changes(&clients[clients.len() - 1], watched, shared_since.unwrap_or(1), end);
        let late = |_| Error::new(format!("the changes up to revision {end} did not arrive"));
        let mut changes = tokio::time::timeout(TIMEOUT, changes).await.map_err(late)??;
        // A request whose outcome is unknown may take effect this late.
        changes.retain(|change| change.revision <= last && change.key.starts_with(prefix));

        let (report, replay) = (&self.shared.report, Replay::new(&changes));
        report.history(|history| history.changes = Some(changes));
        report.check(if self.has_writers { writer::check } else { suite::check })?;
        let replay = replay.map_err(Error::new)?;
        for (client, state) in clients.iter().zip(&states) {
            durability::state(state, &replay)
                .map_err(|violation| Error::new(format!("{}: {violation}", client.url)))?;
        }
        report::holds("the final state", clients.len() as u64, "members");
        let mut figures = self.figures();
        figures.add("final revision, hash of all members", format!("{last}, {hash:08x}"));
        Ok(figures)
    }
}

/// Waits until all members report the same revision and hash, and returns both. A shared cluster may never be idle, so
/// its members are compared at a recent revision.
async fn wait_for_equal_data(clients: &[Client], is_shared: bool) -> Result<(i64, u32)> {
    let deadline = Deadline::after(TIMEOUT);
    loop {
        let mut at = None;
        if is_shared {
            at = Some(revision(&clients[0].read(PREFIX).await.or_fail("read the last revision")?.header));
        }
        let mut readings = Vec::new();
        for client in clients {
            let response = client.hash_kv(at.unwrap_or(0)).await.or_fail(&client.url);
            readings
                .push(response.map(|it| (at.unwrap_or(revision(&it.header)), it.hash, it.compact_revision)));
        }
        if let Ok((last, hash, _)) = readings[0]
            && readings.iter().all(|reading| *reading == readings[0])
        {
            return Ok((last, hash));
        }
        deadline.pause_async(format!("equal data (revision, hash, compacted): {readings:?}")).await?;
        tokio::time::sleep(HASH_INTERVAL).await;
    }
}

/// Returns the changes under `prefix` from revision `first` to at least revision `last`.
async fn read_changes(client: &Client, prefix: &str, first: i64, last: i64) -> Result<Vec<Change>> {
    let mut watch = client.watch(vec![prefix_watcher(prefix, first)]).await?;
    let mut changes: Vec<Change> = Vec::new();
    while changes.last().is_none_or(|change| change.revision < last) {
        for event in watch.next_events().await?.iter().map(wire::event) {
            let Kv { key, value, mod_revision: revision, lease, .. } = event.kv;
            changes.push(Change { revision, key, value: (!event.delete).then_some(value), lease });
        }
    }
    Ok(changes)
}
