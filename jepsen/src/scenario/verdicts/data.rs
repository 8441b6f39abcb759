//! The contents of etcd: an old generation of keys, leases and users, which the shadow gets when it joins, and a recent one.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_core::types::{KeyValue, LeaseId, Revision};
use cairn_harness::client::{Client, revision};
use cairn_harness::{Cluster, Error, Result, programs};
use tokio::task::JoinSet;

use super::TIMEOUT;

/// The values have 1 to 5 KB.
const VALUE_BYTES_MEAN: u64 = 3000;
/// The keys of one transaction. The first has its generation's lease.
const BATCH_KEYS: u64 = 10;
const RECENT_BATCHES: u64 = 20;
const WRITERS: u64 = 8;
pub(super) const LEASE_TTL: i64 = 86_400;
pub(super) const ROLE: &str = "viewer";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Age {
    Old,
    Recent,
}

#[derive(Debug, Default)]
struct Generation {
    batches: u64,
    lease: LeaseId,
    /// The revision before the generation's first key.
    start: i64,
}

#[derive(Debug)]
pub(super) struct Data {
    seed: u64,
    generations: [Generation; 2],
}

impl Age {
    pub(super) fn user(self) -> String {
        format!("{self:?}-user").to_lowercase()
    }

    fn key(self, batch: u64, position: u64) -> String {
        format!("/registry/pods/{self:?}-{}/pod-{batch}-{position}", batch % 97).to_lowercase()
    }
}

impl Data {
    pub(super) async fn fill(etcd: &Cluster, megabytes: u64, seed: u64) -> Result<Self> {
        let mut data = Self { seed, generations: Default::default() };
        ctl(etcd, &format!("role add {ROLE}"))?;
        data.add(etcd, Age::Old, megabytes * 1_000_000 / VALUE_BYTES_MEAN / BATCH_KEYS).await.map(|()| data)
    }

    pub(super) async fn add_recent(&mut self, etcd: &Cluster) -> Result<()> {
        self.add(etcd, Age::Recent, RECENT_BATCHES).await
    }

    async fn add(&mut self, etcd: &Cluster, age: Age, batches: u64) -> Result<()> {
        ctl(etcd, &format!("user add {}:password", age.user()))?;
        let client = Client::new(&etcd.client_url(etcd.leader_async().await?.index), TIMEOUT);
        let lease = client.grant(LEASE_TTL).await.or_fail("grant a lease")?;
        self.generations[age as usize] =
            Generation { batches, lease: lease.id, start: revision(&lease.header) };
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let (client, mut rng) = (client.clone(), Rng::derive(self.seed, &[age as u64, writer]));
            writers.spawn(async move {
                for batch in (writer..batches).step_by(WRITERS as usize) {
                    let put = |position| {
                        let value =
                            (0..125 + rng.below(500)).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
                        let (key, lease) =
                            (age.key(batch, position).into(), if position == 0 { lease.id } else { 0 });
                        let put = pb::PutRequest { key, value, lease, ..Default::default() };
                        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
                    };
                    let txn =
                        pb::TxnRequest { success: (0..BATCH_KEYS).map(put).collect(), ..Default::default() };
                    client.txn(txn).await.or_fail("write keys")?;
                }
                Ok(())
            });
        }
        writers.join_all().await.into_iter().collect()
    }

    /// Compacts the history up to the recent generation.
    pub(super) async fn compact(&self, etcd: &Cluster) -> Result<()> {
        let client = Client::new(&etcd.client_url(0), TIMEOUT);
        client.compact(self.generations[Age::Recent as usize].start).await.or_fail("compact").map(drop)
    }

    pub(super) fn lease(&self, age: Age) -> LeaseId {
        self.generations[age as usize].lease
    }

    /// Returns a random key without a lease, and the revision of its only change.
    pub(super) async fn key(&self, etcd: &Cluster, age: Age, rng: &mut Rng) -> Result<(Revision, KeyValue)> {
        let (batch, position) =
            (rng.below(self.generations[age as usize].batches), 1 + rng.below(BATCH_KEYS - 1));
        let found = etcd.client(0).read(&age.key(batch, position)).await.or_fail("read a key")?.kvs.pop();
        let kv = found.ok_or_else(|| Error::new("etcd has lost a key"))?;
        let (create_revision, mod_revision, version) = (kv.create_revision, kv.mod_revision, kv.version);
        let kv = KeyValue {
            key: kv.key,
            create_revision,
            mod_revision,
            version,
            value: kv.value,
            lease: kv.lease,
        };
        Ok((Revision::new(mod_revision, position.cast_signed()), kv))
    }

    /// Returns a free place in the transaction of the change `at`.
    pub(super) fn place_beside(at: Revision) -> Revision {
        Revision::new(at.main, BATCH_KEYS.cast_signed())
    }
}

fn ctl(etcd: &Cluster, line: &str) -> Result<()> {
    let mut command = programs::command(programs::cairnctl()?);
    programs::output(command.args(["--endpoints", &etcd.client_url(0)]).args(line.split(' '))).map(drop)
}
