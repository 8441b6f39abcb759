//! Decodes a configuration file into a YAML value, as leniently as etcd's parser.
//!
//! That parser follows YAML 1.1: the last of duplicate keys wins, `<<` merges another mapping, documents
//! after the first are ignored, and a byte order mark selects the encoding.

use std::fmt;
use std::io;

use serde::de::{Deserialize, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde_yaml_ng::{Mapping, Value};

/// Decodes a file in the encoding that its byte order mark names, or else as UTF-8.
///
/// # Errors
/// The bytes are not valid in that encoding.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let wide = |unit: fn([u8; 2]) -> u16| {
        let units = bytes[2..].chunks(2).map(|pair| unit([pair[0], pair.get(1).copied().unwrap_or(0)]));
        char::decode_utf16(units).collect::<Result<String, _>>().map_err(|_| "the file is not valid UTF-16")
    };
    let text = match &bytes[..] {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => {
            let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes);
            String::from_utf8(text.to_vec())
                .map_err(|_| "the file is not valid UTF-8: save the file as UTF-8")
        }
    };
    text.map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// Parses the first YAML document of a file.
pub(super) fn first(text: &str) -> Result<Value, serde_yaml_ng::Error> {
    let Some(document) = serde_yaml_ng::Deserializer::from_str(text).next() else { return Ok(Value::Null) };
    Node::deserialize(document).map(|node| node.0)
}

struct Node(Value);

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor).map(Self)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut sequence = Vec::new();
        while let Some(Node(item)) = items.next_element()? {
            sequence.push(item);
        }
        Ok(Value::Sequence(sequence))
    }

    /// A later key overrides an earlier one, including merged keys.
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut mapping = Mapping::new();
        while let Some((Node(key), Node(value))) = entries.next_entry()? {
            match value {
                Value::Mapping(other) if key == "<<" => mapping.extend(other),
                // Among several merged mappings, the first takes precedence.
                Value::Sequence(others) if key == "<<" => {
                    let others = others.into_iter().rev().filter_map(|other| match other {
                        Value::Mapping(other) => Some(other),
                        _ => None,
                    });
                    mapping.extend(others.flatten());
                }
                value => drop(mapping.insert(key, value)),
            }
        }
        Ok(Value::Mapping(mapping))
    }

    /// Visits a tagged value and ignores the tag.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Value, A::Error> {
        let (Node(_tag), value) = tagged.variant()?;
        value.newtype_variant().map(|Node(value)| value)
    }
}
