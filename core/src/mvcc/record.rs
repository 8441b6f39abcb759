//! The encoding of the store's rows.
//!
//! A *history* row records one change to a key at a revision. An *index* row records a key's current state:
//! its latest revision, the same metadata, and the value's length. Both start with a format byte and a flags
//! byte. Numbers are LEB128, and fields that are usually zero are omitted. Decoding slices the row, so plain values
//! are never copied.
//!
//! A cluster that compresses writes *compact* rows: a history row if its value shrinks, and every index row. Such an
//! index row may end with a [trail](super::trail).
//!
//! **Invariant:** decoding returns exactly what was encoded, or a [`Fatal`] that names the row.

use std::borrow::Cow;

use bytes::Bytes;

use crate::backend::small_bytes::SmallBytes;
use crate::backend::{COMPACT_ROW, Table};
use crate::compression;
use crate::error::Fatal;
use crate::types::{KeyValue, KeyValueRef, LeaseId, Revision};

/// The format of a history row.
const FORMAT: u8 = 1;
/// The format of an index row that is not compact.
const INDEX_FORMAT: u8 = 2;
/// The longest trail of an index row, which holds about eight steps.
pub(super) const TRAIL_BYTES_MAX: usize = 48;
const FLAG_TOMBSTONE: u8 = 1;
const FLAG_PREV: u8 = 2;
const LEASE: u8 = 4;
const FLAGS: u8 = FLAG_TOMBSTONE | FLAG_PREV | LEASE;

/// A key's metadata in a row. All numbers are zero in a tombstone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) create_revision: i64,
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    pub(super) tombstone: bool,
    /// The key's previous change, which may be a deletion. That row may have been compacted.
    pub(super) prev: Option<Revision>,
}

impl Meta {
    /// Returns the key's previous *live* version. A creation has none, even after an earlier deletion.
    pub(super) fn prev_live(&self) -> Option<Revision> {
        if self.tombstone || self.version > 1 { self.prev } else { None }
    }
}

/// A history row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) meta: Meta,
}

/// A history row that borrows its key and value.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordRef<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: StoredValue<'a>,
    pub(super) meta: Meta,
}

/// A value as a history row holds it.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredValue<'a> {
    pub(super) bytes: &'a [u8],
    /// The difference from the plain length, which is 0 for a plain value.
    pub(super) saved: usize,
}

impl<'a> StoredValue<'a> {
    /// Returns the plain length.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + self.saved
    }

    /// Returns the value as clients see it. `revision` names the row in an error.
    #[inline]
    pub(super) fn plain(&self, revision: &[u8]) -> Result<Cow<'a, [u8]>, Fatal> {
        if self.saved == 0 {
            return Ok(Cow::Borrowed(self.bytes));
        }
        let plain = compression::decompress(self.bytes, self.len());
        plain.map(Cow::Owned).map_err(|error| corrupt(Table::History, revision, &error.to_string()))
    }
}

/// An index row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexRow {
    pub(super) latest: Revision,
    pub(super) meta: Meta,
    /// The length of the value at the latest revision.
    pub(super) value_len: u32,
}

/// Narrows a value length or a row position. Request and memory limits keep both far below 2^32.
pub(super) fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("row counts and value lengths fit in 32 bits")
}

/// The fields of a row without its key and value, encoded on the stack.
pub(super) struct Fields {
    /// Room for the format, the flags, a lease, up to seven numbers and a trail.
    bytes: [u8; 2 + 8 + 7 * NUMBER_BYTES_MAX + TRAIL_BYTES_MAX],
    len: usize,
}

impl Fields {
    fn new(start: &[u8], meta: &Meta) -> Self {
        let flag = |on: bool, flag| if on { flag } else { 0 };
        let mut out = Self { bytes: [0; _], len: 0 };
        out.extend(start);
        out.byte(
            flag(meta.tombstone, FLAG_TOMBSTONE)
                | flag(meta.prev.is_some(), FLAG_PREV)
                | flag(meta.lease != 0, LEASE),
        );
        if !meta.tombstone {
            out.number(meta.create_revision);
            out.number(meta.version);
        }
        if let Some(prev) = meta.prev {
            out.revision(prev);
        }
        if meta.lease != 0 {
            out.extend(&meta.lease.to_le_bytes());
        }
        out
    }

