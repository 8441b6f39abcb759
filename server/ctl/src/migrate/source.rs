//! The source cluster of a migration. Only etcd's API is used, so the source may be etcd 3.4 or later, or
//! Cairn.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use cairn_client::Pool;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::migrationpb as migration;
use cairn_client::proto::mvccpb::KeyValue;
use cairn_core::api::SourceAuth;
use cairn_core::error::Fatal;
use cairn_core::switch::{Failure, LeaseReading};
use cairn_core::types::MemberId;
use cairn_datadir::import::Source as Database;
use cairn_datadir::snapshot::SnapshotFile;
use pb::alarm_request::AlarmAction;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tonic::Code;

use super::retry::{AttemptResult, failure, now, retry, while_responding, within};
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::maintenance;

/// The number of changes per batch that is read from a snapshot, and the capacity of the queue of batches.
const PART_CHANGES: usize = 500;
const PARTS_MAX: usize = 4;
/// The number of concurrent lease lookups.
const LEASES_AT_ONCE: usize = 64;
/// The TTL to copy for a lease that has expired but could not be revoked.
const EXPIRED_TTL: i64 = 1;

/// A client of the source cluster.
pub(super) struct Source {
    client: Client,
    pub(super) pool: Pool,
    pub(super) cluster_id: u64,
}

/// A snapshot that is being read.
pub(super) struct Snapshot {
    /// All changes, in order.
    pub(super) changes: Receiver<Vec<migration::Change>>,
    reading: JoinHandle<Result<(i64, SourceAuth), String>>,
}

impl Snapshot {
    /// Waits for the reader, and returns the compact revision and the users and roles.
    pub(super) async fn finish(self) -> Outcome<(i64, SourceAuth)> {
        let read = self.reading.await.unwrap_or_else(|error| Err(error.to_string()));
        read.map_err(|error| CtlError::new(EXIT_ERROR, error))
    }
}

