//! Numbers the kinds of things that a node receives and emits. The numbers come from the variants of the core's enums, so
//! the search sees a new input, output, event, error or message without a change here.

use std::hash::{Hash as _, Hasher};
use std::mem::discriminant;

use cairn_core::decode;
use cairn_core::identity::{Identity, Tip};
use cairn_core::node::{Input, Output};
use cairn_core::types::Term;

/// Each enum has this many numbers. The numbers of the first family stand for facts that become true.
pub(crate) const FAMILY: usize = 128;
pub(crate) const KINDS: usize = 8 * FAMILY;

/// Reads the number that a discriminant hashes.
struct Variant(u8);

impl Hasher for Variant {
    fn finish(&self) -> u64 {
        self.0.into()
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(0, |all, byte| all | byte);
    }
}

fn kind<T>(family: usize, value: &T) -> usize {
    let mut variant = Variant(0);
    discriminant(value).hash(&mut variant);
    family * FAMILY + variant.finish() as usize % FAMILY
}

/// Returns a message from its variant on. A message starts with its format, and in format 2 with its stamp.
fn body(message: &[u8]) -> &[u8] {
    let Some((&format, rest)) = message.split_first() else { return message };
    let stamp =
        (format == 2).then(|| decode::from_slice::<(Identity, Tip, Term)>(rest).expect("the stamp is valid"));
    &rest[stamp.map_or(0, |(_, bytes)| bytes)..]
}

/// Returns whether a message is one of Raft's, which have the first variant.
pub(crate) fn is_raft(message: &[u8]) -> bool {
    body(message).first() == Some(&0)
}

/// Returns a number below 64. The first variant continues with Raft's type, which bincode has doubled.
pub(crate) fn of_message(message: &[u8]) -> usize {
    usize::from(match *body(message) {
        [0, raft, ..] => 63 - raft / 2 % 64,
        [variant, ..] => variant % 64,
        _ => 0,
    })
}

pub(crate) fn of_input(input: &Input) -> usize {
    match input {
        Input::Peer { message, .. } => FAMILY + of_message(message),
        Input::Request { request, .. } => kind(2, request),
        _ => kind(3, input),
    }
}

pub(crate) fn of_output(output: &Output) -> usize {
    match output {
        Output::Send { message, .. } => 4 * FAMILY + of_message(message),
        Output::Event(event) => kind(5, event),
        Output::Reply { result: Err(error), .. } => kind(6, error),
        _ => kind(7, output),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_depends_only_on_the_variant() {
        let [one, two] = [1, 2].map(|seq| of_input(&Input::Appended { seq }));
        assert!(one == two && one != of_input(&Input::Wakeup) && one < KINDS);
    }
}
