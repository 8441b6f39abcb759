//! Bounds the text of clients that a log or a trace stores. A key or a name may be as large as a request, and needs no
//! permission, so a few requests could otherwise displace a whole log.

use std::borrow::Cow;

/// The number of bytes that are kept of a key, a name or a path.
pub(crate) const NAME_BYTES_MAX: usize = 512;

/// Cuts a text to `bytes_max`, and then appends its full length.
pub fn text(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    let start = (0..=bytes_max).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    [start, &mark(text.len())].concat().into()
}

/// Returns the excerpt of a name or a path.
pub(crate) fn name(name: &str) -> String {
    text(name, NAME_BYTES_MAX).into_owned()
}

/// Returns the excerpt of a key. It is a copy, because even a short key may keep a large request in memory.
pub(crate) fn key(key: &[u8]) -> Vec<u8> {
    if key.len() <= NAME_BYTES_MAX {
        key.to_vec()
    } else {
        [&key[..NAME_BYTES_MAX], mark(key.len()).as_bytes()].concat()
    }
}

fn mark(bytes: usize) -> String {
    format!("...({bytes} bytes)")
}
