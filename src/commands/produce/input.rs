//! Reads the input of `ottla produce` in a thread of its own, and splits it into records.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::parse::{Parsed, Parser};
use super::report::{Place, plural};
use super::text::Decoder;
use super::writer::size_bytes;
use crate::failure::Failure;

const BLOCK_BYTES: usize = 128 << 10;
/// Blocks that are read ahead.
const BLOCKS_MAX: usize = 16;
/// The memory for the records that `Input::read_ahead` collects.
const AHEAD_BYTES_MAX: usize = 128 << 20;
/// No broker takes a larger request by default.
const RECORD_BYTES_MAX: usize = 100 << 20;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub enum Source {
    Stream(Box<dyn Read + Send>),
    /// Opened when its turn comes.
    File(PathBuf),
}

/// How bytes become records.
#[derive(Clone, Debug)]
pub struct Framing {
    /// `None`: each source is one record.
    pub delimiter: Option<Vec<u8>>,
    /// Whether encodings, line ends and empty lines are treated as in text (`text`).
    pub is_text: bool,
    pub parser: Parser,
}

#[derive(Debug)]
pub enum Item {
    /// A record, or why this piece of the input is none.
    Record(Place, Result<Parsed, Failure>),
    /// Nothing can be read from here on.
    Unreadable(Place, Failure),
    NotUtf8(Place),
    Warning(String),
}

pub struct Input {
    /// Reads all sources. `None` once it has got its thread.
    reader: Option<Box<dyn FnOnce() + Send>>,
    blocks: mpsc::Receiver<Vec<Item>>,
    ready: VecDeque<Item>,
}

impl Input {
    /// Reading begins with the first `wait`.
    pub fn read(sources: Vec<Source>, framing: Framing) -> Input {
        let (sender, blocks) = mpsc::channel(BLOCKS_MAX);
        let reader = move || {
            read_all(sources, &framing, &mut |items| sender.blocking_send(items).is_ok());
        };
        Input { reader: Some(Box::new(reader)), blocks, ready: VecDeque::new() }
    }

    /// Waits until there is an item. `false` at the end of the input.
    pub async fn wait(&mut self) -> bool {
        if let Some(reader) = self.reader.take() {
            // Standard input has no other way of waiting.
            thread::spawn(reader);
        }

        while self.ready.is_empty() {
            let Some(items) = self.blocks.recv().await else { return false };
            self.ready = items.into();
        }
        true
    }

    /// Waits for the first item, and then collects more: up to the end of the input, to the bound
    /// of the memory, or for `time_max`.
    pub(super) async fn read_ahead(&mut self, time_max: Option<Duration>) {
        if !self.wait().await {
            return;
        }

        let deadline = time_max.map(|time| Instant::now() + time);
        let mut bytes: usize = self.ready.iter().map(Item::memory_bytes).sum();
        while bytes < AHEAD_BYTES_MAX {
            let block = match deadline {
                Some(deadline) => timeout_at(deadline, self.blocks.recv()).await.ok().flatten(),
                None => self.blocks.recv().await,
            };
            let Some(items) = block else { return };
            bytes += items.iter().map(Item::memory_bytes).sum::<usize>();
            self.ready.extend(items);
        }
    }

    /// The records that have been collected, up to the first piece of the input that is none.
    pub(super) fn records_ahead(&self) -> impl Iterator<Item = (Place, &Parsed)> {
        let records = self.ready.iter().filter_map(|item| match item {
            Item::Record(place, parsed) => Some((*place, parsed.as_ref().ok())),
            Item::Unreadable(..) | Item::NotUtf8(_) | Item::Warning(_) => None,
        });
        records.map_while(|(place, parsed)| Some((place, parsed?)))
    }

    /// The next item, if it has been read already.
    pub fn try_next(&mut self) -> Option<Item> {
        while self.ready.is_empty() {
            self.ready = self.blocks.try_recv().ok()?.into();
        }
        self.ready.pop_front()
    }
}

impl Item {
    fn memory_bytes(&self) -> usize {
        match self {
            Item::Record(_, Ok(parsed)) => size_of::<Item>() + size_bytes(&parsed.record),
            Item::Record(_, Err(failure)) => size_of::<Item>() + failure.to_string().len(),
            Item::Unreadable(..) | Item::NotUtf8(_) | Item::Warning(_) => size_of::<Item>(),
        }
    }
}

