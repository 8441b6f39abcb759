//! Protobuf decoding with a limit on nesting.
//!
//! prost decodes recursively, so a few kilobytes of nested messages or groups overflow the stack. Its own limit is
//! turned off, because it allows only 49 nested transactions where etcd allows 127. Instead, [`check`] walks the encoded
//! message first. It follows the schema, so keys and values are never inspected, whatever they contain.
//!
//! Invariant: bytes from outside the process reach prost only through [`decode`].

use bytes::Bytes;
use cairn_core::error::Error;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost::{DecodeError, Name};
use tonic::Status;

/// Levels of transactions in one message, the outermost included: twice what the default `--max-txn-ops` allows.
pub const TXN_DEPTH_MAX: usize = 256;
/// Levels of recursive messages and of groups. A transaction takes two: itself and its operation.
const DEPTH_MAX: usize = 2 * TXN_DEPTH_MAX;

/// The parts of a message type's definition that the check needs.
struct Schema {
    package: &'static str,
    name: &'static str,
    /// Whether the type can contain itself. The definitions bound the depth of all other types.
    recursive: bool,
    /// The fields that hold messages: the field's number, and its type's index in [`SCHEMAS`].
    messages: &'static [(u32, usize)],
}

/// Every message type in `proto/`, written by `build.rs`.
static SCHEMAS: &[Schema] = &include!(concat!(env!("OUT_DIR"), "/schemas.rs"));

/// Why a message was not decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    /// Transactions exceed the limit.
    #[error("transactions are nested more than {TXN_DEPTH_MAX} levels deep")]
    TxnTooDeep,
    /// Groups exceed the limit, or the fields do not line up.
    #[error("failed to decode Protobuf message: {0}")]
    Structure(&'static str),
    /// prost rejects the bytes.
    #[error(transparent)]
    Invalid(#[from] DecodeError),
}

impl From<Undecodable> for Status {
    fn from(error: Undecodable) -> Self {
        match error {
            // etcd counts each level as an operation.
            Undecodable::TxnTooDeep => crate::convert::status(Error::TooManyOps),
            error => Self::internal(error.to_string()),
        }
    }
}

/// Decodes a message whose type is defined in [`crate::proto`].
///
/// # Errors
/// The message is malformed or nested too deeply.
pub fn decode<M: Name + Default>(message: Bytes) -> Result<M, Undecodable> {
    // Each level takes at least one byte.
    if message.len() > DEPTH_MAX {
        check::<M>(&message)?;
    }
    Ok(M::decode(message)?)
}

/// Checks the nesting of an encoded message, in linear time.
///
/// # Errors
/// The message is nested too deeply, or malformed. prost descends into a field that overruns its parent before it
/// notices the overrun, so a malformed message is not safe to decode either.
#[inline]
pub fn check<M: Name>(message: &[u8]) -> Result<(), Undecodable> {
    check_message(message, const { schema(M::PACKAGE, M::NAME) }, DEPTH_MAX)
}

/// Like [`check`], for a type that is known only at run time, and with a limit of `levels`.
///
/// # Errors
/// The type is unknown, or the message is malformed or nested too deeply.
pub fn check_named(package: &str, name: &str, message: &[u8], levels: usize) -> Result<(), Undecodable> {
    let is_named = |schema: &&Schema| schema.package == package && schema.name.eq_ignore_ascii_case(name);
    check_message(
        message,
        SCHEMAS.iter().find(is_named).ok_or(Undecodable::Structure("unknown type"))?,
        levels,
    )
}

fn check_message(mut message: &[u8], schema: &Schema, levels: usize) -> Result<(), Undecodable> {
    let levels = levels.checked_sub(schema.recursive.into()).ok_or(Undecodable::TxnTooDeep)?;
    // No definition has groups, so every field within one is unknown and skipped.
    let mut groups = 0;
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message)?;
        match wire_type {
            WireType::Varint => _ = decode_varint(&mut message)?,
            WireType::ThirtyTwoBit => _ = take(&mut message, 4)?,
            WireType::SixtyFourBit => _ = take(&mut message, 8)?,
            WireType::StartGroup if groups < levels => groups += 1,
            WireType::StartGroup => return Err(Undecodable::Structure("groups are nested too deeply")),
            WireType::EndGroup if groups > 0 => groups -= 1,
            WireType::EndGroup => return Err(Undecodable::Structure("unexpected end group tag")),
            WireType::LengthDelimited => {
                let len = decode_varint(&mut message)?;
                let field = take(&mut message, len)?;
                if groups == 0
                    && let Some((_, index)) = schema.messages.iter().find(|(known, _)| *known == number)
                {
                    check_message(field, &SCHEMAS[*index], levels)?;
                }
            }
        }
    }
    if groups == 0 { Ok(()) } else { Err(Undecodable::Structure("a group has no end tag")) }
}

fn take<'a>(message: &mut &'a [u8], len: u64) -> Result<&'a [u8], Undecodable> {
    let field = usize::try_from(len).ok().and_then(|len| message.split_off(..len));
    field.ok_or(Undecodable::Structure("buffer underflow"))
}

/// Runs at compile time, so a type without a schema fails the build.
const fn schema(package: &str, name: &str) -> &'static Schema {
    let mut index = 0;
    // `==` on strings is not available in constants.
    while !(SCHEMAS[index].package.eq_ignore_ascii_case(package)
        && SCHEMAS[index].name.eq_ignore_ascii_case(name))
    {
        index += 1;
    }
    &SCHEMAS[index]
}

#[cfg(test)]
mod tests {
    use prost::encoding::bytes::encode;

    use super::*;
    use crate::proto::etcdserverpb::{InternalRaftRequest, PutRequest, TxnRequest, TxnResponse};

    fn field(number: u32, content: Vec<u8>) -> Vec<u8> {
        let mut field = Vec::new();
        encode(number, &content, &mut field);
        field
    }

    /// Field 3 is the failure branch of a request, and the results of a response.
    fn nested(levels: usize) -> Vec<u8> {
        (1..levels).fold(field(3, field(2, Vec::new())), |inner, _| field(3, field(4, inner)))
    }

    #[test]
    fn requests_responses_and_log_entries_have_the_same_limit() {
        for (levels, error) in [(TXN_DEPTH_MAX, None), (TXN_DEPTH_MAX + 1, Some(Undecodable::TxnTooDeep))] {
            assert_eq!(decode::<TxnRequest>(nested(levels).into()).err(), error);
            assert_eq!(decode::<TxnResponse>(nested(levels).into()).err(), error);
            assert_eq!(decode::<InternalRaftRequest>(field(6, nested(levels)).into()).err(), error);
        }
    }

    #[test]
    fn values_are_not_inspected() {
        for value in [nested(2000), vec![b'{'; 60_000]] {
            assert_eq!(decode::<PutRequest>(field(2, value.clone()).into()).unwrap().value, value);
        }
    }

    #[test]
    fn unknown_groups_are_limited_in_inner_messages_too() {
        let put = |levels| field(2, field(2, [vec![b'{'; levels], vec![b'|'; levels]].concat()));
        assert!(decode::<TxnRequest>(put(400).into()).is_ok());
        assert!(matches!(decode::<TxnRequest>(put(60_000).into()), Err(Undecodable::Structure(_))));
    }

    #[test]
    fn nesting_cannot_hide_behind_a_field_that_overruns_its_parent() {
        let overrun = [0x12, 2, 0x22, 2].repeat(20_000);
        assert!(matches!(decode::<TxnRequest>(overrun.into()), Err(Undecodable::Structure(_))));
    }
}
