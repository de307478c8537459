//! What is inside a record: schemas in Avro, Protobuf and JSON Schema, and filters in CEL.
//!
//! The registry, the console, the command line and topics that validate their records all use this
//! crate. It keeps no subjects: `coordinator/schemas` is the registry's state machine,
//! `coordination/schemas` serves that on any node, and `monitor/registry` is its listener. Kafka's
//! own messages are in the crate `protocol`.
//!
//! Pure, with its submodules.
//!
//! # Invariants
//!
//! - Strangers write the schemas, the records and the filters. So parsing, comparing and decoding
//!   end within the limits of `schema/model`, whatever the input is.
//! - The time and the memory that a filter takes for one record are bounded.
//! - Nothing here reaches a file or the network. The caller supplies what a schema imports.
//!
//! # The way through the files
//!
//! 1. `schema/model` has the trait that `schema/avro`, `schema/protobuf` and `schema/json_schema`
//!    implement. `Schema` is any of the three.
//! 2. `schema/frame` finds the schema that a record names. `schema/decoder` makes JSON of the
//!    record, and `schema/validation` checks a whole batch within one `schema/budget`.
//! 3. `schema/rest` has the calls and the errors of the registry's API.
//! 4. `search/compile` checks a filter, and `search/fields` reads the parts of a record that it
//!    names.
//!
//! # Example
//!
//! ```
//! use ottla_schema::model::Strictness;
//! use ottla_schema::{Format, Schema};
//!
//! let text = r#"{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "int"}]}"#;
//! let schema = Schema::parse(Format::Avro, text, &[], Strictness::New)?;
//!
//! assert_eq!(schema.encode(r#"{"id": 21}"#, None)?.payload, [42]);
//! assert!(schema.encode(r#"{"id": "none"}"#, None).is_err());
//! # Ok::<(), ottla_schema::model::Invalid>(())
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use serde::{Deserialize, Serialize};

use self::avro::Avro;
use self::branches::Branches;
use self::budget::Budget;
use self::json::{Comments, Json};
use self::json_schema::JsonSchema;
use self::model::{
    Dialect, Encoded, Finding, Form, Import, Invalid, Policy, Roles, Selection, Strictness,
    Validity,
};
use self::protobuf::Protobuf;

mod avro;
pub mod branches;
pub mod budget;
pub mod content;
pub mod contract;
mod decimal;
pub mod decoder;
pub mod frame;
mod internal;
mod json;
mod json_schema;
pub mod model;
pub mod protobuf;
pub mod rest;
pub mod search;
pub mod validation;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    #[default]
    Avro,
    Protobuf,
    Json,
}

#[derive(Debug)]
pub struct Schema(Parsed);

#[derive(Debug)]
enum Parsed {
    Avro(Box<Avro>),
    Protobuf(Box<Protobuf>),
    Json(Box<JsonSchema>),
}

/// Evaluates `$call` with the schema of any format.
macro_rules! each_format {
    ($schema:expr, $dialect:ident => $call:expr) => {
        match &$schema.0 {
            Parsed::Avro($dialect) => $call,
            Parsed::Protobuf($dialect) => $call,
            Parsed::Json($dialect) => $call,
        }
    };
}

impl Format {
    /// As `schemaType` spells it.
    pub fn name(self) -> &'static str {
        match self {
            Format::Avro => "AVRO",
            Format::Protobuf => "PROTOBUF",
            Format::Json => "JSON",
        }
    }

    pub fn find(name: &str) -> Option<Format> {
        let all = [Format::Avro, Format::Protobuf, Format::Json];
        all.into_iter().find(|format| format.name().eq_ignore_ascii_case(name))
    }

    /// The format that the writer of `text` has probably meant, also if the text is invalid.
    /// Avro and JSON Schema can have the same text.
    pub fn guess(text: &str) -> Format {
        let text = text.trim_start_matches('\u{feff}');
        let Ok(json) = Json::parse(text, Comments::Allowed) else {
            let is_like_json = after_comments(text).starts_with(['{', '[', '"']);
            return if is_like_json { Format::Avro } else { Format::Protobuf };
        };

        let has_keyword = ["$schema", "$ref", "properties", "oneOf", "anyOf", "allOf"]
            .iter()
            .any(|name| json.get(name).is_some());
        match json.get("type").and_then(Json::as_str) {
            Some("record") => Format::Avro,
            Some("object" | "number" | "integer") => Format::Json,
            _ if has_keyword => Format::Json,
            _ => Format::Avro,
        }
    }
}

