//! Connects the node to the peer transport: sends its messages, turns received messages into events, and
//! streams snapshots in both directions as chunks of rows.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Instant;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend, Batch, Table};
use cairn_core::error::{Fatal, FatalKind};
use cairn_core::feature::Feature;
use cairn_core::identity::HistoryId;
use cairn_core::mvcc::StoreView;
use cairn_core::node::{Input, Status, may_overtake, stored_cluster};
use cairn_core::types::{ClusterId, MemberId};
use cairn_core::wal::Metadata;
use cairn_datadir::backend_file::{self, BackendFile};
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::miniature;
use cairn_datadir::reserve::Reserve;
use cairn_net::peer::{PeerEvents, SnapshotSink, Transport};
use futures::future::BoxFuture;

use super::peer_calls;
use super::storage_thread::reopen_durable;
use super::{Event, Inbox, ReceivedSnapshot, Transfers};
use crate::log::hex;
use crate::metrics::Metrics;

/// The approximate size of a snapshot chunk.
const CHUNK_BYTES: usize = 512 << 10;
/// The approximate size of one commit while a snapshot is received.
const COMMIT_BYTES: usize = 8 << 20;
/// Messages up to this size, except appends, are sent ahead of bulk data: heartbeats, votes, read indexes and
/// acknowledgements.
const URGENT_BYTES_MAX: usize = 256;

/// Sends messages and snapshots to peers.
pub(crate) struct Peers {
    transport: Transport,
    /// The transport of a transition. It gets every peer first, and hands those that run Cairn to `transport`.
    etcd: Option<cairn_rafthttp::Transport>,
    events: Inbox,
    metrics: Arc<Metrics>,
}

impl Peers {
    pub(crate) fn new(transport: Transport, events: Inbox, metrics: Arc<Metrics>) -> Self {
        Self { transport, etcd: None, events, metrics }
    }

    pub(crate) fn with_etcd(self, etcd: Option<cairn_rafthttp::Transport>) -> Self {
        Self { etcd, ..self }
    }

    pub(crate) fn etcd(&self) -> Option<&cairn_rafthttp::Transport> {
        self.etcd.as_ref()
    }

    /// Returns etcd's transport if the peer needs it.
    pub(crate) fn etcd_for(&self, peer: MemberId) -> Option<&cairn_rafthttp::Transport> {
        self.etcd().filter(|etcd| etcd.may_be_etcd(peer))
    }

