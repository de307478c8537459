//! Prints a record as the default formatter of Kafka does, with its built-in deserializers.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use ottla_client::consumer::ConsumedRecord;

use crate::kafka::error::{Error, fail};
use crate::kafka::java;
use crate::kafka::properties::{Properties, invalid};

mod offsets;

const OFFSETS_CLASS: &str = "org.apache.kafka.tools.consumer.OffsetsMessageFormatter";
/// With the names that the default formatter and the one without output have had.
const CLASSES: [&str; 5] = [
    OFFSETS_CLASS,
    "org.apache.kafka.tools.consumer.DefaultMessageFormatter",
    "kafka.tools.DefaultMessageFormatter",
    "org.apache.kafka.tools.consumer.NoOpMessageFormatter",
    "kafka.tools.NoOpMessageFormatter",
];
const DESERIALIZER_PACKAGE: &str = "org.apache.kafka.common.serialization.";

#[derive(Args, Debug)]
#[command(about = None)]
pub struct Flags {
    /// What to print: print.key, print.value, print.timestamp, print.partition, print.offset, print.headers,
    /// key.separator, line.separator, headers.separator, null.literal; may be repeated
    #[arg(long, visible_alias = "property", value_name = "KEY=VALUE")]
    formatter_property: Vec<String>,
    /// A file of such properties
    #[arg(long, value_name = "FILE")]
    formatter_config: Option<PathBuf>,
    /// DefaultMessageFormatter, NoOpMessageFormatter or OffsetsMessageFormatter, in org.apache.kafka.tools.consumer
    #[arg(long, value_name = "CLASS", value_parser = CLASSES, hide_possible_values = true)]
    formatter: Option<String>,
    /// One of Kafka's deserializers for strings and numbers
    #[arg(long, value_name = "CLASS")]
    key_deserializer: Option<String>,
    /// The same for values
    #[arg(long, value_name = "CLASS")]
    value_deserializer: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Timestamp,
    Partition,
    Offset,
    Delivery,
    Epoch,
    Headers,
    Key,
    Value,
}

/// In the order of the output.
const FIELDS: [(&str, Field); 8] = [
    ("print.timestamp", Field::Timestamp),
    ("print.partition", Field::Partition),
    ("print.offset", Field::Offset),
    ("print.delivery", Field::Delivery),
    ("print.epoch", Field::Epoch),
    ("print.headers", Field::Headers),
    ("print.key", Field::Key),
    ("print.value", Field::Value),
];

/// `None` if the bytes have the wrong length.
type Deserializer = fn(&[u8]) -> Option<String>;

const DESERIALIZERS: [(&str, Deserializer); 8] = [
    ("String", |bytes| Some(String::from_utf8_lossy(bytes).into_owned())),
    ("UUID", |bytes| Some(std::str::from_utf8(bytes).ok()?.to_lowercase())),
    ("Short", |bytes| Some(i16::from_be_bytes(bytes.try_into().ok()?).to_string())),
    ("Integer", |bytes| Some(i32::from_be_bytes(bytes.try_into().ok()?).to_string())),
    ("Long", |bytes| Some(i64::from_be_bytes(bytes.try_into().ok()?).to_string())),
    ("Float", |bytes| Some(java::float(f32::from_be_bytes(bytes.try_into().ok()?)))),
    ("Double", |bytes| Some(java::float(f64::from_be_bytes(bytes.try_into().ok()?)))),
    ("Boolean", |bytes| matches!(bytes, [0 | 1]).then(|| (bytes == [1]).to_string())),
];

pub struct Formatter {
    /// The records are those of `__consumer_offsets`, and the other fields do not count.
    shows_offsets: bool,
    fields: Vec<Field>,
    field_separator: String,
    line_separator: String,
    headers_separator: String,
    null_literal: String,
    key: Option<Deserializer>,
    value: Option<Deserializer>,
    header: Option<Deserializer>,
}