/// `send` returns whether more is wanted.
fn read_all(sources: Vec<Source>, framing: &Framing, send: &mut dyn FnMut(Vec<Item>) -> bool) {
    let (mut block, mut skipped) = (vec![0; BLOCK_BYTES], 0);
    let unreadable = |error: io::Error| Failure::Other(format!("it cannot be read: {error}"));
    for (index, source) in sources.into_iter().enumerate() {
        let mut splitter = Splitter::new(framing, index);
        let mut reader = match source {
            Source::Stream(reader) => reader,
            Source::File(path) => match File::open(path) {
                Ok(file) => Box::new(file),
                Err(error) => {
                    send(vec![Item::Unreadable(splitter.next, unreadable(error))]);
                    return;
                }
            },
        };
        loop {
            let (mut items, read) = (Vec::new(), reader.read(&mut block));
            let is_end = matches!(read, Ok(0));
            let split = match read {
                Ok(length) => splitter.push(&block[..length], &mut items).map_err(Failure::Usage),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => Err(unreadable(error)),
            };
            let has_failed = split.is_err();
            items.extend(split.err().map(|failure| Item::Unreadable(splitter.next, failure)));
            if (!items.is_empty() && !send(items)) || has_failed {
                return;
            }
            if is_end {
                break;
            }
        }
        skipped += splitter.skipped;
    }
    if skipped > 0 {
        let lines =
            plural(skipped, if framing.has_lines() { "empty line" } else { "empty record" });
        send(vec![Item::Warning(format!("{lines} skipped; --raw sends empty records, too"))]);
    }
}

impl Framing {
    pub fn has_lines(&self) -> bool {
        self.delimiter.as_deref() == Some(b"\n")
    }
}

/// Splits one source.
struct Splitter<'a> {
    framing: &'a Framing,
    decoder: Option<Decoder>,
    /// What follows the last delimiter.
    buffer: Vec<u8>,
    /// No delimiter begins before this position of the buffer.
    searched: usize,
    next: Place,
    skipped: u64,
    is_utf8: bool,
}

impl Splitter<'_> {
    fn new(framing: &Framing, source: usize) -> Splitter<'_> {
        let delimiters = [&framing.delimiter, &framing.parser.key_delimiter];
        let delimiters: Vec<u8> = delimiters.into_iter().flatten().flatten().copied().collect();
        Splitter {
            framing,
            decoder: framing.is_text.then(|| Decoder::new(&delimiters)),
            buffer: Vec::new(),
            searched: 0,
            next: Place { source, number: 1 },
            skipped: 0,
            is_utf8: true,
        }
    }

    /// An empty block is the end. An error is about the place `self.next`.
    fn push(&mut self, block: &[u8], items: &mut Vec<Item>) -> Result<(), String> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let decoded = match &mut self.decoder {
            Some(decoder) => decoder.push(block, &mut buffer),
            None => {
                buffer.extend_from_slice(block);
                Ok(())
            }
        };
        if let Some(delimiter) = &self.framing.delimiter {
            let mut start = 0;
            while let Some(at) = find(&buffer[self.searched..], delimiter) {
                self.emit(&buffer[start..self.searched + at], items);
                start = self.searched + at + delimiter.len();
                self.searched = start;
            }
            buffer.drain(..start);
            self.searched = buffer.len().saturating_sub(delimiter.len() - 1);
        }
        decoded?;
        if buffer.len() > RECORD_BYTES_MAX {
            return Err(format!("a record may have at most {RECORD_BYTES_MAX} bytes"));
        }
        if block.is_empty() {
            return self.finish(&buffer, items);
        }
        self.buffer = buffer;
        Ok(())
    }

    /// Handles what follows the last delimiter.
    fn finish(&mut self, mut rest: &[u8], items: &mut Vec<Item>) -> Result<(), String> {
        if self.framing.is_text {
            rest = without_mark(rest.strip_suffix(b"\n").unwrap_or(rest));
            let is_all = self.framing.has_lines() && self.next.number == 1;
            if is_all && rest.contains(&b'\r') && str::from_utf8(rest).is_ok() {
                let advice = r"Use --delimiter '\r', or --raw for one record";
                return Err(format!("the lines of the input end with CR alone. {advice}"));
            }
        }
        if !rest.is_empty() || self.framing.delimiter.is_none() {
            self.emit(rest, items);
        }
        Ok(())
    }

    fn emit(&mut self, mut piece: &[u8], items: &mut Vec<Item>) {
        let (place, parser) = (self.next, &self.framing.parser);
        self.next.number += 1;
        if self.framing.is_text {
            // Files that were concatenated have a mark at the start of later lines, too.
            piece = without_mark(piece);
            if self.framing.delimiter.is_some() && parser.is_blank(piece) {
                self.skipped += 1;
                return;
            }
            if self.is_utf8 && !parser.is_json && str::from_utf8(piece).is_err() {
                self.is_utf8 = false;
                items.push(Item::NotUtf8(place));
            }
        }
        let parsed = parser.parse(Bytes::copy_from_slice(piece));
        items.push(Item::Record(place, parsed.map_err(Failure::Usage)));
    }
}

fn without_mark(mut text: &[u8]) -> &[u8] {
    while let Some(rest) = text.strip_prefix(BYTE_ORDER_MARK) {
        text = rest;
    }
    text
}