    /// Closes all connections.
    pub(crate) fn stop(&self) {
        self.transport.stop();
        self.etcd.iter().for_each(cairn_rafthttp::Transport::stop);
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Queues a message until the transport is flushed.
    pub(super) fn send(&self, to: MemberId, message: Bytes) {
        self.metrics.peer(to).sent_bytes.add(message.len() as u64);
        if let Some(etcd) = self.etcd_for(to) {
            etcd.send(to, &message);
        } else if message.len() <= URGENT_BYTES_MAX && may_overtake(&message) {
            self.transport.send_urgent(to, message);
        } else {
            self.transport.send(to, message);
        }
    }

    pub(crate) fn set_peer(&self, id: MemberId, urls: Vec<String>) {
        match &self.etcd {
            Some(etcd) => etcd.set_peer(id, urls),
            None => self.transport.set_peer(id, urls),
        }
    }

    pub(super) fn set_protocol(&self, peer: MemberId, is_etcd: bool) {
        let Some(etcd) = &self.etcd else { return };
        if is_etcd {
            // This comes first, because etcd's transport may hand the peer over again at once.
            self.transport.remove_peer(peer);
            etcd.set_etcd(peer);
        } else {
            etcd.set_cairn(peer);
        }
    }

    pub(super) fn remove_peer(&self, id: MemberId) {
        self.etcd.iter().for_each(|etcd| etcd.remove_peer(id));
        self.transport.remove_peer(id);
    }

    pub(super) fn send_snapshot(&self, to: MemberId, header: Bytes, view: StoreView) {
        let events = self.events.clone();
        let peer = self.metrics.peer(to);
        peer.snapshot_sends.add(1);
        let started = Instant::now();
        let done = Box::new(move |result: Result<(), String>| {
            peer.snapshot_sends.add(-1);
            match &result {
                Ok(()) => {
                    peer.snapshot_send_success.inc();
                    peer.snapshot_send_seconds.seconds(started.elapsed());
                    tracing::info!("remote-peer-id" = hex(to), "sent database snapshot");
                }
                Err(error) => {
                    peer.snapshot_send_failures.inc();
                    tracing::warn!("to" = hex(to), error, "failed to send database snapshot");
                }
            }
            let _ = events.send(Event::Input(Input::SnapshotSent { to, ok: result.is_ok() }));
        });
        match self.etcd_for(to) {
            Some(etcd) => etcd.send_snapshot(to, &header, view, done),
            None => self.transport.send_snapshot(
                to,
                header,
                Box::new(Chunks { view, after: None, done: false }),
                done,
            ),
        }
    }
}

/// Encodes a view as chunks of rows, reading each chunk on demand.
struct Chunks {
    view: StoreView,
    after: Option<(Table, Bytes)>,
    done: bool,
}

impl Iterator for Chunks {
    type Item = Result<Bytes, String>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let mut out = BytesMut::new();
        let mut last = None;
        for row in self.view.rows(self.after.take()) {
            let (table, key, value) = match row {
                Ok(row) => row,
                Err(fatal) => {
                    self.done = true;
                    return Some(Err(fatal.message));
                }
            };
            out.put_u8(table as u8);
            out.put_u32(u32::try_from(key.len()).expect("keys are shorter than a request"));
            out.put_u32(u32::try_from(value.len()).expect("values are shorter than a request"));
            out.put_slice(&key);
            out.put_slice(&value);
            last = Some((table, key));
            if out.len() >= miniature::in_memory(CHUNK_BYTES) {
                break;
            }
        }
        self.done = last.is_none();
        self.after = last;
        (!out.is_empty()).then(|| Ok(out.freeze()))
    }
}

/// Decodes a chunk. Returns `None` if the chunk is malformed.
fn rows_of(mut chunk: Bytes) -> Option<Vec<(Table, Bytes, Option<Bytes>)>> {
    let mut rows = Vec::new();
    while chunk.has_remaining() {
        if chunk.remaining() < 9 {
            return None;
        }
        let table = *Table::ALL.get(usize::from(chunk.get_u8()))?;
        let (key, value) = (chunk.get_u32() as usize, chunk.get_u32() as usize);
        if chunk.remaining() < key + value {
            return None;
        }
        rows.push((table, chunk.split_to(key), Some(chunk.split_to(value))));
    }
    Some(rows)
}

/// The error for a snapshot that arrives while another is being installed.
const INSTALLING: &str = "a snapshot is being installed";

/// The error for a snapshot whose file belongs to a later transfer.
const REPLACED: &str = "a newer snapshot transfer has replaced this transfer";

/// The part of the membership by which the transport rejects peers.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    removed: BTreeSet<MemberId>,
    /// All members, if this member is the only voter. Any other peer then belongs to another history.
    complete: Option<BTreeSet<MemberId>>,
    has_leader: bool,
    is_in_transition: bool,
    has_native_state: bool,
    history: Option<HistoryId>,
    ancestors: Vec<HistoryId>,
    clusters_of_flags: Vec<(MemberId, ClusterId)>,
    has_data: bool,
    is_absent: bool,
    /// The voters besides this member, once it has applied all entries that it knows to be committed.
    other_voters: Option<Vec<MemberId>>,
}

impl From<&Status> for Roster {
    fn from(status: &Status) -> Self {
        let members = || status.members.iter().map(|member| member.id).collect();
        let removed = status.removed_members.iter().copied().collect();
        let voters = status.members.iter().filter(|member| !member.is_learner).map(|member| member.id);
        let other_voters = voters.filter(|id| *id != status.member_id);
        let is_current = !status.members.is_empty() && status.applied >= status.committed;
        Self {
            removed,
            complete: status.knows_all_members.then(members),
            history: status.identity.history,
            ancestors: status.ancestors.clone(),
            clusters_of_flags: status.clusters_of_flags.clone(),
            has_data: status.has_data,
            is_absent: status.is_absent,
            has_leader: !status.leader.is_none(),
            is_in_transition: status.is_in_transition,
            has_native_state: status.has_native_state(),
            other_voters: is_current.then(|| other_voters.collect()),
        }
    }
}

