//! The overlay's keys and values: small strings are stored inline, and large strings are shared.
//!
//! Every revision, nearly every index row and many keys are small. Storing them inline avoids an allocation
//! and a reference count, and lets a search compare them without following a pointer.
//!
//! **Invariant:** equality and order depend only on the bytes, not on the representation.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;

use bytes::Bytes;

/// The largest inline string that, with its length, fits in the space of the shared variant.
const INLINE_BYTES_MAX: usize = 38;

/// An immutable byte string.
#[derive(Clone, Debug)]
pub(crate) enum SmallBytes {
    Inline { len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Shared(Bytes),
}

impl SmallBytes {
    /// Copies the bytes.
    pub(crate) fn copy(bytes: &[u8]) -> Self {
        Self::inline(bytes).unwrap_or_else(|| Self::Shared(Bytes::copy_from_slice(bytes)))
    }

    /// Copies a small string, or shares a large string.
    pub(crate) fn share(bytes: &Bytes) -> Self {
        Self::inline(bytes).unwrap_or_else(|| Self::Shared(bytes.clone()))
    }

    /// Converts to [`Bytes`], copying an inline string.
    pub(crate) fn to_bytes(&self) -> Bytes {
        match self {
            Self::Inline { .. } => Bytes::copy_from_slice(self),
            Self::Shared(bytes) => bytes.clone(),
        }
    }

    pub(super) fn inline(source: &[u8]) -> Option<Self> {
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes.get_mut(..source.len())?.copy_from_slice(source);
        Some(Self::Inline { len: source.len() as u8, bytes })
    }
}

impl Deref for SmallBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for SmallBytes {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl PartialEq for SmallBytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for SmallBytes {}

impl PartialOrd for SmallBytes {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SmallBytes {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self, other)
    }
}

/// Compares two keys. Most revisions differ in their first 8 bytes, which compare as one integer without a call of `memcmp`.
#[inline]
pub(super) fn compare(left: &[u8], right: &[u8]) -> Ordering {
    match (left.first_chunk(), right.first_chunk()) {
        (Some(left), Some(right)) if left != right => {
            u64::from_be_bytes(*left).cmp(&u64::from_be_bytes(*right))
        }
        _ => left.cmp(right),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_and_order_do_not_depend_on_the_representation() {
        let mut texts = Vec::new();
        for len in [0, 1, 15, 16, 17, INLINE_BYTES_MAX, INLINE_BYTES_MAX + 1, 300] {
            texts.push(Bytes::from(vec![0; len]));
            for at in [0, 7, 15, 16, INLINE_BYTES_MAX].into_iter().filter(|at| *at < len) {
                texts.push((0..len).map(|position| if position == at { 0xff } else { 0 }).collect());
            }
        }
        for left in &texts {
            assert_eq!(SmallBytes::copy(left).to_bytes(), left);
            for right in &texts {
                for stored in [SmallBytes::share(right), SmallBytes::Shared(right.clone())] {
                    assert_eq!(SmallBytes::copy(left).cmp(&stored), left.cmp(right), "{left:?} {right:?}");
                    assert_eq!(SmallBytes::copy(left) == stored, left == right);
                }
            }
        }
    }
}
