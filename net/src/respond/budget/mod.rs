//! The memory budget that all large responses in flight share.
//!
//! The bytes of a large response are claimed before it is built, and released when they reach the client's
//! socket. The release therefore depends on the client. Three rules keep one client from blocking others:
//!
//! - A connection is charged at most its *share*, three eighths of the budget. Once it holds that much, its
//!   further claims wait until its own responses are sent. A response of any size is served eventually, but
//!   only two connections can hold a full share.
//! - Waiting connections are served round-robin. Small claims may overtake within the remaining quarter of
//!   the budget, which cannot starve a large claim.
//! - While a claim waits for the budget, stalled connections (whose clients have stopped reading) may hold
//!   one share in total. Stalled connections beyond that are closed, so a single stalled connection is never
//!   closed.
//!
//! The listener counts every large response that has no claim as [`Unread`], so no handler can avoid the budget.
//!
//! Invariant: no claim is granted that would raise the sum of the charges above the budget.

#[cfg(test)]
mod interleavings;
#[cfg(test)]
mod tests;
mod unread;

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::error::Error;
use cairn_usage::{Holders, Holding};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::unread::Ledger;
pub use self::unread::{Held, Unread};
use crate::fair::Source;

/// The default of `--response-buffer-bytes`.
const DEFAULT_BYTES: usize = 64 << 20;
/// Responses up to this size need no claim.
pub const UNCLAIMED_BYTES_MAX: usize = 64 << 10;
/// The maximum number of waiting claims of one connection. It must not be below the documented limits on pending
/// requests, of a member or of a proxy.
const WAITING_MAX: usize = 50_000;
/// The maximum number of waiting claims of all connections, which one connection cannot reach.
const ALL_WAITING_MAX: usize = 65_000;
/// A claim fails when only this fraction (1/10) of the client's timeout remains: the error must still reach
/// the client, and a response that starts later is unlikely to arrive in time.
const TIMEOUT_MARGIN_DIVISOR: u32 = 10;
/// A connection is stalled if its client has read no byte of its large responses for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// How often waiting claims check for stalled connections.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A memory budget for large responses. Clones share the budget.
#[derive(Clone)]
pub struct Budget {
    state: Arc<Mutex<State>>,
    unread: Arc<Ledger>,
    /// Held by the one waiting claim that checks for stalled connections, so that the others need no timer.
    stall_check: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct State {
    bytes_max: usize,
    share: usize,
    /// The connections that hold or await memory, by connection number. Number 0 is the member itself.
    accounts: BTreeMap<u64, Account>,
    /// The accounts with waiting claims, in round-robin order.
    round_robin: VecDeque<u64>,
    /// The sum of all charges, and the sum of the charges below a full share.
    charged: usize,
    charged_below_share: usize,
    usage: Usage,
    /// Whether a thread is in [`Budget::grant_waiting`].
    granting: bool,
    stalls_checked: Option<Instant>,
    next_ticket: u64,
}

#[derive(Default)]
struct Account {
    source: Option<Source>,
    held: usize,
    /// The waiting claims, by ticket.
    waiting: BTreeMap<u64, Waiter>,
}

struct Waiter {
    bytes: usize,
    granted: oneshot::Sender<Claim>,
}

/// A part of the budget, which is released on drop.
#[derive(Debug)]
pub struct Claim {
    budget: Budget,
    source: Option<Source>,
    bytes: usize,
}

/// Usage statistics of a budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The bytes currently claimed.
    pub claimed: usize,
    /// The number of waiting claims.
    pub waiting: usize,
    /// The number of claims rejected because the queue was full or the client's timeout was about to expire.
    pub refused: u64,
    /// The number of connections closed because their clients had stopped reading.
    pub closed: u64,
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").finish_non_exhaustive()
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(DEFAULT_BYTES)
    }
}

