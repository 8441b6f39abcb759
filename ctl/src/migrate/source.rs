//! The cluster that is copied, over etcd's own API: it may be any etcd from 3.4 on, or Cairn.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use cairn_core::bolt::auth::{encode_role, encode_user};
use cairn_files::import::Source as Database;
use cairn_files::snapshot::SnapshotFile;
use cairn_net::proto::etcdserverpb as pb;
use cairn_net::proto::migrationpb as migration;
use cairn_net::proto::mvccpb::KeyValue;
use pb::alarm_request::AlarmAction;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tonic::Code;

use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::failover::Connection;
use crate::maintenance;

/// Changes that are read from a snapshot at once, and how often that much waits.
const PART_CHANGES: usize = 500;
const PARTS_MAX: usize = 4;
/// Leases that are asked for at once.
const LEASES_AT_ONCE: usize = 64;
/// The TTL of a lease that has expired and could not be revoked.
const EXPIRED_TTL: i64 = 1;
/// How long a member may take to follow the others.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// See the module.
pub(super) struct Source {
    client: Client,
    pub(super) connection: Connection,
}

/// A snapshot that is being read.
pub(super) struct Snapshot {
    /// All changes, in order.
    pub(super) changes: Receiver<Vec<migration::Change>>,
    reading: JoinHandle<Result<(i64, migration::Auth), String>>,
}

impl Snapshot {
    /// The compact revision, and the users and roles.
    pub(super) async fn finish(self) -> Outcome<(i64, migration::Auth)> {
        let read = self.reading.await.unwrap_or_else(|error| Err(error.to_string()));
        read.map_err(|error| CtlError::new(EXIT_ERROR, error))
    }
}

impl Source {
    pub(super) async fn connect(client: Client) -> Outcome<Self> {
        let connection = client.connect().await?;
        Ok(Self { client, connection })
    }

    fn maintenance(&self) -> MaintenanceClient<Connection> {
        MaintenanceClient::new(self.connection.clone())
    }

    /// The cluster's id and its revision.
    pub(super) async fn position(&self) -> Outcome<(u64, i64)> {
        let status = self.client.call(self.maintenance().status(pb::StatusRequest {})).await?;
        let header = status.header.unwrap_or_default();
        Ok((header.cluster_id, header.revision))
    }

    /// The hash of the history up to a revision; `None` if the member that was asked has not come to it, or has more and
    /// has compacted it.
    pub(super) async fn hash(&self, revision: i64) -> Outcome<Option<pb::HashKvResponse>> {
        // The last revision is not named, because it may be the compact revision too: etcd 3.4 would refuse it, and later
        // releases would answer with the hash of a history that the target never got.
        let (_, last) = self.position().await?;
        for asked in if last == revision { [0, revision] } else { [revision, 0] } {
            match self.maintenance().hash_kv(pb::HashKvRequest { revision: asked }).await {
                Ok(reply) => {
                    let found = reply.into_inner();
                    let last = found.header.unwrap_or_default().revision;
                    if (asked == revision || last == revision) && found.compact_revision <= revision {
                        return Ok(Some(found));
                    }
                }
                Err(status) if status.code() == Code::OutOfRange => {}
                Err(status) => return Err(status.into()),
            }
        }
        tokio::time::sleep(PAUSE).await;
        Ok(None)
    }

    /// Saves a snapshot in the directory for temporary files, and begins to read it.
    pub(super) async fn snapshot(&self) -> Outcome<Snapshot> {
        let file = tempfile::Builder::new().prefix("cairnctl-migrate-").tempfile()?;
        let endpoints = self.client.endpoints().await?;
        let mut saved = Err(CtlError::args("there is no endpoint"));
        for endpoint in endpoints {
            saved = maintenance::save(&self.client, endpoint, File::create(file.path())?).await;
            if saved.is_ok() {
                break;
            }
        }
        saved?;
        let (sender, changes) = channel(PARTS_MAX);
        let reading = spawn_blocking(move || read(file.path(), &sender));
        Ok(Snapshot { changes, reading })
    }

