//! Turns text as editors and shells save it into plain text: UTF-16 with a byte order mark becomes
//! UTF-8, and CRLF becomes LF.
//!
//! Other bytes pass unchanged, so that legacy encodings are not altered by a guess.

use encoding_rs::{DecoderResult, Encoding, UTF_8};

/// The length of the byte order mark of UTF-16.
const MARK_BYTES: usize = 2;
/// Carriage returns before a line feed that belong to it. A file that was converted twice has two.
const RETURNS_MAX: usize = 2;

const CONVERT: &str = "Save it as UTF-8, or send its bytes unchanged with `ottla produce --raw`";

enum Input {
    /// The bytes so far may still become a byte order mark.
    Beginning(Vec<u8>),
    Bytes,
    Utf16(encoding_rs::Decoder),
}

/// Decodes one file, block by block.
pub struct Decoder {
    input: Input,
    /// Carriage returns at the end of the last block. A line feed may follow.
    held_returns: usize,
    keeps_returns: bool,
    expects_nul: bool,
}

impl Decoder {
    /// `delimiters` are the bytes that the user says separate things. They keep their meaning.
    pub fn new(delimiters: &[u8]) -> Decoder {
        Decoder {
            input: Input::Beginning(Vec::new()),
            held_returns: 0,
            keeps_returns: delimiters.contains(&b'\r'),
            expects_nul: delimiters.contains(&0),
        }
    }

    /// Appends the text of `block` to `out`; after an error, the text before it. An empty block is the end.
    pub fn push(&mut self, block: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let is_end = block.is_empty();
        let Input::Beginning(beginning) = &mut self.input else {
            return self.decode(block, is_end, out);
        };

        beginning.extend_from_slice(block);
        let may_become_mark =
            beginning.len() < MARK_BYTES && matches!(beginning[..], [0xfe | 0xff]);
        if may_become_mark && !is_end {
            return Ok(());
        }

        // The mark is decoded, too. The reader removes it like that of UTF-8.
        let beginning = std::mem::take(beginning);
        self.input = match Encoding::for_bom(&beginning) {
            Some((encoding, _)) if encoding != UTF_8 => {
                Input::Utf16(encoding.new_decoder_without_bom_handling())
            }
            _ => Input::Bytes,
        };
        self.decode(&beginning, is_end, out)
    }

    fn decode(&mut self, block: &[u8], is_end: bool, out: &mut Vec<u8>) -> Result<(), String> {
        let Input::Utf16(decoder) = &mut self.input else { return self.append(block, out) };

        let bytes_max = decoder.max_utf8_buffer_length_without_replacement(block.len());
        let mut text = String::with_capacity(bytes_max.expect("a block is small"));
        let (result, _) = decoder.decode_to_string_without_replacement(block, &mut text, is_end);
        self.append(text.as_bytes(), out)?;

        match result {
            DecoderResult::InputEmpty => Ok(()),
            _ => Err(format!("the input begins as UTF-16, but is not valid here. {CONVERT}")),
        }
    }

    /// No text has a zero byte, but UTF-16 without its mark and UTF-32 would pass for text with many.
    fn append(&mut self, text: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        if self.expects_nul || !text.contains(&0) {
            self.fold_line_ends(text, out);
            return Ok(());
        }

        let before_nul = text.split(|byte| *byte == 0).next().expect("a split has a first part");
        self.fold_line_ends(before_nul, out);
        Err(format!("the input has a zero byte, so it is not text in UTF-8. {CONVERT}"))
    }

    /// A carriage return at the very end is a line end without its line feed, and stays held.
    fn fold_line_ends(&mut self, text: &[u8], out: &mut Vec<u8>) {
        if self.keeps_returns || (self.held_returns == 0 && !text.contains(&b'\r')) {
            return out.extend_from_slice(text);
        }
        for &byte in text {
            match byte {
                b'\r' if self.held_returns < RETURNS_MAX => {
                    self.held_returns += 1;
                    continue;
                }
                b'\r' => {}
                b'\n' => self.held_returns = 0,
                _ => out.extend(std::iter::repeat_n(b'\r', std::mem::take(&mut self.held_returns))),
            }
            out.push(byte);
        }
    }
}