/// `text` from its first token on.
fn after_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let end = match text.get(..2) {
            Some("//") => "\n",
            Some("/*") => "*/",
            _ => return text,
        };
        text = text[2..].split_once(end).map_or("", |(_, rest)| rest);
    }
}

/// `model::Dialect` describes the methods.
impl Schema {
    pub fn parse(
        format: Format,
        text: &str,
        imports: &[Import],
        strictness: Strictness,
    ) -> Result<Schema, Invalid> {
        Ok(Schema(match format {
            Format::Avro => Parsed::Avro(Avro::parse(text, imports, strictness)?.into()),
            Format::Protobuf => {
                Parsed::Protobuf(Protobuf::parse(text, imports, strictness)?.into())
            }
            Format::Json => Parsed::Json(JsonSchema::parse(text, imports, strictness)?.into()),
        }))
    }

    pub fn format(&self) -> Format {
        match self.0 {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Protobuf(_) => Format::Protobuf,
            Parsed::Json(_) => Format::Json,
        }
    }

    pub fn text(&self, form: Form) -> String {
        each_format!(self, dialect => dialect.text(form))
    }

    pub fn record_name(&self, message: &[u32]) -> Option<String> {
        each_format!(self, dialect => dialect.record_name(message))
    }

    pub fn cannot_read(&self, writer: &Schema, roles: Roles<'_>, policy: Policy) -> Vec<Finding> {
        match (&self.0, &writer.0) {
            (Parsed::Avro(own), Parsed::Avro(other)) => own.cannot_read(other, roles, policy),
            (Parsed::Protobuf(own), Parsed::Protobuf(other)) => {
                own.cannot_read(other, roles, policy)
            }
            (Parsed::Json(own), Parsed::Json(other)) => own.cannot_read(other, roles, policy),
            _ => vec![Finding {
                path: "schemaType".to_owned(),
                problem: format!(
                    "{} is {}, and {} is {}",
                    roles.reader,
                    self.format().name(),
                    roles.writer,
                    writer.format().name()
                ),
                remedy: "use another subject, or the level NONE".to_owned(),
            }],
        }
    }

    /// Changes of a JSON Schema that pass `cannot_read` by custom. They alter no value, but a record
    /// of the writer may be invalid for this schema.
    pub fn doubts(&self, writer: &Schema, roles: Roles<'_>) -> Vec<Finding> {
        match (&self.0, &writer.0) {
            (Parsed::Json(own), Parsed::Json(other)) => own.doubts(other, roles),
            _ => Vec::new(),
        }
    }

    pub fn decode(
        &self,
        payload: &[u8],
        message: &[u32],
        selection: &Selection,
        json: &mut Vec<u8>,
    ) -> Result<Branches, Invalid> {
        if let Parsed::Avro(avro) = &self.0 {
            return avro.decode_with_branches(payload, selection, json);
        }

        each_format!(self, dialect => dialect.decode(payload, message, selection, json))?;
        Ok(Branches::default())
    }

    pub fn check(&self, payload: &[u8], message: &[u32], budget: &mut Budget) -> Validity {
        each_format!(self, dialect => dialect.check(payload, message, budget))
    }

    /// What is wrong with a schema that is accepted all the same, as the rest of a sentence about it.
    pub fn flaw(&self) -> Option<String> {
        if let Parsed::Avro(avro) = &self.0
            && let Some(why) = avro.wrong_default()
        {
            return Some(format!("has a default that readers cannot use: {why}"));
        }

        let gap = self.validation_gap()?;
        Some(format!("cannot check all records: {gap}"))
    }

    fn validation_gap(&self) -> Option<&str> {
        each_format!(self, dialect => dialect.validation_gap())
    }

    /// Whether a Protobuf file has a message at these indexes. Other formats have no indexes.
    pub fn has_message(&self, message: &[u32]) -> bool {
        match &self.0 {
            Parsed::Protobuf(file) => file.has_message(message),
            Parsed::Avro(_) | Parsed::Json(_) => message.is_empty(),
        }
    }

    pub fn validate(&self, payload: &[u8], message: &[u32]) -> Result<(), Invalid> {
        each_format!(self, dialect => dialect.validate(payload, message))
    }

    pub fn encode(&self, json: &str, message: Option<&str>) -> Result<Encoded, Invalid> {
        each_format!(self, dialect => dialect.encode(json, message))
    }

    pub fn size_bytes(&self) -> usize {
        each_format!(self, dialect => dialect.size_bytes())
    }
}