impl Budget {
    /// Creates a budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max.max(8);
        let state = State { bytes_max, share: bytes_max / 8 * 3, ..State::default() };
        Self {
            state: Arc::new(Mutex::new(state)),
            unread: Ledger::new(bytes_max),
            stall_check: Arc::default(),
        }
    }

    /// Claims bytes for `source` if they fit into its share and the budget, and no other claim is waiting for
    /// the budget.
    pub fn try_claim(&self, source: Option<&Source>, bytes: usize) -> Option<Claim> {
        let mut state = self.state();
        let held = state.accounts.get(&key(source)).map_or(0, |account| account.held);
        let fits = held + bytes <= state.share && state.charged + bytes <= state.bytes_max;
        (fits && !state.is_contended()).then(|| self.grant(&mut state, source.cloned(), bytes))
    }

    /// Claims bytes for the current connection regardless of the limits. For memory that is already
    /// allocated.
    #[cfg(test)]
    pub(crate) fn take(&self, bytes: usize) -> Claim {
        self.grant(&mut self.state(), Source::current(), bytes)
    }

    /// Waits for a claim for the current connection. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if the client's timeout is about to expire or too many claims are waiting.
    pub async fn claim(&self, bytes: usize, client_timeout: Option<Duration>) -> Result<Claim, Error> {
        let claim = async {
            let mut queued = self.queue(Source::current(), bytes)?;
            tokio::select! {
                biased;
                claim = &mut queued.claim => claim.ok(),
                never = self.check_stalls() => match never {},
            }
        };
        let claim = match client_timeout {
            None => claim.await,
            Some(client_timeout) => {
                timeout(client_timeout - client_timeout / TIMEOUT_MARGIN_DIVISOR, claim).await.ok().flatten()
            }
        };
        claim.ok_or_else(|| {
            self.state().usage.refused += 1;
            Error::TooManyRequests
        })
    }

    /// Runs a read whose size is known only afterwards, and claims the memory of a large result. If that memory is not
    /// free, the result is dropped, and `read` runs again once the claim is granted.
    ///
    /// # Errors
    /// As [`Self::claim`].
    pub async fn read<F: Future>(
        &self,
        client_timeout: Option<Duration>,
        read: impl Fn() -> F,
        size: fn(&F::Output) -> usize,
    ) -> Result<(F::Output, Option<Claim>), Error> {
        let first = read().await;
        let bytes = size(&first);
        if bytes <= UNCLAIMED_BYTES_MAX {
            return Ok((first, None));
        }
        let mut claim = Box::pin(self.claim(bytes, client_timeout));
        if let Poll::Ready(claim) = futures::poll!(&mut claim) {
            return Ok((first, Some(claim?)));
        }
        drop(first);
        let claim = claim.await?;
        Ok((read().await, Some(claim)))
    }

    /// Counts bytes that wait for the client of `source`, and that could not wait for a claim.
    pub fn unread(&self, source: &Source, held: Held) -> Unread {
        self.unread.add(source, held)
    }

    /// Like [`Self::unread`], for the current connection, if the bytes are a large response.
    pub(crate) fn unread_if_large<T>(&self, holder: &T, bytes: &[u8], is_watch: bool) -> Option<Unread> {
        let source = (bytes.len() > UNCLAIMED_BYTES_MAX).then(Source::current)??;
        let holder = std::ptr::from_ref(holder).addr();
        Some(
            self.unread(
                &source,
                Held { holder, buffer: bytes.as_ptr().addr(), bytes: bytes.len(), is_watch },
            ),
        )
    }

    /// Returns whether unread responses take so much memory that their holders should drop what they can read again.
    pub fn is_short(&self) -> bool {
        self.unread.is_half_full()
    }

    /// Returns the usage statistics.
    pub fn usage(&self) -> Usage {
        let ((unread, closed), usage) = (self.unread.usage(), self.state().usage);
        Usage { claimed: usage.claimed + unread, closed: usage.closed + closed, ..usage }
    }

    /// Returns the size of the budget.
    pub fn bytes_max(&self) -> usize {
        self.state().bytes_max
    }

    /// Counts the claimed and the unread bytes by client. A connection's claims count up to its share, as they do for others.
    pub fn holding(&self) -> Holding {
        let mut holders = Holders::default();
        self.unread.add_to(&mut holders);
        let state = self.state();
        for account in state.accounts.values() {
            holders.add(
                account.source.as_ref().map(Source::client).unwrap_or_default(),
                None,
                account.held.min(state.share) as u64,
            );
        }
        holders.largest()
    }

    /// Appends a claim to the connection's queue; `None` if the queue is full.
    fn queue(&self, source: Option<Source>, bytes: usize) -> Option<QueuedClaim<'_>> {
        let (granted, claim) = oneshot::channel();
        let mut state = self.state();
        // A connection can always queue one claim, however many claims of other connections are waiting.
        let room = if state.usage.waiting < ALL_WAITING_MAX { WAITING_MAX } else { 1 };
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        state.update(source.as_ref(), |account| {
            (account.waiting.len() < room).then(|| account.waiting.insert(ticket, Waiter { bytes, granted }))
        })?;
        drop(state);
        self.grant_waiting();
        Some(QueuedClaim { budget: self, source, ticket, claim })
    }

    fn grant(&self, state: &mut State, source: Option<Source>, bytes: usize) -> Claim {
        state.update(source.as_ref(), |account| account.held += bytes);
        Claim { budget: self.clone(), source, bytes }
    }

    /// Grants as many waiting claims as possible. A claim whose client has disconnected is dropped here,
    /// which calls this function again; the `granting` flag turns that recursion into a loop.
    fn grant_waiting(&self) {
        let mut state = self.state();
        if std::mem::replace(&mut state.granting, true) {
            return;
        }
        while let Some((source, next)) = state.pop_grantable() {
            let claim = self.grant(&mut state, source, next.bytes);
            drop(state);
            drop(next.granted.send(claim));
            state = self.state();
        }
        state.granting = false;
    }

    async fn check_stalls(&self) -> Infallible {
        let _turn = self.stall_check.lock().await;
        loop {
            self.close_stalled(STALLED_AFTER);
            sleep(STALL_CHECK_INTERVAL).await;
        }
    }

    /// Closes the connections that have been stalled longest, until the remaining stalled connections hold at
    /// most one share.
    fn close_stalled(&self, stalled_min: Duration) {
        let mut state = self.state();
        if state.stalls_checked.is_some_and(|at| at.elapsed() < STALL_CHECK_INTERVAL) || !state.is_contended()
        {
            return;
        }
        state.stalls_checked = Some(Instant::now());
        let stalled = state.accounts.values().filter_map(|account| {
            let source = account.source.clone().filter(|source| !source.is_closed())?;
            Some((source.stalled_for().filter(|time| *time >= stalled_min)?, source, account.held))
        });
        let (mut stalled, mut charged) = (stalled.collect::<Vec<_>>(), 0);
        stalled.sort_by_key(|(time, ..)| *time);
        stalled.retain(|(.., held)| {
            charged += state.share.min(*held);
            charged > state.share
        });
        state.usage.closed += stalled.len() as u64;
        drop(state);
        for (_, source, bytes) in stalled {
            close_unread(&source, bytes);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        #[cfg(test)]
        interleavings::switch_threads();
        crate::panics::lock(&self.state)
    }
}

