//! Chooses the window of retention, so that a clone with a shorter one cannot delete the original's history.
//!
//! Each leader keeps a *claim* in the bucket, an empty object whose name has its window. The longest claim applies. While
//! claims differ, each leader renews its own, and deletes a claim that nobody renews.
//!
//! A full bucket allows only deletions, so each claim has two more objects. A leader with a shorter window *challenges*
//! the claim by deleting the first, and a leader with the claimed window *defends* it by deleting the second.
//!
//! **Invariant:** a claim expires only after a time in which its leader could have shown that it runs. No two clocks are
//! compared.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::time::Time;

use crate::member::TICK;
use crate::{Bucket, Error, Event, Member, Result, Shared};

/// How long a claim may stay without a renewal.
const PATIENCE: Duration = Duration::from_secs(180);
/// How long a challenge may stay without a defence, while a full bucket stops the archive. This covers two rounds of the
/// claim's leader, and an election.
const FULL_PATIENCE: Duration = Duration::from_secs(30);
/// A member that may not delete its claims stops renewing them at this number.
const OWN_CLAIMS_MAX: usize = 8;

const UNCHALLENGED: &str = "unchallenged";
const UNDEFENDED: &str = "undefended";

/// The task that keeps a leader's claim. It never waits for a base or for retention.
pub(crate) struct Claims<'a, M, B> {
    member: &'a M,
    bucket: &'a B,
    shared: &'a Shared,
    /// The claims of other windows, by their seconds.
    watched: BTreeMap<u64, Silence>,
    /// The start of the previous round, if that has succeeded.
    previous: Option<Time>,
}

/// The listed objects of one window.
#[derive(Default)]
struct Claim {
    /// Each renewal has a higher number.
    numbers: Vec<u64>,
    is_unchallenged: bool,
    is_undefended: bool,
}

/// How long another leader has given no sign of life.
#[derive(Default)]
struct Silence {
    numbers: Vec<u64>,
    unrenewed: Duration,
    undefended: Duration,
}

impl Claim {
    fn awaits_defence(&self) -> bool {
        !self.is_unchallenged && self.is_undefended
    }
}

impl Silence {
    /// Adds a round with the result of this leader's own renewal, and returns whether the claim has expired.
    fn extend(&mut self, claim: &Claim, renewal: &Result<()>, elapsed: Duration) -> bool {
        if self.numbers != claim.numbers {
            *self = Self { numbers: claim.numbers.clone(), ..Self::default() };
            return false;
        }
        // Some servers report a full bucket with an unknown error.
        let is_waiting = renewal.is_err() && claim.awaits_defence();
        self.undefended = if is_waiting { self.undefended + elapsed } else { Duration::ZERO };
        match renewal {
            Ok(()) => {
                self.unrenewed += elapsed;
                self.unrenewed >= PATIENCE
            }
            Err(Error::Full(_)) => {
                self.unrenewed = Duration::ZERO;
                self.undefended >= FULL_PATIENCE
            }
            Err(_) => self.undefended >= PATIENCE,
        }
    }
}

