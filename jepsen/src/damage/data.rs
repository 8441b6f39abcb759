//! A small data set with overwrites, deletions, a value of several blocks and a lease.
//!
//! Each write contains a unique text, so the copies of a write can be found in a member's files without knowing their
//! formats.

use std::collections::{BTreeMap, BTreeSet};

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_harness::client::{Client, prefix_range, retry, text};
use cairn_harness::{Cluster, Result, TIMEOUT};

use super::VICTIM;
use super::image::Image;
use crate::control;

const PREFIX: &str = "data/";
/// The number of the key that has the lease, and of the key whose value has several blocks.
const LEASED: u64 = 3;
const LARGE: u64 = 14;

/// Each key's value and lease.
pub(crate) type State = BTreeMap<String, (String, i64)>;

/// The acknowledged writes.
#[derive(Clone, Debug)]
pub(crate) struct Data {
    pub(crate) writes: Vec<Write>,
    pub(crate) lease: i64,
    /// The position in `writes` of the first write since the victim's last graceful stop.
    pub(crate) recent: usize,
    rng: Rng,
}

/// A put or a deletion.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) key: String,
    /// The value of a put, or the end of a deletion's range.
    pub(crate) text: String,
    pub(crate) is_put: bool,
    lease: i64,
}

impl Data {
    /// Writes the older part of the data to a running cluster in two steps. After each step, stops the victim, copies
    /// its directory and starts it again. Returns these copies too.
    pub(crate) async fn write_older(cluster: &mut Cluster, seed: u64) -> Result<(Self, Vec<Image>)> {
        let client = cluster.client(VICTIM);
        let lease = retry("grant a lease", || client.grant(3_600)).await?.id;
        let mut data = Self { writes: Vec::new(), lease, recent: 0, rng: Rng::new(seed) };
        let mut copies = Vec::new();
        for (puts, deletions) in [(0..12, [5]), (10..19, [7])] {
            data.write(&cluster.client(VICTIM), puts, deletions).await?;
            let victim = &mut cluster.members[VICTIM];
            control::terminate(victim).await?;
            copies.push(Image::capture(&victim.data_dir)?);
            victim.spawn()?;
            victim.wait_healthy_async(TIMEOUT).await?;
        }
        data.recent = data.writes.len();
        Ok((data, copies))
    }

    /// Writes the rest of the data through the victim.
    pub(crate) async fn write_recent(&mut self, cluster: &Cluster) -> Result<()> {
        let client = cluster.client(VICTIM);
        self.write(&client, [19, 1, 20, 5], [2]).await?;
        self.write(&client, [21, 22], [20]).await?;
        self.write(&client, [11, 23], []).await
    }

    async fn write(
        &mut self,
        client: &Client,
        puts: impl IntoIterator<Item = u64>,
        deletions: impl IntoIterator<Item = u64>,
    ) -> Result<()> {
        for number in puts {
            let words = if number == LARGE { 800 } else { 10 + self.rng.below(30) };
            let (key, text) = (key(number), self.text(words));
            let lease = if number == LEASED { self.lease } else { 0 };
            retry("put", || client.put_leased(&key, &text, lease)).await?;
            self.writes.push(Write { key, text, is_put: true, lease });
        }
        for key in deletions.into_iter().map(key) {
            let text = format!("{key}-{}", self.text(1));
            let (start, range_end) = (key.clone().into(), text.clone().into());
            let request = pb::DeleteRangeRequest { key: start, range_end, prev_kv: false };
            retry("delete", || client.delete(request.clone())).await?;
            self.writes.push(Write { key, text, is_put: false, lease: 0 });
        }
        Ok(())
    }

    fn text(&mut self, words: u64) -> String {
        (0..words).map(|_| format!("{:016x}", self.rng.next_u64())).collect()
    }

    /// Tries once to write a new key, and returns whether the write was acknowledged. Each attempt has another key, and
    /// only acknowledged keys are compared later.
    pub(crate) async fn write_new(&mut self, client: &Client) -> bool {
        let text = self.text(1);
        let key = format!("{PREFIX}new/{text}");
        let is_acknowledged = client.put(&key, &text).await.ok().is_some();
        if is_acknowledged {
            self.writes.push(Write { key, text, is_put: true, lease: 0 });
        }
        is_acknowledged
    }

    /// Returns the last write of each key that `state` does not reflect, with its position in `writes`.
    pub(crate) fn missing(&self, state: &State) -> Vec<(usize, &Write)> {
        let last: BTreeMap<_, _> = self.writes.iter().enumerate().map(|last| (&last.1.key, last)).collect();
        last.into_values().filter(|(_, write)| !write.is_in(state)).collect()
    }

    /// Returns the number of keys that were written.
    pub(crate) fn keys(&self) -> usize {
        self.writes.iter().map(|write| &write.key).collect::<BTreeSet<_>>().len()
    }
}

impl Write {
    /// Returns whether the key is as this write left it.
    pub(crate) fn is_in(&self, state: &State) -> bool {
        state.get(&self.key).map(|(value, lease)| (value, *lease))
            == self.is_put.then_some((&self.text, self.lease))
    }
}

/// Reads all keys linearizably.
pub(crate) async fn read(client: &Client) -> Option<State> {
    let kvs = client.range(prefix_range(PREFIX)).await.ok()?.kvs;
    Some(kvs.iter().map(|kv| (text(&kv.key), (text(&kv.value), kv.lease))).collect())
}

fn key(number: u64) -> String {
    format!("{PREFIX}{number:02}")
}