fn close_unread(source: &Source, bytes: usize) {
    source.close();
    let remote = source.address().map(tracing::field::display);
    tracing::warn!(
        remote,
        bytes,
        "closed a connection that does not read its responses; other clients need the memory"
    );
}

fn key(source: Option<&Source>) -> u64 {
    source.map_or(0, Source::number)
}

impl State {
    /// Changes an account, and updates the totals that are derived from the accounts.
    fn update<T>(&mut self, source: Option<&Source>, change: impl FnOnce(&mut Account) -> T) -> T {
        let (key, share) = (key(source), self.share);
        let account = self
            .accounts
            .entry(key)
            .or_insert_with(|| Account { source: source.cloned(), ..Account::default() });
        let (held_before, waiting_before) = (account.held, account.waiting.len());
        let result = change(account);
        let (held, waiting) = (account.held, account.waiting.len());
        let below_share = |held| if held < share { held } else { 0 };
        self.charged = self.charged - held_before.min(share) + held.min(share);
        self.charged_below_share = self.charged_below_share - below_share(held_before) + below_share(held);
        self.usage.claimed = self.usage.claimed - held_before + held;
        self.usage.waiting = self.usage.waiting - waiting_before + waiting;
        match (waiting_before, waiting) {
            (0, 1..) => self.round_robin.push_back(key),
            (1.., 0) => self.round_robin.retain(|other| *other != key),
            _ => {}
        }
        if (held, waiting) == (0, 0) {
            self.accounts.remove(&key);
        }
        result
    }

