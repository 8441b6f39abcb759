//! The target cluster of a migration, reached through Cairn's migration service. Changes are batched into
//! commands.
//!
//! Invariant: every command is idempotent, so a command whose response was lost is sent again.

use std::time::Duration;

use cairn_client::Pool;
use cairn_client::convert::migration_status_of;
use cairn_client::error;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::migrationpb as migration;
use cairn_client::proto::mvccpb::event::EventType;
use cairn_client::proto::mvccpb::{Event, KeyValue};
use cairn_core::api::MigrationStatus;
use cairn_core::error::Error;
use cairn_core::switch::Failure;
use migration::command::Step;
use migration::migration_client::MigrationClient;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::retry::{AttemptResult, failure, retry_for, while_responding, within};
use crate::args::Global;
use crate::client::Client;
use crate::error::Outcome;
use crate::login::Login;

/// The size limit of a command, which only a single large change may exceed.
pub(super) const COMMAND_BYTES: usize = 512 << 10;
const COMMAND_CHANGES: usize = 2000;
/// The number of rows that one `Clear` command removes.
const CLEARED_ROWS: u32 = 20_000;
/// The minimum request timeout, which allows for large commands.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member may take to accept a connection and to serve clients after the target has opened.
const PROBE_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_PAUSE: Duration = Duration::from_millis(10);

/// A client of the target cluster.
pub(super) struct Target {
    /// The flags for connecting to the target.
    pub(super) global: Global,
    pool: Pool,
    /// How long [`Self::send`] retries.
    pub(super) retry_timeout: Duration,
    /// The target has all changes up to this revision.
    pub(super) revision: i64,
    last: migration::Position,
    batch: Vec<migration::Change>,
    batch_bytes: usize,
    /// All changes up to this revision have been sent or are in the batch.
    complete: i64,
}

impl Target {
    pub(super) async fn connect(global: Global) -> Outcome<Self> {
        Ok(Self {
            retry_timeout: cairn_core::switch::RETRY_TIMEOUT,
            pool: Client::new(global.clone()).connect().await?,
            global,
            revision: 0,
            last: migration::Position::default(),
            batch: Vec::new(),
            batch_bytes: 0,
            complete: 0,
        })
    }

    pub(super) async fn status(&self) -> AttemptResult<MigrationStatus> {
        let mut client = MigrationClient::new(self.pool.clone());
        self.call(client.status(migration::StatusRequest {})).await.map(migration_status_of)
    }

    /// Sends a step once.
    pub(super) async fn apply(&self, step: Step) -> AttemptResult<MigrationStatus> {
        let mut client = MigrationClient::new(self.pool.clone());
        self.call(client.apply(migration::Command { step: Some(step) })).await.map(migration_status_of)
    }

    /// Sends a step, with retries.
    pub(super) async fn send(&mut self, step: Step) -> Outcome<MigrationStatus> {
        let status = retry_for(self.retry_timeout, async || self.apply(step.clone()).await).await?;
        self.revision = status.revision;
        self.last = migration::Position { main: status.last.main, sub: status.last.sub };
        Ok(status)
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> AttemptResult<T> {
        within(self.global.command_timeout.max(REQUEST_TIMEOUT), call).await.map_err(|status| {
            let text = match failure(&self.pool, &status) {
                Failure::Permanent(text) => text,
                transient => return transient,
            };
            Failure::Permanent(match (status.code(), error::of(&status)) {
                (Code::Unimplemented, _) => {
                    format!("the target is not a Cairn cluster that supports migration: {text}")
                }
                (_, Error::UserEmpty) => format!("{text}: the target needs --to-user"),
                _ => text,
            })
        })
    }

    /// Removes all copied data.
    pub(super) async fn clear(&mut self) -> Outcome {
        self.batch.clear();
        (self.batch_bytes, self.complete) = (0, 0);
        while !self.send(Step::Clear(migration::Clear { rows_max: CLEARED_ROWS })).await?.is_empty {}
        Ok(())
    }

    /// Returns the revision of the last change that was sent or batched.
    pub(super) fn last_main(&self) -> i64 {
        self.batch.last().map_or(self.last.main, main)
    }

    /// Adds the next change to the batch, and sends the batch first if it is full.
    pub(super) async fn add(&mut self, change: migration::Change) -> Outcome {
        let bytes = change.kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len() + 40);
        if main(&change) > self.last_main() {
            self.complete = self.last_main();
        }
        let is_full = self.batch_bytes + bytes > COMMAND_BYTES || self.batch.len() == COMMAND_CHANGES;
        if is_full && !self.batch.is_empty() {
            self.flush(0).await?;
        }
        self.batch_bytes += bytes;
        self.batch.push(change);
        Ok(())
    }

