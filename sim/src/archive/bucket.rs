//! A bucket that is slow, goes down, loses replies and completes requests late.

use std::cell::RefCell;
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
    pub(super) created: UnixMicros,
}

/// The storage server, which also has the run's clock and generator.
pub(super) struct Server {
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) objects: BTreeMap<String, Object>,
    pub(super) down_until: Time,
    pub(super) loss_percent: u64,
    pub(super) has_conditions: bool,
    /// How far the members' clocks are ahead of the server's.
    pub(super) clock_offset: UnixMicros,
    /// The furthest command that each timeline has had, by the timeline's directory.
    pub(super) tips: BTreeMap<String, Anchor>,
    /// The creation times of the newest segment and of all manifests.
    pub(super) last_segment_at: UnixMicros,
    pub(super) manifests_at: Vec<UnixMicros>,
    /// An object whose contents were replaced.
    pub(super) overwritten: Option<String>,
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
            loss_percent: 0,
            has_conditions: true,
            clock_offset: 0,
            tips: BTreeMap::new(),
            last_segment_at: 0,
            manifests_at: Vec::new(),
            overwritten: None,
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
            self.objects.remove(name);
            return Ok(());
        };
        match self.objects.get(name) {
            Some(_) if self.has_conditions => return Err(Error::Exists(name.to_owned())),
            Some(Object { data: Some(old), .. }) if *old != data => self.overwritten = Some(name.to_owned()),
            _ => {}
        }
        self.note("creation", name);
        let created = self.wall_clock() - self.clock_offset;
        if let Some((timeline, _)) = name.split_once("log/") {
            let (Segment { head, .. }, _) =
                cairn_core::decode::from_slice(&data[1..]).expect("a segment decodes");
            let tip = self.tips.entry(timeline.to_owned()).or_insert(head.end);
            *tip = std::cmp::max_by_key(*tip, head.end, |anchor| anchor.mark.index);
            self.last_segment_at = created;
        } else if name.contains("/bases/") {
            self.manifests_at.push(created);
        }
        self.objects.insert(name.to_owned(), Object { data: Some(data), created });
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

    async fn read<T>(&self, read: impl FnOnce(&Server) -> T) -> Result<T> {
        self.travel().await?;
        let result = read(&self.server.borrow());
        self.travel().await.map(|()| result)
    }

    async fn write(&self, name: &str, data: Option<Bytes>) -> Result<()> {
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
        self.write(name, Some(data)).await
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        let found = self.read(|server| server.objects.get(name).map(|object| object.data.clone())).await?;
        let found = found.ok_or_else(|| Error::Missing(name.to_owned()))?;
        found.ok_or_else(|| Error::Damaged(name.to_owned(), "wrong checksum".to_owned()))
    }

    async fn objects(&self, directory: &str) -> Result<Vec<Entry>> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let entry = |(name, object): (&String, &Object)| {
            Some(Entry { name: name.strip_prefix(&prefix)?.to_owned(), created: object.created })
        };
        self.read(|server| server.objects.range(prefix.clone()..).map_while(entry).collect()).await
    }

    async fn directories(&self, directory: &str) -> Result<Vec<String>> {
        let entries = self.objects(directory).await?;
        let names: BTreeSet<_> =
            entries.iter().filter_map(|entry| Some(entry.name.split_once('/')?.0)).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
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
