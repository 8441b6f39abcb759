//! Repeats appends that have arrived in reverse order.
//!
//! A leader of etcd 3.7.1 sends each batch of messages from the last to the first. A follower accepts only the append
//! that arrives last, and the leader sends the others again, also in reverse order. The traffic of a catch-up would
//! therefore grow with the square of the backlog.
//!
//! Invariant: no message is delayed or dropped. Raft tolerates repeated appends.

use std::collections::VecDeque;

use prost::Message as _;

use crate::message::{APPEND, Message};

/// The most bytes that one stream keeps. The leader sends the later entries again.
const KEPT_BYTES_MAX: usize = 64 << 20;

/// A stream's latest appends, each of which has arrived just after its successor in the log.
#[derive(Default)]
pub(crate) struct Reversed {
    /// The appends in the order of the log.
    appends: VecDeque<Message>,
    bytes: usize,
}

impl Reversed {
    /// Records the stream's next message, and returns the appends to repeat before that message.
    pub(crate) fn before(&mut self, message: &Message) -> impl Iterator<Item = Message> + use<> {
        let last = message.entries.last().filter(|_| message.kind == APPEND).map(|entry| entry.index);
        let is_successor = |next: &Message| next.term == message.term && Some(next.index) == last;
        let ended = if self.appends.front().is_some_and(is_successor) {
            Self::default()
        } else {
            std::mem::take(self)
        };
        if last.is_some() {
            self.bytes += message.encoded_len();
            self.appends.push_front(message.clone());
        }
        while self.bytes > KEPT_BYTES_MAX
            && let Some(latest) = self.appends.pop_back()
        {
            self.bytes -= latest.encoded_len();
        }
        ended.appends.into_iter().skip(1)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::entry::Entry;

    /// Passes one append for each index and then a heartbeat, and returns the indexes that are repeated.
    fn repeated(indexes: &[u64], entry_bytes: usize) -> Vec<u64> {
        let (mut reversed, data) = (Reversed::default(), Bytes::from(vec![0; entry_bytes]));
        let appends = indexes.iter().map(|&index| {
            let entries = vec![Entry { index, data: data.clone(), ..Entry::default() }];
            Message { kind: APPEND, index: index - 1, entries, ..Message::default() }
        });
        let messages = appends.chain([Message::link_heartbeat()]);
        messages.flat_map(|message| reversed.before(&message)).map(|append| append.entries[0].index).collect()
    }

    #[test]
    fn only_appends_that_came_before_their_predecessors_are_repeated() {
        assert!(repeated(&[1, 2, 2, 3, 9, 4], 1).is_empty());
        assert_eq!(repeated(&[3, 2, 1, 4, 6, 5], 1), [2, 3, 6]);
    }

    #[test]
    fn a_large_batch_keeps_its_first_entries() {
        assert_eq!(repeated(&[6, 5, 4, 3, 2, 1], KEPT_BYTES_MAX / 4), [2, 3]);
    }
}
