//! Hands each output of the node to the worker that performs it. Dispatching never blocks.

use cairn_core::api::ResponseBody;
use cairn_core::error::Error;
use cairn_core::node::{NodeEvent, Output, ReadTask};
use cairn_core::scheduler::DISK_SLOTS;
use cairn_net::respond::reply::Reply;

use super::reads::Read;
use super::requester::{EndedRead, Recipient, Requester};
use super::{Driver, Notice, StorageJob, WalJob};

/// The maximum number of queued large reads. Further reads are rejected with "too many requests".
pub(crate) const LARGE_READS_MAX: usize = 1024;
/// The same limit for cold reads, each of which is small as far as the node knows.
const COLD_READS_MAX: usize = 50_000;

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
                    Reply { response, view: view.map(Box::new), large: None }
                });
                self.respond(id, result);
            }
            Output::StartRead { id } => {
                if let Some(task) = self.node.take_read(id) {
                    self.start_read(id, task);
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
                }
                self.status_due = true;
                self.notify(Notice::Node(event));
            }
            Output::Fatal(fatal) => self.fail(fatal),
        }
    }

    fn start_read(&mut self, id: u64, task: ReadTask) {
        let (unfinished, queued_max) = if task.is_cold() {
            (self.cold_reads, COLD_READS_MAX)
        } else {
            (self.large_reads.len(), LARGE_READS_MAX)
        };
        // The running reads do not count as queued.
        if unfinished >= queued_max + DISK_SLOTS {
            return self.respond(id, Err(Error::TooManyRequests));
        }
        let Some(mut waiter) = self.waiters.remove(&id).map(Box::new) else { return };
        waiter.times.start_read(self.batch());
        if task.is_cold() {
            self.cold_reads += 1;
        } else {
            self.large_reads.insert(id, waiter.ticket.clone());
        }
        let (in_frames, source) = (waiter.in_frames, waiter.source.take());
        let (started, meter, events) =
            (self.started, self.workers.meter.clone(), self.workers.reads.events());
        let requester = Requester::new(Recipient::Request { id, waiter, started, meter, events });
        self.workers.reads.submit(Read { task, in_frames, source, requester }, None);
    }

    pub(super) fn end_read(&mut self, EndedRead { id, ticket, times, stages, is_awaited }: EndedRead) {
        if self.large_reads.remove(&id).is_none() {
            self.cold_reads -= 1;
        }
        self.timeline.count_read(times, stages);
        self.retire(ticket, stages, is_awaited);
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
