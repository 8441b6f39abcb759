//! Building, splitting and mutating fuzz inputs.
//!
//! Most inputs are lists of parts, such as pages or records. A separator divides them, so inserting a byte into one
//! part does not shift the others, and padding need not be part of the input.

use cairn_core::bolt::message::{put_int, put_varint};
use cairn_core::rng::Rng;

const SEPARATOR: [u8; 2] = [0xf5, b'|'];
const PARTS_MAX: usize = 64;

pub(super) fn join(parts: &[Vec<u8>]) -> Vec<u8> {
    parts.join(&SEPARATOR[..])
}

/// Returns at least one part.
pub(super) fn split(mut input: &[u8]) -> Vec<&[u8]> {
    // The regex crate is not instrumented, which makes it much faster than a loop here.
    static PATTERN: std::sync::LazyLock<regex::bytes::Regex> = std::sync::LazyLock::new(|| {
        regex::bytes::Regex::new(&format!(r"(?-u)\x{:x}\x{:x}", SEPARATOR[0], SEPARATOR[1])).unwrap()
    });
    let mut parts = Vec::new();
    while let Some(found) = PATTERN.find(input).filter(|_| parts.len() < PARTS_MAX) {
        parts.push(&input[..found.start()]);
        input = &input[found.end()..];
    }
    parts.push(input);
    parts
}

/// Pads with zeros to one or more whole units.
pub(super) fn padded(part: &[u8], unit: usize) -> Vec<u8> {
    let mut bytes = vec![0; part.len().max(1).next_multiple_of(unit)];
    put(&mut bytes, 0, part);
    bytes
}

pub(super) fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

/// Reads a little-endian integer.
pub(super) fn integer(bytes: &[u8], at: usize, width: usize) -> usize {
    let mut value = [0; size_of::<usize>()];
    put(&mut value, 0, &bytes[at..at + width]);
    usize::from_le_bytes(value)
}

/// Encodes pairs of value and width as little-endian integers.
pub(super) fn integers(values: &[(usize, usize)]) -> Vec<u8> {
    values.iter().flat_map(|(value, width)| value.to_le_bytes().into_iter().take(*width)).collect()
}

/// Damages files after their checksums were computed. An edit is a file, a 16-bit offset and a mask.
/// Mask 255 truncates the file.
pub(super) fn damage(files: &mut [Vec<u8>], edits: &[u8]) {
    for edit in edits.as_chunks::<4>().0.iter().take(8) {
        let Some(file) = usize::from(edit[0]).checked_rem(files.len()).map(|at| &mut files[at]) else {
            return;
        };
        match integer(edit, 1, 2).checked_rem(file.len()) {
            Some(at) if edit[3] == 255 => file.truncate(at),
            Some(at) => file[at] ^= edit[3],
            None => {}
        }
    }
}

/// A protobuf message with integer and length-delimited fields.
pub(super) fn message(numbers: &[(u64, i64)], strings: &[(u64, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    numbers.iter().for_each(|(field, value)| put_int(&mut out, *field, *value));
    for (field, value) in strings {
        put_varint(&mut out, field << 3 | 2);
        put_varint(&mut out, value.len() as u64);
        out.extend_from_slice(value);
    }
    out
}

/// Makes one change, often to a boundary value in one of the integer encodings that the parsers read.
pub(crate) fn mutate(rng: &mut Rng, input: &mut Vec<u8>) {
    if input.is_empty() {
        return;
    }
    let at = rng.below(input.len() as u64) as usize;
    let boundary = [0_u64, 0, 1 << 31, 1 << 32, 1 << 63][rng.below(5) as usize].wrapping_sub(rng.below(3));
    let width = 1 << rng.below(4);
    let (removed, inserted) = match rng.below(10) {
        0 => (1, vec![input[at] ^ 1 << rng.below(8)]),
        1 => (1, vec![rng.below(16) as u8]),
        2 => (width, Vec::new()),
        3 => (0, input[at..input.len().min(at + width)].repeat(1 << rng.below(7))),
        4 | 5 => (width, boundary.to_le_bytes()[..width].to_vec()),
        6 => (8, boundary.to_be_bytes().to_vec()),
        7 => (1, boundary.to_string().into_bytes()),
        // bincode's varint, then protobuf's.
        8 => (1, [&[253][..], &boundary.to_le_bytes()].concat()),
        _ => {
            let mut varint = Vec::new();
            put_varint(&mut varint, boundary);
            (1, varint)
        }
    };
    input.splice(at..input.len().min(at + removed), inserted);
}
