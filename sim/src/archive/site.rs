//! One cluster of production nodes, each with the production writers of the archive.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use cairn_archive::{
    BaseWriter, Event, LogWriter, Member, Options, Shared, Spilled, measure_lag, spill_backlog,
};
use cairn_core::api::Request;
use cairn_core::backend::Backend;
use cairn_core::caller::Caller;
use cairn_core::feature::Feature;
use cairn_core::node::{Config, Input, Node};
use cairn_core::record::UnixMicros;
use cairn_core::testing::{Driver, MemLog, TestCluster};
use cairn_core::time::Time;
use cairn_core::types::{Index, MemberId};

use super::bucket::Client;
use super::truth::{Branch, Truth};

/// A node that is always due must not stop the clock.
const WAKEUPS_MAX: usize = 10_000;

/// A member's log and database.
pub(super) type Disk = (MemLog, Arc<dyn Backend>);

/// The settings of all members in a run.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) options: Options,
    pub(super) size: usize,
    pub(super) log_bytes_max: usize,
    pub(super) flush_entries_max: usize,
    /// The free space of each member's disk.
    pub(super) disk_bytes: u64,
}

pub(super) struct Site {
    pub(super) cluster: Rc<RefCell<TestCluster>>,
    pub(super) branch: Branch,
    /// The last index in `branch`.
    pub(super) committed: Index,
    pub(super) paused: BTreeMap<MemberId, Driver<MemLog>>,
    /// How far a member's clock is ahead of the other members' clocks.
    pub(super) skews: BTreeMap<MemberId, UnixMicros>,
    /// What each member knows about the archive.
    pub(super) shared: BTreeMap<MemberId, Rc<Shared>>,
    tasks: BTreeMap<MemberId, [Task; 4]>,
    bucket: Client,
    pub(super) settings: Settings,
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

impl Site {
    pub(super) fn new(
        settings: &Settings,
        bucket: &Client,
        branch: Branch,
        committed: Index,
        disks: BTreeMap<MemberId, Disk>,
    ) -> Self {
        let mut cluster = TestCluster::stopped(settings.size, |_| {});
        cluster.now = bucket.server.borrow().now;
        let mut site = Self {
            cluster: Rc::new(cluster.into()),
            branch,
            committed,
            paused: BTreeMap::new(),
            skews: BTreeMap::new(),
            shared: BTreeMap::new(),
            tasks: BTreeMap::new(),
            bucket: Client { is_perfect: false, ..bucket.clone() },
            settings: settings.clone(),
        };
        disks.into_iter().for_each(|(id, disk)| site.start(id, disk));
        site
    }

    pub(super) fn restart(&mut self, id: MemberId) {
        let member = self.cluster.borrow_mut().members.remove(&id).expect("the member runs");
        self.start(id, (member.log, member.backend));
    }

    /// Resumes and reconnects all members.
    pub(super) fn heal(&mut self) {
        let mut cluster = self.cluster.borrow_mut();
        cluster.members.append(&mut self.paused);
        cluster.faults.isolated.clear();
    }

    pub(super) fn step(&mut self, elapsed: Duration, truth: &mut Truth) {
        let wall_clock = self.bucket.server.borrow().wall_clock();
        let mut cluster = self.cluster.borrow_mut();
        let now = cluster.now + elapsed;
        for (id, member) in &mut cluster.members {
            member.node.set_wall_clock(now, (wall_clock + self.skews.get(id).unwrap_or(&0)) * 1000);
        }
        cluster.now = now;
        cluster.ids().into_iter().for_each(|id| wake(&mut cluster, id));
        cluster.deliver();
        let applied = |index: Index| {
            let mut members =
                cluster.members.values().filter(|member| member.node.progress().applied >= index);
            members.find_map(|member| {
                member.log.entries.get(index.checked_since(member.log.start.index + 1)? as usize)
            })
        };
        while let Some(entry) = applied(self.committed.next()) {
            truth.commit(&mut self.branch, entry, wall_clock);
            self.committed = entry.index;
        }
        drop(cluster);
        for (_, tasks) in self.tasks.iter_mut().filter(|(id, _)| !self.paused.contains_key(id)) {
            for task in tasks {
                assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            }
        }
    }

