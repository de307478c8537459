//! The little of DER that names, keys and stores need. Certificates are parsed by x509-parser.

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
    let (&[tag, short], rest) = bytes.split_first_chunk()?;
    let (len, rest) = match short {
        0..=0x7f => (usize::from(short), rest),
        0x81..=0x84 => {
            let (digits, rest) = rest.split_at_checked(usize::from(short & 7))?;
            (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let content = rest.get(..len)?;
    Some(Element { tag, content, whole: &bytes[..bytes.len() - rest.len() + len] })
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
    let digits = len.to_be_bytes();
    let digits = &digits[len.leading_zeros() as usize / 8..];
    let mut whole = Vec::with_capacity(len + 10);
    match len {
        0..=0x7f => whole.extend([tag, len as u8]),
        _ => whole.extend([tag, 0x80 | digits.len() as u8].iter().chain(digits)),
    }
    parts.iter().for_each(|part| whole.extend_from_slice(part));
    whole
}
