//! Reads a protobuf message of etcd's log without judging it.
//!
//! etcd logs a client's request with its unknown fields, unknown enum values and strings that are not UTF-8, which a
//! general decoder refuses. etcd writes each known field once, before the unknown fields, so reading can end at the first
//! field that has an unusual form.

use bytes::Bytes;
use cairn_core::bolt::message::{Field, fields};
use cairn_core::bolt::text::text;

/// The fields of a message. A missing field has its default value.
#[derive(Debug, Default)]
pub(super) struct Message<'a>(Vec<(u64, Field<'a>)>);

impl<'a> Message<'a> {
    /// Reads a message that etcd itself has composed.
    pub(super) fn exact(bytes: &'a [u8]) -> Result<Self, String> {
        let mut read = Vec::new();
        fields(bytes, |number, value| read.push((number, value))).map(|()| Self(read))
    }

    fn lenient(bytes: &'a [u8]) -> Self {
        let mut read = Vec::new();
        // The error concerns an unknown field.
        let _ = fields(bytes, |number, value| read.push((number, value)));
        Self(read)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(number, _)| *number)
    }

    pub(super) fn int(&self, wanted: u64) -> i64 {
        let value = |field: &(u64, Field<'_>)| match *field {
            (number, Field::Int(value)) if number == wanted => Some(value),
            _ => None,
        };
        self.0.iter().find_map(value).unwrap_or(0)
    }

    pub(super) fn flag(&self, number: u64) -> bool {
        self.int(number) != 0
    }

    pub(super) fn slices(&self, wanted: u64) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().filter_map(move |field| match *field {
            (number, Field::Bytes(value)) if number == wanted => Some(value),
            _ => None,
        })
    }

    pub(super) fn slice(&self, number: u64) -> &'a [u8] {
        self.slices(number).next().unwrap_or_default()
    }

    pub(super) fn bytes(&self, number: u64) -> Bytes {
        Bytes::copy_from_slice(self.slice(number))
    }

    pub(super) fn text(&self, number: u64) -> String {
        text(self.slice(number))
    }

    pub(super) fn messages(&self, number: u64) -> impl Iterator<Item = Self> {
        self.slices(number).map(Self::lenient)
    }

    pub(super) fn message(&self, number: u64) -> Self {
        Self::lenient(self.slice(number))
    }

    /// Returns the first field among `numbers` that holds a message.
    pub(super) fn one_of(&self, numbers: impl Fn(u64) -> bool) -> Option<(u64, Self)> {
        self.0.iter().find_map(|field| match *field {
            (number, Field::Bytes(value)) if numbers(number) => Some((number, Self::lenient(value))),
            _ => None,
        })
    }
}
