//! A two-level round-robin queue: over clients, and over each client's connections.
//!
//! Each client gets one item per round, however many it has queued, and its connections take turns. An item
//! from an otherwise idle connection is therefore served soon, and a backlog delays only its own connection.
//!
//! Invariant: the items of one connection leave in FIFO order, and an empty queue retains no client or
//! connection.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// A fair queue of items `T`, where `P` identifies a client and `C` one of its connections.
#[derive(Debug)]
pub(super) struct Rounds<P, C, T> {
    parties: Turns<P, Turns<C, VecDeque<T>>>,
    len: usize,
}

/// One level of the round-robin: the non-empty queues and their order.
#[derive(Debug)]
struct Turns<K, V> {
    order: VecDeque<K>,
    queues: HashMap<K, V>,
}

impl<K, V> Default for Turns<K, V> {
    fn default() -> Self {
        Self { order: VecDeque::new(), queues: HashMap::new() }
    }
}

impl<K: Clone + Eq + Hash, V: Default> Turns<K, V> {
    fn queue(&mut self, key: K) -> &mut V {
        self.queues.entry(key).or_insert_with_key(|key| {
            self.order.push_back(key.clone());
            V::default()
        })
    }

    /// Takes an item from the next queue. `take` also returns whether that queue has more items.
    fn next<T>(&mut self, take: impl FnOnce(&mut V) -> (Option<T>, bool)) -> Option<T> {
        let key = self.order.pop_front()?;
        let (taken, more) = take(self.queues.get_mut(&key)?);
        if more {
            self.order.push_back(key);
        } else {
            self.queues.remove(&key);
        }
        taken
    }
}

impl<P, C, T> Default for Rounds<P, C, T> {
    fn default() -> Self {
        Self { parties: Turns::default(), len: 0 }
    }
}

impl<P: Clone + Eq + Hash, C: Clone + Eq + Hash, T> Rounds<P, C, T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn push(&mut self, party: P, connection: C, item: T) {
        self.len += 1;
        self.parties.queue(party).queue(connection).push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let item = self.parties.next(|party| {
            let item = party.next(|items| {
                let item = items.pop_front();
                (item, !items.is_empty())
            });
            (item, !party.order.is_empty())
        })?;
        self.len -= 1;
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all<T>(rounds: &mut Rounds<&str, u32, T>) -> Vec<T> {
        std::iter::from_fn(|| rounds.pop()).collect()
    }

    #[test]
    fn parties_take_turns_and_so_do_the_connections_of_one() {
        let mut rounds = Rounds::default();
        for number in 0..4 {
            rounds.push("greedy", 1, format!("greedy 1 {number}"));
        }
        rounds.push("greedy", 2, "greedy 2".to_owned());
        rounds.push("small", 3, "small".to_owned());
        assert_eq!(rounds.len(), 6);
        let served = all(&mut rounds);
        assert_eq!(served, ["greedy 1 0", "small", "greedy 2", "greedy 1 1", "greedy 1 2", "greedy 1 3"]);
        assert!(rounds.is_empty() && rounds.parties.queues.is_empty() && rounds.parties.order.is_empty());
    }

    #[test]
    fn who_comes_late_waits_for_one_round_only() {
        let mut rounds = Rounds::default();
        (0..1000).for_each(|number| rounds.push("greedy", 1, number));
        (0..500).for_each(|number| assert_eq!(rounds.pop(), Some(number)));
        rounds.push("small", 2, 7777);
        assert_eq!((rounds.pop(), rounds.pop()), (Some(500), Some(7777)));
        assert_eq!(all(&mut rounds), (501..1000).collect::<Vec<_>>());
    }

    #[test]
    fn nothing_is_lost_and_each_connection_keeps_its_order() {
        let mut rounds = Rounds::default();
        let (mut seed, mut sent, mut served) = (1u64, HashMap::new(), HashMap::new());
        let parties = ["a", "b", "c"];
        let mut take = |rounds: &mut Rounds<&str, u64, (u64, u32)>| {
            let Some((connection, number)) = rounds.pop() else { return false };
            let next = served.entry(connection).or_insert(0);
            assert_eq!(number, *next, "of connection {connection}");
            *next += 1;
            true
        };
        for _ in 0..10_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let connection = (seed >> 33) % 10;
            if (seed >> 40) % 5 < 3 {
                let next = sent.entry(connection).or_insert(0);
                rounds.push(parties[connection as usize % parties.len()], connection, (connection, *next));
                *next += 1;
            } else {
                take(&mut rounds);
            }
        }
        while take(&mut rounds) {}
        assert_eq!(sent, served);
        assert!(rounds.is_empty());
    }
}
