//! The id of a record, by which an input and its outputs correspond. Pure.

use std::collections::BTreeMap;

use ottla_protocol::records::crc;
use ottla_protocol::records::record::Record;
use ottla_schema::search::{Candidate, InvalidExpression, Query, Verdict};

/// Longer ids end in a checksum.
const ID_CHARS_MAX: usize = 80;

/// By default a record's id is its key, or without a key its value.
#[derive(Default)]
pub struct Ids {
    /// By topic.
    expressions: BTreeMap<String, Query>,
}

impl Ids {
    /// In this topic the id is the value of an expression in CEL.
    pub fn set_expression(&mut self, topic: &str, text: &str) -> Result<(), InvalidExpression> {
        self.expressions.insert(topic.to_owned(), Query::compile(None, Some(text), 0)?);
        Ok(())
    }

    /// `None` if the topic's expression has no value for the record.
    pub fn try_of(&mut self, topic: &str, record: &Record) -> Option<String> {
        let Some(query) = self.expressions.get_mut(topic) else { return Some(default_id(record)) };

        let candidate = Candidate { topic, partition: 0, offset: 0, timestamp_ms: 0, record };
        match query.evaluate(candidate) {
            Ok(Verdict::Match(id)) => id,
            Ok(Verdict::NoMatch | Verdict::Skipped(_)) | Err(_) => None,
        }
    }

    pub fn of(&mut self, topic: &str, record: &Record) -> String {
        self.try_of(topic, record).unwrap_or_else(|| default_id(record))
    }
}

fn default_id(record: &Record) -> String {
    match record.key.as_ref().filter(|key| !key.is_empty()).or(record.value.as_ref()) {
        Some(bytes) => short_text(bytes),
        None => "null".to_owned(),
    }
}

/// Text of a bounded length that differs for different bytes.
pub fn short_text(bytes: &[u8]) -> String {
    let text = match str::from_utf8(bytes) {
        Ok(text) => text.chars().take(ID_CHARS_MAX + 1).collect(),
        Err(_) => format!("0x{}", hex::encode(&bytes[..bytes.len().min(ID_CHARS_MAX)])),
    };

    match text.char_indices().nth(ID_CHARS_MAX) {
        Some((end, _)) => format!("{}…{:08x}", &text[..end], crc(0, bytes)),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn record(key: Option<&'static str>, value: &'static str) -> Record {
        Record { key: key.map(Bytes::from), value: Some(value.into()), ..Record::default() }
    }

    #[test]
    fn an_id_is_the_key_the_value_or_an_expression() {
        let mut ids = Ids::default();
        ids.set_expression("orders", "value.id").unwrap();

        assert_eq!(ids.of("other", &record(Some("k"), "v")), "k");
        assert_eq!(ids.of("other", &record(None, "v")), "v");
        assert_eq!(ids.of("orders", &record(Some("k"), r#"{"id":7}"#)), "7");
        assert_eq!(ids.try_of("orders", &record(Some("k"), "{}")), None);
    }

    #[test]
    fn long_ids_that_differ_at_their_end_stay_different() {
        let long = |end: &str| short_text(format!("{}{end}", "é".repeat(500)).as_bytes());

        assert_ne!(long("a"), long("b"));
        assert!(long("a").chars().count() < 100);
        assert_eq!(short_text(&[0xff, 1]), "0xff01");
    }
}
