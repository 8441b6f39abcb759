//! A strategy for long lists of operations.
//!
//! `proptest::collection::vec` shrinks by removing one element per attempt, and keeps every element's value tree in
//! memory. Both are too expensive for thousands of requests to real servers. This strategy removes halves, then
//! quarters and so on (delta debugging), and builds an element's value tree only when it simplifies that element.

use std::ops::{Range, RangeInclusive};

use proptest::strategy::{BoxedStrategy, NewTree, Strategy, ValueTree};
use proptest::test_runner::TestRunner;

/// Returns a strategy for lists of `operation` with a length in `length`. A list can shrink to any shorter length.
pub fn operations<T>(
    operation: impl Strategy<Value = T> + 'static,
    length: RangeInclusive<usize>,
) -> impl Strategy<Value = Vec<T>>
where
    T: Clone + std::fmt::Debug + 'static,
{
    Operations { operation: operation.boxed(), length }
}

#[derive(Debug)]
struct Operations<T> {
    operation: BoxedStrategy<T>,
    length: RangeInclusive<usize>,
}

impl<T: Clone + std::fmt::Debug> Strategy for Operations<T> {
    type Tree = Shrinker<T>;
    type Value = Vec<T>;

    fn new_tree(&self, runner: &mut TestRunner) -> NewTree<Self> {
        let mut elements = Vec::new();
        for _ in 0..self.length.new_tree(runner)?.current() {
            let origin = runner.clone();
            elements.push(Element { value: self.operation.new_tree(runner)?.current(), origin });
        }
        Ok(Shrinker {
            operation: self.operation.clone(),
            elements,
            candidate: Candidate::Original,
            simplified: false,
        })
    }
}

struct Element<T> {
    value: T,
    /// The runner's state before it generated this element. The same state yields the same value tree again.
    origin: TestRunner,
}

/// How the list that is being tested differs from the smallest list that is known to fail.
enum Candidate<T> {
    /// Shrinking has not started.
    Original,
    /// The elements in `range` are removed. It is one of the chunks of `size` elements, counted from the end.
    Without { range: Range<usize>, size: usize },
    /// One element is replaced by the current value of `tree`.
    Simpler { index: usize, tree: Box<dyn ValueTree<Value = T>> },
    /// Shrinking has finished.
    Minimal,
}

/// Removes chunks of decreasing size, simplifies each remaining element, and then tries single removals again.
struct Shrinker<T> {
    operation: BoxedStrategy<T>,
    /// The smallest list that is known to fail.
    elements: Vec<Element<T>>,
    candidate: Candidate<T>,
    simplified: bool,
}

impl<T: std::fmt::Debug> Shrinker<T> {
    /// Returns the removal of the chunk that ends at `end`, or the first candidate of the next pass.
    fn next_removal(&mut self, end: usize, size: usize) -> Candidate<T> {
        if end > 0 {
            Candidate::Without { range: end.saturating_sub(size)..end, size }
        } else if size > 1 {
            self.next_removal(self.elements.len(), size.min(self.elements.len()).div_ceil(2))
        } else if self.simplified {
            Candidate::Minimal
        } else {
            self.next_simplification(0)
        }
    }

    /// Returns a simplification of the first element at or after `start` that can be simplified.
    fn next_simplification(&mut self, start: usize) -> Candidate<T> {
        for (index, element) in self.elements.iter_mut().enumerate().skip(start) {
            let mut tree = self.operation.new_tree(&mut element.origin).expect("it was generated before");
            if tree.simplify() {
                return Candidate::Simpler { index, tree };
            }
        }
        self.simplified = true;
        self.next_removal(self.elements.len(), 1)
    }
}

impl<T: Clone + std::fmt::Debug> ValueTree for Shrinker<T> {
    type Value = Vec<T>;

    fn current(&self) -> Vec<T> {
        let mut list: Vec<T> = self.elements.iter().map(|element| element.value.clone()).collect();
        match &self.candidate {
            Candidate::Without { range, .. } => drop(list.drain(range.clone())),
            Candidate::Simpler { index, tree } => list[*index] = tree.current(),
            Candidate::Original | Candidate::Minimal => {}
        }
        list
    }

    /// Called when the candidate failed: keeps its change and moves to the next candidate.
    fn simplify(&mut self) -> bool {
        self.candidate = match std::mem::replace(&mut self.candidate, Candidate::Minimal) {
            Candidate::Original => self.next_removal(self.elements.len(), self.elements.len().div_ceil(2)),
            Candidate::Without { range, size } => {
                self.elements.drain(range.clone());
                self.next_removal(range.start, size)
            }
            Candidate::Simpler { index, mut tree } => {
                self.elements[index].value = tree.current();
                if tree.simplify() {
                    Candidate::Simpler { index, tree }
                } else {
                    self.next_simplification(index + 1)
                }
            }
            Candidate::Minimal => Candidate::Minimal,
        };
        !matches!(self.candidate, Candidate::Minimal)
    }

    /// Called when the candidate passed: discards its change and moves to the next candidate.
    fn complicate(&mut self) -> bool {
        self.candidate = match std::mem::replace(&mut self.candidate, Candidate::Minimal) {
            Candidate::Without { range, size } => self.next_removal(range.start, size),
            Candidate::Simpler { index, mut tree } => {
                if tree.complicate() {
                    Candidate::Simpler { index, tree }
                } else {
                    self.next_simplification(index + 1)
                }
            }
            Candidate::Original | Candidate::Minimal => return false,
        };
        true
    }
}
