//! Reads standard input in a thread of its own, and splits each line into headers, key and value.

use std::io::{self, Read};
use std::thread;

use bytes::Bytes;
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::records::record::Header;
use regex::bytes::Regex;
use tokio::sync::mpsc;

use crate::escape::quoted;
use crate::kafka::error::{Error, fail};
use crate::kafka::properties::{Properties, invalid};
use crate::position::now_ms;
use crate::produce::text::Decoder;

/// The names that the default reader has had.
pub const CLASSES: [&str; 2] =
    ["org.apache.kafka.tools.LineMessageReader", "kafka.tools.ConsoleProducer$LineMessageReader"];

const BLOCK_BYTES: usize = 256 << 10;
/// No broker takes a larger request by default.
const LINE_BYTES_MAX: usize = 100 << 20;
/// About what the encoding adds to a record.
const RECORD_OVERHEAD_BYTES: usize = 12;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub struct Line {
    pub number: u64,
    /// About the size of the record in a batch.
    pub bytes: usize,
    pub record: NewRecord,
}

pub struct LineFormat {
    /// `None` if lines have no key.
    key_separator: Option<String>,
    /// `None` if lines have no headers.
    headers_delimiter: Option<String>,
    headers_separator: Regex,
    headers_key_separator: String,
    null_marker: Option<String>,
    ignores_errors: bool,
}

impl LineFormat {
    pub fn new(mut all: Properties) -> Result<LineFormat, Error> {
        let mut text = |key, default: &str| all.take_exact(key).unwrap_or(default.to_owned());
        let (key_separator, delimiter) =
            (text("key.separator", "\t"), text("headers.delimiter", "\t"));
        let (between, within) =
            (text("headers.separator", ","), text("headers.key.separator", ":"));
        let null_marker = all.take_exact("null.marker");
        if delimiter == between || delimiter == within || between == within {
            return fail(
                "headers.delimiter, headers.separator and headers.key.separator must differ",
            );
        }
        if [&key_separator, &delimiter, &between, &within].map(Some).contains(&null_marker.as_ref())
        {
            return fail("null.marker must differ from the separators");
        }
        let format = LineFormat {
            key_separator: all.take_bool("parse.key")?.unwrap_or(false).then_some(key_separator),
            headers_delimiter: all
                .take_bool("parse.headers")?
                .unwrap_or(false)
                .then_some(delimiter),
            headers_separator: Regex::new(&between)
                .map_err(|_| invalid("headers.separator", &between, "a regular expression"))?,
            headers_key_separator: within,
            null_marker,
            ignores_errors: all.take_bool("ignore.error")?.unwrap_or(false),
        };
        all.warn_of_rest();
        Ok(format)
    }

    fn parse(&self, line: &[u8], number: u64) -> Result<Line, Error> {
        let mut rest = line;
        let mut next_field = |separator: &Option<String>, name: &str| match separator
            .as_ref()
            .map(|separator| split_once(rest, separator))
        {
            Some(Some((field, after))) => {
                rest = after;
                Ok(self.non_null(field))
            }
            Some(None) if !self.ignores_errors => {
                fail(format!("No {name} found on line number {number}: {}", quoted(line)))
            }
            Some(None) | None => Ok(None),
        };
        let headers = next_field(&self.headers_delimiter, "headers delimiter")?;
        let key = next_field(&self.key_separator, "key separator")?;
        let headers = headers.map(|text| self.headers(&text, number)).transpose()?;
        let (value, headers) = (self.non_null(rest), headers.unwrap_or_default());
        let record = NewRecord { timestamp_ms: now_ms(), key, value, headers };
        Ok(Line { number, bytes: line.len() + RECORD_OVERHEAD_BYTES, record })
    }

