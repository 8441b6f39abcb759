//! A two-level round-robin queue: over clients, and over each client's connections.
//!
//! Each client gets one item per round, however many it has queued, and its connections take turns. An item
//! from an otherwise idle connection is therefore served soon, and a backlog delays only its own connection.
//!
//! Invariant: the items of one connection leave in FIFO order, and an empty queue retains no client or
//! connection.

use std::collections::{BTreeMap, VecDeque};

/// A fair queue of items `T`, where `Client` identifies a client and `Connection` one of its connections.
#[derive(Debug)]
pub struct RoundRobin<Client, Connection, T> {
    clients: Rotation<Client, Rotation<Connection, VecDeque<T>>>,
    len: usize,
}

/// One level of the round-robin: the non-empty queues and their order.
#[derive(Debug)]
struct Rotation<K, V> {
    order: VecDeque<K>,
    queues: BTreeMap<K, V>,
}

impl<K, V> Default for Rotation<K, V> {
    fn default() -> Self {
        Self { order: VecDeque::new(), queues: BTreeMap::new() }
    }
}

impl<K: Clone + Ord, V: Default> Rotation<K, V> {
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

    /// Keeps the queues for which `has_items` returns true.
    fn retain(&mut self, mut has_items: impl FnMut(&mut V) -> bool) {
        self.queues.retain(|_, queue| has_items(queue));
        self.order.retain(|key| self.queues.contains_key(key));
    }
}

impl<Client, Connection, T> Default for RoundRobin<Client, Connection, T> {
    fn default() -> Self {
        Self { clients: Rotation::default(), len: 0 }
    }
}

impl<Client: Clone + Ord, Connection: Clone + Ord, T> RoundRobin<Client, Connection, T> {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends an item to its connection's queue.
    pub fn push(&mut self, client: Client, connection: Connection, item: T) {
        self.len += 1;
        self.clients.queue(client).queue(connection).push_back(item);
    }

    /// Removes the item whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let item = self.clients.next(|client| {
            let item = client.next(|items| {
                let item = items.pop_front();
                (item, !items.is_empty())
            });
            (item, !client.order.is_empty())
        })?;
        self.len -= 1;
        Some(item)
    }

    /// Removes the items that `is_removed` selects. The others keep their turns.
    pub fn remove(&mut self, mut is_removed: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut removed = Vec::new();
        self.clients.retain(|client| {
            client.retain(|items| {
                for _ in 0..items.len() {
                    match items.pop_front_if(|item| is_removed(item)) {
                        Some(item) => removed.push(item),
                        None => items.rotate_left(1),
                    }
                }
                !items.is_empty()
            });
            !client.order.is_empty()
        });
        self.len -= removed.len();
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all<T>(queue: &mut RoundRobin<&str, u32, T>) -> Vec<T> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn clients_and_their_connections_take_turns() {
        let mut queue = RoundRobin::default();
        for number in 0..4 {
            queue.push("greedy", 1, format!("greedy 1 {number}"));
        }
        queue.push("greedy", 2, "greedy 2".to_owned());
        queue.push("small", 3, "small".to_owned());
        assert_eq!(queue.len(), 6);
        let served = all(&mut queue);
        assert_eq!(served, ["greedy 1 0", "small", "greedy 2", "greedy 1 1", "greedy 1 2", "greedy 1 3"]);
        assert!(queue.is_empty() && queue.clients.queues.is_empty() && queue.clients.order.is_empty());
    }

    #[test]
    fn the_items_that_are_not_removed_keep_their_turns() {
        let mut queue = RoundRobin::default();
        for (client, item) in [("c", 1), ("c", 2), ("c", 3), ("b", 4), ("a", 5), ("a", 7)] {
            queue.push(client, 1, item);
        }
        assert_eq!(queue.remove(|item| item % 2 == 0), [4, 2]);
        assert_eq!(queue.len(), 4);
        assert_eq!(all(&mut queue), [1, 5, 3, 7]);
    }

    #[test]
    fn a_late_client_waits_for_one_round_only() {
        let mut queue = RoundRobin::default();
        (0..1000).for_each(|number| queue.push("greedy", 1, number));
        (0..500).for_each(|number| assert_eq!(queue.pop(), Some(number)));
        queue.push("small", 2, 7777);
        assert_eq!((queue.pop(), queue.pop()), (Some(500), Some(7777)));
        assert_eq!(all(&mut queue), (501..1000).collect::<Vec<_>>());
    }

    #[test]
    fn nothing_is_lost_and_each_connection_keeps_its_order() {
        let mut queue = RoundRobin::default();
        let (mut seed, mut sent, mut served) = (1u64, BTreeMap::new(), BTreeMap::new());
        let clients = ["a", "b", "c"];
        let mut take = |queue: &mut RoundRobin<&str, u64, (u64, u32)>| {
            let Some((connection, number)) = queue.pop() else { return false };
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
                queue.push(clients[connection as usize % clients.len()], connection, (connection, *next));
                *next += 1;
            } else {
                take(&mut queue);
            }
        }
        while take(&mut queue) {}
        assert_eq!(sent, served);
        assert!(queue.is_empty());
    }
}