    /// Adds the events of complete revisions. The n-th event of a revision has sub-revision n.
    pub(super) async fn add_events(&mut self, events: Vec<Event>) -> Outcome {
        let (mut at, mut sub) = (0, 0);
        for event in events {
            let deleted = event.r#type() == EventType::Delete;
            let kv: KeyValue = event.kv.unwrap_or_default();
            sub = if kv.mod_revision == at { sub + 1 } else { 0 };
            at = kv.mod_revision;
            if at > self.revision {
                self.add(migration::Change { sub, deleted, kv: Some(kv) }).await?;
            }
        }
        Ok(())
    }

    /// Sends the batch, whose last revision must be complete.
    pub(super) async fn finish_revision(&mut self) -> Outcome {
        self.complete = self.last_main();
        if self.batch.is_empty() { Ok(()) } else { self.flush(0).await }
    }

    /// Sends the batch, and declares the copy complete up to `revision` and compacted at `compacted`.
    pub(super) async fn advance_to(&mut self, revision: i64, compacted: i64) -> Outcome {
        self.complete = revision;
        self.flush(compacted).await
    }

    async fn flush(&mut self, compacted: i64) -> Outcome {
        self.batch_bytes = 0;
        let changes = std::mem::take(&mut self.batch);
        let (after, revision) = (Some(self.last), self.complete);
        self.send(Step::Copy(migration::Copy { after, changes, revision, compacted })).await.map(drop)
    }

    /// Returns the hash of the history up to a revision. There is no timeout, because hashing a large
    /// database is slow.
    pub(super) async fn hash(&self, revision: i64) -> AttemptResult<pb::HashKvResponse> {
        // This linearizable read waits until a lagging member has applied the copy.
        self.status().await?;
        let mut client = MaintenanceClient::new(self.pool.clone());
        let hash = client.hash_kv(pb::HashKvRequest { revision });
        match while_responding(hash, async || self.status().await).await? {
            Ok(reply) => Ok(reply.into_inner()),
            Err(status) => Err(failure(&self.pool, &status)),
        }
    }

    /// Returns the given endpoints. If the cluster has more members, adds one advertised client URL per
    /// member.
    pub(super) async fn member_urls(&self) -> AttemptResult<Vec<String>> {
        let mut client = ClusterClient::new(self.pool.clone());
        let members = self.call(client.member_list(pb::MemberListRequest::default())).await?.members;
        let mut urls = self.global.endpoints.clone();
        if urls.len() < members.len() {
            urls.extend(members.into_iter().filter_map(|member| member.client_ur_ls.into_iter().next()));
        }
        Ok(urls)
    }

    /// Waits until the reachable members serve clients. Each member applies the opening of the target
    /// independently.
    pub(super) async fn await_serving(&self, urls: Vec<String>) {
        // An anonymous read is enough, since any other refusal comes after the check for a closed target.
        let client = Client::new(Global { login: Login::default(), ..self.global.clone() });
        let mut probes = JoinSet::new();
        for url in urls {
            let client = client.clone();
            probes.spawn(async move {
                let _ = timeout(PROBE_TIMEOUT, client.look_up(std::slice::from_ref(&url))).await;
                timeout(PROBE_TIMEOUT, probe(client, url)).await
            });
        }
        probes.join_all().await;
    }
}

async fn probe(client: Client, url: String) {
    let Ok(Ok(pool)) = timeout(PROBE_CONNECT_TIMEOUT, client.connect_to(&[url], None)).await else {
        return;
    };
    let read = pb::RangeRequest { key: vec![0].into(), serializable: true, ..Default::default() };
    let mut kv = KvClient::new(pool);
    while kv.range(read.clone()).await.is_err_and(|status| status.code() == Code::Unavailable) {
        sleep(PROBE_PAUSE).await;
    }
}

fn main(change: &migration::Change) -> i64 {
    change.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
