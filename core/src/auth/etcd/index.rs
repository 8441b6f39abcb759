//! etcd's index of a user's permissions: an interval tree on a red-black tree.
//!
//! For ordinary ranges, the index answers as a union of the ranges does. If a range ends before its start, the search skips
//! subtrees that it should visit, so the answer depends on the tree's shape.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::types::KeyRange;

/// The start or the end of an interval. An empty key stands for infinity, also as a start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    Key(Bytes),
    Infinity,
}

#[derive(Clone, Debug)]
struct Interval {
    start: Bound,
    end: Bound,
}

impl Interval {
    fn of(range: &KeyRange) -> Self {
        let end = match range {
            KeyRange::Single(key) => Bound::Key([key.as_ref(), &[0]].concat().into()),
            KeyRange::HalfOpen(_, end) => Bound::Key(end.clone()),
            KeyRange::From(_) => Bound::Infinity,
        };
        let start = range.start().clone();
        Self { start: if start.is_empty() { Bound::Infinity } else { Bound::Key(start) }, end }
    }
}

/// Places one interval relative to another. Intervals that overlap are equal.
fn place((start, end): (&Bound, &Bound), other: &Interval) -> Ordering {
    if *start < other.start && *end <= other.start {
        Ordering::Less
    } else if *start >= other.end {
        Ordering::Greater
    } else {
        Ordering::Equal
    }
}

type Tree = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    interval: Interval,
    /// The highest end in the subtree.
    reach: Bound,
    is_red: bool,
    /// The left child, and the right child.
    children: [Tree; 2],
}

fn is_red(tree: &Tree) -> bool {
    tree.as_ref().is_some_and(|node| node.is_red)
}

impl Node {
    fn set_child(&mut self, side: usize, child: Tree) {
        self.children[side] = child;
        let ends = self.children.iter().flatten().map(|child| &child.reach);
        self.reach = ends.fold(&self.interval.end, Ord::max).clone();
    }

    /// Makes the child at `side` the root of this subtree.
    fn lift(mut self: Box<Self>, side: usize) -> Box<Self> {
        let Some(mut child) = self.children[side].take() else { return self };
        self.set_child(side, child.children[1 - side].take());
        child.set_child(1 - side, Some(self));
        child
    }

    fn insert(tree: Tree, interval: Interval, by_end: bool) -> Box<Self> {
        let Some(mut node) = tree else {
            return Box::new(Self {
                reach: interval.end.clone(),
                interval,
                is_red: true,
                children: [None, None],
            });
        };
        let tie = if by_end { interval.end.cmp(&node.interval.end) } else { Ordering::Equal };
        let side = usize::from(interval.start.cmp(&node.interval.start).then(tie).is_ge());
        let mut child = Self::insert(node.children[side].take(), interval, by_end);
        let violation = child.children.iter().position(is_red).filter(|_| child.is_red);
        let Some(inner) = violation else {
            node.set_child(side, Some(child));
            return node;
        };
        node.is_red = true;
        let uncle = node.children[1 - side].as_mut().filter(|uncle| uncle.is_red);
        let rotates = uncle.map(|uncle| uncle.is_red = false).is_none();
        if rotates && inner != side {
            child = child.lift(inner);
        }
        child.is_red = false;
        node.set_child(side, Some(child));
        if rotates { node.lift(side) } else { node }
    }

    /// Collects the intervals that etcd's search finds, in order.
    fn search<'a>(tree: &'a Tree, wanted: &Interval, found: &mut Vec<&'a Interval>) {
        let Some(node) = tree else { return };
        let placed = place((&wanted.start, &wanted.end), &node.interval);
        if placed.is_gt() && place((&node.interval.start, &node.reach), wanted).is_ne() {
            return;
        }
        Self::search(&node.children[0], wanted, found);
        if placed.is_eq() {
            found.push(&node.interval);
        }
        if placed.is_ge() {
            Self::search(&node.children[1], wanted, found);
        }
    }
}

/// The ranges that a user may read, or write.
#[derive(Debug)]
pub(super) struct Index(Tree);

impl Index {
    /// Inserts the ranges in their order. `by_end` orders ranges with the same start.
    pub(super) fn of<'a>(ranges: impl Iterator<Item = &'a KeyRange>, by_end: bool) -> Self {
        Self(ranges.fold(None, |tree, range| {
            let mut root = Node::insert(tree, Interval::of(range), by_end);
            root.is_red = false;
            Some(root)
        }))
    }

    pub(super) fn covers(&self, range: &KeyRange) -> bool {
        let (wanted, mut found) = (Interval::of(range), Vec::new());
        Node::search(&self.0, &wanted, &mut found);
        let Some((first, others)) = found.split_first() else { return false };
        let reach = others
            .iter()
            .try_fold(&first.end, |reach, next| (*reach >= next.start).then(|| reach.max(&next.end)));
        matches!(range, KeyRange::Single(_))
            || first.start <= wanted.start && reach.is_some_and(|reach| *reach >= wanted.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::keys::KeySet;
    use crate::rng::Rng;

    fn range(rng: &mut Rng) -> KeyRange {
        let mut key = || Bytes::from(vec![b'a' + rng.below(20).to_le_bytes()[0]]);
        let (start, end) = (key(), key());
        match rng.below(8) {
            0..4 => KeyRange::Single(start),
            4 => KeyRange::From(start),
            _ => KeyRange::HalfOpen(start, end),
        }
    }

    #[test]
    fn an_ordinary_range_is_covered_as_by_the_union() {
        let mut rng = Rng::new(1);
        for round in 0..300 {
            let ranges: Vec<_> =
                (0..rng.below(24)).map(|_| range(&mut rng)).filter(|it| !it.is_empty()).collect();
            let (index, union) = (Index::of(ranges.iter(), round % 2 == 0), KeySet::union(&ranges));
            for wanted in (0..30).map(|_| range(&mut rng)).filter(|it| !it.is_empty()) {
                assert_eq!(index.covers(&wanted), union.covers(&wanted), "{wanted:?} in {ranges:?}");
            }
        }
    }

    #[test]
    fn the_shape_decides_about_a_range_that_ends_before_its_start() {
        let (single, inverted) = (KeyRange::Single("c".into()), KeyRange::HalfOpen("m".into(), "b".into()));
        let around = KeyRange::HalfOpen("k".into(), "p".into());
        assert!(Index::of([&around, &single].into_iter(), false).covers(&inverted));
        assert!(!Index::of([&single, &around].into_iter(), false).covers(&inverted));
    }
}