    fn byte(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    pub(super) fn number(&mut self, number: i64) {
        let mut rest = number as u64;
        while rest >= 0x80 {
            self.byte(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.byte(rest as u8);
    }

    pub(super) fn revision(&mut self, revision: Revision) {
        self.number(revision.main);
        self.number(revision.sub);
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The maximum length of a LEB128 number, at seven bits per byte.
const NUMBER_BYTES_MAX: usize = 10;

/// The undecoded remainder of a row.
pub(super) struct Cursor<'a>(pub(super) &'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.0.split_at_checked(count)?;
        self.0 = tail;
        Some(head)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1).map(|bytes| bytes[0])
    }

    /// Has a fast path for one and two bytes, because a large range decodes many short numbers per key.
    #[inline(always)]
    pub(super) fn number(&mut self) -> Option<i64> {
        let (number, rest) = match *self.0 {
            [low @ ..0x80, ref rest @ ..] => (i64::from(low), rest),
            [low, high @ ..0x80, ref rest @ ..] => (i64::from(low & 0x7f) | i64::from(high) << 7, rest),
            _ => return self.multibyte_number(),
        };
        self.0 = rest;
        Some(number)
    }

    fn multibyte_number(&mut self) -> Option<i64> {
        let mut number = 0_u64;
        for (at, byte) in self.0.iter().enumerate().take(NUMBER_BYTES_MAX) {
            number |= u64::from(byte & 0x7f) << (7 * at);
            if *byte < 0x80 {
                self.0 = &self.0[at + 1..];
                return i64::try_from(number).ok();
            }
        }
        None
    }

    #[inline(always)]
    pub(super) fn revision(&mut self) -> Option<Revision> {
        Some(Revision::new(self.number()?, self.number()?))
    }

    /// Decodes the metadata that follows the format byte.
    #[inline(always)]
    fn meta(&mut self) -> Option<Meta> {
        let flags = self.byte()?;
        if flags & !FLAGS != 0 {
            return None;
        }
        let mut meta = Meta { tombstone: flags & FLAG_TOMBSTONE != 0, ..Meta::default() };
        if !meta.tombstone {
            meta.create_revision = self.number()?;
            meta.version = self.number()?;
        }
        if flags & FLAG_PREV != 0 {
            meta.prev = Some(self.revision()?);
        }
        if flags & LEASE != 0 {
            meta.lease = i64::from_le_bytes(self.take(8)?.try_into().ok()?);
        }
        let valid = if meta.tombstone { meta.prev.is_some() } else { meta.version > 0 };
        valid.then_some(meta)
    }
}

/// Builds the error for a corrupt row.
pub(super) fn corrupt(table: Table, key: &[u8], what: &str) -> Fatal {
    Fatal::corrupt(format!(
        "the state database is corrupt: table {table:?}, key {}: {what}; restore the member from a snapshot, \
         or remove it from the cluster, delete its data directory and add it again",
        key.escape_ascii()
    ))
}

impl Record {
    /// Encodes a history row. The result ends with the key and the value.
    pub(super) fn encode(key: &[u8], value: &[u8], meta: &Meta) -> Bytes {
        Self::encode_after(&[FORMAT], key, value, meta)
    }

    /// Encodes a compact history row, whose value has `len` bytes when it is plain.
    pub(super) fn encode_compressed(key: &[u8], stored: &[u8], len: usize, meta: &Meta) -> Bytes {
        let [a, b, c, d] = to_u32(len - stored.len()).to_le_bytes();
        Self::encode_after(&[COMPACT_ROW, a, b, c, d], key, stored, meta)
    }

    fn encode_after(start: &[u8], key: &[u8], value: &[u8], meta: &Meta) -> Bytes {
        let mut fields = Fields::new(start, meta);
        fields.number(key.len() as i64);
        [fields.as_slice(), key, value].concat().into()
    }

    /// Decodes the history row at `revision`.
    pub(super) fn decode(revision: &[u8], row: &Bytes) -> Result<Self, Fatal> {
        let RecordRef { key, value, meta } = RecordRef::decode(revision, row)?;
        let value = match value.plain(revision)? {
            Cow::Borrowed(value) => row.slice_ref(value),
            Cow::Owned(value) => value.into(),
        };
        Ok(Self { key: row.slice_ref(key), value, meta })
    }

    /// Converts to the form that clients see. A deletion has only the key and its revision.
    pub(super) fn into_key_value(self, mod_revision: i64) -> KeyValue {
        KeyValue {
            key: self.key,
            create_revision: self.meta.create_revision,
            mod_revision,
            version: self.meta.version,
            value: self.value,
            lease: self.meta.lease,
        }
    }
}

impl<'a> RecordRef<'a> {
    /// Returns the key after the change, with its plain `value`. Every field of a bump marker is empty.
    pub(super) fn key_value(&self, mod_revision: i64, value: &'a [u8]) -> KeyValueRef<'a> {
        let Self { key, meta: Meta { create_revision, version, lease, .. }, .. } = *self;
        if key.is_empty() {
            return KeyValueRef::default();
        }
        KeyValueRef { key, create_revision, mod_revision, version, value, lease }
    }

    /// Decodes the history row at `revision`.
    #[inline]
    pub(super) fn decode(revision: &[u8], row: &'a [u8]) -> Result<Self, Fatal> {
        let decode = || {
            let mut cursor = Cursor(row);
            let saved = Table::History.saved_bytes(row) as usize;
            match cursor.byte()? {
                FORMAT => {}
                COMPACT_ROW if saved > 0 => _ = cursor.take(size_of::<u32>())?,
                _ => return None,
            }
            let meta = cursor.meta()?;
            let key_len = usize::try_from(cursor.number()?).ok()?;
            let (key, value) = (cursor.take(key_len)?, StoredValue { bytes: cursor.0, saved });
            // Only a bump marker has the empty key.
            let is_empty = value.len() == 0;
            let valid =
                if key.is_empty() { !meta.tombstone && is_empty } else { !meta.tombstone || is_empty };
            (valid && saved / compression::RATIO_MAX <= value.bytes.len()).then_some(Self {
                key,
                value,
                meta,
            })
        };
        decode().ok_or_else(|| corrupt(Table::History, revision, "the row is not a valid change record"))
    }
}

impl IndexRow {
    /// Encodes an index row without a trail.
    pub(super) fn encode(&self, is_compact: bool) -> SmallBytes {
        SmallBytes::copy(self.fields(is_compact).as_slice())
    }

    pub(super) fn fields(&self, is_compact: bool) -> Fields {
        let mut fields = Fields::new(&[if is_compact { COMPACT_ROW } else { INDEX_FORMAT }], &self.meta);
        fields.revision(self.latest);
        fields.number(i64::from(self.value_len));
        fields
    }

    /// Decodes the index row of `key`.
    #[inline]
    pub(super) fn decode(key: &[u8], row: &[u8]) -> Result<Self, Fatal> {
        Self::decode_with_trail(key, row).map(|(row, _)| row)
    }

    /// Like [`IndexRow::decode`], and also returns the row's trail.
    #[inline]
    pub(super) fn decode_with_trail<'a>(key: &[u8], row: &'a [u8]) -> Result<(Self, &'a [u8]), Fatal> {
        let decode = || {
            let mut cursor = Cursor(row);
            let trail_bytes_max = match cursor.byte()? {
                INDEX_FORMAT => 0,
                COMPACT_ROW => TRAIL_BYTES_MAX,
                _ => return None,
            };
            let (meta, latest) = (cursor.meta()?, cursor.revision()?);
            let value_len = u32::try_from(cursor.number()?).ok()?;
            (cursor.0.len() <= trail_bytes_max).then_some((Self { latest, meta, value_len }, cursor.0))
        };
        decode().ok_or_else(|| corrupt(Table::Index, key, "the row is not a valid index row"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn any_meta(rng: &mut Rng) -> Meta {
        let number = |rng: &mut Rng| (rng.next_u64() >> (1 + rng.below(63))) as i64;
        let prev = Some(Revision::new(number(rng), number(rng)));
        if rng.chance(1, 4) {
            return Meta { tombstone: true, prev, ..Meta::default() };
        }
        Meta {
            create_revision: number(rng),
            version: number(rng).max(1),
            lease: if rng.chance(1, 2) { rng.next_u64() as i64 } else { 0 },
            tombstone: false,
            prev: prev.filter(|_| rng.chance(1, 2)),
        }
    }

    #[test]
    fn rows_survive_encoding_and_torn_rows_do_not() {
        for seed in 0..2000 {
            let mut rng = Rng::new(seed);
            let value_len = rng.below(1 << 21) as u32;
            let row = IndexRow { latest: Revision::new(seed as i64, 7), meta: any_meta(&mut rng), value_len };
            let bytes = row.encode(seed % 2 == 0);
            assert_eq!(IndexRow::decode(b"k", &bytes).unwrap(), row);
            for cut in 0..bytes.len() {
                assert!(IndexRow::decode(b"k", &bytes[..cut]).is_err());
            }
            let meta = any_meta(&mut rng);
            let value: &[u8] = if meta.tombstone { b"" } else { b"value" };
            let bytes = Record::encode(b"key", value, &meta);
            let record = Record::decode(b"r", &bytes).unwrap();
            assert_eq!((&record.key[..], &record.value[..], record.meta), (&b"key"[..], value, meta));
        }
    }

    #[test]
    fn a_corruption_error_names_the_row() {
        let error = IndexRow::decode(b"a\xff", b"\x03\x00").unwrap_err();
        assert!(error.message.contains("table Index") && error.message.contains("a\\xff"), "{error}");
        assert!(Record::decode(b"r", &Bytes::from_static(b"\x01\x08")).is_err());
    }

    /// Stored rows outlive releases, so these bytes may change only together with [`FORMAT`].
    #[test]
    fn the_format_is_pinned() {
        let meta = Meta {
            create_revision: 300,
            version: 2,
            lease: 5,
            tombstone: false,
            prev: Some(Revision::new(301, 1)),
        };
        let record = Record::encode(b"k", b"v", &meta);
        assert_eq!(&record[..], b"\x01\x06\xac\x02\x02\xad\x02\x01\x05\0\0\0\0\0\0\0\x01kv");
        let row = IndexRow { latest: Revision::new(302, 0), meta, value_len: 300 };
        let bytes = b"\x02\x06\xac\x02\x02\xad\x02\x01\x05\0\0\0\0\0\0\0\xae\x02\0\xac\x02";
        assert_eq!(&row.encode(false)[..], bytes);
        assert_eq!(row.encode(true)[..], [b"\x03", &bytes[1..]].concat());
        let compressed = Record::encode_compressed(b"k", b"v", 4, &meta);
        assert_eq!(compressed, [b"\x03\x03\0\0\0", &record[1..]].concat());
    }
}