    fn start(&mut self, id: MemberId, (log, backend): Disk) {
        let Settings { ref options, log_bytes_max, flush_entries_max, disk_bytes, .. } = self.settings;
        let cluster = self.cluster.clone();
        let host = Host { id, cluster, bucket: self.bucket.clone(), disk_bytes, spilled: Arc::default() };
        let config = Config {
            client_urls: vec![format!("http://client-{id:x}")],
            log_bytes_max,
            log_shared_bytes_max: log_bytes_max / 4,
            flush_entries_max,
            apply_rows_max: 3,
            // The election timeout is the default one. Heartbeats would otherwise take most of a run's time.
            heartbeat: Duration::from_millis(250),
            election_ticks: 4,
            // These members are not introduced to each other, so none would ask the others whether they are empty.
            allows_missing_founders: true,
            ..Config::new(id, options.cluster, host.random(), host.random())
        };
        let mut member =
            Driver::start(config, log.recovered(), log, backend, host.now()).expect("the disk is intact");
        let clock = self.bucket.server.borrow().wall_clock() + self.skews.get(&id).unwrap_or(&0);
        member.node.start_feed(clock * 1000);
        for peer in self.cluster.borrow().membership.members().map(|peer| peer.id).filter(|peer| *peer != id)
        {
            member.node.handle(host.now(), Input::PeerAnnounced { peer, features: Feature::ALL.into() });
        }
        self.cluster.borrow_mut().members.insert(id, member);
        let shared = Rc::new(Shared::new(options.clone()));
        self.shared.insert(id, shared.clone());
        let parts = Rc::new((host, shared));
        let task = |number| -> Task {
            let parts = parts.clone();
            Box::pin(async move {
                let (host, shared) = &*parts;
                match number {
                    0 => measure_lag(host, shared).await,
                    1 => LogWriter::new(host, &host.bucket, shared).run().await,
                    2 => BaseWriter::new(host, &host.bucket, shared).run().await,
                    _ => spill_backlog(host, shared).await,
                }
            })
        };
        self.tasks.insert(id, std::array::from_fn(task));
    }
}

/// Lets a member finish the work that is due. As in the server, a member without such work gets no wakeup.
fn wake(cluster: &mut TestCluster, id: MemberId) {
    for _ in 0..WAKEUPS_MAX {
        if cluster.member(id).node.next_wakeup().is_none_or(|wakeup| wakeup.at > cluster.now) {
            break;
        }
        cluster.input(id, Input::Wakeup);
    }
    cluster.drain(id);
}

struct Host {
    id: MemberId,
    cluster: Rc<RefCell<TestCluster>>,
    bucket: Client,
    disk_bytes: u64,
    /// The size of the temporary files.
    spilled: Arc<AtomicU64>,
}

#[derive(Debug)]
struct File(Bytes, Arc<AtomicU64>);

impl Spilled for File {
    fn read(&self) -> cairn_archive::Result<Bytes> {
        Ok(self.0.clone())
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len() as u64, Ordering::Relaxed);
    }
}

impl Member for Host {
    async fn with_node<T: Send + 'static>(&self, call: impl FnOnce(&mut Node) -> T + Send + 'static) -> T {
        // The node and the other tasks may run between any two calls.
        self.sleep(Duration::from_millis(self.random().is_multiple_of(16).into())).await;
        call(&mut self.cluster.borrow_mut().member(self.id).node)
    }

    async fn read_round(&self) -> bool {
        let read = Request::MemberList { linearizable: true };
        let request = self.cluster.borrow_mut().enqueue(self.id, Caller::Internal, read, None);
        let reply = |_: &mut Context<'_>| {
            self.cluster.borrow_mut().take_reply(request).map_or(Poll::Pending, Poll::Ready)
        };
        std::future::poll_fn(reply).await.is_ok()
    }

    async fn sleep(&self, duration: Duration) {
        self.bucket.sleep(duration).await;
    }

    fn now(&self) -> Time {
        self.bucket.server.borrow().now
    }

    fn random(&self) -> u64 {
        self.bucket.server.borrow_mut().rng.next_u64()
    }

    fn spare_bytes(&self) -> u64 {
        self.disk_bytes.saturating_sub(self.spilled.load(Ordering::Relaxed))
    }

    fn spill(&self, data: Bytes) -> cairn_archive::Result<Arc<dyn Spilled>> {
        let bytes = data.len() as u64;
        let mut server = self.bucket.server.borrow_mut();
        server.note("spilled entries", self.id);
        if self.spilled.fetch_add(bytes, Ordering::Relaxed) + bytes > self.disk_bytes / 4 {
            server.offence =
                Some("the unarchived entries take more than a quarter of the free space".to_owned());
        }
        Ok(Arc::new(File(data, self.spilled.clone())))
    }

    fn report(&self, event: Event) {
        let what = match event {
            Event::TimelineStarted(..) => "new timeline",
            Event::Gap(..) => "gap",
            Event::ClockCorrected(_) => "corrected clock",
            Event::LongerRetention(_) => "longer retention",
            Event::BaseWritten(..) => "base",
            Event::TimelineDeleted(_) => "deleted timeline",
            Event::FollowerUploaded => "upload by a follower",
            Event::Failed(_) => "failure",
        };
        self.bucket.server.borrow_mut().note(what, (self.id, event));
    }
}
