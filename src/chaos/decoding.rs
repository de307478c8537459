//! Shows keys and values in Avro, Protobuf or JSON Schema as JSON. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ottla_schema::schema::content::SchemaKey;
use ottla_schema::schema::decoder::{Decoder, Missing, Origin, with_decoded};
use ottla_schema::schema::frame::Part;
use ottla_schema::schema::model::Selection;

use crate::protocol::records::record::Record;

/// Binary data can seem to name any schema. The real ids of a fresh registry are the lowest ones.
const MISSING_MAX: usize = 64;

/// A part without a known schema stays as it is.
pub fn decoded<'a>(decoder: &Decoder, topic: &str, record: &'a Record) -> Cow<'a, Record> {
    let decode = |part: Part| {
        let decoded = decoder.decode(topic, record, part, &Selection::All).ok().flatten();
        decoded.filter(|decoded| matches!(decoded.origin, Origin::Schema(..)))
    };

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
