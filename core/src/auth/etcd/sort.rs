//! The order of a role's permissions after etcd has added one.
//!
//! etcd appends the permission, and sorts the list with Go's pattern-defeating quicksort, which is not stable. The order of
//! permissions with the same start decides which of them a later grant replaces. For a list that was sorted, the result
//! differs from a stable insertion only within [`UNSTABLE`] lengths, so this module has only the steps that such lists reach.
//!
//! Go's releases sort differently, and etcd does not tell its peers which one built it. This module follows Go 1.26.

use std::ops::Range;

const UNSTABLE: Range<usize> = 13..50;

/// Adds an item to a list that is sorted by `key`.
pub(super) fn insert<T, K: Ord + ?Sized>(items: &mut Vec<T>, item: T, key: impl Fn(&T) -> &K) {
    items.push(item);
    let len = items.len();
    if UNSTABLE.contains(&len) {
        Sorter { items, key }.sort(0..len, len.ilog2() + 1);
    } else {
        items.sort_by(|a, b| key(a).cmp(key(b)));
    }
}

struct Sorter<'a, T, F> {
    items: &'a mut [T],
    key: F,
}

impl<T, K: Ord + ?Sized, F: Fn(&T) -> &K> Sorter<'_, T, F> {
    fn less(&self, a: usize, b: usize) -> bool {
        (self.key)(&self.items[a]) < (self.key)(&self.items[b])
    }

    /// After `patience` unbalanced partitions, a heap sort takes over.
    fn sort(&mut self, mut part: Range<usize>, mut patience: u32) {
        let (mut was_balanced, mut was_partitioned) = (true, true);
        while part.len() >= UNSTABLE.start {
            if patience == 0 {
                return self.heap_sort(part);
            }
            if !was_balanced {
                self.shuffle(&part);
                patience -= 1;
            }
            let mut samples = [1, 2, 3].map(|quarter| part.start + part.len() / 4 * quarter);
            samples.sort_by_key(|at| (self.key)(&self.items[*at]));
            if was_balanced && was_partitioned && self.items[part.clone()].is_sorted_by_key(&self.key) {
                return;
            }
            // If the pivot equals its predecessor, the items that equal the pivot are in place once they come first.
            let has_no_smaller = part.start > 0 && !self.less(part.start - 1, samples[1]);
            self.items.swap(part.start, samples[1]);
            let (boundary, has_moved) = self.partition(&part, has_no_smaller);
            if has_no_smaller {
                part.start = boundary;
                continue;
            }
            self.items.swap(part.start, boundary - 1);
            let (left, right) = (part.start..boundary - 1, boundary..part.end);
            // The pivot counts for the right part.
            let (len, right_len) = (part.len(), right.len() + 1);
            (was_balanced, was_partitioned) = (left.len().min(right_len) >= len / 8, !has_moved);
            let (shorter, longer) = if left.len() < right_len { (left, right) } else { (right, left) };
            self.sort(shorter, patience);
            part = longer;
        }
        let key = &self.key;
        self.items[part].sort_by(|a, b| key(a).cmp(key(b)));
    }

    /// Moves the items below the pivot, which is the first item, to the front. Returns where the others begin, and whether
    /// any item has moved.
    fn partition(&mut self, part: &Range<usize>, includes_equal: bool) -> (usize, bool) {
        let (pivot, mut unknown, mut has_moved) = (part.start, part.start + 1..part.end, false);
        let is_low = |it: &Self, at| if includes_equal { !it.less(pivot, at) } else { it.less(at, pivot) };
        while !unknown.is_empty() {
            if is_low(self, unknown.start) {
                unknown.start += 1;
            } else if is_low(self, unknown.end - 1) {
                self.items.swap(unknown.start, unknown.end - 1);
                has_moved = true;
            } else {
                unknown.end -= 1;
            }
        }
        (unknown.start, has_moved)
    }

    /// Swaps the three middle items with items that a xorshift generator picks.
    fn shuffle(&mut self, part: &Range<usize>) {
        let (len, mut random) = (part.len(), part.len() as u64);
        for at in len / 4 * 2 - 1..=len / 4 * 2 + 1 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let other = usize::from(random.to_le_bytes()[0]) % (len + 1).next_power_of_two() % len;
            self.items.swap(part.start + at, part.start + other);
        }
    }

    fn heap_sort(&mut self, part: Range<usize>) {
        (0..part.len() / 2).rev().for_each(|root| self.sink(part.start, root, part.len()));
        for len in (1..part.len()).rev() {
            self.items.swap(part.start, part.start + len);
            self.sink(part.start, 0, len);
        }
    }

    fn sink(&mut self, first: usize, root: usize, len: usize) {
        let left = 2 * root + 1;
        let child = left + usize::from(left + 1 < len && self.less(first + left, first + left + 1));
        if child < len && self.less(first + root, first + child) {
            self.items.swap(first + root, first + child);
            self.sink(first, child, len);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected checksum is the result of the same insertions with `sort.Sort` of Go 1.26.
    #[test]
    fn equal_keys_end_up_in_the_order_of_go() {
        let (mut random, mut hasher) = (1_u32, crc32fast::Hasher::new());
        for round in 0..300 {
            let mut items: Vec<(u32, u8)> = Vec::new();
            for number in 0..60 {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                insert(&mut items, ((random >> 16) % (2 + round % 30), number), |item| &item.0);
                items.iter().for_each(|item| hasher.update(&[item.1]));
            }
        }
        assert_eq!(hasher.finalize(), 0xac92_6643);
    }
}
