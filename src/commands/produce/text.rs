//! Turns text as editors and shells save it into plain text: UTF-16 becomes UTF-8, and CRLF becomes LF.
//!
//! Other bytes pass unchanged, so that binary values and legacy encodings are not altered by a guess.

/// Enough for the longest byte order mark.
const MARK_BYTES_MAX: usize = 4;
/// How much of the beginning is examined for UTF-16.
const SAMPLE_BYTES_MAX: usize = 4096;
/// Carriage returns before a line feed that belong to it. A file that was converted twice has two.
const RETURNS_MAX: usize = 2;

const CONVERT: &str = "Save it as UTF-8, or send its bytes unchanged with --raw";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Bytes,
    Utf16Le,
    Utf16Be,
}

/// Decodes one file, block by block.
#[derive(Debug)]
pub struct Decoder {
    /// `None` until enough of the beginning has arrived.
    encoding: Option<Encoding>,
    undecoded: Vec<u8>,
    /// Carriage returns at the end of the last block. A line feed may follow.
    held_returns: usize,
    keeps_returns: bool,
    expects_nul: bool,
}

impl Decoder {
    /// `delimiters` are the bytes that the user says separate things. They keep their meaning.
    pub fn new(delimiters: &[u8]) -> Decoder {
        Decoder {
            encoding: None,
            undecoded: Vec::new(),
            held_returns: 0,
            keeps_returns: delimiters.contains(&b'\r'),
            expects_nul: delimiters.contains(&0),
        }
    }

    /// Appends the text of `block` to `out`; after an error, the text before it. An empty block is the end.
    pub fn push(&mut self, block: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let is_end = block.is_empty();
        self.undecoded.extend_from_slice(block);
        let may_be_mark = matches!(self.undecoded.first(), Some(0x00 | 0xfe | 0xff));
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None if may_be_mark && !is_end && self.undecoded.len() < MARK_BYTES_MAX => {
                return Ok(());
            }
            None => self.detect()?,
        };
        self.encoding = Some(encoding);
        let (text, decoded) = match encoding {
            Encoding::Bytes => (std::mem::take(&mut self.undecoded), Ok(())),
            Encoding::Utf16Le | Encoding::Utf16Be => self.decode_utf16(encoding, is_end),
        };
        self.fold_line_ends(&text, out);
        decoded
    }

    fn detect(&self) -> Result<Encoding, String> {
        let sample = &self.undecoded[..self.undecoded.len().min(SAMPLE_BYTES_MAX)];
        // Binary data may begin like a byte order mark. Text has a line end, a space or a digit somewhere.
        let is_text = |encoding| sample.len() == 2 || units(sample, encoding).any(is_ascii_text);
        let is_utf16 = |encoding| !self.expects_nul && looks_like_utf16(sample, encoding);
        match sample {
            [0xff, 0xfe, 0, 0, _, _, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                Err(format!("the input is UTF-32. {CONVERT}"))
            }
            [0xff, 0xfe, ..] if is_text(Encoding::Utf16Le) => Ok(Encoding::Utf16Le),
            [0xfe, 0xff, ..] if is_text(Encoding::Utf16Be) => Ok(Encoding::Utf16Be),
            _ if is_utf16(Encoding::Utf16Le) || is_utf16(Encoding::Utf16Be) => {
                Err(format!("the input looks like UTF-16 without a byte order mark. {CONVERT}"))
            }
            _ => Ok(Encoding::Bytes),
        }
    }

    /// The byte order mark is decoded, too. The reader removes it like that of UTF-8.
    fn decode_utf16(&mut self, encoding: Encoding, is_end: bool) -> (Vec<u8>, Result<(), String>) {
        let invalid =
            || Err(format!("the input begins as UTF-16, but is not valid here. {CONVERT}"));
        let mut units: Vec<u16> = units(&self.undecoded, encoding).collect();
        // The second half of a surrogate pair may be in the next block.
        units.pop_if(|last| (0xd800..0xdc00).contains(last));
        self.undecoded.drain(..2 * units.len());
        let mut text = String::new();
        for letter in char::decode_utf16(units) {
            let Ok(letter) = letter else { return (text.into_bytes(), invalid()) };
            text.push(letter);
        }
        (text.into_bytes(), if is_end && !self.undecoded.is_empty() { invalid() } else { Ok(()) })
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

fn units(bytes: &[u8], encoding: Encoding) -> impl Iterator<Item = u16> {
    let read = if encoding == Encoding::Utf16Be { u16::from_be_bytes } else { u16::from_le_bytes };
    bytes.as_chunks::<2>().0.iter().copied().map(read)
}

fn is_ascii_text(unit: u16) -> bool {
    matches!(unit, 0x09 | 0x0a | 0x0d | 0x20..=0x7e)
}

/// Whether there is no control character, and either most characters are ASCII or there are line ends, all of two bytes.
fn looks_like_utf16(sample: &[u8], encoding: Encoding) -> bool {
    let count = |is: fn(u16) -> bool| units(sample, encoding).filter(|&unit| is(unit)).count();
    let line_feeds = sample.iter().filter(|&&byte| byte == b'\n').count();
    let is_mostly_ascii = 4 * count(is_ascii_text) > sample.len();
    sample.len() >= MARK_BYTES_MAX
        && sample.len().is_multiple_of(2)
        && count(|unit| unit < 0x20 && !is_ascii_text(unit)) == 0
        && count(|unit| unit == 0x0a) == line_feeds
        && (is_mostly_ascii || line_feeds > 1)
}