/// Where `delimiter`, which is not empty, begins first.
pub fn find(bytes: &[u8], delimiter: &[u8]) -> Option<usize> {
    let mut from = 0;
    loop {
        from += bytes[from..].iter().position(|&byte| byte == delimiter[0])?;
        if bytes[from..].starts_with(delimiter) {
            return Some(from);
        }
        from += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives the first bytes at once, and then few at a time.
    struct Trickle(io::Cursor<Vec<u8>>, usize);

    impl Read for Trickle {
        fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
            let length = if self.0.position() == 0 { self.1.max(8) } else { self.1 };
            self.0.read(&mut to[..length])
        }
    }

    /// The values, warnings and errors. They must not depend on how the bytes arrive.
    fn read(bytes: &[u8], delimiter: &str, is_text: bool) -> Vec<String> {
        let delimiter = (!delimiter.is_empty()).then(|| delimiter.into());
        let framing = Framing { delimiter, is_text, parser: Parser::default() };
        let results = [BLOCK_BYTES, 1, 2, 3, 7].map(|step| {
            let source = Source::Stream(Box::new(Trickle(io::Cursor::new(bytes.to_vec()), step)));
            let mut all = Vec::new();
            read_all(vec![source], &framing, &mut |items| {
                all.extend(items.into_iter().map(|item| match item {
                    Item::Record(_, parsed) => {
                        parsed.unwrap().record.value.unwrap().escape_ascii().to_string()
                    }
                    Item::Unreadable(place, failure) => format!("{}: {failure}", place.number),
                    Item::NotUtf8(place) => format!("{}: not UTF-8", place.number),
                    Item::Warning(text) => text,
                }));
                true
            });
            all
        });
        assert!(results.iter().all(|result| *result == results[0]), "{results:?}");
        results[0].clone()
    }

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn text_as_people_save_it_gives_the_records_of_a_clean_file() {
        let clean = read("one\nzwölf 😀\n上\n".as_bytes(), "\n", true);
        assert_eq!(clean, ["one", r"zw\xc3\xb6lf \xf0\x9f\x98\x80", r"\xe4\xb8\x8a"]);
        for text in [
            "one\nzwölf 😀\n上",
            "one\r\nzwölf 😀\r\n上\r\n",
            "one\r\r\nzwölf 😀\n上\r",
            "one\n\u{feff}zwölf 😀\n上\n",
        ] {
            let marked = format!("\u{feff}{text}");
            let (little, big) =
                (utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes));
            for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
                assert_eq!(read(bytes, "\n", true), clean, "{}", bytes.escape_ascii());
            }
        }
        for nothing in [&b""[..], b"\xef\xbb\xbf", b"\xff\xfe"] {
            assert_eq!(read(nothing, "\n", true), [""; 0]);
        }
    }

    #[test]
    fn empty_lines_are_skipped_and_counted() {
        let warning = "3 empty lines skipped; --raw sends empty records, too";
        assert_eq!(read(b"\r\na\n\n \nb\r\n\n", "\n", true), ["a", " ", "b", warning]);
    }

    #[test]
    fn raw_input_and_whole_files_keep_every_byte() {
        let bytes = b"\xef\xbb\xbfa\r\n\n\xff\r";
        assert_eq!(read(bytes, "\n", false), [r"\xef\xbb\xbfa\r", "", r"\xff\r"]);
        assert_eq!(read(bytes, "", false), [r"\xef\xbb\xbfa\r\n\n\xff\r"]);
        assert_eq!(read(b"", "", false), [""]);
    }

    #[test]
    fn a_delimiter_may_have_several_bytes() {
        assert_eq!(read(b"one-1--two---3--four\n", "--", true), ["one-1", "two", "-3", "four"]);
        assert_eq!(read(b"a\r\nb\r\n\r\nc\r\n", "\n\n", true), [r"a\nb", "c"]);
        assert_eq!(read(b"a\0b\0c\0d\0", "\0", true), ["a", "b", "c", "d"]);
        assert_eq!(read(b"one\rtwo\rthree\r", "\r", true), ["one", "two", "three"]);
    }

    #[test]
    fn other_bytes_pass_unchanged_with_a_warning() {
        assert_eq!(
            read(b"a\ncaf\xe9\n\xe9\n", "\n", true),
            ["a", "2: not UTF-8", r"caf\xe9", r"\xe9"]
        );
        assert_eq!(read(b"a\rb\nc\n", "\n", true), [r"a\rb", "c"]);
    }

    #[test]
    fn what_cannot_be_decoded_is_refused_with_its_cause() {
        let cut = [utf16("\u{feff}a\nb", u16::to_le_bytes), vec![0]].concat();
        let lone = [utf16("\u{feff}a\nb", u16::to_le_bytes), vec![0, 0xdc, 10, 0]].concat();
        for (bytes, cause) in [
            (&utf16("one\ntwo\n", u16::to_le_bytes)[..], "1: the input has a zero byte"),
            (&utf16("one\ntwo\n", u16::to_be_bytes), "1: the input has a zero byte"),
            (b"\xff\xfe\0\0a\0\0\0", "1: the input has a zero byte"),
            (b"one\na\0b\n", "2: the input has a zero byte"),
            (b"one\rtwo\r", "1: the lines of the input end with CR"),
            (&cut, "2: the input begins as UTF-16"),
            (&lone, "2: the input begins as UTF-16"),
        ] {
            let last = read(bytes, "\n", true).pop().unwrap();
            assert!(last.starts_with(cause) && last.contains("--raw"), "{last}");
        }
    }
}
