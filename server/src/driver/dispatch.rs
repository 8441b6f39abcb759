//! Hands each output of the node to the worker that performs it. Dispatching never blocks.

use cairn_core::api::ResponseBody;
use cairn_core::error::Error;
use cairn_core::node::{NodeEvent, Output, ReadTask};
use cairn_net::reply::Reply;

use super::reads::ReadJob;
use super::{Driver, Notice, StorageJob, WalJob};

impl Driver {
    pub(super) fn dispatch(&mut self, output: Output) {
        match output {
            Output::Append { seq, append } => {
                let batch = self.batch();
                self.timeline.append(batch, seq, &append);
                self.workers.log.send(WalJob::Append { seq, append });
            }
            Output::Repair { seq, entries } => self.to_wal(WalJob::Repair { seq, entries }),
            Output::ReleaseLog { index } => self.to_wal(WalJob::Release { index }),
            Output::Send { to, message } => {
                self.has_sent = true;
                self.workers.peers.send(to, message);
            }
            Output::Reply { id, result } => {
                let result = result.map(|response| {
                    let view = match response.body {
                        ResponseBody::Snapshot { view } => self.node.take_view(view),
                        _ => None,
                    };
                    Reply { response, view, large: None }
                });
                self.respond(id, result);
            }
            Output::StartRead { id } => {
                let batch = self.batch();
                if let Some(waiter) = self.waiters.get_mut(&id) {
                    waiter.times.start_read(batch);
                    waiter.fetcher = None;
                }
                match self.node.take_read(id) {
                    Some(task) if task.is_cold() => self.start_cold_read(id, task),
                    Some(task) => self.start_large_read(id, task),
                    None => {}
                }
            }
            Output::StartJob { id } => {
                if let Some(job) = self.node.take_job(id) {
                    self.workers.reads.run_job(job);
                }
            }
            Output::Watch { stream, batch } => {
                let now = self.batch().finished_at;
                self.streams.send(stream, batch, now);
            }
            Output::CloseWatch { stream } => {
                let now = self.batch().finished_at;
                self.streams.close(stream, now);
            }
            Output::Flush { flush } => self.to_storage(StorageJob::Flush { flush }),
            Output::Compact { from, to } => self.to_storage(StorageJob::Compact { from, to }),
            Output::Defragment => self.to_storage(StorageJob::Defragment),
            Output::InstallSnapshot => self.to_storage(StorageJob::Install),
            Output::DiscardSnapshot => self.to_storage(StorageJob::Discard),
            Output::SendSnapshot { to, view, header } => {
                if let Some(view) = self.node.take_view(view) {
                    self.workers.peers.send_snapshot(to, header, view);
                }
            }
            Output::SetPeer { id, urls } => self.workers.peers.set_peer(id, urls),
            Output::RemovePeer { id } => self.workers.peers.remove_peer(id),
            Output::SetProtocol { peer, is_etcd } => self.workers.peers.set_protocol(peer, is_etcd),
            Output::SetRelay { to, via } => self.workers.peers.transport().set_relay(to, via),
            Output::Auth(update) => self.workers.auth.update(update),
            Output::Event(event) => {
                if may_change_responses(&event) {
                    // The services get the change before any later reply can reveal it to a client.
                    self.publish_status(self.now());
                    (self.workers.publish)(&self.workers.status.borrow());
                }
                self.status_due = true;
                self.notify(Notice::Node(event));
            }
            Output::Fatal(fatal) => self.fail(fatal),
        }
    }

    pub(super) fn start_large_read(&mut self, id: u64, task: ReadTask) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        waiter.is_large_read = true;
        if !self.workers.reads.start(ReadJob::new(id, task, waiter.in_frames, waiter.source.clone())) {
            self.respond(id, Err(Error::TooManyRequests));
        }
    }

    fn to_wal(&self, job: WalJob) {
        self.workers.log.send(job);
    }

    /// A send error is ignored, because the storage thread reports a fatal error before it exits.
    fn to_storage(&self, job: StorageJob) {
        let _ = self.workers.storage.send(job);
    }
}

/// Returns whether an event may change what the services read from the status. The exceptions can occur once per request.
fn may_change_responses(event: &NodeEvent) -> bool {
    !matches!(
        event,
        NodeEvent::ProposalFailed
            | NodeEvent::ReadIndexSlow
            | NodeEvent::ReadIndexFailed
            | NodeEvent::LeaseExpired { .. }
    )
}
