//! `migrate`: copies a running cluster into an empty Cairn cluster, follows its changes, and switches to the
//! new cluster.
//!
//! The command copies a snapshot and then every later change, each at its original revision. The target
//! stores the progress, so an interrupted command can simply be run again. The copy restarts only if the
//! source has compacted changes that the target lacks.
//!
//! `switch` drives the state machine in `cairn_core::switch`; `release` ends the hold on copied leases
//! afterwards.
//!
//! v2 keys keep their indexes and remaining TTLs, and expire without a release. A `waitIndex` from before the switch
//! gets error 401.

mod release;
mod retry;
mod source;
mod switch;
mod target;

use std::cell::RefCell;
use std::time::Duration;

use cairn_client::convert::switch_step;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::migrationpb as migration;
use cairn_core::api::{SourceAuth, SwitchOp};
use cairn_core::switch::{Attempt, Failure};
use clap::Args;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use self::retry::{AttemptResult, retry};
use self::source::Source;
use self::target::Target;
use crate::args::{Global, Tls, Words};
use crate::client::Client;
use crate::concurrency::Signals;
use crate::error::{CtlError, EXIT_ERROR, EXIT_INTERRUPTED, Outcome};
use crate::login::Login;
use crate::output::print_line;
use crate::progress::Progress;
use crate::watch::ResumingWatcher;

/// The interval between reads of the source's revision.
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// The interval between progress lines.
const REPORT_PERIOD: Duration = Duration::from_secs(10);
/// The interval between hash comparisons, which read both databases.
const COMPARE_PERIOD: Duration = Duration::from_secs(600);
/// How long the copy waits for a target that does not respond. Unlike during the switch, no client waits with it.
const COPY_RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// The largest lag, in revisions, at which the hashes are compared and the switch may start.
const LAG_MAX: i64 = 1000;
/// The capacity of the queue of watch responses.
const RESPONSES_MAX: usize = 64;

/// The flags of `migrate`.
#[derive(Args)]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    words: Words,
    /// endpoints of the source cluster (default: --endpoints)
    #[arg(long, default_value = "")]
    from: String,
    /// endpoints of the new, empty cluster
    #[arg(long, default_value = "")]
    to: String,
    /// block writes at the source, compare both clusters, and open the new cluster to clients
    #[arg(long)]
    switch: bool,
    /// cancel an unfinished switch and unblock the source
    #[arg(long)]
    abort: bool,
    /// after the switch: confirm that every member of the source is stopped, so that copied leases can expire
    #[arg(long)]
    source_stopped: bool,
    /// after the switch: keep running, and let each copied lease expire once it has ended at the source
    #[arg(long)]
    release_leases: bool,
    /// verify certificates of the new cluster using this CA bundle
    #[arg(long, default_value = "")]
    to_cacert: String,
    /// identify to the new cluster using this TLS certificate file
    #[arg(long, default_value = "")]
    to_cert: String,
    /// identify to the new cluster using this TLS key file
    #[arg(long, default_value = "")]
    to_key: String,
    /// username[:password] for the new cluster, if it has authentication enabled
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are part of the help")]
    #[arg(long, default_value = "")]
    to_user: String,
    /// password for the new cluster
    #[arg(long, default_value = "")]
    to_password: String,
    /// This flag and the next three belong to etcdctl's unrelated `migrate` command.
    #[arg(long, hide = true, default_value = "")]
    data_dir: String,
    #[arg(long, hide = true, default_value = "")]
    wal_dir: String,
    #[arg(long, hide = true, default_value = "")]
    transformer: String,
    #[arg(long, hide = true)]
    no_ttl: bool,
}

impl std::fmt::Debug for MigrateArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MigrateArgs").field("from", &self.from).field("to", &self.to).finish_non_exhaustive()
    }
}

impl MigrateArgs {
    fn check(&self) -> Outcome {
        if [&self.data_dir, &self.wal_dir, &self.transformer].iter().any(|text| !text.is_empty())
            || self.no_ttl
        {
            return Err(CtlError::args(
                "migrate copies the running cluster --from into the cluster --to; it does not convert v2 keys to v3 as \
                 etcdctl 3.4 does. Cairn takes over a data directory with its v2 keys: start `cairn --enable-v2` on it",
            ));
        }
        if !self.words.args.is_empty() {
            return Err(CtlError::args("migrate takes no arguments, only --from and --to"));
        }
        if [self.switch, self.abort, self.source_stopped, self.release_leases]
            .iter()
            .filter(|set| **set)
            .count()
            > 1
        {
            return Err(CtlError::args(
                "use only one of --switch, --abort, --source-stopped and --release-leases",
            ));
        }
        if self.to.is_empty() {
            return Err(CtlError::args("migrate needs the endpoints of the new cluster: --to=URL"));
        }
        if self.to.split(',').any(|new| self.from.split(',').any(|old| old == new)) {
            return Err(CtlError::args("--from and --to name the same cluster"));
        }
        Ok(())
    }

