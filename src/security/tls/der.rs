//! The elements of DER in names, keys and stores, each with its own bytes. Certificates are parsed by x509-parser.

use x509_parser::asn1_rs::{Any, FromDer, Length, ToDer};

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
/// The explicit tags `[0]` and `[1]`.
pub(super) const FIRST: u8 = 0xa0;
pub(super) const SECOND: u8 = 0xa1;

#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// With tag and length.
    pub whole: &'a [u8],
}

/// The element at the start of `bytes`.
pub(super) fn first(bytes: &[u8]) -> Option<Element<'_>> {
    let (rest, any) = Any::from_der(bytes).ok()?;
    Some(Element { tag: bytes[0], content: any.data, whole: &bytes[..bytes.len() - rest.len()] })
}

/// The elements in the one at the start of `bytes`. `None` if any is malformed.
pub(super) fn children(bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let (mut rest, mut found) = (first(bytes)?.content, Vec::new());
    while !rest.is_empty() {
        let element = first(rest)?;
        rest = &rest[element.whole.len()..];
        found.push(element);
    }
    Some(found)
}

pub(super) fn wrap(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let length = Length::Definite(len).to_der_vec().expect("a vector takes all");

    // With its whole capacity from the start, the vector leaves no copy of a key behind.
    let mut whole = Vec::with_capacity(1 + length.len() + len);
    whole.push(tag);
    whole.extend(length);
    parts.iter().for_each(|part| whole.extend_from_slice(part));
    whole
}
