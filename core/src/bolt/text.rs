//! Text for etcd's names and password hashes, which need not be UTF-8.
//!
//! A byte that is not part of valid UTF-8 becomes two of Unicode's noncharacters, which are reserved for a program's own use.
//! So does each byte of such a noncharacter. All other text stays as it is.
//!
//! Invariant: different bytes get different texts, and [`bytes()`] restores the bytes.

use std::borrow::Cow;

/// The first of 16 characters for the high half of a byte. The characters for the low half follow.
const HIGH: u32 = 0xfdd0;
const LOW: u32 = HIGH + 16;

/// A text that [`text`] never returns.
pub const IMPOSSIBLE: &str = "\u{fdd0}";

fn half(letter: char, first: u32) -> Option<u8> {
    u32::from(letter).checked_sub(first).filter(|half| *half < 16).map(|half| half.to_le_bytes()[0])
}

fn escape(bytes: &[u8], out: &mut String) {
    let halves = |byte: &u8| [HIGH + u32::from(byte >> 4), LOW + u32::from(byte & 15)];
    out.extend(bytes.iter().flat_map(halves).filter_map(char::from_u32));
}

/// Returns the text for some bytes.
pub fn text(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match half(letter, HIGH).or(half(letter, LOW)) {
                Some(_) => escape(letter.encode_utf8(&mut [0; 4]).as_bytes(), &mut out),
                None => out.push(letter),
            }
        }
        escape(chunk.invalid(), &mut out);
    }
    out
}

/// Returns the bytes that a result of [`text`] stands for. Any other text stands for its own bytes.
pub fn bytes(escaped: &str) -> Cow<'_, [u8]> {
    let (mut out, mut letters) = (Vec::new(), escaped.chars());
    while let Some(letter) = letters.next() {
        match half(letter, HIGH) {
            Some(high) => {
                out.extend(letters.next().and_then(|low| half(low, LOW)).map(|low| high << 4 | low))
            }
            None => out.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    if text(&out) == escaped { out.into() } else { escaped.as_bytes().into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn any_bytes_are_restored_from_their_text() {
        assert_eq!(text("r\u{f4}le".as_bytes()), "r\u{f4}le");
        let parts: [&[u8]; 7] =
            [b"a", b"\xff", b"\xef", b"\xb7", b"\x90", IMPOSSIBLE.as_bytes(), "\u{fddf}\u{fdef}".as_bytes()];
        let mut rng = Rng::new(1);
        for _ in 0..2000 {
            let raw: Vec<u8> =
                (0..rng.below(6)).flat_map(|_| parts[rng.below(7) as usize]).copied().collect();
            assert_eq!(bytes(&text(&raw)), raw);
            assert_ne!(text(&raw), IMPOSSIBLE);
        }
    }
}