impl Formatter {
    pub fn new(flags: &Flags) -> Result<Formatter, Error> {
        let mut all =
            Properties::load(flags.formatter_config.as_deref(), &flags.formatter_property)?;
        all.set("key.deserializer", flags.key_deserializer.as_ref());
        all.set("value.deserializer", flags.value_deserializer.as_ref());
        let mut fields = Vec::new();
        for (key, field) in FIELDS {
            if all.take_bool(key)?.unwrap_or(field == Field::Value) {
                fields.push(field);
            }
        }
        if flags.formatter.as_ref().is_some_and(|class| class.ends_with("NoOpMessageFormatter")) {
            fields.clear();
        }
        let mut text = |key, default: &str| all.take_exact(key).unwrap_or(default.to_owned());
        let formatter = Formatter {
            shows_offsets: flags.formatter.as_deref() == Some(OFFSETS_CLASS),
            fields,
            field_separator: text("key.separator", "\t"),
            line_separator: text("line.separator", "\n"),
            headers_separator: text("headers.separator", ","),
            null_literal: text("null.literal", "null"),
            key: deserializer(&mut all, "key.deserializer")?,
            value: deserializer(&mut all, "value.deserializer")?,
            header: deserializer(&mut all, "headers.deserializer")?,
        };
        all.warn_of_rest();
        Ok(formatter)
    }

    /// Appends nothing after an error.
    pub fn write(
        &self,
        record: &ConsumedRecord,
        is_log_append_time: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        if self.shows_offsets {
            return offsets::write(record, out);
        }

        let length = out.len();
        for (index, field) in self.fields.iter().enumerate() {
            if self.write_field(*field, record, is_log_append_time, out).is_none() {
                out.truncate(length);
                let ConsumedRecord { topic, partition, offset, .. } = record;
                return fail(format!(
                    "offset {offset} of {topic}-{partition} does not fit the deserializer"
                ));
            }
            let is_last = index + 1 == self.fields.len();
            out.extend(if is_last { &self.line_separator } else { &self.field_separator }.bytes());
        }
        Ok(())
    }

    fn write_field(
        &self,
        field: Field,
        consumed: &ConsumedRecord,
        is_log_append_time: bool,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let record = &consumed.record;
        let text = match field {
            Field::Key => return self.write_bytes(&record.key, self.key, out),
            Field::Value => return self.write_bytes(&record.value, self.value, out),
            Field::Timestamp if is_log_append_time => {
                format!("LogAppendTime:{}", consumed.timestamp_ms)
            }
            Field::Timestamp => format!("CreateTime:{}", consumed.timestamp_ms),
            Field::Partition => format!("Partition:{}", consumed.partition),
            Field::Offset => format!("Offset:{}", consumed.offset),
            // Kafka's tool does not pass these two to its formatter.
            Field::Delivery => "Delivery:NOT_PRESENT".to_owned(),
            Field::Epoch => "Epoch:NOT_PRESENT".to_owned(),
            Field::Headers if record.headers.iter().len() == 0 => "NO_HEADERS".to_owned(),
            Field::Headers => {
                for (index, header) in record.headers.iter().enumerate() {
                    if index > 0 {
                        out.extend(self.headers_separator.bytes());
                    }
                    out.extend(header.key.iter().chain(b":"));
                    self.write_bytes(&header.value, self.header, out)?;
                }
                return Some(());
            }
        };
        out.extend(text.bytes());
        Some(())
    }

    fn write_bytes(
        &self,
        bytes: &Option<Bytes>,
        deserializer: Option<Deserializer>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        match (bytes, deserializer) {
            (None, _) => out.extend(self.null_literal.bytes()),
            (Some(bytes), None) => out.extend_from_slice(bytes),
            (Some(bytes), Some(deserialize)) => out.extend(deserialize(bytes)?.bytes()),
        }
        Some(())
    }
}

fn deserializer(all: &mut Properties, key: &str) -> Result<Option<Deserializer>, Error> {
    let Some(class) = all.take(key).filter(|class| !class.is_empty()) else { return Ok(None) };
    let name =
        class.strip_prefix(DESERIALIZER_PACKAGE).and_then(|it| it.strip_suffix("Deserializer"));
    match DESERIALIZERS.iter().find(|(known, _)| Some(*known) == name) {
        Some((_, found)) => Ok(Some(*found)),
        None if name == Some("ByteArray") => Ok(None),
        None => {
            let expected = format!("{DESERIALIZER_PACKAGE}StringDeserializer, or one for numbers");
            Err(invalid(key, &class, &expected))
        }
    }
}