/// Receives messages, snapshots and connection events from the transport.
pub(crate) struct Receiver {
    pub(crate) events: Inbox,
    pub(crate) dir: DataDir,
    /// The settings of a received database.
    pub(crate) options: TreeOptions,
    pub(crate) incoming: Arc<Mutex<Transfers>>,
    pub(crate) ids: Metadata,
    pub(crate) roster: Arc<RwLock<Roster>>,
    pub(crate) metrics: Arc<Metrics>,
    /// Builds the status report that peers can request.
    pub(crate) report: fn(&Metrics) -> serde_json::Value,
    /// The transport of a transition, which examines the entries that Cairn's members send.
    pub(crate) etcd: OnceLock<cairn_rafthttp::Transport>,
    /// Set before the peer port is served.
    pub(crate) top: Arc<OnceLock<peer_calls::TopHandler>>,
}

impl Receiver {
    pub(crate) fn input(&self, input: Input) {
        // The node stops only when the process is exiting.
        let _ = self.events.send(Event::Input(input));
    }

    /// Receives a snapshot that does not arrive as chunks. `fill` writes its rows.
    pub(crate) fn receive_database(
        &self,
        from: MemberId,
        header: Bytes,
        fill: impl FnOnce(&TreeBackend) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut sink = self.sink(from, header)?;
        // The members in a database of etcd may lag behind its log.
        sink.owner = None;
        sink.backend.as_ref().map(fill).transpose()?;
        let no_chunks = sink.crc;
        sink.finish(no_chunks)
    }

    fn sink(&self, from: MemberId, header: Bytes) -> Result<Box<Sink>, String> {
        // The lock is held for long only while a snapshot is being completed or installed.
        let Ok(mut transfers) = self.incoming.try_lock() else { return Err(INSTALLING.to_owned()) };
        if transfers.complete.is_some() {
            return Err(INSTALLING.to_owned());
        }
        self.dir.check_in_place().map_err(|fatal| fatal.message)?;
        transfers.started_count += 1;
        let path = self.dir.backend_with_suffix("incoming");
        let _ = fs::remove_file(&path);
        let (file, _) =
            BackendFile::for_copy(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        // The storage thread leaves the reserve alone while this file exists.
        Reserve::new(&self.dir).release();
        // The file is synced once, when it is complete.
        let backend = TreeBackend::open(file, backend_file::options(false)).map_err(|fatal| {
            let _ = fs::remove_file(&path);
            report_unsaved(&self.dir, from, fatal)
        })?;
        let number = transfers.started_count;
        drop(transfers);
        self.input(Input::SnapshotStarted { from });
        tracing::info!("from" = hex(from), "receiving database snapshot");
        let metrics = self.metrics.clone();
        metrics.peer(from).snapshot_receives.add(1);
        Ok(Box::new(Sink {
            number,
            owner: Some(self.ids),
            options: self.options,
            started: Instant::now(),
            metrics,
            complete: false,
            backend: Some(backend),
            uncommitted: Batch::default(),
            uncommitted_bytes: 0,
            next: 0,
            crc: 0,
            from,
            header,
            events: self.events.clone(),
            dir: self.dir.clone(),
            incoming: self.incoming.clone(),
        }))
    }
}

impl PeerEvents for Receiver {
    /// Sends the messages as one batch, so that their appends share a WAL write.
    fn messages(&self, from: MemberId, messages: Vec<Bytes>) {
        let bytes: usize = messages.iter().map(Bytes::len).sum();
        self.metrics.peer(from).received_bytes.add(bytes as u64);
        if let Some(etcd) = self.etcd.get() {
            messages.iter().for_each(|message| etcd.examine(message));
        }
        let mut messages = messages.into_iter();
        self.events.batch_blocking(&mut || {
            messages.by_ref().for_each(|message| self.input(Input::Peer { from, message }));
        });
    }

    fn receive_failed(&self, from: MemberId) {
        self.metrics.peer(from).received_failures.inc();
    }

