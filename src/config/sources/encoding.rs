//! The text of a file, from its bytes as editors and shells save them.
//!
//! A byte order mark names the encoding. Without one, zero bytes mean UTF-16 or UTF-32, and what is not UTF-8
//! is ISO-8859-1, as Java reads properties.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not text, or it mixes encodings such as UTF-8 and UTF-16: save it as UTF-8")]
pub struct NotText;

/// Bytes of a code unit, whether the most significant one is first, and the byte order mark. The mark of UTF-32
/// begins like that of UTF-16, so it stands first.
const WIDE: [(usize, bool, &[u8]); 4] = [
    (4, false, b"\xff\xfe\0\0"),
    (4, true, b"\0\0\xfe\xff"),
    (2, false, b"\xff\xfe"),
    (2, true, b"\xfe\xff"),
];

/// They come with text that was pasted or concatenated, and no editor shows them.
const INVISIBLE: [char; 6] = ['\u{feff}', '\u{200b}', '\u{200e}', '\u{200f}', '\u{2060}', '\x1a'];

/// The byte order mark of UTF-8, read as ISO-8859-1.
const MARK_AS_LATIN: &str = "\u{ef}\u{bb}\u{bf}";

/// The text, with `\n` at the end of each line and without invisible characters.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let marked = WIDE.iter().find(|(.., mark)| bytes.starts_with(mark));
    let text = match marked {
        Some(&(width, is_big_endian, _)) => wide(bytes, width, is_big_endian),
        None if bytes.contains(&0) => {
            let readings = WIDE.iter().filter_map(|&(width, order, _)| wide(bytes, width, order));
            let ascii = |text: &String| text.chars().filter(char::is_ascii).count();
            readings.filter(|text| 4 * ascii(text) >= text.chars().count()).max_by_key(ascii)
        }
        None => Some(match str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            Err(_) => bytes.iter().copied().map(char::from).collect(),
        }),
    };
    let text = without_invisible(&text.ok_or(NotText)?);
    Ok(text.replace(MARK_AS_LATIN, "").replace("\r\n", "\n").replace('\r', "\n"))
}

pub fn without_invisible(text: &str) -> String {
    text.replace(INVISIBLE, "")
}

fn wide(bytes: &[u8], width: usize, is_big_endian: bool) -> Option<String> {
    if !bytes.len().is_multiple_of(width) || has_narrow_key(bytes) {
        return None;
    }
    let push = |unit: u32, byte: &u8| unit << 8 | u32::from(*byte);
    let units = bytes.chunks(width).map(|unit| match is_big_endian {
        true => unit.iter().fold(0, push),
        false => unit.iter().rev().fold(0, push),
    });
    let text: Option<String> = match width {
        2 => char::decode_utf16(units.map(|unit| unit as u16)).map(Result::ok).collect(),
        _ => units.map(char::from_u32).collect(),
    };
    text.filter(|text| !text.contains('\0'))
}

/// Whether a line of single bytes was added to the file. As UTF-16 it would read as Chinese, and be lost.
fn has_narrow_key(bytes: &[u8]) -> bool {
    let mut runs = bytes.split(|byte| !byte.is_ascii_lowercase() && !b".= ".contains(byte));
    runs.any(|run| run.len() >= 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "log.dirs=/dätä\n# 配置文件 😀\nnode.id=3\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_unicode_encoding_gives_the_same_text() {
        for text in [TEXT.to_owned(), format!("\u{feff}{}", TEXT.replace('\n', "\r\n"))] {
            let utf32 = |bytes: fn(u32) -> [u8; 4]| text.chars().map(u32::from).flat_map(bytes);
            for bytes in [
                text.clone().into_bytes(),
                utf16(&text, u16::to_le_bytes),
                utf16(&text, u16::to_be_bytes),
                utf32(u32::to_le_bytes).collect(),
                utf32(u32::to_be_bytes).collect(),
            ] {
                assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
            }
        }
    }

    #[test]
    fn what_is_not_utf_8_is_latin_1_also_behind_a_mark() {
        assert_eq!(decode(b"a=\xe9").unwrap(), "a=é");
        assert_eq!(decode(b"\xef\xbb\xbfa=\xe9\rb=1\x1a").unwrap(), "a=é\nb=1");
    }

    #[test]
    fn mixed_encodings_and_other_data_are_refused() {
        let (narrow, wide) = (b"log.dirs=/abc\n".to_vec(), utf16(TEXT, u16::to_le_bytes));
        for bytes in [
            [&narrow[..], &wide].concat(),
            [b"\xff\xfe", &wide[..], &narrow].concat(),
            wide[..wide.len() - 1].to_vec(),
            vec![0; 64],
            b"\x1f\x8b\x08\0\0\0\0\0\0\x03".to_vec(),
        ] {
            assert_eq!(decode(&bytes), Err(NotText), "{bytes:?}");
        }
    }
}
