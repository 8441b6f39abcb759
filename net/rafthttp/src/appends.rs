//! The format of the stream on which a leader of etcd sends its appends. Each frame begins with a byte for its kind, and all
//! numbers are big-endian `u64`s.
//!
//! | Kind | Meaning | Contents |
//! |---|---|---|
//! | 0 | the stream is alive | nothing |
//! | 1 | an append that continues the previous one in its term | the number of entries, each entry after its length, the commit index |
//! | 2 | any other append | the message after its length |

use cairn_net::peer::MESSAGE_BYTES_MAX;
use prost::Message as _;

use crate::entry::Entry;
use crate::frames::Frames;
use crate::message::{APPEND, Message};

/// Decodes one stream.
#[derive(Default)]
pub(crate) struct Appends {
    expected: Expected,
    /// The append that continues the previous one, with the entries that have arrived.
    next: Message,
    /// The memory of those entries.
    bytes: usize,
}

#[derive(Clone, Copy, Default)]
enum Expected {
    #[default]
    Kind,
    Count,
    /// This many entries, and then the commit index.
    Entries(u64),
    Message,
}

impl Appends {
    /// Returns the next message, or `None` if it is not complete yet.
    pub(crate) fn pop(&mut self, frames: &mut Frames) -> Result<Option<Message>, String> {
        loop {
            match self.expected {
                Expected::Kind => match frames.pop_array() {
                    None => return Ok(None),
                    Some([0]) => {}
                    Some([1]) => self.expected = Expected::Count,
                    Some([2]) => self.expected = Expected::Message,
                    Some([kind]) => return Err(format!("a frame has the unknown kind {kind}")),
                },
                Expected::Count => {
                    let Some(count) = frames.pop_array() else { return Ok(None) };
                    self.expected = Expected::Entries(u64::from_be_bytes(count));
                }
                Expected::Entries(0) => {
                    let Some(commit) = frames.pop_array() else { return Ok(None) };
                    let message =
                        Message { commit: u64::from_be_bytes(commit), ..std::mem::take(&mut self.next) };
                    return Ok(Some(self.complete(message)));
                }
                Expected::Entries(count) => {
                    let Some(entry) = frames.pop()? else { return Ok(None) };
                    self.bytes += size_of::<Entry>() + entry.len();
                    if self.bytes > MESSAGE_BYTES_MAX {
                        return Err(format!("an append exceeds the limit of {MESSAGE_BYTES_MAX} bytes"));
                    }
                    self.next.entries.push(Entry::decode(entry).map_err(|error| error.to_string())?);
                    self.expected = Expected::Entries(count - 1);
                }
                Expected::Message => return Ok(frames.pop_message()?.map(|message| self.complete(message))),
            }
        }
    }

    fn complete(&mut self, message: Message) -> Message {
        let Message { to, from, term, .. } = message;
        let index = message.entries.last().map_or(message.index, |entry| entry.index);
        let next = Message { kind: APPEND, to, from, term, log_term: term, index, ..Message::default() };
        *self = Self { next, ..Self::default() };
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frames::encode;

    fn decode(stream: &[u8], chunk_bytes: usize) -> Result<Vec<Message>, String> {
        let (mut frames, mut appends, mut decoded) = (Frames::default(), Appends::default(), Vec::new());
        for chunk in stream.chunks(chunk_bytes) {
            frames.push(chunk);
            while let Some(message) = appends.pop(&mut frames)? {
                decoded.push(message);
            }
        }
        Ok(decoded)
    }

    #[test]
    fn a_short_append_continues_its_predecessor_in_chunks_of_any_size() {
        let entry = |index| Entry { term: 3, index, data: "data".into(), ..Entry::default() };
        let append = |log_term, index, entries, commit| Message {
            kind: APPEND,
            to: 1,
            from: 2,
            term: 3,
            log_term,
            index,
            entries,
            commit,
            ..Message::default()
        };
        let sent = [
            append(2, 7, vec![entry(8)], 7),
            append(3, 8, vec![entry(9), entry(10)], 8),
            append(3, 10, vec![], 10),
        ];
        let mut stream = [&[0, 2], &encode(&sent[0])[..]].concat();
        for short in &sent[1..] {
            stream.extend([0, 1]);
            stream.extend((short.entries.len() as u64).to_be_bytes());
            stream.extend(short.entries.iter().flat_map(encode));
            stream.extend(short.commit.to_be_bytes());
        }
        for chunk_bytes in 1..=stream.len() {
            assert_eq!(decode(&stream, chunk_bytes).unwrap(), sent);
        }
        assert!(decode(&[3], 1).is_err());
        assert!(decode(&[&[1][..], &[0xff; 16]].concat(), 1).is_err());
    }
}
