//! A bucket that is slow, throttles, goes down, fills up, loses replies, completes requests late, and has a wrong clock.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use cairn_archive::format::{Segment, micros};
use cairn_archive::{Bucket, Entry, Error, Result};
use cairn_core::record::{Anchor, UnixMicros};
use cairn_core::rng::Rng;
use cairn_core::time::Time;

/// The wall-clock time at the start of a run.
const START: UnixMicros = 1_800_000_000_000_000;

pub(super) struct Object {
    /// `None` if the object is damaged.
    pub(super) data: Option<Bytes>,
    /// The true time of the creation, and the time on the server's clock.
    pub(super) created: UnixMicros,
    pub(super) stamp: UnixMicros,
    pub(super) access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Open,
    Cold,
    /// Every read fails in the same way as during an outage.
    Denied,
}

/// The storage server, which also has the run's clock and generator.
pub(super) struct Server {
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) objects: BTreeMap<String, Object>,
    pub(super) down_until: Time,
    /// Until then, half of the requests are refused, and uploads are slow.
    pub(super) throttled_until: Time,
    /// The number of objects at which the bucket is full.
    pub(super) capacity: usize,
    /// How far the server's clock is ahead of the true time.
    pub(super) clock_error: UnixMicros,
    /// The objects that Cairn has not created.
    pub(super) foreign: BTreeSet<String>,
    pub(super) requests: Cell<u64>,
    /// Whether a timeline has started beyond the revisions of all earlier ones.
    pub(super) has_skipped_revisions: bool,
    pub(super) loss_percent: u64,
    /// The additional time for the upload of each part of a base.
    pub(super) part_delay: Duration,
    pub(super) has_conditions: bool,
    /// How far the members' clocks are ahead of the true time.
    pub(super) clock_offset: UnixMicros,
    /// The furthest command that each timeline has had, by the timeline's directory.
    pub(super) tips: BTreeMap<String, Anchor>,
    /// The creation times of the newest segment and of all manifests.
    pub(super) last_segment_at: UnixMicros,
    pub(super) manifests_at: Vec<UnixMicros>,
    /// A forbidden action of a writer.
    pub(super) offence: Option<String>,
    pub(super) reached: BTreeSet<&'static str>,
    pub(super) verbose: bool,
    /// Creations and deletions whose client has given up, each with its time.
    late: Vec<(Time, String, Option<Bytes>)>,
}

impl Server {
    pub(super) fn new(rng: Rng, verbose: bool) -> Self {
        Self {
            now: Time(0),
            rng,
            objects: BTreeMap::new(),
            down_until: Time(0),
            throttled_until: Time(0),
            capacity: usize::MAX,
            clock_error: 0,
            foreign: BTreeSet::new(),
            requests: Cell::new(0),
            has_skipped_revisions: false,
            loss_percent: 0,
            part_delay: Duration::ZERO,
            has_conditions: true,
            clock_offset: 0,
            tips: BTreeMap::new(),
            last_segment_at: 0,
            manifests_at: Vec::new(),
            offence: None,
            reached: BTreeSet::new(),
            verbose,
            late: Vec::new(),
        }
    }

    pub(super) fn advance(&mut self, step: Duration) {
        let now = self.now + step;
        self.now = now;
        for (_, name, data) in self.late.extract_if(.., |(at, ..)| *at <= now).collect::<Vec<_>>() {
            if self.write(&name, data).is_ok() {
                self.note("late write", name);
            }
        }
    }

    /// Returns the time on the members' clocks.
    pub(super) fn wall_clock(&self) -> UnixMicros {
        START + micros(self.now.since(Time(0))) + self.clock_offset
    }

    /// Stores another program's object.
    pub(super) fn add_foreign(&mut self, name: String, access: Access) {
        let object = Object { data: Some("foreign".into()), created: 0, stamp: 0, access };
        self.objects.insert(name.clone(), object);
        self.foreign.insert(name);
    }

    /// Records that the run has reached a situation.
    pub(super) fn note(&mut self, what: &'static str, detail: impl std::fmt::Debug) {
        self.reached.insert(what);
        if self.verbose {
            println!("{:8.2?} {what}: {detail:?}", self.now.since(Time(0)));
        }
    }

    fn write(&mut self, name: &str, data: Option<Bytes>) -> Result<()> {
        let Some(data) = data else {
            self.note("deletion", name);
            if self.foreign.contains(name) {
                self.offence = Some(format!("a writer has deleted the foreign object {name}"));
            }
            self.objects.remove(name);
            return Ok(());
        };
        if self.objects.len() >= self.capacity {
            self.note("full bucket", name);
            return Err(Error::Full("no space".to_owned()));
        }
        match self.objects.get(name) {
            Some(_) if self.has_conditions => return Err(Error::Exists(name.to_owned())),
            Some(Object { data: Some(old), .. }) if *old != data => {
                self.offence = Some(format!("a writer has replaced {name}"))
            }
            _ => {}
        }
        self.note("creation", name);
        let created = self.wall_clock() - self.clock_offset;
        if let Some((timeline, _)) = name.split_once("log/") {
            let (Segment { head, .. }, _) =
                cairn_core::decode::from_slice(&data[1..]).expect("a segment decodes");
            let highest = self.tips.values().map(|tip| tip.mark.counters.revision).max();
            self.has_skipped_revisions |=
                head.number == 0 && highest.is_some_and(|highest| highest < head.end.mark.counters.revision);
            let tip = self.tips.entry(timeline.to_owned()).or_insert(head.end);
            *tip = std::cmp::max_by_key(*tip, head.end, |anchor| anchor.mark.index);
            self.last_segment_at = created;
        } else if name.contains("/bases/") {
            self.manifests_at.push(created);
        }
        let stamp = created + self.clock_error;
        self.objects
            .insert(name.to_owned(), Object { data: Some(data), created, stamp, access: Access::Open });
        Ok(())
    }
}

