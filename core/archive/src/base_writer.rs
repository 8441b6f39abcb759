//! Writes a base when one is due, and starts retention. Only a leader does either.
//!
//! **Invariant:** a manifest is written only after all its parts, and after the timeline's log has its last command.
//! The base of a clone therefore never enters the timeline of another history.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::mvcc::StoreView;
use cairn_core::record::Anchor;
use cairn_core::time::Time;

use crate::claims::Claims;
use crate::format::{self, Head, Manifest, Part, Segment, Timeline, micros};
use crate::member::{TICK, Tail};
use crate::retention::{self, Activity, Retention};
use crate::{Base, Bucket, Error, Event, Member, Result, Shared, idle, listing};

/// A base is due when the log since the last one is this many times as large.
const LOG_FACTOR: u64 = 4;
/// In that rule, a base counts as at least this many objects.
const BASE_OBJECTS_MIN: u64 = 4;
/// A base is abandoned if one step fails for this long, because its view keeps the database from reusing blocks.
const STALL_MAX: Duration = Duration::from_secs(30);
/// A base is replaced after this many failures to read its manifest from a bucket that lists it.
const READ_FAILURES_MAX: u32 = 3;
/// The encoded size of a row, beside its key and value.
const ROW_BYTES: usize = 11;

/// The task that writes bases.
#[derive(Debug)]
pub struct BaseWriter<'a, M, B> {
    member: &'a M,
    bucket: &'a B,
    shared: &'a Shared,
    review: Option<Review>,
    check_due: Time,
    /// When retention last ran, and its window.
    pruned: Option<(Time, Duration)>,
    activity: Activity,
    read_failures: u32,
}

/// The result of the last look at a timeline.
#[derive(Debug)]
struct Review {
    timeline: Timeline,
    at: Time,
    /// The newest base, if the end of the timeline is restorable from it.
    base: Option<Manifest>,
    /// The segments before this one were found.
    checked: u64,
}

impl<'a, M: Member, B: Bucket> BaseWriter<'a, M, B> {
    /// Creates the task.
    pub fn new(member: &'a M, bucket: &'a B, shared: &'a Shared) -> Self {
        Self {
            member,
            bucket,
            shared,
            review: None,
            check_due: Time(0),
            pruned: None,
            activity: Activity::default(),
            read_failures: 0,
        }
    }

    /// Runs until the future is dropped.
    pub async fn run(&mut self) {
        let mut claims = Claims::new(self.member, self.bucket, self.shared);
        let mut claims = pin!(claims.run());
        let mut steps = pin!(self.repeat_steps());
        poll_fn(|cx| {
            let _ = claims.as_mut().poll(cx);
            steps.as_mut().poll(cx)
        })
        .await;
    }

    async fn repeat_steps(&mut self) {
        let mut pause = TICK / 4;
        loop {
            self.member.sleep(pause).await;
            pause = match self.step().await {
                Ok(()) => TICK / 4,
                Err(error) => {
                    self.member.report(Event::Failed(error));
                    (2 * pause).min(self.shared.options.check_interval())
                }
            };
        }
    }

