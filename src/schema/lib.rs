//! What is inside a record: schemas in Avro, Protobuf and JSON Schema, and filters in CEL.
//!
//! The registry, the console, the command line and topics that validate their records all use this
//! crate. It keeps no subjects: `coordinator/schemas` is the registry's state machine,
//! `coordination/schemas` serves that on any node, and `server/registry` is its listener. Kafka's
//! own messages are in the crate `protocol`.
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
//! use ottla_schema::schema::model::Strictness;
//! use ottla_schema::schema::{Format, Schema};
//!
//! let text = r#"{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "int"}]}"#;
//! let schema = Schema::parse(Format::Avro, text, &[], Strictness::New)?;
//!
//! assert_eq!(schema.encode(r#"{"id": 21}"#, None)?.payload, [42]);
//! assert!(schema.encode(r#"{"id": "none"}"#, None).is_err());
//! # Ok::<(), ottla_schema::schema::model::Invalid>(())
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod schema;
pub mod search;
