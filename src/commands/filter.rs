//! `--where`: keeps the records for which an expression is true.

use std::sync::LazyLock;

use ottla_admin::words::plural;
use ottla_client::consumer::ConsumedRecord;
use ottla_protocol::records::record::Record;
use ottla_schema::frame::{Frame, Part};
use ottla_schema::search::{Candidate, Query, Skip, TooCostly, Verdict};

use super::decoding::Shown;
use super::output;
use super::position::now_ms;

pub const HELP: &str = r#"Filters (words, or CEL):
  Smith                     this text in the key, the value or a header, in any letter case
  value.user.id == 7        a field of a JSON value; records without it do not match
  key == "a" && headers.source != "test"
  text.contains("error")    the value as text; also startsWith, endsWith, matches
  timestamp > now - duration("1h")                    also topic, partition, offset"#;

/// The value of `now`.
static START_MS: LazyLock<i64> = LazyLock::new(now_ms);

/// For clap, so that a wrong expression is a usage error.
pub fn checked(text: &str) -> Result<String, String> {
    Query::compile(Some(text), None, *START_MS)
        .map(|_| text.to_owned())
        .map_err(|error| error.to_string())
}

pub struct Filter {
    query: Query,
    /// Words without quotes, which may be a mistyped expression.
    pub is_bare_text: bool,
    read: usize,
    has_matched: bool,
    not_json: usize,
    /// The part of `not_json` that seems to have a schema.
    undecoded: usize,
    /// Skipped for any other reason.
    without_result: usize,
    has_warned_of_types: bool,
}

impl Filter {
    /// `text` has passed [`checked`].
    pub fn new(text: &str) -> Filter {
        let query = Query::compile(Some(text), None, *START_MS).expect("it was checked");
        if let Some(line) = query.never_matches() {
            output::warn(&format!("--where: {line}"));
        }

        let is_bare_text =
            query.is_text_search() && !text.trim().trim_start_matches('b').starts_with(['"', '\'']);
        Filter {
            query,
            is_bare_text,
            has_matched: false,
            read: 0,
            not_json: 0,
            undecoded: 0,
            without_result: 0,
            has_warned_of_types: false,
        }
    }

    pub fn apply(&mut self, records: &mut Vec<Shown>) -> Result<(), TooCostly> {
        for record in std::mem::take(records) {
            let consumed = record.visible();
            self.read += 1;
            let candidate = Candidate {
                topic: &consumed.topic,
                partition: consumed.partition as i32,
                offset: consumed.offset.0,
                timestamp_ms: consumed.timestamp_ms,
                record: &consumed.record,
            };
            match self.query.evaluate_decoded(candidate, &record.decoded.branches())? {
                Verdict::Match(_) => records.push(record),
                Verdict::Skipped(skip) => self.on_skipped(&consumed, &skip),
                Verdict::NoMatch => {}
            }
        }

        self.has_matched |= !records.is_empty();
        if !self.has_warned_of_types
            && let Some(line) = self.query.type_mismatch()
        {
            self.has_warned_of_types = true;
            output::warn(&format!("--where: {line}"));
        }
        Ok(())
    }

    /// Whether it looks at the key, at the value, or at a header for which `is_wanted` holds.
    pub fn reads_content(&self, is_wanted: fn(&str) -> bool) -> bool {
        self.query.reads_content(is_wanted)
    }

    /// Whether it looks at a key or a value that has a schema and was not decoded. Its result says
    /// nothing then: `!has(value.n)` is true for each such record.
    pub fn reads_undecoded(&self, shown: &Shown) -> bool {
        let wanted = self.query.wanted();
        let Shown { consumed, decoded } = shown;

        let misses_key = wanted.key.is_some() && decoded.key.is_none();
        let misses_value = wanted.value.is_some() && decoded.value.is_none();
        (misses_key && needs_decoding(&consumed.record, Part::Key))
            || (misses_value && needs_decoding(&consumed.record, Part::Value))
    }

    /// Says how many records were skipped although they may match, if there were any.
    pub fn undecoded(&self) -> Option<String> {
        (self.undecoded > 0).then(|| {
            format!(
                "--where saw no field of {} with a schema. It needs --decode, and the schema",
                plural(self.undecoded, "record")
            )
        })
    }

    /// Says how many records were skipped, if the warnings so far have not named them all.
    pub fn finish(self) {
        if self.is_bare_text && self.read > 0 && !self.has_matched {
            output::warn(
                "--where was taken as plain text, and no record contains it. An expression is like value.total > 100",
            );
        }
        if self.not_json.max(self.without_result) > 1 {
            let skipped = self.not_json + self.without_result;
            let read = plural(self.read, "record");
            output::warn(&format!(
                "--where had no result for {skipped} of {read}; {} of them had no JSON",
                self.not_json
            ));
        }
    }

    /// Warns of the first one at once: a misspelt field matches nothing.
    fn on_skipped(&mut self, consumed: &ConsumedRecord, skip: &Skip) {
        let is_undecoded = skip.is_not_json() && needs_decoding(&consumed.record, Part::Value);
        self.undecoded += usize::from(is_undecoded);

        let count = if skip.is_not_json() { &mut self.not_json } else { &mut self.without_result };
        *count += 1;

        if *count == 1 {
            let ConsumedRecord { topic, partition, offset, .. } = consumed;
            let advice = if is_undecoded { ". It may have a schema: use --decode" } else { "" };
            output::warn(&format!(
                "skipping offset {offset} of {topic}-{partition}, and other records that --where has no result for: {}{advice}",
                self.query.explain(skip)
            ));
        }
    }
}

fn needs_decoding(record: &Record, part: Part) -> bool {
    // If a header names a JSON schema, the bytes are plain JSON.
    let is_json_object = |bytes: &[u8]| {
        serde_json::from_slice::<serde_json::Value>(bytes).is_ok_and(|json| json.is_object())
    };

    Frame::find(record, part).is_some_and(|frame| frame.may_have_schema())
        && !part.of(record).is_some_and(|bytes| is_json_object(bytes))
}