    /// Returns whether a claim is waiting for the budget, rather than for its own connection's responses.
    fn is_contended(&self) -> bool {
        self.round_robin.iter().any(|key| self.accounts[key].held < self.share)
    }

    /// Dequeues the next claim that can be granted.
    fn pop_grantable(&mut self) -> Option<(Option<Source>, Waiter)> {
        let mut room = self.bytes_max.saturating_sub(self.charged);
        let room_to_overtake = (self.bytes_max - 2 * self.share).saturating_sub(self.charged_below_share);
        let position = self.round_robin.iter().position(|key| {
            let Account { held, waiting, .. } = &self.accounts[key];
            if *held >= self.share {
                return false;
            }
            let fits = waiting.values().next().is_some_and(|next| next.bytes.min(self.share - held) <= room);
            room = room.min(room_to_overtake);
            fits
        })?;
        let key = self.round_robin.remove(position)?;
        self.round_robin.push_back(key);
        let source = self.accounts[&key].source.clone();
        let (_, next) = self.update(source.as_ref(), |account| account.waiting.pop_first())?;
        Some((source, next))
    }
}

/// A queued claim. Dropping it leaves the queue.
struct QueuedClaim<'a> {
    budget: &'a Budget,
    source: Option<Source>,
    ticket: u64,
    claim: oneshot::Receiver<Claim>,
}

impl Drop for QueuedClaim<'_> {
    fn drop(&mut self) {
        if !self.claim.is_terminated() {
            self.claim.close();
            let leave = |account: &mut Account| account.waiting.remove(&self.ticket);
            self.budget.state().update(self.source.as_ref(), leave);
            self.budget.grant_waiting();
        }
    }
}

impl Claim {
    /// Splits up to `bytes` off this claim.
    pub fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { budget: self.budget.clone(), source: self.source.clone(), bytes }
    }

    /// Claims additional bytes for the same connection regardless of the limits. For memory that is already allocated.
    pub fn more(&self, bytes: usize) -> Self {
        self.budget.grant(&mut self.budget.state(), self.source.clone(), bytes)
    }

    /// Wraps `bytes` so that this claim lives until the last reference to them is dropped.
    pub fn hold(self, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        struct ClaimedBytes<T>(T, #[expect(dead_code, reason = "held only to be dropped")] Claim);
        impl<T: AsRef<[u8]>> AsRef<[u8]> for ClaimedBytes<T> {
            fn as_ref(&self) -> &[u8] {
                self.0.as_ref()
            }
        }
        Bytes::from_owner(ClaimedBytes(bytes, self))
    }

    /// Makes the listener keep this claim until `response` has been sent.
    pub fn attach<T>(self, mut response: tonic::Response<T>) -> tonic::Response<T> {
        response.extensions_mut().insert(Arc::new(self));
        response
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.state().update(self.source.as_ref(), |account| account.held -= self.bytes);
            self.budget.grant_waiting();
        }
    }
}
