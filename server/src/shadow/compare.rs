//! One comparison with one member of etcd.
//!
//! The hash needs only the peer port. The other kinds need the client port, and root's permissions if authentication is
//! enabled.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_client::Pool;
use cairn_client::dial::Dialer;
use cairn_client::peers::fetch_members;
use cairn_core::api::{Member, RangeRequest, Request, ResponseBody};
use cairn_core::mvcc::StoreView;
use cairn_core::node::{Status, applied_position};
use cairn_core::types::{Index, MemberId, Term};
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::shadow::compare::{self, Comparison, Doubt, Window};
use cairn_net::dispatch::handle::Handle;
use cairn_rafthttp::client::SnapshotStream;
use cairn_rafthttp::{Transport, client, peer};
use tokio::sync::watch;
use tokio::time::sleep;

use super::access::{self, try_urls};
use super::download::Download;
use super::journal::Journal;
use crate::config::Config;
use crate::driver::peer_calls::own_hash;
use crate::metrics::{Metrics, Problem, Verified};

/// How long a member may take to apply what the shadow has received, and the delay between two queries.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const APPLY_POLL: Duration = Duration::from_millis(20);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);

/// What is compared.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// The revision, and the hash of all keys.
    Hash,
    /// The revision, and the latest changes after the revision `after`, up to the revision `until`.
    Changes { after: i64, until: i64 },
    /// The whole state.
    Snapshot,
}

/// The result of a comparison.
pub(super) enum Verdict {
    /// Everything is equal, except perhaps for these passwords.
    Equal(Verified, BTreeSet<Doubt>),
    Different(Vec<String>),
}

impl Verdict {
    fn keys_equal(revision: i64) -> Self {
        Self::Equal(Verified { revision, ..Verified::default() }, BTreeSet::new())
    }
}

/// The task that compares.
pub(crate) struct Verifier {
    pub(crate) config: Config,
    pub(crate) dir: DataDir,
    /// Connects to peer ports.
    pub(crate) dialer: Dialer,
    pub(crate) transport: Transport,
    pub(crate) handle: Handle,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) metrics: Arc<Metrics>,
    /// The size of etcd's last snapshot, which includes the free pages of its database.
    pub(crate) snapshot_bytes: AtomicU64,
    /// The number of snapshots that etcd has begun to send since the last one that passed.
    pub(crate) snapshots: AtomicU32,
}

impl Verifier {
    /// Waits until the shadow has applied every entry that is committed by now, and returns its revision.
    pub(super) async fn catch_up(&self) -> Result<i64, String> {
        let range = RangeRequest { key: "shadow".into(), count_only: true, ..RangeRequest::default() };
        let reply = self.handle.request(Request::Range(range), None).await;
        reply.map(|reply| reply.response.header.revision).map_err(|_| {
            let has_leader = !self.status.borrow().leader.is_none();
            if has_leader {
                "the shadow is behind the leader, or the cluster has no quorum"
            } else {
                "no leader has contacted the shadow"
            }
            .to_owned()
        })
    }

    /// Returns the reason as the error if the comparison is incomplete.
    pub(super) async fn compare(
        &self,
        kind: Kind,
        member: &Member,
        journal: &Journal,
    ) -> Result<Verdict, Problem> {
        let verdict = match kind {
            Kind::Hash => self.compare_hash(member).await,
            Kind::Changes { after, until } => self.compare_changes(member, after, until).await,
            Kind::Snapshot => self.compare_snapshot(member, journal).await,
        };
        verdict.map_err(|why| access::problem(member.id, &why))
    }

    async fn compare_hash(&self, member: &Member) -> Result<Verdict, String> {
        let cluster_id = self.status.borrow().cluster_id;
        let theirs = try_urls(&member.peer_urls, |url| peer::hash(&self.dialer, url, cluster_id, 0)).await?;
        let (revision, ours) = (theirs.revision(), self.catch_up().await?);
        if ours < revision {
            return Ok(revisions_differ("revision", revision, ours));
        }
        let ours = own_hash(&self.handle, revision).await?;
        if ours.compact_revision > theirs.compact_revision {
            Err("a compaction interrupted the comparison".to_owned())
        } else if ours.compact_revision < theirs.compact_revision {
            Ok(revisions_differ("compact revision", theirs.compact_revision, ours.compact_revision))
        } else if ours.hash != theirs.hash && ours.compact_revision > 0 && self.has_no_keys(revision).await? {
            // Without a live key, etcd's hash includes the compacted rows that it has not removed yet.
            Err("the hashes of a cluster without keys depend on the progress of its compaction".to_owned())
        } else if ours.hash != theirs.hash {
            let (theirs, ours) = (theirs.hash, ours.hash);
            Ok(Verdict::Different(vec![format!(
                "hash at revision {revision}: etcd has {theirs}, the shadow has {ours}"
            )]))
        } else {
            Ok(Verdict::keys_equal(revision))
        }
    }

    async fn has_no_keys(&self, revision: i64) -> Result<bool, String> {
        let (key, range_end) = ("\0".into(), "\0".into());
        let range = RangeRequest { key, range_end, revision, count_only: true, ..RangeRequest::default() };
        let reply =
            self.handle.request(Request::Range(range), None).await.map_err(|error| error.to_string())?;
        Ok(matches!(reply.response.body, ResponseBody::Range(range) if range.count == 0))
    }

