//! The random choices of a run.

use std::cell::{RefCell, RefMut};

use cairn_core::rng::Rng;
use cairn_sim::random::pick;

#[derive(Debug)]
pub(super) struct Dice(RefCell<Rng>);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(RefCell::new(Rng::new(seed)))
    }

    pub(super) fn rng(&self) -> RefMut<'_, Rng> {
        self.0.borrow_mut()
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng().below(bound)
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        pick(&mut self.rng(), choices)
    }
}