    fn call(&self, from: MemberId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        if let Some((handler, argument)) = self.top.get().zip(peer_calls::top_argument(&body)) {
            return handler(from, argument);
        }
        let (inbox, metrics, report) = (self.events.clone(), self.metrics.clone(), self.report);
        peer_calls::handle_request(
            move |call| inbox.send(Event::Call(call)).is_ok(),
            move || report(&metrics),
            body,
        )
    }

    fn unreachable(&self, peer: MemberId) {
        if self.metrics.peer(peer).unreachable() {
            tracing::warn!(
                "remote-peer-id" = hex(peer),
                "peer-id" = hex(peer),
                "peer became inactive (message send to peer failed)"
            );
        }
        self.input(Input::PeerUnreachable { peer });
        if let Some(etcd) = self.etcd.get() {
            etcd.probe(peer);
        }
    }

    fn lost(&self, peer: MemberId) {
        self.input(Input::PeerLost { peer });
    }

    fn announced(&self, peer: MemberId, features: BTreeSet<Feature>) {
        self.input(Input::PeerAnnounced { peer, features });
    }

    fn introduced(&self, peer: MemberId) {
        self.input(Input::PeerIntroduced { peer });
    }

    fn connected(&self, peer: MemberId) {
        tracing::info!("remote-peer-id" = hex(peer), "peer-id" = hex(peer), "peer became active");
        self.metrics.peer(peer).connected();
        self.input(Input::PeerConnected { peer });
    }

    fn removed(&self) {
        self.input(Input::Removed);
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.roster.read().unwrap_or_else(PoisonError::into_inner).removed.contains(&id)
    }

    fn refuses_stranger(&self, id: MemberId, history: Option<HistoryId>, is_stranded: bool) -> bool {
        let roster = self.roster.read().unwrap_or_else(PoisonError::into_inner);
        let has_other_name = roster.history.zip(history).is_some_and(|(own, other)| own != other);
        let is_stranger =
            has_other_name || roster.complete.as_ref().is_some_and(|members| !members.contains(&id));
        drop(roster);
        if is_stranger {
            self.input(Input::StrangerRefused { peer: id, history, is_stranded });
        }
        is_stranger
    }

    fn refused_as_stranger(&self, peer: MemberId, history: HistoryId, has_data: bool) {
        self.input(Input::RefusedAsStranger { peer, history, has_data });
    }

    fn descends_from(&self, history: HistoryId) -> bool {
        self.roster.read().unwrap_or_else(PoisonError::into_inner).ancestors.contains(&history)
    }

    fn cluster_of_flags(&self, peer: MemberId) -> Option<ClusterId> {
        let roster = self.roster.read().unwrap_or_else(PoisonError::into_inner);
        roster.clusters_of_flags.iter().find(|(member, _)| *member == peer).map(|(_, cluster)| *cluster)
    }

    fn may_lend(&self) -> bool {
        !self.roster.read().unwrap_or_else(PoisonError::into_inner).is_absent
    }

    fn has_data(&self) -> bool {
        self.roster.read().unwrap_or_else(PoisonError::into_inner).has_data
    }

    fn history(&self) -> Option<HistoryId> {
        self.roster.read().unwrap_or_else(PoisonError::into_inner).history
    }

    fn is_stranded(&self, to: MemberId) -> bool {
        let roster = self.roster.read().unwrap_or_else(PoisonError::into_inner);
        // A member that is still starting counts as stranded. It dials again, whereas a founder's refusal is final.
        !roster.has_leader
            && roster.other_voters.as_ref().is_none_or(|voters| voters.iter().any(|id| *id != to))
    }

    fn has_native_state(&self) -> bool {
        self.roster.read().unwrap_or_else(PoisonError::into_inner).has_native_state
    }

    fn is_in_transition(&self) -> bool {
        self.roster.read().unwrap_or_else(PoisonError::into_inner).is_in_transition
    }