    async fn compare_changes(&self, member: &Member, after: i64, until: i64) -> Result<Verdict, String> {
        let pool = self.connect(member).await?;
        let (applied, our_revision) = {
            let status = self.status.borrow();
            (status.applied, status.revision)
        };
        let revision = await_applied(&pool, member, applied).await?.revision;
        let (view, _) = self.current_view().await?;
        if !(our_revision..=view.revision()).contains(&revision) {
            return Ok(revisions_differ("revision", revision, view.revision()));
        }
        let ours = tokio::task::spawn_blocking(move || compare::latest_changes(&view, after, until));
        let (first, ours) = ours.await.map_err(|error| error.to_string())?.map_err(unreadable)?;
        let differences = compare::compare_changes(&ours, &client::changes(&pool, first..=until).await?);
        Ok(if differences.is_empty() { Verdict::keys_equal(until) } else { Verdict::Different(differences) })
    }

    /// Takes the shadow's views right before and after the member begins its snapshot. Few entries lie between them, however
    /// long the transfer takes.
    async fn compare_snapshot(&self, member: &Member, journal: &Journal) -> Result<Verdict, String> {
        let pool = self.connect(member).await?;
        let recording = journal.record();
        let (start, term) = {
            let status = self.status.borrow();
            // The journal sees only the entries that a leader of etcd sends.
            if [MemberId::NONE, status.member_id].contains(&status.leader)
                || !self.transport.may_be_etcd(status.leader)
            {
                return Err("the comparison needs a leader that runs etcd".to_owned());
            }
            (recording.after.max(status.last), status.term)
        };
        let (before, applied) = self.view_from(start).await?;
        await_applied(&pool, member, applied).await?;
        let stream = SnapshotStream::open(&pool).await?;
        self.snapshot_bytes.store(stream.bytes, Ordering::Relaxed);
        self.snapshots.fetch_add(1, Ordering::Relaxed);
        let ours = async {
            let members = fetch_members(&self.dialer, &member.peer_urls, MEMBERS_TIMEOUT).await;
            let (_, members) = members.map_err(|error| error.to_string())?;
            let (after, current_term) = self.current_view().await?;
            let changed =
                recording.finish().ok_or("a snapshot from the leader interrupted the comparison")?;
            if current_term != term {
                return Err("an election interrupted the comparison".to_owned());
            }
            Ok((Window { before, after, changed }, members))
        };
        let ((window, members), download) = tokio::try_join!(ours, Download::receive(&self.dir, stream))?;
        let compared = tokio::task::spawn_blocking(move || {
            cairn_platform::background::run(Duration::ZERO, || {
                compare::compare(&window, &download.open()?, &members)
            })
        });
        let Comparison { revision, leases, users, roles, members, differences, doubts, incomplete } =
            compared.await.map_err(|error| error.to_string())?.map_err(unreadable)?;
        match incomplete {
            _ if !differences.is_empty() => Ok(Verdict::Different(differences)),
            Some(why) => Err(why.to_owned()),
            None => Ok(Verdict::Equal(Verified { revision, leases, users, roles, members }, doubts)),
        }
    }

    /// Returns a view that includes the entry `index`, and the view's last entry.
    async fn view_from(&self, index: Index) -> Result<(StoreView, Index), String> {
        let deadline = Instant::now() + APPLY_TIMEOUT;
        loop {
            let (view, _) = self.current_view().await?;
            let applied = applied_position(&view)?.index;
            if applied >= index {
                return Ok((view, applied));
            } else if Instant::now() >= deadline {
                return Err(format!("the shadow has not applied entry {index}"));
            }
            sleep(APPLY_POLL).await;
        }
    }

    /// Returns a view that includes every entry that is committed by now, and the current term.
    async fn current_view(&self) -> Result<(StoreView, Term), String> {
        self.catch_up().await?;
        let reply = self.handle.request(Request::Snapshot, None).await.map_err(|error| error.to_string())?;
        Ok((*reply.view.ok_or("the node returned no view")?, reply.response.header.raft_term))
    }

    async fn connect(&self, member: &Member) -> Result<Pool, String> {
        let cluster = self.status.borrow().cluster_id;
        access::connect(&self.config, cluster, member).await
    }
}

/// Logs an error that may name a key or a user, and returns a text for the status.
fn unreadable(error: String) -> String {
    tracing::warn!(error, "cannot read the data of a comparison with etcd");
    "the data cannot be read; the shadow's log has the details".to_owned()
}

/// Waits until the member has applied the entry `index`, and returns its progress after that.
async fn await_applied(pool: &Pool, member: &Member, index: Index) -> Result<client::Progress, String> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while client::progress(pool, member.id).await?.applied < index {
        if Instant::now() >= deadline {
            return Err(format!("it has not applied entry {index}"));
        }
        sleep(APPLY_POLL).await;
    }
    // The revision in the last response may be older than its index.
    client::progress(pool, member.id).await
}

fn revisions_differ(what: &str, theirs: i64, ours: i64) -> Verdict {
    Verdict::Different(vec![format!("{what}: etcd has {theirs}, the shadow has {ours}")])
}
