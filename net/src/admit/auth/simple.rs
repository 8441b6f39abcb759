//! Simple tokens: random strings that every member learns from the log.
//!
//! A token consists of 16 random letters, a dot, and the index of the entry that created it. Tokens are kept
//! in memory only. A token expires some time after its last use, and is revoked when its user is deleted or
//! changes the password.
//!
//! A member learns only the tokens that were issued since its start, and asks the leader about others. As in etcd, each member
//! counts a token's time by itself, from the moment at which it learns the token.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use cairn_core::api::Secret;
use cairn_core::caller::Caller;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const PREFIX_LETTERS: usize = 16;
/// Expired tokens are not removed while there are fewer tokens than this.
const SWEEP_MIN: usize = 64;

/// Generates the random part of a token.
pub(super) fn prefix() -> Result<Secret, Unspecified> {
    let random = SystemRandom::new();
    let mut letters = String::with_capacity(PREFIX_LETTERS);
    // Bytes beyond the last whole multiple of 52 would bias the letters.
    let fair = u8::try_from(256 / LETTERS.len() * LETTERS.len()).unwrap_or(u8::MAX);
    while letters.len() < PREFIX_LETTERS {
        let mut bytes = [0; 2 * PREFIX_LETTERS];
        random.fill(&mut bytes)?;
        let chosen = bytes.iter().filter(|byte| **byte < fair);
        let left = PREFIX_LETTERS - letters.len();
        letters.extend(chosen.map(|byte| char::from(LETTERS[usize::from(*byte) % LETTERS.len()])).take(left));
    }
    Ok(Secret(letters))
}

/// The result of looking up a token.
#[derive(Debug)]
pub(super) enum Lookup {
    Caller(Caller),
    Invalid,
    /// The token's index is above every index seen here, so its entry may not have been applied yet.
    NotAppliedYet,
}

struct Token {
    user: String,
    caller: Caller,
    /// The expiry time, in milliseconds since the table was created.
    expires: AtomicU64,
}

#[derive(Default)]
struct Tokens {
    by_name: HashMap<String, Token>,
    /// The highest index of any token.
    last: u64,
    /// The number of tokens at which expired tokens are removed next.
    sweep_at: usize,
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

/// The table of valid simple tokens.
#[derive(Debug)]
pub(super) struct SimpleTokens {
    ttl: Duration,
    started: Instant,
    tokens: RwLock<Tokens>,
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        let ttl = if ttl.is_zero() { Duration::from_secs(300) } else { ttl };
        Self { ttl, started: Instant::now(), tokens: RwLock::default() }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn expiry(&self, now: u64) -> u64 {
        now.saturating_add(u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX))
    }

    pub(super) fn find(&self, token: &str) -> Lookup {
        let tokens = self.tokens.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(found) = tokens.by_name.get(token) {
            let now = self.now();
            if found.expires.load(Ordering::Relaxed) < now {
                return Lookup::Invalid;
            }
            found.expires.store(self.expiry(now), Ordering::Relaxed);
            return Lookup::Caller(found.caller.clone());
        }
        match token.split_once('.').map(|(_, index)| index.parse::<u64>()) {
            Some(Ok(index)) if index > tokens.last => Lookup::NotAppliedYet,
            _ => Lookup::Invalid,
        }
    }

    /// Adds the token of an applied entry. The user counts as authenticated at the auth revision `revision`.
    pub(super) fn add(&self, user: &str, token: Secret, revision: u64) {
        let index = token.0.split_once('.').and_then(|(_, index)| index.parse().ok());
        // The token comes first, or a concurrent look-up would call it invalid.
        self.insert(user, token, revision);
        let mut tokens = self.tokens.write().unwrap_or_else(PoisonError::into_inner);
        tokens.last = tokens.last.max(index.unwrap_or(0));
    }

    /// Like [`Self::add`], for a token whose entry may not have been applied.
    pub(super) fn insert(&self, user: &str, token: Secret, revision: u64) {
        let now = self.now();
        let expires = AtomicU64::new(self.expiry(now));
        let mut tokens = self.tokens.write().unwrap_or_else(PoisonError::into_inner);
        if tokens.by_name.len() >= tokens.sweep_at.max(SWEEP_MIN) {
            tokens.by_name.retain(|_, token| token.expires.load(Ordering::Relaxed) >= now);
            tokens.sweep_at = 2 * tokens.by_name.len();
        }
        let caller = Caller::user(user, revision);
        tokens.by_name.insert(token.0, Token { user: user.to_owned(), caller, expires });
    }

    pub(super) fn revoke(&self, user: &str) {
        let mut tokens = self.tokens.write().unwrap_or_else(PoisonError::into_inner);
        tokens.by_name.retain(|_, token| token.user != user);
    }

    pub(super) fn clear(&self) {
        self.tokens.write().unwrap_or_else(PoisonError::into_inner).by_name.clear();
    }
}