    fn headers(&self, text: &[u8], number: u64) -> Result<Vec<Header>, Error> {
        let mut pairs: Vec<&[u8]> = self.headers_separator.split(text).collect();
        while pairs.len() > 1 && pairs.last().is_some_and(|pair| pair.is_empty()) {
            pairs.pop();
        }
        let header = |pair: &[u8]| match split_once(pair, &self.headers_key_separator) {
            Some((key, value)) => match self.non_null(key) {
                Some(key) => Ok(Header { key, value: self.non_null(value) }),
                None => fail(format!("the key of a header is null on line number {number}")),
            },
            None if self.ignores_errors => {
                Ok(Header { key: Bytes::copy_from_slice(pair), value: None })
            }
            None => fail(format!(
                "No header key separator found in pair {} on line number {number}",
                quoted(pair)
            )),
        };
        pairs.into_iter().map(header).collect()
    }

    fn non_null(&self, field: &[u8]) -> Option<Bytes> {
        let is_null = self.null_marker.as_ref().is_some_and(|marker| marker.as_bytes() == field);
        (!is_null).then(|| Bytes::copy_from_slice(field))
    }
}

fn split_once<'a>(text: &'a [u8], separator: &str) -> Option<(&'a [u8], &'a [u8])> {
    let at = (0..=text.len()).find(|&at| text[at..].starts_with(separator.as_bytes()))?;
    Some((&text[..at], &text[at + separator.len()..]))
}

type Block = Result<Vec<Line>, Error>;

/// The lines of each read. An error comes after the lines before it, and is the last block.
pub fn read(format: LineFormat) -> mpsc::Receiver<Block> {
    let (sender, blocks) = mpsc::channel(1);
    // Standard input has no other way of waiting.
    thread::spawn(move || {
        let send = |block| sender.blocking_send(block).is_ok();
        if let Err(error) = read_all(&mut io::stdin(), &format, &mut |lines| send(Ok(lines))) {
            send(Err(error));
        }
    });
    blocks
}

/// `send` returns whether more is wanted. As in Java, a lone carriage return also ends a line.
fn read_all(
    input: &mut dyn Read,
    format: &LineFormat,
    send: &mut dyn FnMut(Vec<Line>) -> bool,
) -> Result<(), Error> {
    let (mut block, mut text, mut number) = (vec![0; BLOCK_BYTES], Vec::new(), 0);
    let mut decoder = Decoder::new(b"\n");
    let is_line_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
    loop {
        let length = match input.read(&mut block) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => {
                read.or_else(|error| fail(format!("standard input cannot be read: {error}")))?
            }
        };
        let searched = text.len();
        let decoded = decoder.push(&block[..length], &mut text).map_err(Error::Other);
        if number == 0 && text.starts_with(BYTE_ORDER_MARK) {
            text.drain(..BYTE_ORDER_MARK.len());
        }
        let new = searched.saturating_sub(BYTE_ORDER_MARK.len()).min(text.len());
        let end = match length {
            0 if decoded.is_ok() => text.len(),
            _ => text[new..].iter().rposition(is_line_end).map_or(0, |at| new + at + 1),
        };
        let mut lines = Vec::new();
        let parsed = text[..end].split_inclusive(is_line_end).try_for_each(|line| {
            number += 1;
            let line = &line[..line.len() - usize::from(line.last().is_some_and(is_line_end))];
            format.parse(line, number).map(|line| lines.push(line))
        });
        text.drain(..end);
        let is_wanted = lines.is_empty() || send(lines);
        parsed.and(decoded)?;
        if text.len() > LINE_BYTES_MAX {
            return fail(format!("line {} is longer than 100 MiB", number + 1));
        }
        if length == 0 || !is_wanted {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(mut input: &[u8]) -> Vec<Bytes> {
        let (format, mut values) = (LineFormat::new(Properties::default()).unwrap(), Vec::new());
        let read = read_all(&mut input, &format, &mut |lines| {
            values.extend(lines.into_iter().filter_map(|line| line.record.value));
            true
        });
        read.unwrap();
        values
    }

    #[test]
    fn a_file_gives_the_same_records_however_it_was_saved() {
        let text = "a b\n\nü\n";
        let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts =
            [text.replace('\n', "\r\n"), text.replace('\n', "\r"), format!("\u{feff}{text}")];
        for saved in
            texts.map(String::into_bytes).into_iter().chain([utf16, text.trim_end().into()])
        {
            assert_eq!(values(&saved), ["a b", "", "ü"], "{}", quoted(&saved));
        }
        assert!(values(b"").is_empty());
    }
}