    fn begin_snapshot(&self, from: MemberId, header: Bytes) -> Result<Box<dyn SnapshotSink>, String> {
        Ok(self.sink(from, header)?)
    }
}

/// Logs why a snapshot cannot be stored, with the remedy for a full disk. Returns the error for the sender.
fn report_unsaved(dir: &DataDir, from: MemberId, cause: Fatal) -> String {
    let mut error = cause.message;
    if cause.kind == FatalKind::Full {
        error = "No space left on device: the disk needs room for a second copy of the database; free space or enlarge the \
                 volume".to_owned();
        if dir.is_suspect() && dir.backend().exists() {
            error += &format!(
                ", or stop this member, delete the damaged file {} and start the member again",
                dir.backend().display()
            );
        }
    }
    tracing::warn!("from" = hex(from), error, "failed to save incoming database snapshot");
    error
}

/// A snapshot that is being received. Its file is deleted unless the transfer completes.
struct Sink {
    number: u64,
    /// The member that the snapshot must know.
    owner: Option<Metadata>,
    started: Instant,
    metrics: Arc<Metrics>,
    complete: bool,
    backend: Option<TreeBackend>,
    /// The rows received since the last commit.
    uncommitted: Batch,
    uncommitted_bytes: usize,
    next: u64,
    crc: u32,
    from: MemberId,
    header: Bytes,
    events: Inbox,
    dir: DataDir,
    options: TreeOptions,
    incoming: Arc<Mutex<Transfers>>,
}

impl Sink {
    fn commit(&mut self) -> Result<(), String> {
        let backend = self.backend.as_ref().ok_or("the snapshot transfer has already finished")?;
        self.uncommitted_bytes = 0;
        backend
            .commit(&std::mem::take(&mut self.uncommitted))
            .map_err(|fatal| report_unsaved(&self.dir, self.from, fatal))
    }

    /// Refuses the state of a wiped member that has founded the cluster again. Its log position may match ours.
    fn check_owner(&self, backend: &TreeBackend) -> Result<(), String> {
        let Some(Metadata { cluster_id, member_id }) = self.owner else { return Ok(()) };
        let cluster = stored_cluster(backend, cluster_id);
        if cluster.is_some_and(|cluster| cluster.member(member_id).is_some() || cluster.is_removed(member_id))
        {
            return Ok(());
        }
        let cause = format!(
            "the state does not know member {member_id:x}; its sender may have lost its data directory"
        );
        Err(report_unsaved(&self.dir, self.from, Fatal::new(FatalKind::Foreign, cause)))
    }
}

impl SnapshotSink for Sink {
    fn resume_at(&self) -> u64 {
        self.next
    }

    fn chunk(&mut self, seq: u64, payload: Bytes) -> Result<(), String> {
        if self.incoming.lock().unwrap_or_else(PoisonError::into_inner).started_count != self.number {
            return Err(REPLACED.to_owned());
        }
        if seq != self.next {
            return Err(format!("received chunk {seq}, expected chunk {}", self.next));
        }
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        hasher.update(&payload);
        self.crc = hasher.finalize();
        self.uncommitted_bytes += payload.len();
        let changes = rows_of(payload).ok_or("a snapshot chunk is malformed")?;
        self.uncommitted.changes.extend(changes);
        if self.uncommitted_bytes >= miniature::in_memory(COMMIT_BYTES) {
            self.commit()?;
        }
        self.next += 1;
        Ok(())
    }

