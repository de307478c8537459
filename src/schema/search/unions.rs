//! How an expression reads the values of Avro unions that are shown with the name of their branch.
//!
//! **Invariant.** An expression that asks for no name of a branch has the same result as if no value
//! had one. Whether a value has a name depends on the value, so `value.l == 7` could not rely on it.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_protocol::records::record::Record;

use crate::branches::{Branches, RecordBranches};

/// The names that a query looks up in whole objects: by `in`, by an index, or in a loop.
#[derive(Default)]
pub(super) struct Spelled(BTreeSet<String>);

/// A key or a value, with what is known about its unions.
#[derive(Clone, Copy)]
pub(super) struct Unions<'a> {
    pub json: &'a [u8],
    pub branches: &'a Branches,
    pub spelled: &'a Spelled,
}

impl Spelled {
    pub fn add(&mut self, name: &str) {
        self.0.insert(name.to_owned());
    }

    pub fn has_branch(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

impl Unions<'_> {
    /// `name` is borrowed from the JSON.
    pub fn is_branch(self, name: &str) -> bool {
        self.branches.has_name_at(self.json, name)
    }

    /// The text without any name of a branch.
    pub fn text(self) -> Vec<u8> {
        self.branches.strip(self.json)
    }

    /// The same text, but a string loses its quotes.
    pub fn content(self) -> Vec<u8> {
        let json = self.text();
        serde_json::from_slice::<String>(&json).map_or(json, String::into_bytes)
    }
}

/// The record without the names of its branches. `None` if it has none.
pub(super) fn without_names(record: &Record, branches: &RecordBranches) -> Option<Record> {
    if branches.key.is_empty() && branches.value.is_empty() {
        return None;
    }

    let strip = |part: &Option<Bytes>, branches: &Branches| {
        part.as_ref().map(|json| Bytes::from(branches.strip(json)))
    };
    let key = strip(&record.key, &branches.key);
    let value = strip(&record.value, &branches.value);
    Some(Record { key, value, ..record.clone() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::content::{Content, Resolved, SchemaKey};
    use crate::decoder::{Decoder, Wanted};
    use crate::model::Selection;
    use crate::search::{Candidate, Query, Verdict};

    const SCHEMA: &str = r#"["int", "long", "string", "bytes",
        {"type": "record", "name": "Row", "fields": [
            {"name": "l", "type": ["int", "long"]},
            {"name": "place", "type": {"type": "map", "values": "int"}},
            {"name": "event", "type": [
                {"type": "record", "name": "shop.Paid", "fields": [{"name": "order", "type": ["int", "long"]}]},
                {"type": "record", "name": "Lost", "fields": [{"name": "order", "type": "int"}]}]},
            {"name": "all", "type": {"type": "array", "items": ["shop.Paid", "Lost"]}}]},
        {"type": "record", "name": "Tag", "fields": [{"name": "Tag", "type": "int"}]}]"#;
    const ROW: &str = r#"{"l": {"long": 7}, "place": {"long": 3}, "event": {"shop.Paid": {"order": {"long": 1}}},
        "all": [{"Lost": {"order": 2}}, {"shop.Paid": {"order": {"long": 4}}}]}"#;

    /// The record has this JSON as its key and its value. The console decodes only the wanted
    /// fields, and the command line all of them.
    fn verdicts(json: &str, filter: &str) -> [Verdict; 2] {
        let content = Content { text: SCHEMA.into(), ..Content::default() };
        let resolved = Resolved::new(content, Vec::new());
        let payload = resolved.schema().unwrap().encode(json, None).unwrap().payload;
        let framed = Some(Bytes::from([&[0, 0, 0, 0, 1], &payload[..]].concat()));
        let stored = Record { key: framed.clone(), value: framed, ..Record::default() };

        let mut decoder = Decoder::default();
        decoder.add(SchemaKey::Id(1), Some(Arc::new(resolved)));

        let mut query = Query::compile(Some(filter), None, 0).unwrap();
        let all = Wanted { key: Some(Selection::All), value: Some(Selection::All) };
        [query.wanted(), all].map(|wanted| {
            let visible = decoder.for_filter("t", &stored, &wanted).unwrap().unwrap();
            let record = &visible.record;
            let candidate =
                Candidate { topic: "t", partition: 0, offset: 0, timestamp_ms: 0, record };

            query.evaluate_decoded(candidate, &visible.branches).unwrap()
        })
    }

    fn assert_matches(json: &str, filter: &str) {
        for verdict in verdicts(json, filter) {
            assert!(matches!(verdict, Verdict::Match(_)), "{filter}: {verdict:?}");
        }
    }

    #[test]
    fn a_word_in_one_test_changes_no_other_test() {
        for filter in [
            "value.event == {'order': 1} && value.event['shop.Paid'].order == 1",
            "size(value.event) == 1 && topic != 'shop.Paid'",
            r#"text.contains('"l":7') && topic != 'long'"#,
        ] {
            assert_matches(ROW, filter);
        }
    }

    #[test]
    fn a_record_that_matches_only_as_it_is_shown_is_not_missed_silently() {
        for filter in [
            "text.contains('Paid')",
            "value.l == {'long': 7}",
            "'shop.Paid' in value.event && size(value.event) == 1",
        ] {
            for verdict in verdicts(ROW, filter) {
                assert!(matches!(verdict, Verdict::Skipped(_)), "{filter}: {verdict:?}");
            }
        }

        for filter in ["text.contains('Refunded')", "value.l != 7"] {
            assert!(matches!(verdicts(ROW, filter), [Verdict::NoMatch, Verdict::NoMatch]));
        }
    }

    #[test]
    fn a_filter_reads_the_value_of_a_union_without_the_name_of_its_branch() {
        for filter in [
            "value.l == 7 && value.l + 1 > 7 && key.l in [7]",
            "value.l == 7 && value.place.long == 3 && value.place != 3",
            "value.event.order == 1",
            "value.event == {'order': 1} && size(value) == 4",
            "value.all.map(event, event.order) == [2, 4]",
            r#"text.contains('"l":7,') && value.l == 7"#,
            r#"'"event":{"order":1}'"#,
        ] {
            assert_matches(ROW, filter);
        }

        assert_matches(r#"{"long": 7}"#, "key == 7 && value == 7 && value == '7' && text == '7'");
        assert_matches(r#"{"bytes": "YWJj"}"#, "key == 'YWJj' && value == 'YWJj'");
        assert_matches(r#"{"Tag": {"Tag": 5}}"#, "value.Tag == 5 && size(key) > 0");
        assert_matches(r#"{"Tag": {"Tag": 5}}"#, "value == {'Tag': 5} && value.Tag.Tag == 5");
    }

    #[test]
    fn a_filter_tells_branches_apart_by_the_names_that_are_shown() {
        for filter in [
            "value.l.long == 7 && key.l.long == 7 && !has(value.l.int)",
            "has(value.l.long) && value.l == 7",
            "value.event['shop.Paid'].order == 1 && !has(value.event.Lost)",
            "value.event['shop.Paid'].order.long == 1 && value.event.order.long == 1",
            "'shop.Paid' in value.event && !('Lost' in value.event) && value.event.order == 1",
            "value.all.filter(event, has(event.Lost)).map(event, event.order) == [2]",
            "value.all[1]['shop.Paid'].order == 4",
            "paid",
        ] {
            assert_matches(ROW, filter);
        }
    }
}