    /// Has the cluster refuse writes, by accusing the member that answers of being corrupt; the last revision.
    pub(super) async fn block(&self) -> Outcome<i64> {
        let status = self.client.call(self.maintenance().status(pb::StatusRequest {})).await?;
        self.alarm(AlarmAction::Activate, status.header.unwrap_or_default().member_id).await?;
        // A member that lags would tell an earlier one; this read waits until it has come to the alarm.
        let read = pb::RangeRequest { key: vec![0].into(), count_only: true, ..Default::default() };
        let reply = self.client.call(KvClient::new(self.connection.clone()).range(read)).await?;
        Ok(reply.header.unwrap_or_default().revision)
    }

    /// Has it take writes again.
    pub(super) async fn release(&self) -> Outcome {
        let active = self.alarm(AlarmAction::Get, 0).await?;
        for alarm in active.alarms {
            self.alarm(AlarmAction::Deactivate, alarm.member_id).await?;
        }
        Ok(())
    }

    async fn alarm(&self, action: AlarmAction, member_id: u64) -> Outcome<pb::AlarmResponse> {
        let alarm = pb::AlarmType::Corrupt.into();
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
        self.client.call(self.maintenance().alarm(request)).await
    }

    /// All leases with their TTLs; those that are `known` are not asked for again.
    pub(super) async fn leases(&self, known: &mut BTreeMap<i64, i64>) -> Outcome<Vec<migration::Lease>> {
        let mut client = LeaseClient::new(self.connection.clone()).max_decoding_message_size(usize::MAX);
        let listed = client.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner();
        let ids: Vec<i64> = listed.leases.iter().map(|lease| lease.id).collect();
        let mut unknown =
            ids.iter().copied().filter(|id| !known.contains_key(id)).collect::<Vec<_>>().into_iter();
        let mut asked = JoinSet::new();
        loop {
            while asked.len() < LEASES_AT_ONCE
                && let Some(id) = unknown.next()
            {
                let mut client = client.clone();
                asked.spawn(async move {
                    client.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false }).await
                });
            }
            let Some(answer) = asked.join_next().await else { break };
            let answer = answer.map_err(|error| CtlError::new(EXIT_ERROR, error.to_string()))??.into_inner();
            if answer.granted_ttl > 0 {
                known.insert(answer.id, answer.granted_ttl);
            }
        }
        let ttl = |id: i64| known.get(&id).copied().unwrap_or(EXPIRED_TTL);
        Ok(ids.into_iter().map(|id| migration::Lease { id, ttl: ttl(id) }).collect())
    }

    /// Users and roles; `known` is what a snapshot had, which may still hold. Without any there is nothing to copy.
    pub(super) async fn auth(&self, known: &migration::Auth) -> Outcome<Option<migration::Auth>> {
        let mut client = AuthClient::new(self.connection.clone());
        let users = self.client.call(client.user_list(pb::AuthUserListRequest {})).await?.users;
        let roles = self.client.call(client.role_list(pb::AuthRoleListRequest {})).await?.roles;
        if users.is_empty() && roles.is_empty() {
            return Ok(None);
        }
        // etcd 3.4 does not tell whether anything has changed.
        let status = client.auth_status(pb::AuthStatusRequest {}).await.map(tonic::Response::into_inner);
        if status
            .is_ok_and(|status| (status.enabled, status.auth_revision) == (known.enabled, known.revision))
        {
            return Ok(Some(known.clone()));
        }
        let mut snapshot = self.snapshot().await?;
        while snapshot.changes.recv().await.is_some() {}
        Ok(Some(snapshot.finish().await?.1))
    }

    /// The flags that the source is reached by.
    pub(super) fn global(&self) -> &crate::cli::Global {
        &self.client.global
    }
}

/// Reads a snapshot on a thread that may wait.
fn read(path: &Path, changes: &Sender<Vec<migration::Change>>) -> Result<(i64, migration::Auth), String> {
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
            return sent.map_err(|_| "nobody wants the snapshot any more".to_owned());
        }
        Ok(())
    })?;
    changes.blocking_send(part).map_err(|_| "nobody wants the snapshot any more".to_owned())?;
    let auth = database.auth()?;
    let auth = migration::Auth {
        enabled: auth.is_enabled(),
        revision: auth.revision(),
        users: auth.users().map(|(name, user)| encode_user(name, user).into()).collect(),
        roles: auth.roles().map(|(name, role)| encode_role(name, role).into()).collect(),
    };
    Ok((database.compacted()?, auth))
}