    async fn step(&mut self) -> Result<()> {
        let (options, now) = (&self.shared.options, self.member.now());
        let is_check_due = now >= self.check_due;
        if is_check_due {
            self.check_due = now + options.check_interval();
            match self.bucket.objects(&format::receipts(options.cluster)).await {
                Ok(receipts) => {
                    self.shared.lock().verified = receipts.iter().map(|receipt| receipt.created).max()
                }
                Err(error) => self.member.report(Event::Failed(error)),
            }
        }
        let review = self.review.take();
        if !self.member.leads().await {
            self.shared.lock().baseless_since = None;
            self.activity = Activity::default();
            return Ok(());
        }
        // Retention comes first, because a full bucket has no room for a base. Its failure must not prevent a base.
        if let Err(error) = self.prune().await {
            self.member.report(Event::Failed(error));
        }
        let Some(tail @ Tail { timeline, head }) = self.shared.status().tail else { return Ok(()) };
        let review = review
            .filter(|review| review.timeline == timeline && now.since(review.at) < options.review_interval());
        let mut review = review.unwrap_or(Review { timeline, at: now, base: None, checked: 0 });
        if is_check_due || review.base.is_none() {
            self.shared.lock().baseless_since.get_or_insert(now);
            review.base = self.usable_base(tail, review.checked).await?;
            if review.base.is_some() {
                review.checked = head.number;
            }
        }
        if review.base.is_some() {
            self.shared.lock().baseless_since = None;
        }
        if is_check_due && let Err(error) = idle::record(self.member, self.bucket, options, tail).await {
            self.member.report(Event::Failed(error));
        }
        if review.base.as_ref().is_none_or(|base| self.is_outdated(base, head)) {
            // The failure of this step, as without the permission to delete, must not prevent a base.
            if let Err(error) = retention::delete_leftovers(self.bucket, timeline).await {
                self.member.report(Event::Failed(error));
            }
            review.base = self.write_base(timeline).await?.or(review.base);
        }
        self.review = Some(review);
        Ok(())
    }

    /// Deletes old objects at every review, and when the window shrinks. While the bucket refuses new objects, every check
    /// deletes, and this member need not have a timeline.
    async fn prune(&mut self) -> Result<()> {
        let options = &self.shared.options;
        let now = self.member.now();
        let status = self.shared.status();
        // An older choice, as before a pause, may have missed a longer claim.
        let chosen = status.window.filter(|(at, _)| now.since(*at) <= 2 * options.check_interval() + TICK);
        let Some((_, window)) = chosen else { return Ok(()) };
        let interval =
            if status.cannot_create { options.check_interval() } else { options.review_interval() };
        let is_recent = self.pruned.is_some_and(|(at, used)| now.since(at) < interval && used <= window);
        if is_recent || !status.may_prune() {
            return Ok(());
        }
        self.pruned = Some((now, window));
        Retention {
            member: self.member,
            bucket: self.bucket,
            options,
            tail: status.tail,
            window,
            needs_room: status.cannot_create,
        }
        .prune(&mut self.activity)
        .await
    }

    fn is_outdated(&self, base: &Manifest, head: Head) -> bool {
        let options = &self.shared.options;
        let log_bytes_max = LOG_FACTOR * base.bytes.max(BASE_OBJECTS_MIN * options.object_bytes as u64);
        let age = head.end.mark.time.saturating_sub(base.end.mark.time).saturating_abs();
        head.end.mark.index > base.end.mark.index
            && (age >= micros(options.base_interval)
                || head.log_bytes.saturating_sub(base.segment.log_bytes) > log_bytes_max
                || base.release != options.release)
    }

    /// Returns the newest base, unless it is suspect, or one of its parts or a later segment is missing. Skips the
    /// segments before `checked`.
    async fn usable_base(&mut self, Tail { timeline, head }: Tail, checked: u64) -> Result<Option<Manifest>> {
        let newest = async {
            for base in Base::trusted(&listing::bases(self.bucket, timeline).await?).iter().rev() {
                let manifest = base.manifest(self.bucket, timeline).await;
                self.read_failures = if manifest.is_ok() { 0 } else { self.read_failures + 1 };
                let Some(manifest) = manifest? else { continue };
                listing::check_parts(self.bucket, timeline, &base.name, &manifest).await?;
                listing::check_segments(
                    self.bucket,
                    timeline,
                    checked.max(manifest.segment.number)..=head.number,
                )
                .await?;
                return Ok(Some(manifest));
            }
            Ok::<_, Error>(None)
        };
        match newest.await {
            Err(error) if error.is_unreadable() || self.read_failures >= READ_FAILURES_MAX => {
                self.read_failures = 0;
                self.member.report(Event::Failed(error));
                Ok(None)
            }
            result => result,
        }
    }

