//! A member in a *transition*: a cluster that has members of etcd. As a learner, it is a *shadow*.
//!
//! This module connects etcd's peer protocol ([`cairn_rafthttp`]) to the node, and `verify` compares the state with etcd's.
//! After a difference or an unsupported entry, the member *stops* for good: it serves only its status. It stays
//! connected, also as a learner, because the cluster may have promoted it in an entry that it has not applied yet.

mod access;
mod compare;
mod download;
mod findings;
mod journal;
mod outdated;
mod reminder;
mod verify;

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::command::Op;
use cairn_core::error::Fatal;
use cairn_core::node::Input;
use cairn_core::types::{ClusterId, Index, MemberId, Term};
use cairn_core::v2::import::read_store;
use cairn_core::wal::LogStart;
use cairn_datadir::shadow::{self as files, Marker, Report};
use cairn_datadir::snapshot::SnapshotFile;
use cairn_net::peer::PeerEvents as _;
use cairn_rafthttp::{Events, Snapshot, USES_V2};
use tokio::sync::watch;

pub(crate) use self::access::check_access;
pub(crate) use self::compare::Verifier;
use self::findings::Findings;
use self::journal::Journal;
use crate::driver::Receiver;

/// Receives etcd's messages and snapshots for the node.
pub(crate) struct Shadow {
    receiver: Arc<Receiver>,
    /// The transport for the peers that run Cairn.
    cairn: cairn_net::peer::Transport,
    cluster_id: ClusterId,
    journal: Journal,
    report: watch::Sender<Option<Report>>,
    has_restarted: bool,
}

impl Shadow {
    pub(crate) fn new(
        receiver: Arc<Receiver>,
        cairn: cairn_net::peer::Transport,
        cluster_id: ClusterId,
        marker: &Marker,
        has_restarted: bool,
    ) -> Self {
        receiver.metrics.shadow().enable();
        Self {
            receiver,
            cairn,
            cluster_id,
            journal: Journal::default(),
            report: watch::Sender::new(marker.report().cloned()),
            has_restarted,
        }
    }

    /// Compares with etcd until the transition ends. Returns whether the member is an ordinary one from then on.
    pub(crate) async fn run(self: Arc<Self>, verifier: Verifier) -> bool {
        let transport = &verifier.transport;
        let (mut status, mut reported) = (verifier.status.clone(), self.report.subscribe());
        let finished = async { status.wait_for(|status| !status.is_in_transition).await.is_ok() };
        let watched = async {
            tokio::select! {
                biased;
                _ = async { reported.wait_for(Option::is_some).await.map(drop) } => {}
                report = verifier.run(&self.journal, Findings::new(self.has_restarted)) => self.stop(report),
                () = reminder::remind(verifier.status.clone(), |peer| transport.may_be_etcd(peer)) => {}
            }
            if let Some(Report { reason, details }) = self.report.borrow().clone() {
                tracing::error!(
                    reason,
                    details = details.join("; "),
                    "this member has stopped serving; remove it"
                );
                self.receiver.metrics.shadow().update(|status| status.stopped = Some(reason));
            }
            std::future::pending().await
        };
        if !tokio::select! { biased; has_finished = watched => has_finished, has_finished = finished => has_finished }
        {
            return false;
        }
        transport.finish();
        if self.report.borrow().is_some() {
            return false;
        }
        outdated::delete(&self.receiver.dir).await;
        if let Err(Fatal { message: error, .. }) = Marker::Absent.write(&self.receiver.dir) {
            tracing::warn!(error, "cannot record the end of the transition; the next start tries again");
        }
        self.receiver.metrics.shadow().disable();
        true
    }

    /// Stores the first report before the node applies anything further, and stops the node.
    fn stop(&self, report: Report) {
        let (marker, reason) = (Marker::Stopped(report.clone()), report.reason.clone());
        if self.report.send_if_modified(|first| first.is_none() && first.replace(report).is_none()) {
            if let Err(Fatal { message: error, .. }) = marker.write(&self.receiver.dir) {
                tracing::warn!(error, "cannot store the report; the next start follows etcd again");
            }
            self.receiver.input(Input::Diverged { reason });
        }
    }
}

impl Events for Shadow {
    fn entry(&self, term: Term, index: Index, op: &Op) {
        self.journal.add_entry(term, index, op);
    }

    fn messages(&self, from: MemberId, messages: Vec<Bytes>) {
        self.receiver.messages(from, messages);
    }

    fn cannot_follow(&self, reason: &str, detail: String) {
        self.stop(Report { reason: reason.to_owned(), details: vec![detail] });
    }

    fn link(&self, peer: MemberId, is_open: bool) {
        if is_open { self.receiver.connected(peer) } else { self.receiver.unreachable(peer) }
    }

    fn runs_cairn(&self, peer: MemberId, urls: Vec<String>) {
        self.cairn.set_peer(peer, urls);
    }

    fn runs_etcd(&self, peer: MemberId) {
        self.receiver.input(Input::PeerRunsEtcd { peer });
    }

    fn removed(&self) {
        self.receiver.removed();
    }

    fn is_removed(&self, peer: MemberId) -> bool {
        self.receiver.is_removed(peer)
    }

    fn snapshot_file(&self) -> Result<File, String> {
        Ok(files::scratch_file(&self.receiver.dir, "from-leader")?)
    }

    fn snapshot(&self, Snapshot { from, header, position, store, database }: Snapshot) -> Result<(), String> {
        let store = read_store(&store).map_err(|why| format!("the members cannot be read: {why}"))?;
        if store.rows.nodes() > 0 {
            self.cannot_follow(USES_V2, format!("{} keys and directories", store.rows.nodes()));
        }
        let cluster = cairn_datadir::import::cluster(self.cluster_id, &store.members, &store.removed)?;
        let (voters, learners) = (&position.voters.voters, &position.voters.learners);
        let is_listed = |id, is_learner| if is_learner { learners } else { voters }.contains(&id);
        if cluster.members().len() != voters.len() + learners.len()
            || !cluster.members().all(|member| is_listed(member.id, member.is_learner))
        {
            return Err(format!(
                "the snapshot's members differ from its configuration {:x?}",
                position.voters
            ));
        }
        let database = SnapshotFile::from_file(database, "the leader's snapshot".into())?;
        let start = LogStart { index: position.index, term: position.term };
        self.receiver.receive_database(from, header, |backend| {
            files::import_snapshot(backend, &self.receiver.dir, &database, &cluster, start)?;
            self.journal.add_snapshot(start.index);
            Ok(())
        })
    }
}
