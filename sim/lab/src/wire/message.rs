//! The fields of a message, in protobuf or in JSON. A missing or malformed field has its default value.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// A field's number in protobuf, and its name in JSON, in lower case and without underscores.
pub(super) type Field = (u64, &'static str);

#[derive(Clone, Copy)]
pub(super) enum Message<'a> {
    /// The bytes may end within a field.
    Protobuf(&'a [u8]),
    Json(&'a Value),
}

impl<'a> Message<'a> {
    pub(super) fn number(self, (number, name): Field) -> i64 {
        match self {
            Self::Protobuf(bytes) => fields(bytes, number).last().map_or(0, |(value, _)| value as i64),
            Self::Json(object) => match member(object, name) {
                Value::String(digits) => digits.parse().unwrap_or(0),
                Value::Bool(flag) => (*flag).into(),
                other => other.as_i64().unwrap_or(0),
            },
        }
    }

    pub(super) fn bytes(self, (number, name): Field) -> Vec<u8> {
        match self {
            Self::Protobuf(bytes) => fields(bytes, number).last().unwrap_or_default().1.to_vec(),
            Self::Json(object) => {
                STANDARD.decode(member(object, name).as_str().unwrap_or_default()).unwrap_or_default()
            }
        }
    }

    /// Returns the elements of a repeated field, or the value of an optional one.
    pub(super) fn all(self, (number, name): Field) -> Vec<Self> {
        match self {
            Self::Protobuf(bytes) => fields(bytes, number).map(|(_, inner)| Self::Protobuf(inner)).collect(),
            Self::Json(object) => match member(object, name) {
                Value::Array(elements) => elements.iter().map(Self::Json).collect(),
                Value::Null => Vec::new(),
                inner => vec![Self::Json(inner)],
            },
        }
    }

    pub(super) fn first(self, field: Field) -> Option<Self> {
        self.all(field).into_iter().next()
    }
}

/// The gateway accepts both `range_end` and `rangeEnd`.
fn member<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut members = object.as_object().into_iter().flatten();
    let found = members.find(|(key, _)| key.replace('_', "").eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

/// Returns each occurrence of a field, as an integer or as bytes. etcd's API has no fields of a fixed width.
fn fields(mut rest: &[u8], number: u64) -> impl Iterator<Item = (u64, &[u8])> {
    let all = std::iter::from_fn(move || {
        let tag = varint(&mut rest)?;
        let value = varint(&mut rest)?;
        let len = match tag & 7 {
            0 => 0,
            2 => rest.len().min(value as usize),
            _ => return None,
        };
        Some((tag >> 3, value, rest.split_off(..len)?))
    });
    all.filter(move |(other, ..)| *other == number).map(|(_, value, bytes)| (value, bytes))
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
