//! Protobuf messages as they appear on the wire.
//!
//! Unlike a generated type, a [`Message`] can have unknown fields, several members of one oneof, and strings that are
//! not UTF-8.

use std::fmt;
use std::hash::{DefaultHasher, Hasher as _};

use cairn_core::bolt::message::{Field, fields};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{Kind, MessageDescriptor};

use super::methods;

/// Longer strings are printed as their start, their length and their hash.
const PRINTED_BYTES_MAX: usize = 100;

/// A request, a response or a part of one.
#[derive(Clone, Debug)]
pub struct Message {
    /// The message's type.
    pub descriptor: MessageDescriptor,
    /// Numbers and values, in their order on the wire.
    pub fields: Vec<(u32, Value)>,
}

/// The value of a field.
#[derive(Clone, Debug)]
pub enum Value {
    /// A number, a flag or an enum.
    Int(i64),
    /// A string.
    Bytes(Vec<u8>),
    /// A nested message.
    Message(Message),
    /// Four arbitrary bytes. etcd's API has no field of this or the following wire types.
    Fixed32,
    /// Eight arbitrary bytes.
    Fixed64,
    /// An empty group.
    Group,
}

impl Message {
    /// Creates a request for a method from the names and values of its fields.
    pub fn request(method: &str, values: Vec<(&str, Value)>) -> Self {
        Self::new(methods::find(method).input(), values)
    }

    /// Creates a message from the names and values of its fields.
    pub fn new(descriptor: MessageDescriptor, values: Vec<(&str, Value)>) -> Self {
        let number = |name| descriptor.get_field_by_name(name).expect("the message has this field").number();
        let fields = values.into_iter().map(|(name, value)| (number(name), value)).collect();
        Self { descriptor, fields }
    }

    /// Decodes a response. Omits the fields that the descriptor lacks.
    pub(super) fn decode(descriptor: MessageDescriptor, bytes: &[u8]) -> Result<Self, String> {
        let mut read = Vec::new();
        fields(bytes, |number, value| read.push((number as u32, value)))?;
        let mut values = Vec::new();
        for (number, value) in read {
            let value = match (descriptor.get_field(number).map(|field| field.kind()), value) {
                (None, _) | (_, Field::Other) => continue,
                (Some(Kind::Message(inner)), Field::Bytes(bytes)) => Self::decode(inner, bytes)?.into(),
                (_, Field::Bytes(bytes)) => bytes.into(),
                (_, Field::Int(value)) => value.into(),
            };
            values.push((number, value));
        }
        Ok(Self { descriptor, fields: values })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (number, value) in &self.fields {
            let mut delimited = |bytes: &[u8]| {
                encode_key(*number, WireType::LengthDelimited, &mut out);
                encode_varint(bytes.len() as u64, &mut out);
                out.extend_from_slice(bytes);
            };
            match value {
                Value::Bytes(bytes) => delimited(bytes),
                Value::Message(message) => delimited(&message.encode()),
                Value::Int(value) => {
                    encode_key(*number, WireType::Varint, &mut out);
                    encode_varint(value.cast_unsigned(), &mut out);
                }
                Value::Fixed32 => {
                    encode_key(*number, WireType::ThirtyTwoBit, &mut out);
                    out.extend([1; 4]);
                }
                Value::Fixed64 => {
                    encode_key(*number, WireType::SixtyFourBit, &mut out);
                    out.extend([1; 8]);
                }
                Value::Group => {
                    encode_key(*number, WireType::StartGroup, &mut out);
                    encode_key(*number, WireType::EndGroup, &mut out);
                }
            }
        }
        out
    }

    /// Converts the message into its generated type, without the fields of a wrong wire type. etcd 3.7 takes those for
    /// unknown fields.
    pub fn typed<T: prost::Message + Default>(&self) -> T {
        let mut message = self.clone();
        message.remove_fixed_fields();
        T::decode(&message.encode()[..]).expect("the remaining fields have their declared wire types")
    }

