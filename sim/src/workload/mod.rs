//! The requests that clients send. Each file generates one kind of request or contains one
//! [`Script`]. [`Generator::request`] mixes the stateless kinds.

pub mod append;
pub mod auth;
pub mod cas;
pub mod compact;
pub mod election;
mod etcd;
pub mod identity;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod quota;
pub mod register;
pub mod script;
#[cfg(test)]
mod tests;
pub mod txn;
pub mod v2;
pub mod watch;

use bytes::Bytes;
use cairn_core::api::{AlarmAction, AlarmKind, AlarmRequest, Request};
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use self::append::Append;
use self::cas::Cas;
use self::election::Election;
pub use self::etcd::avoid_differences_of_etcd;
use self::lock::Lock;
use self::quota::Quota;
use self::script::{Completion, Script, ScriptHistory};
use crate::options::Options;
use crate::random::noise;
use crate::random::{choose, pick};

/// Generates random requests, based on what the clients know so far.
#[derive(Debug)]
pub struct Generator<'a> {
    /// The run's options.
    pub options: &'a Options,
    /// The random generator for this operation.
    pub rng: &'a mut Rng,
    /// A number that makes values unique.
    pub number: u64,
    /// The newest acknowledged revision.
    pub revision: i64,
    /// The newest acknowledged compact revision.
    pub compact: i64,
    /// Recently granted leases.
    pub leases: &'a [i64],
    /// A random member, for requests that name a member.
    pub member: MemberId,
    /// The wall-clock time in nanoseconds.
    pub unix: i64,
}

impl Generator<'_> {
    /// Returns a random key.
    pub fn key(&mut self) -> Bytes {
        format!("k{:02}", self.rng.below(self.options.keys)).into()
    }

    /// Returns a value that no other operation writes. Every second value compresses as far as it may.
    pub fn value(&mut self) -> Bytes {
        let (number, len) = (self.number, self.rng.below(self.options.value_bytes) as usize);
        let mut padding =
            if number.is_multiple_of(2) { ".".repeat(len) } else { format!(".{}", noise(number, len)) };
        padding.truncate(len);
        format!("v{number}{padding}").into()
    }

    /// Returns a revision close to the newest one.
    fn recent_revision(&mut self) -> i64 {
        (self.revision + 1 - self.rng.below(20) as i64).max(1)
    }

    /// Returns a random key and range end, which select one key, some keys or all keys.
    pub fn range(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        match self.rng.below(4) {
            0 => (Bytes::from_static(b"k"), Bytes::from_static(b"l")),
            1 => {
                let end = self.key();
                // The model lacks etcd's rules for the permission of an empty range.
                let is_unmodelled = end <= key && self.options.transition && self.options.auth_clients > 0;
                (key, if is_unmodelled { Bytes::new() } else { end })
            }
            2 => (key, Bytes::from_static(b"\0")),
            _ => (key, Bytes::new()),
        }
    }

    /// Returns a random request, according to the run's [`Mix`](crate::options::Mix).
    pub fn request(&mut self) -> Request {
        let mix = self.options.mix;
        let weights = [
            mix.put,
            mix.txn,
            mix.delete,
            mix.range,
            mix.stale,
            mix.history,
            mix.lease,
            mix.compact,
            mix.hash,
            mix.admin,
        ];
        match choose(self.rng, &weights) {
            0 => Request::Put(register::put(self)),
            1 => Request::Txn(txn::txn(self)),
            2 => Request::DeleteRange(register::delete(self)),
            3 => Request::Range(register::range(self, false)),
            4 => Request::Range(register::range(self, true)),
            5 => {
                let serializable = self.rng.chance(1, 3);
                Request::Range(register::history(self, serializable))
            }
            6 => lease::request(self),
            7 => compact::request(self),
            8 => {
                let revisions = [0, 0, self.compact.max(0), self.recent_revision()];
                Request::HashKv { revision: pick(self.rng, &revisions) }
            }
            _ => self.admin(),
        }
    }

    fn admin(&mut self) -> Request {
        match self.rng.below(8) {
            0 => Request::MoveLeader { target: self.member },
            1 => Request::MemberList { linearizable: self.rng.chance(2, 3) },
            2 => Request::Defragment,
            3 => Request::Status,
            4 => Request::LeaseLeases,
            5 => Request::Hash,
            _ => Request::Alarm(AlarmRequest {
                action: pick(self.rng, &[AlarmAction::Get, AlarmAction::Deactivate]),
                member_id: self.member,
                alarm: pick(self.rng, &[None, Some(AlarmKind::NoSpace), Some(AlarmKind::NoSpace)]),
            }),
        }
    }
}

/// Sends independent random requests.
#[derive(Debug)]
struct Mixed;

impl Script for Mixed {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        generator.request()
    }

    fn complete(&mut self, _completion: Completion<'_>, _history: &mut ScriptHistory) {}
}

/// Draws a client's script.
pub fn draw_script(rng: &mut Rng, client: u64, options: &Options) -> Box<dyn Script> {
    let small_quota = u64::from(options.has_small_quota());
    match choose(rng, &[if options.scripts { 6 } else { 1 }, 2, 2, 2, 1, 6 * small_quota]) {
        1 if options.scripts => Box::new(Append::new(client)),
        2 if options.scripts => Box::new(Cas::default()),
        3 if options.scripts => Box::new(Lock::default()),
        4 if options.scripts => Box::new(Election::default()),
        5 => Box::new(Quota::default()),
        _ => Box::new(Mixed),
    }
}