    fn source(&self, global: &Global) -> Global {
        if self.from.is_empty() {
            return global.clone();
        }
        Global { endpoints: self.from.split(',').map(str::to_owned).collect(), ..global.without_cluster() }
    }

    fn target(&self, global: &Global) -> Global {
        Global {
            endpoints: self.to.split(',').map(str::to_owned).collect(),
            tls: Tls {
                cacert: self.to_cacert.clone(),
                cert: self.to_cert.clone(),
                key: self.to_key.clone(),
                insecure_skip_tls_verify: global.tls.insecure_skip_tls_verify,
                insecure_transport: true,
            },
            login: Login::of(&self.to_user, &self.to_password),
            ..global.without_cluster()
        }
    }
}

/// One run of the command.
struct Migration {
    source: Source,
    switch: bool,
    /// The users and roles from the last snapshot.
    auth: RefCell<SourceAuth>,
}

/// A watch of all keys at the source.
struct Changes {
    responses: Receiver<Outcome<pb::WatchResponse>>,
    _reader: JoinSet<()>,
}

/// The reason why following the source ended.
enum FollowOutcome {
    /// The target has caught up enough for the switch.
    Ready(Changes),
    /// The source has compacted changes that the target lacks.
    Compacted,
}

/// Runs `migrate` until the switch is complete or a signal arrives.
pub(crate) async fn run(client: &Client, args: &MigrateArgs) -> Outcome {
    args.check()?;
    if args.source_stopped {
        return release::source_stopped(Target::connect(args.target(&client.global)).await?).await;
    }
    let source = Source::connect(Client::new(args.source(&client.global))).await?;
    let mut target = Target::connect(args.target(&client.global)).await?;
    let status = retry(async || target.status().await).await?;
    if status.source != source.cluster_id && (status.open || args.abort || args.release_leases) {
        use cairn_core::error::Error::{MigrationOfAnother, NoMigration};
        let error = if status.source == 0 { NoMigration } else { MigrationOfAnother };
        return Err(CtlError::new(EXIT_ERROR, error.to_string()));
    }
    if args.release_leases {
        return release::follow(&source, target).await;
    }
    let migration = Migration { source, switch: args.switch, auth: RefCell::default() };
    let mut signals = Signals::new()?;
    if args.abort {
        return switch::abort(&migration, target, &mut signals).await;
    }
    if status.open {
        print_line(&format!(
            "The target is open since revision {}: this migration is over",
            status.revision
        ))?;
        release::print_next_steps(&status);
        return Ok(());
    }
    let prepare = async {
        let changes = migration.copy(&mut target).await?;
        switch::Driver::prepare(&migration, target, changes).await
    };
    let driver = tokio::select! {
        driver = prepare => driver?,
        () = signals.any() => {
            let text = "interrupted: the target stays closed to clients; run the command again to continue";
            return Err(CtlError::new(EXIT_INTERRUPTED, text));
        }
    };
    driver.switch(&mut signals).await
}

impl Migration {
    /// Copies the source and follows it. Without `--switch`, returns only on an error.
    async fn copy(&self, target: &mut Target) -> Outcome<Changes> {
        let mut alarms = retry(async || self.source.alarms().await).await?;
        // An alarm that fences the source does not indicate corruption. The switch checks which attempt
        // raised it.
        alarms.retain(|id| !Attempt(id.0).is_fence());
        Attempt::NONE.check_alarms(&alarms).map_err(|text| CtlError::new(EXIT_ERROR, text))?;
        target
            .send(migration::command::Step::Begin(migration::Begin { source: self.source.cluster_id }))
            .await?;
        // This no-op command enables the switch feature, which needs every member. Enabling the feature now
        // rejects an outdated target before the copy, and lets the switch run while a member is down.
        target.send(switch_step(SwitchOp::Abort { attempt: Attempt::NONE })).await?;
        if target.revision > 0 {
            print_line(&format!("Going on behind revision {}", target.revision))?;
        }
        let switch_timeout = std::mem::replace(&mut target.retry_timeout, COPY_RETRY_TIMEOUT);
        loop {
            if target.revision == 0 {
                self.copy_snapshot(target).await?;
            }
            match self.follow(target).await? {
                FollowOutcome::Ready(changes) => {
                    target.retry_timeout = switch_timeout;
                    return Ok(changes);
                }
                FollowOutcome::Compacted => {
                    print_line("The source has compacted changes that are missing: the copy begins anew")?;
                    target.clear().await?;
                }
            }
        }
    }

