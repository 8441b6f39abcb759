//! Converts between JSON documents and protobuf messages, using etcd's variant of the proto3 mapping.
//!
//! Output uses the field names of the `.proto` files, strings for 64-bit numbers and base64 for bytes, and
//! omits default values. Input may use either spelling of a field name, and unknown fields are ignored.

use std::borrow::Cow;
use std::sync::LazyLock;

use bytes::Bytes;
use cairn_client::method::Method;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor,
    SerializeOptions,
};
use serde_json::Value;
use serde_json::value::RawValue;
use tonic::Code;

use crate::http_response::Failure;

/// Every definition in `proto/`, as `build.rs` compiled it.
pub(super) static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(cairn_client::proto::DESCRIPTORS).expect("the build wrote valid descriptors")
});

/// An encoded request, and the input that follows it.
type FirstRequest<'a> = (Vec<u8>, &'a [u8]);

/// Why the first document of an input cannot be parsed.
#[derive(Debug)]
pub(super) enum ParseError {
    /// The input ends within the document.
    Incomplete,
    /// The document is invalid, whatever input follows.
    Invalid(Failure),
}

#[derive(Debug, thiserror::Error)]
#[error("unknown value {value} for enum {of}")]
struct UnknownEnumValue {
    value: Value,
    of: String,
}

/// Returns the definition of a method.
pub(super) fn descriptor(method: Method) -> MethodDescriptor {
    let service = POOL.get_service_by_name(method.row().service);
    let found = service.and_then(|service| service.methods().find(|known| known.name() == method.row().name));
    found.expect("a test compares the table of methods with the definitions")
}

/// Parses the first document of `text`. Returns `None` if there is no document.
pub(super) fn first<'a>(
    method: &MethodDescriptor,
    text: &'a [u8],
) -> Result<Option<FirstRequest<'a>>, ParseError> {
    // etcd uses a different code for the documents of a stream.
    let code = if method.is_client_streaming() { Code::Unknown } else { Code::InvalidArgument };
    let invalid = |error: String| ParseError::Invalid(Failure::new(code, error));
    let malformed = |error: serde_json::Error| match error.is_eof() {
        true => ParseError::Incomplete,
        false => invalid(error.to_string()),
    };
    let mut documents = serde_json::Deserializer::from_slice(text).into_iter::<&RawValue>();
    let Some(document) = documents.next() else { return Ok(None) };
    let mut document = Cow::Borrowed(document.map_err(malformed)?.get());
    let rest = &text[documents.byte_offset()..];
    if document == "null" {
        return Ok(Some((Vec::new(), rest)));
    }
    // A line end in a string is always an escape sequence.
    let has_escapes = document.contains('\\');
    if has_escapes || has_enumerations(&method.input(), &mut Vec::new()) {
        let mut value = serde_json::from_str(&document).map_err(malformed)?;
        normalize(&method.input(), &mut value).map_err(|error| invalid(error.to_string()))?;
        if has_escapes {
            document = Cow::Owned(value.to_string());
        }
    }
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut reader = serde_json::Deserializer::from_str(&document);
    let message = DynamicMessage::deserialize_with_options(method.input(), &mut reader, &options);
    Ok(Some((message.map_err(malformed)?.encode_to_vec(), rest)))
}

/// The encoded requests of a body. The requests of a stream are encoded lazily, so that a body of many short
/// documents takes no more memory than any other body.
#[derive(Debug)]
pub(super) struct Requests {
    method: MethodDescriptor,
    /// The request that was parsed last and has not been returned yet.
    next: Option<Vec<u8>>,
    body: Bytes,
}

impl Iterator for Requests {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let request = self.next.take()?;
        if self.method.is_client_streaming() {
            // As in etcd, a malformed document after the first ends the stream.
            (self.next, self.body) = match first(&self.method, &self.body) {
                Ok(Some((next, rest))) => (Some(next), self.body.slice_ref(rest)),
                _ => Default::default(),
            };
        }
        Some(request)
    }
}

/// Parses a body: one document, or a sequence of documents for a stream. The first document must be valid.
pub(super) fn read(method: &MethodDescriptor, body: Bytes) -> Result<Requests, Failure> {
    let streaming = method.is_client_streaming();
    let (next, body) = match first(method, &body) {
        Ok(Some((request, rest))) => (Some(request), body.slice_ref(rest)),
        // An empty body is an empty document.
        Ok(None) => ((!streaming).then(Vec::new), Bytes::new()),
        Err(ParseError::Invalid(failure)) => return Err(failure),
        Err(ParseError::Incomplete) => {
            let code = if streaming { Code::Unknown } else { Code::InvalidArgument };
            return Err(Failure::new(code, "unexpected EOF"));
        }
    };
    Ok(Requests { method: method.clone(), next, body })
}

/// Returns whether a message has an enum field, at any depth.
fn has_enumerations(message: &MessageDescriptor, seen: &mut Vec<MessageDescriptor>) -> bool {
    if seen.contains(message) {
        return false;
    }
    seen.push(message.clone());
    message.fields().any(|field| match field.kind() {
        Kind::Enum(_) => true,
        Kind::Message(of) => has_enumerations(&of, seen),
        _ => false,
    })
}

/// Removes the line ends that base64 encoders insert, and rejects unknown enum names. The mapping would
/// substitute the default value for such a name, and the request would then sort or compare differently from
/// what the client intended.
fn normalize(message: &MessageDescriptor, document: &mut Value) -> Result<(), UnknownEnumValue> {
    for (name, value) in document.as_object_mut().into_iter().flatten() {
        let Some(field) = message.fields().find(|field| field.name() == name || field.json_name() == name)
        else {
            continue;
        };
        let values = match value {
            Value::Array(values) => values.as_mut_slice(),
            single => std::slice::from_mut(single),
        };
        for value in values {
            match (field.kind(), value) {
                (Kind::Bytes, Value::String(text)) => {
                    text.retain(|character| !matches!(character, '\r' | '\n'))
                }
                (Kind::Enum(of), Value::String(name)) if of.get_value_by_name(name).is_none() => {
                    let package = of.package_name();
                    let within = of.full_name()[package.len()..].trim_start_matches('.').replace('.', "_");
                    return Err(UnknownEnumValue {
                        value: name.as_str().into(),
                        of: format!("{package}.{within}"),
                    });
                }
                (Kind::Message(of), value) => normalize(&of, value)?,
                _ => {}
            }
        }
    }
    Ok(())
}

/// Converts an encoded response to one line of JSON.
pub(super) fn write(method: &MethodDescriptor, message: &[u8]) -> Result<String, Failure> {
    let internal = |error: String| Failure::new(Code::Internal, error);
    let message =
        DynamicMessage::decode(method.output(), message).map_err(|error| internal(error.to_string()))?;
    let options = SerializeOptions::new().use_proto_field_name(true).stringify_64_bit_integers(true);
    let mut out = Vec::new();
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut out), &options)
        .map_err(|error| internal(error.to_string()))?;
    String::from_utf8(out).map_err(|error| internal(error.to_string()))
}
