//! Decodes a configuration file into a YAML value, as leniently as etcd's parser.
//!
//! That parser follows YAML 1.1: the last of duplicate keys wins, `<<` merges another mapping, and documents
//! after the first are ignored.
//!
//! The library yields either a scalar's value or its text, so the file is parsed twice. The first pass finds the
//! structure and the values, and the second adds the texts.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};
use serde_yaml_ng::{Mapping, Value};

/// Turns a standard tag, such as `!!int`, into the local tag `!standard-int`. The library would hide a standard tag, and
/// refuse the values of YAML 1.1, as in `!!bool yes`.
const LOCAL_TAGS: &str = "%TAG !! !standard-\n";

/// The parser's time for each token grows with the number of open brackets, and it limits the depth only afterwards.
const OPEN_BRACKETS_MAX: usize = 1000;

/// Two readings of a YAML document.
pub(super) struct Document {
    /// The document in which a number or a boolean is a string if its value would print differently, as `1.10` does.
    pub(super) written: Value,
    /// The document with the types of YAML.
    pub(super) typed: Value,
}

/// Parses the first YAML document of a file.
pub(super) fn first(text: &str) -> Result<Document, serde_yaml_ng::Error> {
    if open_brackets(text) > OPEN_BRACKETS_MAX {
        return Err(serde_yaml_ng::Error::custom(format!("exceeded max depth of {OPEN_BRACKETS_MAX}")));
    }
    // A directive needs the marker of a document's start, which the file may have already.
    let local = ["", "---\n"].iter().filter_map(|marker| parse(&format!("{LOCAL_TAGS}{marker}{text}")).ok());
    // An error comes from the unchanged text, so that its line is right.
    local.take(1).find(|document| document.typed.is_mapping()).map_or_else(|| parse(text), Ok)
}

/// Returns an upper bound of the number of brackets that are open at once. A bracket after the possible start of a string, a
/// comment or a tag may be mere text, so it closes none of the earlier brackets.
fn open_brackets(text: &str) -> usize {
    let (mut most, mut open, mut closable) = (0, 0, 0);
    for byte in text.bytes() {
        match byte {
            b'[' | b'{' => (open, closable) = (open + 1, closable + 1),
            b']' | b'}' if closable > 0 => (open, closable) = (open - 1, closable - 1),
            b'"' | b'\'' | b'#' | b'!' => closable = 0,
            _ => {}
        }
        most = most.max(open);
    }
    most
}

fn parse(text: &str) -> Result<Document, serde_yaml_ng::Error> {
    let parser = || serde_yaml_ng::Deserializer::from_str(text).next();
    let mut root = parser().map_or(Ok(Node::of(Value::Null)), Node::deserialize)?;
    if let (Node::Mapping(_), Some(parser)) = (&root, parser()) {
        Texts(&mut root).deserialize(parser)?;
    }
    let written = root.value(&|value, text| match value {
        Value::Number(number) if number.to_string() != text => text.into(),
        Value::Bool(on) if on.to_string() != text => text.into(),
        _ => value.clone(),
    });
    Ok(Document { written, typed: root.value(&|value, _| value.clone()) })
}

/// A part of the document, with its entries in the file's order.
enum Node {
    Scalar { value: Value, text: String },
    Sequence(Vec<Node>),
    Mapping(Vec<(Node, Node)>),
}

impl Node {
    fn of(value: impl Into<Value>) -> Self {
        Self::Scalar { value: value.into(), text: String::new() }
    }

    /// Converts the node. `scalar` chooses between a scalar's value and its text.
    fn value(&self, scalar: &dyn Fn(&Value, &str) -> Value) -> Value {
        match self {
            Self::Scalar { value, text } => scalar(value, text),
            Self::Sequence(items) => items.iter().map(|item| item.value(scalar)).collect(),
            Self::Mapping(entries) => {
                merge(entries.iter().map(|(key, value)| (key.value(scalar), value.value(scalar))))
            }
        }
    }
}

/// Builds a mapping. A later key overrides an earlier one, including merged keys.
fn merge(entries: impl Iterator<Item = (Value, Value)>) -> Value {
    let mut mapping = Mapping::new();
    for (key, value) in entries {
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
    Value::Mapping(mapping)
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Structure)
    }
}

/// The first pass.
struct Structure;

impl<'de> Visitor<'de> for Structure {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::of(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::of(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::of(value))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Node, E> {
        Ok(Node::of(value as f64))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Node, E> {
        Ok(Node::of(value as f64))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Node::of(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::of(value))
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::of(Value::Null))
    }

    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::of(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        items.collect::<Result<_, _>>().map(Node::Sequence)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let entries = std::iter::from_fn(|| entries.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Node::Mapping)
    }

    /// Visits a tagged value. The setting's type decides how a number or a boolean is read.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Node, A::Error> {
        let (tag, value) = tagged.variant::<String>()?;
        match tag.as_str() {
            "standard-str" => value.newtype_variant::<String>().map(Node::of),
            "standard-null" => value.newtype_variant::<Node>().map(|_| Node::of(Value::Null)),
            "standard-binary" => {
                let encoded = value.newtype_variant::<String>()?.replace(char::is_whitespace, "");
                let bytes = STANDARD.decode(encoded).map_err(A::Error::custom)?;
                String::from_utf8(bytes).map(Node::of).map_err(A::Error::custom)
            }
            _ => value.newtype_variant(),
        }
    }
}

/// The second pass, which fills in the texts below a node.
struct Texts<'a>(&'a mut Node);

impl<'de> DeserializeSeed<'de> for Texts<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.0 {
            Node::Scalar { text, .. } => String::deserialize(deserializer).map(|written| *text = written),
            Node::Sequence(_) => deserializer.deserialize_seq(self),
            Node::Mapping(_) => deserializer.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for Texts<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the structure that the first pass has found")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Node::Sequence(items) = self.0 else { unreachable!("only a sequence is read as one") };
        items.iter_mut().try_for_each(|item| access.next_element_seed(Texts(item)).map(drop))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Node::Mapping(entries) = self.0 else { unreachable!("only a mapping is read as one") };
        entries
            .iter_mut()
            .try_for_each(|(key, value)| access.next_entry_seed(Texts(key), Texts(value)).map(drop))
    }
}
