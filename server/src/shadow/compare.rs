//! One comparison with one member of etcd.
//!
//! The hash needs only the peer port. The other kinds need the client port, and root's permissions if authentication is
//! enabled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_client::dial::Dialer;
use cairn_client::peers::fetch_members;
use cairn_client::tls::{Connector, TlsOptions};
use cairn_client::{Pool, advertised};
use cairn_core::api::{Member, RangeRequest, Request, ResponseBody};
use cairn_core::mvcc::StoreView;
use cairn_core::node::Status;
use cairn_core::types::{Index, MemberId, Term};
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::shadow::{compare, scratch_file};
use cairn_datadir::snapshot::SnapshotFile;
use cairn_net::handle::Handle;
use cairn_rafthttp::{Transport, client, peer};
use tokio::sync::watch;
use tokio::time::sleep;

use super::journal::Journal;
use crate::config::Config;
use crate::driver::peer_calls::own_hash;
use crate::metrics::{Metrics, Verified};
use crate::startup::read_login;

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
    Equal(Verified),
    Different(Vec<String>),
}

impl Verdict {
    fn of(differences: Vec<String>, verified: Verified) -> Self {
        if differences.is_empty() { Self::Equal(verified) } else { Self::Different(differences) }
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
    ) -> Result<Verdict, String> {
        let verdict = match kind {
            Kind::Hash => return self.compare_hash(member).await,
            Kind::Changes { after, until } => self.compare_changes(member, after, until).await,
            Kind::Snapshot => self.compare_snapshot(member, journal).await,
        };
        verdict.map_err(|why| {
            let needs_root =
                ["user name is empty", "permission denied", "user name not found", "user not found", "authentication failed"];
            let hint = if needs_root.iter().any(|text| why.contains(text)) {
                "; authentication is enabled, so --shadow-login-file must name a user with the role root, and its password"
            } else {
                ""
            };
            why + hint
        })
    }

    async fn compare_hash(&self, member: &Member) -> Result<Verdict, String> {
        let cluster_id = self.status.borrow().cluster_id;
        let theirs = try_urls(&member.peer_urls, |url| peer::hash(&self.dialer, url, cluster_id)).await?;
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
            Ok(Verdict::Equal(Verified { revision, ..Verified::default() }))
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
        let (first, ours) = ours.await.map_err(|error| error.to_string())??;
        let theirs = client::changes(&pool, first..=until).await?;
        let verified = Verified { revision: until, ..Verified::default() };
        Ok(Verdict::of(compare::compare_changes(&ours, &theirs), verified))
    }

    /// The member's snapshot lies between the start of the recording and the shadow's view, so the recording has all that
    /// may differ for that reason.
    async fn compare_snapshot(&self, member: &Member, journal: &Journal) -> Result<Verdict, String> {
        let pool = self.connect(member).await?;
        let recording = journal.record();
        let (start, our_revision, term) = {
            let status = self.status.borrow();
            // The journal sees only the entries that a leader of etcd sends.
            if [MemberId::NONE, status.member_id].contains(&status.leader)
                || !self.transport.may_be_etcd(status.leader)
            {
                return Err("the comparison needs a leader that runs etcd".to_owned());
            }
            (recording.after.max(status.last), status.revision, status.term)
        };
        let client::Progress { revision, database_bytes, .. } = await_applied(&pool, member, start).await?;
        self.snapshot_bytes.store(database_bytes, Ordering::Relaxed);
        let file = client::snapshot(&pool, scratch_file(&self.dir, "to-compare")?).await?;
        let members = fetch_members(&self.dialer, &member.peer_urls, MEMBERS_TIMEOUT).await;
        let (_, members) = members.map_err(|error| error.to_string())?;
        let (view, current_term) = self.current_view().await?;
        let changed = recording.finish().ok_or("a snapshot from the leader interrupted the comparison")?;
        if current_term != term {
            return Err("an election interrupted the comparison".to_owned());
        }
        // Different revisions are a result already, but only the rows say which request was applied differently.
        let revisions = (!(our_revision..=view.revision()).contains(&revision))
            .then(|| revision_difference("revision", revision, view.revision()));
        let compared = tokio::task::spawn_blocking(move || {
            cairn_background::run(Duration::ZERO, || {
                let snapshot = SnapshotFile::from_file(file, "its snapshot".into())?;
                snapshot.verify()?;
                compare::compare(&view, &snapshot, &members, &changed)
            })
        });
        let compare::Comparison { leases, users, roles, members, differences } =
            compared.await.map_err(|error| error.to_string())??;
        let differences = revisions.into_iter().chain(differences).collect();
        Ok(Verdict::of(differences, Verified { revision, leases, users, roles, members }))
    }

    /// Returns a view that includes every entry that is committed by now, and the current term.
    async fn current_view(&self) -> Result<(StoreView, Term), String> {
        self.catch_up().await?;
        let reply = self.handle.request(Request::Snapshot, None).await.map_err(|error| error.to_string())?;
        Ok((reply.view.ok_or("the node returned no view")?, reply.response.header.raft_term))
    }

    /// Returns a client of one member. The files are read each time, so that an operator can replace them.
    async fn connect(&self, member: &Member) -> Result<Pool, String> {
        let TlsOptions { cert_file, key_file, client_cert_file, client_key_file, trusted_ca_file, .. } =
            self.config.client_tls.options.clone();
        let tls = TlsOptions {
            cert_file,
            key_file,
            client_cert_file,
            client_key_file,
            trusted_ca_file,
            ..Default::default()
        };
        let uses_tls = tls != TlsOptions::default();
        let dialer = if uses_tls {
            Connector::open(&tls).map_err(|error| error.to_string())?.into()
        } else {
            Dialer::default()
        };
        let Some(path) = &self.config.shadow_login_file else {
            return Ok(Pool::new(dialer, member.client_urls.clone()));
        };
        let (name, password) = read_login(path)?;
        let (urls, cluster) =
            (advertised::keep_tls(&member.client_urls, uses_tls), self.status.borrow().cluster_id);
        // The pool checks each of its connections too, but does not tell why it rejects one.
        let checked = try_urls(&urls, |url| {
            let found = advertised::cluster_at(&dialer, url);
            async move { advertised::check_cluster(found.await?, cluster).map(|()| url.to_owned()) }
        });
        let url = checked.await.map_err(|why| format!("its client URL is not usable: {why}"))?;
        Ok(Pool::advertised(dialer, cluster, url).logged_in(name, password))
    }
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
    Verdict::Different(vec![revision_difference(what, theirs, ours)])
}

fn revision_difference(what: &str, theirs: i64, ours: i64) -> String {
    format!("{what}: etcd has {theirs}, the shadow has {ours}")
}

/// Returns the first success, or the last error.
pub(super) async fn try_urls<'a, T, F>(urls: &'a [String], query: impl Fn(&'a str) -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    let mut result = Err("it has no URL".to_owned());
    for url in urls {
        result = query(url).await;
        if result.is_ok() {
            break;
        }
    }
    result
}