/// A client of the server.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) server: Rc<RefCell<Server>>,
    /// The checker's requests take no time and never fail.
    pub(super) is_perfect: bool,
}

impl Client {
    pub(super) async fn sleep(&self, duration: Duration) {
        let end = self.server.borrow().now + duration;
        std::future::poll_fn(
            |_| if self.server.borrow().now < end { Poll::Pending } else { Poll::Ready(()) },
        )
        .await;
    }

    /// Carries a request or a reply.
    async fn travel(&self) -> Result<()> {
        if self.is_perfect {
            return Ok(());
        }
        let (is_lost, millis) = {
            let Server { rng, now, down_until, loss_percent, .. } = &mut *self.server.borrow_mut();
            let (is_lost, is_slow) =
                (now < down_until || rng.chance(*loss_percent, 100), rng.chance(*loss_percent, 200));
            (is_lost, if is_slow { rng.below(3000) } else { rng.chance(1, 10).into() })
        };
        self.sleep(Duration::from_millis(millis)).await;
        if is_lost { Err(Error::Unavailable("no response".to_owned())) } else { Ok(()) }
    }

    /// Refuses or delays a request of this size while the server throttles.
    async fn admit(&self, bytes: usize) -> Result<()> {
        self.server.borrow().requests.update(|count| count + 1);
        if self.is_perfect {
            return Ok(());
        }
        {
            let mut server = self.server.borrow_mut();
            if server.now >= server.throttled_until {
                return Ok(());
            }
            if server.rng.chance(1, 2) {
                server.note("throttled request", ());
                return Err(Error::Unavailable("slow down".to_owned()));
            }
        }
        self.sleep(Duration::from_millis(bytes.min(3000) as u64)).await;
        Ok(())
    }

    async fn read<T>(&self, read: impl FnOnce(&Server) -> T) -> Result<T> {
        self.admit(0).await?;
        self.travel().await?;
        let result = read(&self.server.borrow());
        self.travel().await.map(|()| result)
    }

    async fn write(&self, name: &str, data: Option<Bytes>) -> Result<()> {
        self.admit(data.as_ref().map_or(0, Bytes::len)).await?;
        if let Err(error) = self.travel().await {
            let Server { rng, now, late, .. } = &mut *self.server.borrow_mut();
            if rng.chance(1, 2) {
                late.push((*now + Duration::from_millis(rng.below(6000)), name.to_owned(), data));
            }
            return Err(error);
        }
        let result = self.server.borrow_mut().write(name, data);
        self.travel().await.and(result)
    }
}

impl Bucket for Client {
    async fn create(&self, name: &str, data: Bytes) -> Result<()> {
        if name.contains("/parts/") {
            let delay = self.server.borrow().part_delay;
            self.sleep(delay).await;
        }
        self.write(name, Some(data)).await
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        let get = |server: &Server| match server.objects.get(name) {
            None => Err(Error::Missing(name.to_owned())),
            Some(Object { access: Access::Cold, .. }) => Err(Error::Cold(name.to_owned())),
            Some(Object { access: Access::Denied, .. }) => {
                Err(Error::Unavailable(format!("{name} is denied")))
            }
            Some(Object { data: None, .. }) => {
                Err(Error::Damaged(name.to_owned(), "wrong checksum".to_owned()))
            }
            Some(Object { data: Some(data), .. }) => Ok(data.clone()),
        };
        self.read(get).await?
    }

    async fn objects(&self, directory: &str) -> Result<Vec<Entry>> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let entry = |(name, object): (&String, &Object)| {
            Some(Entry { name: name.strip_prefix(&prefix)?.to_owned(), created: object.stamp })
        };
        self.read(|server| server.objects.range(prefix.clone()..).map_while(entry).collect()).await
    }

    async fn directories(&self, directory: &str) -> Result<Vec<String>> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let list = |server: &Server| {
            let below =
                server.objects.range(prefix.clone()..).map_while(|(name, _)| name.strip_prefix(&prefix));
            let mut names: Vec<_> = below.filter_map(|name| Some(name.split_once('/')?.0)).collect();
            names.dedup();
            names.sort_unstable();
            names.into_iter().map(str::to_owned).collect()
        };
        self.read(list).await
    }

    async fn delete(&self, names: &[String]) -> Result<()> {
        let first = self.server.borrow_mut().rng.below(names.len() as u64) as usize;
        for name in names[first..].iter().chain(&names[..first]) {
            self.write(name, None).await?;
        }
        Ok(())
    }
}

/// Runs a future that uses only a perfect client.
pub(super) fn at_once<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => unreachable!("a perfect client never waits"),
    }
}