    /// Returns the name of a request's method.
    pub fn method(&self) -> &'static str {
        match self.descriptor.name() {
            "WatchCreateRequest" => "Watch",
            name => methods::find(name).name(),
        }
    }

    /// Returns the revision in a response's header, or 0.
    pub fn revision(&self) -> i64 {
        self.messages("header").first().map_or(0, |header| header.int("revision"))
    }

    /// Returns a field's last number, as a decoder does.
    pub fn int(&self, name: &str) -> i64 {
        let ints = self.values(name).filter_map(|it| if let Value::Int(it) = it { Some(*it) } else { None });
        ints.last().unwrap_or(0)
    }

    /// Returns an enum's number, of which a decoder keeps 32 bits.
    pub fn variant(&self, name: &str) -> i32 {
        self.int(name) as i32
    }

    /// Returns a field's last string.
    pub fn bytes(&self, name: &str) -> &[u8] {
        self.strings(name).pop().unwrap_or_default()
    }

    /// Returns all strings of a field.
    pub fn strings(&self, name: &str) -> Vec<&[u8]> {
        self.values(name)
            .filter_map(|it| if let Value::Bytes(it) = it { Some(&it[..]) } else { None })
            .collect()
    }

    /// Returns all messages of a field.
    pub fn messages(&self, name: &str) -> Vec<&Self> {
        self.values(name).filter_map(|it| if let Value::Message(it) = it { Some(it) } else { None }).collect()
    }

    /// Returns whether this message or one within it satisfies `test`.
    pub fn contains(&self, test: &impl Fn(&Self) -> bool) -> bool {
        test(self) || self.fields.iter().any(|(_, it)| matches!(it, Value::Message(it) if it.contains(test)))
    }

    /// Returns the messages in all fields.
    pub fn children(&mut self) -> impl Iterator<Item = &mut Self> {
        self.fields.iter_mut().filter_map(|(_, it)| if let Value::Message(it) = it { Some(it) } else { None })
    }

    /// Replaces the value of a field, if the message's type has that field.
    pub fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.remove(name);
        self.fields.extend(self.number(name).map(|number| (number, value.into())));
    }

    /// Removes all values of a field.
    pub fn remove(&mut self, name: &str) {
        let removed = self.number(name);
        self.fields.retain(|(number, _)| Some(*number) != removed);
    }

    fn remove_fixed_fields(&mut self) {
        self.fields.retain(|(_, value)| !matches!(value, Value::Fixed32));
        self.children().for_each(Self::remove_fixed_fields);
    }

    fn values(&self, name: &str) -> impl Iterator<Item = &Value> {
        let wanted = self.number(name);
        self.fields.iter().filter(move |(number, _)| Some(*number) == wanted).map(|(_, value)| value)
    }

    fn number(&self, name: &str) -> Option<u32> {
        self.descriptor.get_field_by_name(name).map(|field| field.number())
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = |(number, value): &(u32, Value)| match self.descriptor.get_field(*number) {
            Some(field) => format!("{}: {value}", field.name()),
            None => format!("{number}: {value}"),
        };
        write!(f, "{{{}}}", self.fields.iter().map(field).collect::<Vec<_>>().join(", "))
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(value) => write!(f, "{value}"),
            Self::Bytes(bytes) if bytes.len() > PRINTED_BYTES_MAX => {
                let mut hash = DefaultHasher::new();
                hash.write(bytes);
                write!(f, "\"{}...\" ({} bytes, {:x})", bytes[..8].escape_ascii(), bytes.len(), hash.finish())
            }
            Self::Bytes(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Message(message) => write!(f, "{message}"),
            Self::Fixed32 | Self::Fixed64 | Self::Group => write!(f, "{self:?}"),
        }
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::Int(value)
    }
}

impl From<&[u8]> for Value {
    fn from(bytes: &[u8]) -> Self {
        Self::Bytes(bytes.to_vec())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl From<Message> for Value {
    fn from(message: Message) -> Self {
        Self::Message(message)
    }
}