    async fn copy_snapshot(&self, target: &mut Target) -> Outcome {
        target.clear().await?;
        print_line("Copying a snapshot of the source")?;
        let mut snapshot = self.source.snapshot().await?;
        let (progress, mut copied) = (Progress::spinner("changes"), 0);
        while let Some(changes) = snapshot.changes.recv().await {
            copied += changes.len() as u64;
            for change in changes {
                target.add(change).await?;
            }
            progress.set(copied, None);
        }
        drop(progress);
        let (compacted, auth) = snapshot.finish().await?;
        target.advance_to(target.last_main().max(compacted).max(1), compacted).await?;
        self.auth.replace(auth);
        print_line(&format!("Copied {copied} changes up to revision {}", target.revision))
    }

    /// Copies every change after the target's revision.
    async fn follow(&self, target: &mut Target) -> Outcome<FollowOutcome> {
        // The watch starts at the target's own revision: if that revision is compacted, a missing change may
        // be compacted too.
        let all = || vec![0].into();
        let start_revision = target.revision;
        let create =
            pb::WatchCreateRequest { key: all(), range_end: all(), start_revision, ..Default::default() };
        let mut watcher = ResumingWatcher::new(self.source.pool.clone(), create);
        let (sender, mut responses) = channel(RESPONSES_MAX);
        let mut reader = JoinSet::new();
        reader.spawn(async move {
            loop {
                let response = watcher.next().await;
                let is_last = response.as_ref().map_or(true, |response| response.canceled);
                if sender.send(response).await.is_err() || is_last {
                    return;
                }
            }
        });
        let mut polls = interval(POLL_PERIOD);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut reported, mut compared) = (None::<Instant>, None::<Instant>);
        let is_due = |at: Option<Instant>, period| at.is_none_or(|at| at.elapsed() >= period);
        loop {
            tokio::select! {
                response = responses.recv() => {
                    let Some(response) = response else { return Err(watcher_ended_error()) };
                    if !self.copy_responses(response?, &mut responses, target).await? {
                        return Ok(FollowOutcome::Compacted);
                    }
                }
                _ = polls.tick() => {
                    let last = retry(async || self.source.header().await).await?.revision;
                    let behind = (last - target.revision).max(0);
                    if is_due(reported, REPORT_PERIOD) {
                        reported = Some(Instant::now());
                        print_line(&format!("Following: revision {}, {behind} behind", target.revision))?;
                    }
                    if behind > LAG_MAX {
                        continue;
                    }
                    if is_due(compared, COMPARE_PERIOD) && retry::retry_for(COPY_RETRY_TIMEOUT, async || self.compare(target.revision, target).await).await? {
                        compared = Some(Instant::now());
                    }
                    if self.switch && compared.is_some() {
                        return Ok(FollowOutcome::Ready(Changes { responses, _reader: reader }));
                    }
                }
            }
        }
    }

    /// Copies a response and all queued responses. Returns false if the source has compacted the next change.
    async fn copy_responses(
        &self,
        mut response: pb::WatchResponse,
        more: &mut Receiver<Outcome<pb::WatchResponse>>,
        target: &mut Target,
    ) -> Outcome<bool> {
        loop {
            if response.canceled && response.compact_revision > 0 {
                return Ok(false);
            }
            if response.canceled {
                return Err(CtlError::new(EXIT_ERROR, response.cancel_reason));
            }
            target.add_events(response.events).await?;
            match more.try_recv() {
                Ok(next) => response = next?,
                // A response always contains complete revisions.
                Err(_) => return target.finish_revision().await.map(|()| true),
            }
        }
    }

    /// Compares the hashes of both histories. Returns false if they cannot be compared right now.
    async fn compare(&self, revision: i64, target: &mut Target) -> AttemptResult<bool> {
        let Some(source_hash) = self.source.hash(revision).await? else { return Ok(false) };
        if source_hash.compact_revision > 0 {
            target.advance_to(revision, source_hash.compact_revision).await?;
        }
        let target_hash = target.hash(revision).await?;
        if target_hash.compact_revision.max(0) != source_hash.compact_revision.max(0) {
            return Ok(false);
        }
        if target_hash.hash != source_hash.hash {
            target.clear().await?;
            let text = format!(
                "HashKV at revision {revision} is {} at the source and {} at the target: the copy was discarded; run \
                 the command again to start over",
                source_hash.hash, target_hash.hash
            );
            return Err(Failure::Permanent(text));
        }
        print_line(&format!("HashKV at revision {revision} is {} on both sides", target_hash.hash))?;
        Ok(true)
    }
}

fn watcher_ended_error() -> CtlError {
    CtlError::new(EXIT_ERROR, "the watcher at the source has ended")
}