    /// Returns `None` if the member has left the timeline, or its state has no anchor yet.
    async fn write_base(&self, timeline: Timeline) -> Result<Option<Manifest>> {
        let Some(before) = self.tail_of(timeline) else { return Ok(None) };
        let Some((end, view)) = self.member.with_node(|node| node.anchored_view()).await else {
            return Ok(None);
        };
        let name = format::base_name(end.mark.index, self.member.random());
        let written = self.write_parts(timeline, &name, view).await;
        if matches!(written, Err(Error::Full(_))) {
            // The segments need the room, and a full bucket would refuse the empty manifest of a later clean-up.
            retention::delete_parts(self.bucket, timeline, &name).await?;
        }
        let Some((parts, bytes)) = written? else { return Ok(None) };
        let Some((end, segment)) = self.find_in_log(before, end).await? else { return Ok(None) };
        let manifest =
            Some(Manifest { end, segment, parts, bytes, release: self.shared.options.release.clone() });
        self.create(&timeline.manifest(&name), format::encode(&manifest, 0)).await?;
        self.member.report(Event::BaseWritten(timeline, end.mark, bytes));
        Ok(manifest)
    }

    /// Returns the number of parts and their size, or `None` if the member no longer leads this timeline.
    async fn write_parts(
        &self,
        timeline: Timeline,
        name: &str,
        view: StoreView,
    ) -> Result<Option<(u64, u64)>> {
        let (mut rows, mut parts, mut total) = (view.rows(None).peekable(), 0, 0);
        while rows.peek().is_some() {
            if !self.member.leads().await || self.tail_of(timeline).is_none() {
                return Ok(None);
            }
            let (mut part, mut bytes) = (Part::new(), 0);
            while let Some(row) = rows.next_if(|_| bytes < self.shared.options.object_bytes) {
                let (table, key, value) = row?;
                bytes += key.len() + value.len() + ROW_BYTES;
                part.push((table as u8, key, value));
            }
            let data = format::encode(&part, bytes);
            drop(part);
            self.create(&timeline.part(name, parts), data).await?;
            (parts, total) = (parts + 1, total + bytes as u64);
        }
        Ok(Some((parts, total)))
    }

    /// Waits until the log has a command. Returns the command with the log's time, and its segment.
    async fn find_in_log(
        &self,
        Tail { timeline, head }: Tail,
        anchor: Anchor,
    ) -> Result<Option<(Anchor, Head)>> {
        while !self.tail_of(timeline).is_some_and(|tail| tail.covers(&anchor)) {
            if self.tail_of(timeline).is_none() {
                return Ok(None);
            }
            self.member.sleep(TICK / 4).await;
        }
        let (mut head, mut found) = (head, Some(head.end));
        while head.end.mark.index < anchor.mark.index {
            let name = timeline.segment(head.number + 1);
            let segment: Segment = self.retry(async || format::read(self.bucket, &name).await).await?;
            let record = segment.records.iter().find(|record| record.mark.index == anchor.mark.index);
            (head, found) = (segment.head, record.and_then(|record| record.anchor()));
        }
        Ok(found.filter(|found| found.matches(&anchor)).map(|found| (found, head)))
    }

    fn tail_of(&self, timeline: Timeline) -> Option<Tail> {
        self.shared.status().tail.filter(|tail| tail.timeline == timeline)
    }

    /// Creates an object, which an earlier attempt may already have created.
    async fn create(&self, name: &str, data: Bytes) -> Result<()> {
        self.retry(async || match self.bucket.create(name, data.clone()).await {
            Err(Error::Exists(_)) if self.bucket.get(name).await? == data => Ok(()),
            result => result,
        })
        .await
    }

    async fn retry<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let mut first_failure = None;
        loop {
            let (result, now) = (attempt().await, self.member.now());
            if !matches!(result, Err(Error::Unavailable(_)))
                || now.since(*first_failure.get_or_insert(now)) >= STALL_MAX
            {
                return result;
            }
            self.member.sleep(TICK).await;
        }
    }
}
