//! The guided search. It keeps the runs that reach rare situations, and takes detours from those moments.
//!
//! A detour replays its run up to the moment, so every run is a pure function of its [`Route`]. With one job, the
//! sequence of routes depends only on the first seed.
//!
//! A run is replayed instead of copied, because a node, its disks and the `raft` crate cannot be cloned.

mod corpus;
mod state;

use std::fmt;

use cairn_core::rng::Rng;

use self::corpus::Corpus;
pub use self::state::Moment;
pub(crate) use self::state::Observer;
use crate::options::{Detour, Options, Route};

/// One run in this many starts from a new seed, which brings other options.
const NEW_SEED_ONE_IN: u64 = 4;
/// The first detour of a new seed, at about the time of the first election.
const FIRST_DETOUR: Detour = Detour { micros: 500_000, member: 0, number: 0 };

/// The methods that the experiments compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Independent seeds.
    Swarm,
    /// Independent routes of one detour, which shows what the search gains without guidance.
    Unguided,
    /// The guided search.
    Explore,
}

impl Method {
    /// All methods.
    pub const ALL: [Self; 3] = [Self::Swarm, Self::Unguided, Self::Explore];
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// Chooses the routes of a search.
#[derive(Debug)]
pub struct Explorer {
    corpus: Corpus,
    rng: Rng,
    next_seed: u64,
    is_guided: bool,
}

impl Explorer {
    /// Returns a search that uses the seeds from `start` on. Without guidance, each route has a new seed.
    pub fn new(start: u64, is_guided: bool) -> Self {
        Self { corpus: Corpus::new(), rng: Rng::derive(start, &[0xe8b1]), next_seed: start, is_guided }
    }

    /// Returns the route to run next.
    pub fn next_route(&mut self) -> Route {
        if self.is_guided
            && !self.rng.chance(1, NEW_SEED_ONE_IN)
            && let Some(route) = self.corpus.next_route(&mut self.rng)
        {
            return route;
        }
        // A single member has few states, so most such seeds are skipped.
        while Options::draw(self.next_seed, 0).members == 1 && !self.rng.chance(1, 8) {
            self.next_seed += 1;
        }
        self.next_seed += 1;
        Route { seed: self.next_seed - 1, detours: vec![FIRST_DETOUR] }
    }

    /// Learns from the moments of a run.
    pub fn add(&mut self, route: Route, moments: &[Moment]) {
        self.corpus.add(route, moments);
    }

    /// Returns the numbers of distinct pairs with a change of a fact, and with an input or an output.
    pub fn pairs(&self) -> [usize; 2] {
        self.corpus.pairs()
    }
}
