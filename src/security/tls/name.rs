//! Distinguished names as Java writes them (RFC 2253). ACLs hold these texts, so each byte counts.

use super::der::{self, Element};

const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// `None` if `name` is not the DER of a name.
pub(super) fn rfc2253(name: &[u8]) -> Option<String> {
    let part = |set: &Element<'_>| {
        let values: Option<Vec<_>> = der::children(set.whole)?.iter().map(attribute).collect();
        Some(values?.join("+"))
    };
    let parts: Option<Vec<_>> = der::children(name)?.iter().rev().map(part).collect();
    Some(parts?.join(","))
}

/// A name in the form in which two are compared: its parts from the most general one, each a set of attributes.
pub(super) type Canonical = Vec<Vec<Vec<u8>>>;

/// Letter case and repeated spaces do not count in a UTF8String or a PrintableString (RFC 5280, 7.1).
pub(super) fn canonical(name: &[u8]) -> Option<Canonical> {
    let attribute = |pair: &Element<'_>| {
        let [oid, value] = der::children(pair.whole)?[..] else { return None };
        let text =
            std::str::from_utf8(value.content).ok().filter(|_| [0x0c, 0x13].contains(&value.tag));
        let Some(text) = text else { return Some(pair.whole.to_vec()) };
        let words = Vec::from_iter(text.split(' ').filter(|word| !word.is_empty()));
        Some([oid.whole, words.join(" ").to_lowercase().as_bytes()].concat())
    };
    let part = |set: &Element<'_>| {
        der::children(set.whole)?.iter().map(attribute).collect::<Option<Vec<_>>>()
    };
    der::children(name)?.iter().map(part).collect()
}

fn attribute(pair: &Element<'_>) -> Option<String> {
    let [oid, value] = der::children(pair.whole)?[..] else { return None };
    let oid = dotted(oid.content)?;
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    if let (Some(keyword), Some(text)) = (keyword, text(value)) {
        return Some(format!("{keyword}={}", escaped(&text)));
    }
    Some(format!("{}=#{}", keyword.unwrap_or(&oid), hex::encode(value.whole)))
}

fn dotted(oid: &[u8]) -> Option<String> {
    let (mut arcs, mut arc) = (Vec::new(), 0_u128);
    for byte in oid {
        arc = arc.checked_mul(128)? | u128::from(byte & 0x7f);
        if byte & 0x80 != 0 {
            continue;
        }
        if arcs.is_empty() {
            let first = (arc / 40).min(2);
            arcs.push(first.to_string());
            arc -= 40 * first;
        }
        arcs.push(std::mem::take(&mut arc).to_string());
    }
    (oid.last()? & 0x80 == 0).then(|| arcs.join("."))
}

pub(super) fn text(value: Element<'_>) -> Option<String> {
    const UTF8: u8 = 0x0c;
    const BMP: u8 = 0x1e;
    /// PrintableString, T61String, IA5String and GeneralString.
    const LATIN1: [u8; 4] = [0x13, 0x14, 0x16, 0x1b];
    match value.tag {
        UTF8 => Some(String::from_utf8_lossy(value.content).into_owned()),
        BMP => {
            let units = value.content.as_chunks().0.iter().map(|unit| u16::from_be_bytes(*unit));
            Some(String::from_utf16_lossy(&units.collect::<Vec<_>>()))
        }
        tag if LATIN1.contains(&tag) => {
            Some(value.content.iter().map(|b| char::from(*b)).collect())
        }
        _ => None,
    }
}

fn escaped(text: &str) -> String {
    let blank = [' ', '\r'];
    let inner =
        text.len() - text.trim_start_matches(blank).len()..text.trim_end_matches(blank).len();
    let mut written = String::new();
    for (at, c) in text.char_indices() {
        match c {
            '\0' => written.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => written.extend(['\\', c]),
            _ => written.push(c),
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use super::super::der::{OID, SEQUENCE, wrap};
    use super::*;

    const CN: &[u8] = b"\x55\x04\x03";
    const OU: &[u8] = b"\x55\x04\x0b";
    const EMAIL: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x01";

    type Value<'a> = (&'a [u8], u8, &'a [u8]);

    fn written(parts: &[&[Value<'_>]]) -> String {
        let value = |(oid, tag, text): &Value<'_>| {
            wrap(SEQUENCE, &[&wrap(OID, &[oid]), &wrap(*tag, &[text])])
        };
        let set = |values: &&[Value<'_>]| {
            wrap(0x31, &[&values.iter().flat_map(value).collect::<Vec<_>>()])
        };
        rfc2253(&wrap(SEQUENCE, &[&parts.iter().flat_map(set).collect::<Vec<_>>()])).unwrap()
    }

    #[test]
    fn the_last_part_comes_first() {
        assert_eq!(written(&[&[(OU, 0x13, b"b c")], &[(CN, 0x0c, b"a")]]), "CN=a,OU=b c");
        assert_eq!(written(&[&[(CN, 0x0c, b"a"), (OU, 0x0c, b"b")]]), "CN=a+OU=b");
        assert_eq!(written(&[]), "");
    }

    #[test]
    fn a_value_cannot_pass_for_another_part() {
        assert_eq!(written(&[&[(CN, 0x0c, b"a,OU=b+\"\\")]]), r#"CN=a\,OU\=b\+\"\\"#);
        assert_eq!(written(&[&[(CN, 0x0c, b"  #a\0;<> ")]]), r"CN=\ \ \#a\00\;\<\>\ ");
    }

    #[test]
    fn what_has_no_keyword_or_is_no_text_is_written_in_hex() {
        assert_eq!(written(&[&[(EMAIL, 0x16, b"a@b")]]), "1.2.840.113549.1.9.1=#1603614062");
        assert_eq!(written(&[&[(CN, 0x02, b"\x01")]]), "CN=#020101");
        for (tag, text) in [(0x0c, "é".as_bytes()), (0x14, b"\xe9"), (0x1e, b"\0\xe9")] {
            assert_eq!(written(&[&[(CN, tag, text)]]), "CN=é");
        }
    }
}
