//! Fuzzes the decoder of compressed values.

use cairn_core::compression::{RATIO_MAX, compress, decompress};

use super::Format;

/// The plain length in two bytes, followed by the stored value.
pub(super) const VALUE: Format = Format { seeds, run: decode };

fn seeds() -> Vec<Vec<u8>> {
    let numbers = String::from_iter((0..300).map(|number| format!(r#""f:name{}":{{}},"#, number * number)));
    let seed = |plain: String| {
        [(plain.len() as u16).to_le_bytes().to_vec(), compress(plain.as_bytes()).unwrap()].concat()
    };
    [numbers, "a".repeat(300), r#"{"apiVersion":"v1","kind":"Pod"}"#.repeat(5)].map(seed).into()
}

fn decode(input: &[u8]) -> bool {
    let Some((len, stored)) = input.split_first_chunk() else { return false };
    let len = usize::from(u16::from_le_bytes(*len));
    let Ok(plain) = decompress(stored, len) else { return false };
    assert!(plain.len() == len && len <= RATIO_MAX * stored.len());
    assert!(compress(&plain).is_none_or(|again| decompress(&again, len) == Ok(plain)));
    true
}