impl Source {
    pub(super) async fn connect(client: Client) -> Outcome<Self> {
        let pool = client.connect().await?;
        let mut source = Self { client, pool, cluster_id: 0 };
        source.cluster_id = retry(async || source.header().await).await?.cluster_id;
        Ok(source)
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> AttemptResult<T> {
        within(self.client.global.command_timeout, call).await.map_err(|status| failure(&self.pool, &status))
    }

    fn maintenance(&self) -> MaintenanceClient<Pool> {
        MaintenanceClient::new(self.pool.clone())
    }

    /// Returns the header of a linearizable read.
    pub(super) async fn header(&self) -> AttemptResult<pb::ResponseHeader> {
        let read = pb::RangeRequest { key: vec![0].into(), count_only: true, ..Default::default() };
        let header =
            self.call(KvClient::new(self.pool.clone()).range(read)).await?.header.unwrap_or_default();
        if ![0, header.cluster_id].contains(&self.cluster_id) {
            return Err(Failure::Permanent("the source's endpoints belong to another cluster".to_owned()));
        }
        Ok(header)
    }

    /// etcd serves lease reads from local state. They are current if the same member serves a linearizable read in the
    /// same term before and after them.
    async fn confirmed<T>(&self, read: impl Future<Output = AttemptResult<T>>) -> AttemptResult<T> {
        let (before, found, after) = (self.header().await?, read.await?, self.header().await?);
        if (before.member_id, before.raft_term) != (after.member_id, after.raft_term) {
            return Err(Failure::Transient(
                "the source's leader or the responding member has changed".to_owned(),
            ));
        }
        Ok(found)
    }

    /// Returns the hash of the history up to a revision, or `None` if the member has not reached that
    /// revision or has compacted past it.
    pub(super) async fn hash(&self, revision: i64) -> AttemptResult<Option<pb::HashKvResponse>> {
        // The latest revision is requested as 0, because it may also be the compact revision. If it were
        // named, etcd 3.4 would refuse it, and later releases would return the hash of a history that the
        // target never received.
        let last = self.header().await?.revision;
        for requested in if last == revision { [0, revision] } else { [revision, 0] } {
            let hash = async { self.maintenance().hash_kv(pb::HashKvRequest { revision: requested }).await };
            match while_responding(hash, async || self.header().await).await? {
                Ok(reply) => {
                    let found = reply.into_inner();
                    let last = found.header.unwrap_or_default().revision;
                    if (requested == revision || last == revision) && found.compact_revision <= revision {
                        return Ok(Some(found));
                    }
                }
                Err(status) if status.code() == Code::OutOfRange => {}
                Err(status) => return Err(failure(&self.pool, &status)),
            }
        }
        Ok(None)
    }

    /// Saves a snapshot to a temporary file and starts reading it.
    pub(super) async fn snapshot(&self) -> Outcome<Snapshot> {
        let file = tempfile::Builder::new().prefix("cairnctl-migrate-").tempfile()?;
        let endpoints = self.client.endpoints().await?;
        let mut saved = Err(CtlError::args("no source endpoint is available"));
        for endpoint in endpoints {
            saved =
                maintenance::save(&self.client, endpoint, File::create(file.path())?, false).await.map(drop);
            if saved.is_ok() {
                break;
            }
        }
        saved?;
        let (sender, changes) = channel(PARTS_MAX);
        let reading = spawn_blocking(move || read(file.path(), &sender));
        Ok(Snapshot { changes, reading })
    }

    /// Returns the member IDs of the CORRUPT alarms.
    pub(super) async fn alarms(&self) -> AttemptResult<Vec<MemberId>> {
        Ok(self
            .alarm(AlarmAction::Get, 0)
            .await?
            .alarms
            .iter()
            .map(|alarm| MemberId(alarm.member_id))
            .collect())
    }

    pub(super) async fn alarm(
        &self,
        action: AlarmAction,
        member_id: u64,
    ) -> AttemptResult<pb::AlarmResponse> {
        // The address of the source may have been pointed at the target while this command was stalled.
        self.header().await?;
        let alarm = pb::AlarmType::Corrupt.into();
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
        self.call(self.maintenance().alarm(request)).await
    }

    pub(super) async fn lease_ids(&self) -> AttemptResult<Vec<i64>> {
        let mut client = LeaseClient::new(self.pool.clone()).max_decoding_message_size(usize::MAX);
        let listed = self.confirmed(self.call(client.lease_leases(pb::LeaseLeasesRequest {}))).await?;
        Ok(listed.leases.iter().map(|lease| lease.id).collect())
    }

    pub(super) async fn lease_readings(&self, ids: &[i64]) -> AttemptResult<Vec<LeaseReading>> {
        self.confirmed(async {
            let mut readings = Vec::new();
            for batch in ids.chunks(LEASES_AT_ONCE) {
                let (mut calls, sent) = (JoinSet::new(), now());
                for &id in batch {
                    let mut client = LeaseClient::new(self.pool.clone());
                    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
                    calls.spawn(async move { client.lease_time_to_live(request).await });
                }
                let all = async {
                    calls
                        .join_all()
                        .await
                        .into_iter()
                        .collect::<Result<Vec<_>, _>>()
                        .map(tonic::Response::new)
                };
                for response in self.call(all).await? {
                    let pb::LeaseTimeToLiveResponse { id, ttl, granted_ttl, .. } = response.into_inner();
                    readings.push(LeaseReading { id, ttl, granted_ttl, sent, received: now() });
                }
            }
            Ok(readings)
        })
        .await
    }

    /// Returns all leases with their granted TTLs. `known` caches the TTLs between calls.
    pub(super) async fn leases(&self, known: &mut BTreeMap<i64, i64>) -> AttemptResult<Vec<(i64, i64)>> {
        let ids = self.lease_ids().await?;
        let unknown: Vec<i64> = ids.iter().copied().filter(|id| !known.contains_key(id)).collect();
        let readings = self.lease_readings(&unknown).await?;
        known.extend(readings.iter().map(|lease| (lease.id, lease.granted_ttl)).filter(|(_, ttl)| *ttl > 0));
        Ok(ids.into_iter().map(|id| (id, known.get(&id).copied().unwrap_or(EXPIRED_TTL))).collect())
    }

    /// Returns the users and roles, or `None` if there are none. `known` comes from an earlier snapshot and
    /// is reused if it is still current.
    pub(super) async fn auth(&self, known: &SourceAuth) -> AttemptResult<Option<SourceAuth>> {
        let mut client = AuthClient::new(self.pool.clone());
        let users = self.call(client.user_list(pb::AuthUserListRequest {})).await?.users;
        let roles = self.call(client.role_list(pb::AuthRoleListRequest {})).await?.roles;
        if users.is_empty() && roles.is_empty() {
            return Ok(None);
        }
        // etcd 3.4 has no AuthStatus, so it always needs a new snapshot.
        let status = self.call(client.auth_status(pb::AuthStatusRequest {})).await;
        if status
            .is_ok_and(|status| (status.enabled, status.auth_revision) == (known.enabled, known.revision))
        {
            return Ok(Some(known.clone()));
        }
        let mut snapshot = self.snapshot().await.map_err(|error| Failure::Transient(error.text))?;
        while snapshot.changes.recv().await.is_some() {}
        Ok(Some(snapshot.finish().await?.1))
    }

    /// Returns the flags for connecting to the source.
    pub(super) fn global(&self) -> &crate::args::Global {
        &self.client.global
    }
}

/// Reads a snapshot file. Runs on a blocking thread.
fn read(path: &Path, changes: &Sender<Vec<migration::Change>>) -> Result<(i64, SourceAuth), String> {
    let file = SnapshotFile::open(path)?;
    file.verify()?;
    let database = Database::open(&file)?;
    let mut part = Vec::new();
    database.changes(|at, deleted, kv| {
        let kv = KeyValue {
            key: kv.key.clone(),
            create_revision: kv.create_revision,
            mod_revision: at.main,
            version: kv.version,
            value: kv.value.clone(),
            lease: kv.lease,
        };
        part.push(migration::Change { sub: at.sub, deleted, kv: Some(kv) });
        if part.len() == PART_CHANGES {
            let sent = changes.blocking_send(std::mem::take(&mut part));
            return sent.map_err(|_| Fatal::other("reading the snapshot was canceled"));
        }
        Ok(())
    })?;
    changes.blocking_send(part).map_err(|_| "reading the snapshot was canceled".to_owned())?;
    let auth = database.auth()?;
    let auth = SourceAuth {
        enabled: auth.is_enabled(),
        revision: auth.revision(),
        users: auth.users().map(|(name, user)| (name.clone(), user.clone())).collect(),
        roles: auth.roles().map(|(name, role)| (name.clone(), role.clone())).collect(),
    };
    Ok((database.compacted()?, auth))
}