    fn finish(mut self: Box<Self>, total_crc: u32) -> Result<(), String> {
        if self.crc != total_crc {
            return Err(format!(
                "the snapshot's checksum is {:08x}, but the sender's checksum is {total_crc:08x}",
                self.crc
            ));
        }
        self.commit()?;
        let backend = self.backend.take().ok_or("the snapshot transfer has already finished")?;
        self.check_owner(&backend)?;
        backend.seal().map_err(|fatal| report_unsaved(&self.dir, self.from, fatal))?;
        drop(backend);
        let mut transfers = self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
        if transfers.started_count != self.number {
            return Err(REPLACED.to_owned());
        }
        let path = self.dir.backend_with_suffix("incoming");
        let synced = Instant::now();
        let (backend, file) = reopen_durable(&path, self.options)?;
        self.metrics.snapshot_saved(self.started.elapsed(), synced.elapsed());
        transfers.complete = Some(ReceivedSnapshot { backend, file });
        drop(transfers);
        self.complete = true;
        tracing::info!("remote-snapshot-sender-id" = hex(self.from), "received and saved database snapshot");
        let input = Input::SnapshotReceived { from: self.from, header: self.header.clone() };
        self.events.send(Event::Input(input)).map_err(|_| "the member is stopping".to_owned())
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        let peer = self.metrics.peer(self.from);
        peer.snapshot_receives.add(-1);
        if self.complete {
            peer.snapshot_receive_success.inc();
            peer.snapshot_receive_seconds.seconds(self.started.elapsed());
        } else {
            peer.snapshot_receive_failures.inc();
            self.backend = None;
            let transfers = self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
            if transfers.started_count == self.number {
                let _ = fs::remove_file(self.dir.backend_with_suffix("incoming"));
            }
            drop(transfers);
            let _ = self.events.send(Event::Input(Input::SnapshotFailed { from: self.from }));
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::node::bootstrap_batch;
    use cairn_core::testing::membership;

    use super::*;

    /// Returns the initial state of a cluster as one chunk.
    fn state(members: usize) -> Bytes {
        let backend = Arc::new(TreeBackend::in_memory(backend_file::options(false)).unwrap());
        backend.commit(&bootstrap_batch(&membership(members)).0).unwrap();
        let view = cairn_core::mvcc::Store::open(backend).unwrap().view();
        Chunks { view, after: None, done: false }.next().unwrap().unwrap()
    }

    /// Returns the receiver of a member that a cluster of two has, and a cluster of one lacks.
    fn receiver() -> (Receiver, impl Sized) {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path().to_str().unwrap(), None);
        let lock = dir.open().unwrap();
        let member_id = membership(2).members().find(|member| member.name == "m1").unwrap().id;
        let receiver = Receiver {
            options: backend_file::options(true),
            events: Inbox::new(),
            dir,
            incoming: Arc::default(),
            ids: Metadata { cluster_id: 1, member_id },
            roster: Arc::default(),
            report: |_| serde_json::Value::Null,
            etcd: OnceLock::new(),
            top: Arc::default(),
            metrics: Arc::new(Metrics::for_tests()),
        };
        (receiver, (lock, root))
    }

    fn send(mut sink: Box<dyn SnapshotSink>, chunk: Bytes) -> Result<(), String> {
        let crc = crc32fast::hash(&chunk);
        sink.chunk(0, chunk)?;
        sink.finish(crc)
    }

    #[test]
    fn the_later_of_two_concurrent_snapshots_wins() {
        let (receiver, _files) = receiver();
        let [mut first, second, third] = [2, 3, 4].map(|from| {
            let mut sink = receiver.begin_snapshot(MemberId(from), Bytes::new()).unwrap();
            if from == 3 {
                sink.chunk(0, state(2)).unwrap();
            }
            sink
        });
        assert_eq!(first.chunk(0, state(2)), Err(REPLACED.to_owned()));
        drop(first);
        assert_eq!(second.finish(crc32fast::hash(&state(2))), Err(REPLACED.to_owned()));
        send(third, state(3)).unwrap();
        let complete = receiver.incoming.lock().unwrap().complete.take().unwrap();
        assert_eq!(stored_cluster(&complete.backend, 1).unwrap().members().len(), 3);
    }

    #[test]
    fn a_state_that_lacks_this_member_is_refused_and_deleted() {
        let (receiver, _files) = receiver();
        let refused =
            send(receiver.begin_snapshot(MemberId(2), Bytes::new()).unwrap(), state(1)).unwrap_err();
        assert!(refused.contains("does not know member"), "{refused}");
        assert!(receiver.incoming.lock().unwrap().complete.is_none());
        assert!(!receiver.dir.backend_with_suffix("incoming").exists());
    }

    #[test]
    fn a_transfer_may_use_the_reserve() {
        let (receiver, _files) = receiver();
        let mut reserve = Reserve::for_volume(&receiver.dir, 8 << 20);
        assert!(reserve.refill() && reserve.held_bytes() > 0);
        let _sink = receiver.begin_snapshot(MemberId(2), Bytes::new()).unwrap();
        assert_eq!(reserve.held_bytes(), 0);
    }

    #[test]
    fn an_unfinished_transfer_leaves_no_file() {
        let (receiver, _files) = receiver();
        let (path, sink) = (
            receiver.dir.backend_with_suffix("incoming"),
            receiver.begin_snapshot(MemberId(2), Bytes::new()),
        );
        assert!(path.exists());
        drop(sink);
        assert!(!path.exists());
    }
}
