//! Backslash escapes: read in arguments, and written where a message quotes the user's text.

/// The characters of a quotation. The rest is left out.
const QUOTED_CHARS_MAX: usize = 60;

/// The byte that the escape after a backslash stands for, and the text after the escape.
pub fn split_escape(text: &str) -> Option<(u8, &str)> {
    let (letter, rest) = text.split_at_checked(1)?;
    let byte = match letter {
        "n" => b'\n',
        "t" => b'\t',
        "r" => b'\r',
        "0" => 0,
        "\\" => b'\\',
        "x" => {
            let (digits, rest) = rest.split_at_checked(2)?;
            let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            return u8::from_str_radix(digits, 16).ok().filter(|_| is_hex).map(|byte| (byte, rest));
        }
        _ => return None,
    };
    Some((byte, rest))
}

/// Replaces the escapes in a delimiter. A backslash that begins no escape stands for itself.
pub fn unescape(mut text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some((plain, rest)) = text.split_once('\\') {
        bytes.extend_from_slice(plain.as_bytes());
        let (byte, rest) = split_escape(rest).unwrap_or((b'\\', rest));
        bytes.push(byte);
        text = rest;
    }
    bytes.extend_from_slice(text.as_bytes());
    bytes
}

/// Whether a terminal acts on it: control characters, line separators, and changes of the writing direction.
pub fn is_invisible(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// `text` on one line, with JSON's escapes for what a terminal would act on. JSON stays the same JSON.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\n' => shown.push_str("\\n"),
            _ if is_invisible(letter) => shown.push_str(&format!("\\u{:04x}", u32::from(letter))),
            _ => shown.push(letter),
        }
    }
    shown
}

/// The beginning of `text` in single quotes, on one line.
pub fn quoted(text: impl AsRef<[u8]>) -> String {
    let hex = |byte: u32| format!("\\x{byte:02x}");
    let mut shown = text.as_ref().utf8_chunks().flat_map(|chunk| {
        let valid = chunk.valid().chars().map(move |letter| match letter {
            '\n' => "\\n".to_owned(),
            '\t' => "\\t".to_owned(),
            '\r' => "\\r".to_owned(),
            letter if letter.is_control() => hex(letter.into()),
            letter if is_invisible(letter) => letter.escape_unicode().to_string(),
            letter => letter.to_string(),
        });
        valid.chain(chunk.invalid().iter().map(move |&byte| hex(byte.into())))
    });
    let head: String = shown.by_ref().take(QUOTED_CHARS_MAX).collect();
    format!("'{head}{}'", if shown.next().is_some() { "..." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delimiters_have_escapes_and_plain_backslashes() {
        assert_eq!(unescape(r"a\t\n\r\0\x1f\\n"), b"a\t\n\r\0\x1f\\n");
        for plain in [r"\", r"\|", r"\x1", r"\x+1", r"\ü", "::"] {
            assert_eq!(unescape(plain), plain.as_bytes(), "{plain}");
        }
    }

    #[test]
    fn a_quotation_is_one_short_line() {
        assert_eq!(quoted(b"\xc3\xbc\t\"a\"\n\x1b\xff"), r#"'ü\t"a"\n\x1b\xff'"#);
        assert_eq!(quoted("x".repeat(61)), format!("'{}...'", "x".repeat(60)));
    }
}
