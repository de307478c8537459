//! Shows keys and values in Avro, Protobuf or JSON Schema as JSON. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ottla_protocol::records::record::Record;
use ottla_schema::content::SchemaKey;
use ottla_schema::decoder::{Decoder, Missing, with_decoded};
use ottla_schema::frame::Part;
use ottla_schema::model::Selection;

/// Binary data can seem to name any schema. The real ids of a fresh registry are the lowest ones.
const MISSING_MAX: usize = 64;

/// A part without a known schema stays as it is.
pub fn decoded<'a>(decoder: &Decoder, record: &'a Record) -> Cow<'a, Record> {
    let decode = |part: Part| decoder.decode_by_schema(record, part);

    match (decode(Part::Key), decode(Part::Value)) {
        (None, None) => Cow::Borrowed(record),
        (key, value) => Cow::Owned(with_decoded(record, key, value)),
    }
}

/// Adds the schemas that the record names and the decoder has not heard of.
pub fn add_missing(decoder: &Decoder, record: &Record, missing: &mut BTreeSet<SchemaKey>) {
    for part in [Part::Key, Part::Value] {
        if let Err(Missing(key)) = decoder.decode("", record, part, &Selection::All) {
            missing.insert(key);
        }
        if missing.len() > MISSING_MAX {
            missing.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_schema::Format;
    use ottla_schema::content::{Content, Resolved};

    use super::*;

    #[test]
    fn a_value_of_eight_bytes_is_decoded_in_a_topic_without_a_subject() {
        let content =
            Content { format: Format::Avro, text: r#""string""#.to_owned(), ..Content::default() };
        let mut decoder = Decoder::default();
        decoder.add(SchemaKey::Id(1), Some(Resolved::new(content, Vec::new()).into()));

        let record = Record { value: Some("\0\0\0\0\x01\x04o1".into()), ..Record::default() };
        assert_eq!(decoded(&decoder, &record).value, Some(r#""o1""#.into()));
    }
}
