//! The end of a compact index row, which describes the key's last few versions. A list at an old revision then finds most
//! versions without reading the history.
//!
//! A trail has one step for each earlier version, newest first: the length of its value, the distance to the main
//! revision of the change before it (0 if there is none), and that change's position. The other fields follow from the
//! row, because a trail ends at a creation and at a change of the lease. It may also end within a step.
//!
//! **Invariant:** a trail leads to the changes that the pointers lead to, so it never changes a result.

use super::record::{Cursor, IndexRow, Meta, TRAIL_BYTES_MAX};
use crate::backend::small_bytes::SmallBytes;
use crate::types::Revision;

impl IndexRow {
    /// Encodes the compact row that replaces `old` and its trail. No read goes back beyond `compact_revision`.
    pub(super) fn encode_after(&self, old: &Self, trail: &[u8], compact_revision: i64) -> SmallBytes {
        let mut fields = self.fields(true);
        // Only a transaction changes a key twice at one revision, and it then has no distance.
        let distance = old.meta.prev.map_or(0, |prev| old.latest.main - prev.main);
        if self.before(old.value_len, old.meta.prev).as_ref() == Some(old)
            && (distance > 0 || old.meta.prev.is_none())
        {
            let end = fields.as_slice().len() + TRAIL_BYTES_MAX;
            fields.number(old.value_len.into());
            fields.revision(Revision::new(distance, old.meta.prev.map_or(0, |prev| prev.sub)));
            if old.latest.main > compact_revision {
                fields.extend(&trail[..trail.len().min(end - fields.as_slice().len())]);
            }
        }
        SmallBytes::copy(fields.as_slice())
    }

    /// Follows a trail towards `revision`, and returns the row of the version that it reaches.
    pub(super) fn rewind(mut self, trail: &[u8], revision: i64) -> Self {
        let mut trail = Cursor(trail);
        while self.latest.main > revision
            && let Some(earlier) = self.step(&mut trail)
        {
            self = earlier;
        }
        self
    }

    fn step(&self, trail: &mut Cursor<'_>) -> Option<Self> {
        let (value_len, distance) = (u32::try_from(trail.number()?).ok()?, trail.revision()?);
        let main = self.meta.prev?.main - distance.main;
        self.before(value_len, (distance.main > 0).then(|| Revision::new(main, distance.sub)))
    }

    /// Returns the row of the previous version, if that has the same lease.
    fn before(&self, value_len: u32, prev: Option<Revision>) -> Option<Self> {
        let meta = Meta { version: self.meta.version - 1, prev, ..self.meta };
        (meta.version > 0).then_some(Self { latest: self.meta.prev?, meta, value_len })
    }
}
