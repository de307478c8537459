//! The text of a file: UTF-8, or what its byte order mark says.

use encoding_rs::UTF_8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line} is not in UTF-8, nor in an encoding that a byte order mark names: save the file as UTF-8"
)]
pub struct NotText {
    pub line: usize,
}

/// Where a format has text that nothing reads. Bytes that do not decode may stand only there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comments {
    None,
    /// A line that begins with `#` or `!` is a comment.
    Properties,
    Toml,
    /// Comments begin with `//` or stand in `/* … */`, as in a JAAS file.
    Java,
}

/// These characters come with text that was pasted or concatenated, and no editor shows them.
const INVISIBLE: [char; 6] = ['\u{feff}', '\u{200b}', '\u{200e}', '\u{200f}', '\u{2060}', '\x1a'];

/// The length of a run of single-byte letters that shows a line of another encoding within UTF-16.
const NARROW_KEY_BYTES: usize = 8;

/// The text, with `\n` at the end of each line and without invisible characters.
pub fn decode(bytes: &[u8], comments: Comments) -> Result<String, NotText> {
    let (decoded, encoding, is_malformed) = UTF_8.decode(bytes);
    let text = cleaned(&decoded);
    let at_end_of = |before: &str| NotText { line: before.matches('\n').count() + 1 };

    // `echo key=value >> FILE` adds single bytes to a file in UTF-16. They would decode in pairs, as
    // Chinese, and the key would be lost.
    let is_key =
        |run: &[u8]| run.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'.' | b'=' | b' '));
    if encoding != UTF_8
        && let Some(at) = bytes.windows(NARROW_KEY_BYTES).position(is_key)
    {
        return Err(at_end_of(&decode_lossily(&bytes[..at])));
    }

    // UTF-16 and UTF-32 without their mark are valid UTF-8 with zero bytes in it.
    let is_lost = |&(at, letter): &(usize, char)| match letter {
        '\0' => true,
        char::REPLACEMENT_CHARACTER => is_malformed && !comments.is_open_after(&text[..at]),
        _ => false,
    };
    match text.char_indices().find(is_lost) {
        Some((at, _)) => Err(at_end_of(&text[..at])),
        None => Ok(text),
    }
}

/// The text of a file in a format such as PEM, which checks all that it reads and passes over the
/// rest. Bytes that do not decode become replacement characters.
pub fn decode_lossily(bytes: &[u8]) -> String {
    cleaned(&UTF_8.decode(bytes).0)
}

fn cleaned(text: &str) -> String {
    without_invisible(text).replace("\r\n", "\n").replace('\r', "\n")
}

pub fn without_invisible(text: &str) -> String {
    text.replace(INVISIBLE, "")
}

impl Comments {
    /// Whether the text `before` ends inside a comment.
    fn is_open_after(self, before: &str) -> bool {
        let (earlier, line) = before.rsplit_once('\n').unwrap_or(("", before));
        let is_comment = |line: &str| line.trim_start().starts_with(['#', '!']);

        match self {
            Comments::None => false,
            // After a backslash, the value goes on in the next line, whatever that begins with.
            Comments::Properties => {
                let previous = last_line(earlier);
                is_comment(line) && (is_comment(previous) || !previous.ends_with('\\'))
            }
            Comments::Toml => has_outside_quotes(line, "#"),
            Comments::Java => {
                let after_blocks = before.rsplit("*/").next().unwrap_or(before);
                has_outside_quotes(line, "//")
                    || after_blocks.lines().any(|line| has_outside_quotes(line, "/*"))
            }
        }
    }
}

fn last_line(text: &str) -> &str {
    text.rsplit('\n').next().unwrap_or(text)
}

fn has_outside_quotes(line: &str, marker: &str) -> bool {
    let mut open_quote = None;
    for (at, letter) in line.char_indices() {
        match open_quote {
            Some(quote) if letter == quote => open_quote = None,
            None if matches!(letter, '"' | '\'') => open_quote = Some(letter),
            None if line[at..].starts_with(marker) => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "log.dirs=/dätä\n# 😀\n配置文件\nnode.id=\u{fffd}\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn refused_line(bytes: &[u8], comments: Comments) -> Option<usize> {
        decode(bytes, comments).err().map(|error| error.line)
    }

    #[test]
    fn a_file_from_windows_gives_the_text_of_a_clean_one() {
        let marked = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes, Comments::Properties).as_deref(), Ok(TEXT), "{bytes:?}");
        }
    }

    #[test]
    fn latin_1_passes_only_in_a_comment() {
        for (comments, bytes, line) in [
            (Comments::Properties, &b"a=1\r\n # caf\xe9\r\n! \xe9"[..], None),
            (Comments::Properties, b"# C:\\\n# caf\xe9", None),
            (Comments::Properties, b"a=1\nb=x #caf\xe9", Some(2)),
            (Comments::Properties, b"a=x\\\n#caf\xe9", Some(2)),
            (Comments::Toml, b"a = \"it's\" # caf\xe9", None),
            (Comments::Toml, b"a = \"it's #caf\xe9\"", Some(1)),
            (Comments::Java, b"/* caf\xe9\n Ge\xe4ndert */ a=\"b\" // \xe9", None),
            (Comments::Java, b"\n/* a */ user=\"//\xe9\"", Some(2)),
            (Comments::None, b"#caf\xe9", Some(1)),
        ] {
            assert_eq!(refused_line(bytes, comments), line, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn other_encodings_and_mixed_ones_are_refused_with_their_line() {
        let narrow = b"log.dirs=/abc\n";
        let wide = utf16(TEXT, u16::to_le_bytes);
        let utf32 =
            Vec::from_iter("\u{feff}# a\n".chars().map(u32::from).flat_map(u32::to_le_bytes));

        for (bytes, line) in [
            (wide.clone(), 1),
            (utf32, 1),
            ([&narrow[..], &wide].concat(), 2),
            ([b"\xff\xfe", &wide[..], narrow].concat(), 5),
            ([&utf16("\u{feff}a=1\n# end", u16::to_le_bytes)[..], b"\n", narrow].concat(), 2),
            (b"\x1f\x8b\x08\0\0\0\0\0\0\x03".to_vec(), 1),
        ] {
            assert_eq!(refused_line(&bytes, Comments::Properties), Some(line), "{bytes:?}");
        }
    }
}
