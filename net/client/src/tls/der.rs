//! Reads and writes DER elements whose tag has one byte.

use x509_parser::asn1_rs::{Any, FromDer};

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;

/// Splits `bytes` into the tags and contents of its elements. Returns `None` if an element is malformed.
pub(super) fn elements(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut found = Vec::new();
    while let Some(&tag) = bytes.first() {
        let (rest, element) = Any::from_der(bytes).ok()?;
        found.push((tag, element.data));
        bytes = rest;
    }
    Some(found)
}

/// Returns the contents of the first element, if it has this tag.
pub(super) fn contents(bytes: &[u8], tag: u8) -> Option<&[u8]> {
    let (_, element) = Any::from_der(bytes).ok()?;
    (bytes.first() == Some(&tag)).then_some(element.data)
}

/// Encodes one element.
pub(super) fn encode(tag: u8, contents: &[u8]) -> Vec<u8> {
    let len: Vec<u8> = contents.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    match contents.len() {
        short @ 0..0x80 => [&[tag, short as u8], contents].concat(),
        _ => [&[tag, 0x80 | len.len() as u8], &len[..], contents].concat(),
    }
}