impl<'a, M: Member, B: Bucket> Claims<'a, M, B> {
    pub(crate) fn new(member: &'a M, bucket: &'a B, shared: &'a Shared) -> Self {
        Self { member, bucket, shared, watched: BTreeMap::new(), previous: None }
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(&mut self) {
        let mut due = Time(0);
        let mut may_prune = false;
        loop {
            self.member.sleep(TICK / 4).await;
            let now = self.member.now();
            let could_prune = std::mem::replace(&mut may_prune, self.shared.status().may_prune());
            if now < due && may_prune == could_prune {
                continue;
            }
            due = now + TICK;
            if !self.member.leads().await {
                self.watched.clear();
                continue;
            }
            match self.round(now).await {
                Ok(Some(window)) => {
                    due = now + self.shared.options.claim_interval();
                    self.publish(now, window);
                }
                // A leader that stays in this state, as with a wrong key, only defends its claim.
                Ok(None) => due = now + self.shared.options.claim_interval(),
                Err(error) => self.member.report(Event::Failed(error)),
            }
        }
    }

    fn publish(&self, now: Time, window: Duration) {
        let previous = self.shared.lock().window.replace((now, window));
        if window > self.shared.options.retention && previous.is_none_or(|(_, old)| old != window) {
            self.member.report(Event::LongerRetention(window));
        }
    }

    /// Returns the window, unless this leader has not yet tried to write to the archive.
    async fn round(&mut self, now: Time) -> Result<Option<Duration>> {
        let options = &self.shared.options;
        // The time of an outage does not count, because no leader can act in it.
        let elapsed = self.previous.take().map_or(Duration::ZERO, |previous| now.since(previous));
        let elapsed = elapsed.min(options.claim_interval() + TICK);
        let own_seconds = options.retention.as_secs();
        let mut others = self.list().await?;
        let own = others.remove(&own_seconds).unwrap_or_default();
        others.retain(|_, claim| !claim.numbers.is_empty());
        if own.awaits_defence() {
            self.bucket.delete(&[self.name(own_seconds, UNDEFENDED)]).await?;
        }
        if !self.shared.status().may_prune() {
            return Ok(None);
        }
        let is_due = own.numbers.is_empty() || !others.is_empty() && own.numbers.len() < OWN_CLAIMS_MAX;
        let renewal = if is_due { self.renew(own_seconds, &own).await } else { Ok(()) };
        if renewal.is_ok() {
            self.allow_challenge(own_seconds, &own).await;
        }

        self.watched.retain(|seconds, _| others.contains_key(seconds));
        let mut window = options.retention;
        for (seconds, claim) in others {
            if self.watched.entry(seconds).or_default().extend(&claim, &renewal, elapsed) {
                // The next round repeats a failed deletion, here and below.
                let _ = self.delete(seconds, &claim).await;
                continue;
            }
            window = window.max(Duration::from_secs(seconds));
            if renewal.is_ok() {
                self.allow_challenge(seconds, &claim).await;
            } else if seconds > own_seconds && claim.is_unchallenged {
                let _ = self.bucket.delete(&[self.name(seconds, UNCHALLENGED)]).await;
            }
        }
        self.previous = Some(now);
        Ok(Some(window))
    }

    async fn list(&self) -> Result<BTreeMap<u64, Claim>> {
        let mut claims = BTreeMap::<u64, Claim>::new();
        for entry in self.bucket.objects(&self.directory()).await? {
            let Some((seconds, suffix)) = entry.name.split_once('-') else { continue };
            let Ok(seconds) = seconds.parse() else { continue };
            let claim = claims.entry(seconds).or_default();
            match suffix {
                UNCHALLENGED => claim.is_unchallenged = true,
                UNDEFENDED => claim.is_undefended = true,
                number => claim.numbers.extend(number.parse::<u64>()),
            }
        }
        Ok(claims)
    }

    async fn renew(&self, seconds: u64, claim: &Claim) -> Result<()> {
        let number = claim.numbers.iter().max().map_or(0, |last| last.saturating_add(1));
        self.create(&self.name(seconds, number)).await?;
        // The next renewal repeats a failed deletion.
        let _ = self.delete_renewals(seconds, claim).await;
        Ok(())
    }

    /// Creates the two objects of a new or defended claim. A defence lasts for as long as the bucket is full.
    async fn allow_challenge(&self, seconds: u64, claim: &Claim) {
        if claim.is_undefended || self.shared.status().cannot_create {
            return;
        }
        // The second object alone would be a challenge. The next round repeats a failed creation.
        if self.create(&self.name(seconds, UNCHALLENGED)).await.is_ok() {
            let _ = self.create(&self.name(seconds, UNDEFENDED)).await;
        }
    }

    async fn create(&self, name: &str) -> Result<()> {
        match self.bucket.create(name, Bytes::new()).await {
            Err(Error::Exists(_)) => Ok(()),
            result => result,
        }
    }

    async fn delete(&self, seconds: u64, claim: &Claim) -> Result<()> {
        // In the other order, an interruption would leave a defended claim.
        self.delete_renewals(seconds, claim).await?;
        self.bucket.delete(&[UNDEFENDED, UNCHALLENGED].map(|suffix| self.name(seconds, suffix))).await
    }

    async fn delete_renewals(&self, seconds: u64, claim: &Claim) -> Result<()> {
        let names: Vec<_> = claim.numbers.iter().map(|number| self.name(seconds, number)).collect();
        self.bucket.delete(&names).await
    }

    fn name(&self, seconds: u64, suffix: impl std::fmt::Display) -> String {
        format!("{}/{seconds}-{suffix}", self.directory())
    }

    fn directory(&self) -> String {
        format!("{:x}/retention", self.shared.options.cluster)
    }
}
