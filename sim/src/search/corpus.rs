//! Remembers one moment for each pair, and prefers the rare and cheap ones.
//!
//! A *pair* is an input, an output or a fact that became true, together with one fact that held then. Whole abstract
//! states are too many to count, and most of them differ only in unrelated work.

use std::sync::Arc;

use cairn_core::rng::Rng;

use super::state::{Moment, bits};
use crate::kinds::{FAMILY, KINDS};
use crate::options::{Detour, Route};

const FACTS: usize = u128::BITS as usize;
/// The next detour starts from the best of this many random pairs.
const CANDIDATES: usize = 48;
/// The typical cost of a run after its last detour.
const COST_AFTER_DETOUR: u64 = 1500;

/// A pair, and a run that reaches it.
#[derive(Debug)]
struct Cell {
    route: Arc<Route>,
    moment: Moment,
    /// The number of runs that have reached the pair.
    hits: u64,

    /// The number of detours from this pair, and from its current moment.
    detours: u64,
    detours_here: u64,
}

/// The pairs that the runs have reached.
#[derive(Debug)]
pub(super) struct Corpus {
    /// The position in `cells` of each pair.
    positions: Vec<Option<usize>>,
    /// The pairs with a change, and the far more numerous others. Each sort gets half of the detours.
    cells: [Vec<Cell>; 2],
}

impl Corpus {
    pub(super) fn new() -> Self {
        Self { positions: vec![None; KINDS * FACTS], cells: Default::default() }
    }

    pub(super) fn pairs(&self) -> [usize; 2] {
        self.cells.each_ref().map(Vec::len)
    }

    /// Counts the moments of a run. A moment replaces an older one that costs more to replay or has been used often.
    pub(super) fn add(&mut self, route: Route, moments: &[Moment]) {
        let route = Arc::new(route);

        for &moment in moments {
            let cells = &mut self.cells[usize::from(moment.kind >= FAMILY)];
            for fact in bits(moment.facts) {
                let position = *self.positions[moment.kind * FACTS + fact].get_or_insert_with(|| {
                    let route = route.clone();
                    cells.push(Cell { route, moment, hits: 0, detours: 0, detours_here: 0 });
                    cells.len() - 1
                });
                let cell = &mut cells[position];
                cell.hits += 1;
                if moment.cost < cell.moment.cost * (1 + cell.detours_here) {
                    (cell.route, cell.moment, cell.detours_here) = (route.clone(), moment, 0);
                }
            }
        }
    }

    /// Returns a new route that leaves a known run just after a promising moment.
    pub(super) fn next_route(&mut self, rng: &mut Rng) -> Option<Route> {
        let cells = &mut self.cells[rng.below(2) as usize];
        let score = |position: &usize| {
            let cell = &cells[*position];
            (cell.hits + 2 * cell.detours) * (COST_AFTER_DETOUR + cell.moment.cost)
        };
        let count = cells.len();
        let position =
            (0..CANDIDATES.min(count)).map(|_| rng.below(count as u64) as usize).min_by_key(score)?;
        let cell = &mut cells[position];
        cell.detours += 1;
        cell.detours_here += 1;
        let mut route = Route::clone(&cell.route);
        let (micros, member) = (cell.moment.at / 1000 + 1, cell.moment.member);
        route.detours.push(Detour { micros, member, number: rng.below(1000) });
        Some(route)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detours_start_at_rare_moments() {
        let moment = |kind, at| Moment { kind, facts: 1, at, member: 2, cost: 10 };
        let (mut corpus, rng) = (Corpus::new(), &mut Rng::new(1));
        assert_eq!(corpus.next_route(rng), None);
        let common: Vec<Moment> = (0..5).map(|fact| moment(fact, 0)).collect();
        (0..1000).for_each(|seed| corpus.add(Route { seed, detours: Vec::new() }, &common));
        corpus.add(Route { seed: 7777, detours: Vec::new() }, &[moment(5, 3_000_500)]);
        let routes = (0..).filter_map(|_| corpus.next_route(rng)).take(100);
        let rare = routes.filter(|route| route.to_string().starts_with("7777/3001.2.")).count();
        assert!(rare > 50, "{rare} of 100");
    }
}
