//! Runs the writers of the continuous archive beside the node: `--archive-url`.
//!
//! The log, the bases and the backlog each have a thread, so that neither a slow disk nor compression delays requests or
//! segments. The threads are never joined, because a hung mount must not keep the member from stopping.

mod bucket;
mod check;
mod spill;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_archive::format::show_mark;
use cairn_archive::{
    BaseWriter, Event, LogWriter, Member, Options, Shared, Spilled, measure_lag, spill_backlog,
};
use cairn_client::observed;
use cairn_core::api::Request;
use cairn_core::node::Node;
use cairn_core::time::Time;
use cairn_core::types::ClusterId;
use cairn_datadir::data_dir::DataDir;
use cairn_net::dispatch::handle::Handle;
use futures::future::join;
use tokio::sync::{oneshot, watch};

use self::bucket::MemberBucket;
pub(crate) use self::check::{Access, Storage, check};
use self::spill::SpillDisk;
use crate::config::ArchiveOptions;
use crate::driver::{self, Inbox, NodeCall};
use crate::metrics::Metrics;
use crate::version::CAIRN_VERSION;

/// The approximate size limit of an object.
const OBJECT_BYTES: usize = 8 << 20;
/// How long a stopping member tries to upload its last entries.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);

/// The running writers. They stop when this value is dropped.
pub(crate) struct Archiver {
    stop: watch::Sender<()>,
    finished: oneshot::Receiver<cairn_archive::Result<()>>,
}

impl Archiver {
    pub(crate) fn start(
        options: &ArchiveOptions,
        dir: &DataDir,
        cluster: ClusterId,
        inbox: Inbox,
        handle: Handle,
        metrics: Arc<Metrics>,
    ) -> Result<Self, String> {
        let ArchiveOptions { retention, base_interval, .. } = *options;
        let release = CAIRN_VERSION.to_owned();
        let shared = Arc::new(Shared::new(Options {
            cluster,
            retention,
            base_interval,
            object_bytes: OBJECT_BYTES,
            release,
        }));
        metrics.archive().enable(shared.clone());
        let runtime = tokio::runtime::Handle::current();
        let disk = SpillDisk::new(dir);
        let member = Host { inbox, handle, metrics, runtime, started: Instant::now(), shared, disk };
        let open = || {
            let host = member.clone();
            MemberBucket::open(&options.store, move |error| host.report(Event::Failed(error)))
        };
        let (stop, (done, finished)) = (watch::Sender::new(()), oneshot::channel());

        let (host, store, mut stopped) = (member.clone(), open()?, stop.subscribe());
        spawn("archive-log", async move || {
            let mut writer = LogWriter::new(&host, &store, &host.shared);
            tokio::select! {
                () = writer.run() => {}
                () = measure_lag(&host, &host.shared) => {}
                _ = stopped.changed() => {}
            }
            let _ = done.send(writer.finish().await);
        })?;
        let host = member.clone();
        let mut stopped = stop.subscribe();
        let record = check::record(options, dir);
        spawn("archive-spill", async move || {
            tokio::select! {
                _ = join(spill_backlog(&host, &host.shared), check::keep_record(record, &host.shared)) => {}
                _ = stopped.changed() => {}
            }
        })?;
        let (store, mut stopped) = (open()?, stop.subscribe());
        spawn("archive-base", async move || {
            let mut writer = BaseWriter::new(&member, &store, &member.shared);
            tokio::select! {
                () = writer.run() => {}
                _ = stopped.changed() => {}
            }
        })?;
        Ok(Self { stop, finished })
    }

    /// Uploads the last entries. The node must still run.
    pub(crate) async fn finish(self) {
        drop(self.stop);
        let error = match tokio::time::timeout(FINISH_TIMEOUT, self.finished).await {
            Ok(Ok(Ok(()))) => return,
            Ok(Ok(Err(error))) => error.to_string(),
            _ => "timed out".to_owned(),
        };
        tracing::warn!(error, "stopping before the last writes are known to be archived");
    }
}

fn spawn(name: &str, work: impl AsyncFnOnce() + Send + 'static) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let thread =
        runtime.and_then(|runtime| cairn_platform::background::spawn(name, move || runtime.block_on(work())));
    thread.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

#[derive(Clone)]
struct Host {
    inbox: Inbox,
    handle: Handle,
    metrics: Arc<Metrics>,
    /// The sender of an event may run the event loop, which a background thread must not do. This runtime sends instead.
    runtime: tokio::runtime::Handle,
    started: Instant,
    shared: Arc<Shared>,
    disk: SpillDisk,
}

impl Member for Host {
    async fn with_node<T: Send + 'static>(&self, call: impl FnOnce(&mut Node) -> T + Send + 'static) -> T {
        let (inbox, (done, result)) = (self.inbox.clone(), oneshot::channel());
        let call = NodeCall(Box::new(move |node| drop(done.send(call(node)))));
        self.runtime.spawn(async move { inbox.send(driver::Event::Archive(call)) });
        match result.await {
            Ok(value) => value,
            Err(_) => std::future::pending().await,
        }
    }

    async fn read_round(&self) -> bool {
        let handle = self.handle.clone();
        let read =
            async move { handle.request(Request::MemberList { linearizable: true }, None).await.is_ok() };
        self.runtime.spawn(read).await.unwrap_or(false)
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn now(&self) -> Time {
        Time(0) + self.started.elapsed()
    }

    fn random(&self) -> u64 {
        cairn_bucket::random()
    }

    fn spare_bytes(&self) -> u64 {
        self.disk.spare_bytes()
    }

    fn spill(&self, data: Bytes) -> cairn_archive::Result<Arc<dyn Spilled>> {
        Ok(Arc::new(self.disk.write(&data)?))
    }

    fn report(&self, event: Event) {
        match event {
            Event::TimelineStarted(timeline, mark) if timeline.number > 1 => tracing::warn!(
                %timeline,
                revision = mark.counters.revision,
                "started a new timeline in the archive; unless the cluster was restored or cloned, a gap precedes it"
            ),
            Event::TimelineStarted(timeline, mark) => {
                tracing::info!(%timeline, revision = mark.counters.revision, "started a new timeline in the archive");
            }
            Event::Gap(before, after) => tracing::error!(
                after = show_mark(before),
                before = show_mark(after),
                "the archive has a gap, because no member still has these changes"
            ),
            Event::ClockCorrected(micros) => tracing::warn!(
                "correction-seconds" = micros / 1_000_000,
                "this member's clock disagrees with another member and with the bucket; the archive uses their time"
            ),
            Event::LongerRetention(window) => tracing::warn!(
                ?window,
                "another member or cluster has used this archive with a longer retention, which applies until it has gone"
            ),
            Event::BaseWritten(timeline, mark, bytes) => {
                tracing::info!(%timeline, revision = mark.counters.revision, bytes, "wrote a base to the archive");
            }
            Event::TimelineDeleted(timeline) => {
                tracing::info!(%timeline, "deleted an old timeline from the archive")
            }
            Event::FollowerUploaded => tracing::warn!(
                "archived entries that the leader has not; if this repeats, check the leader's flags and log, and \
                 that all members share one archive"
            ),
            Event::Failed(error) => {
                if self.metrics.archive().count_failure(&error) {
                    tracing::error!(target: observed::ARCHIVE, %error, "archiving has failed");
                }
            }
        }
    }
}
