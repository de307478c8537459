//! Decodes the keys and values of a scan, by the schemas that its user may read.

use std::sync::Arc;

use ottla_metadata::authorizer::Access;
use ottla_protocol::records::record::Record;
use ottla_schema::content::{Resolved, SchemaKey};
use ottla_schema::decoder::{Decoder, Missing, Source, Visible, Wanted};
use ottla_schema::frame::Part;
use ottla_schema::model::Selection;
use serde::{Deserialize, Serialize};

use super::Field;
use crate::coordination::schemas::Schemas;
use crate::coordination::schemas::resolution::may_read;

/// What a step has decoded.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Decodings {
    /// One for each record that was found.
    pub records: Vec<DecodedRecord>,
    /// Why some records have stayed bytes.
    pub warning: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DecodedRecord {
    pub key: Option<DecodedField>,
    pub value: Option<DecodedField>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DecodedField {
    /// Such as "Avro schema 7".
    pub origin: String,
    pub json: Field,
}

/// A decoder that takes its schemas from the cache of this node.
pub(super) struct Decoding<'a> {
    decoder: Decoder,
    cached: Box<dyn Fn(SchemaKey) -> Option<Source> + Send + Sync + 'a>,
    /// `None` if the schemas are those of another registry, which our ACLs do not describe.
    access: Option<Access>,
    pub warning: Option<String>,
}

impl<'a> Decoding<'a> {
    pub fn new(schemas: &'a Schemas, access: Access) -> Decoding<'a> {
        Decoding {
            decoder: Decoder::default(),
            cached: Box::new(|key| schemas.known_to_decoder(key)),
            access: (!schemas.has_external()).then_some(access),
            warning: None,
        }
    }

    pub fn add(&mut self, key: SchemaKey, mut source: Source) {
        let is_forbidden = |schema: &mut Arc<Resolved>| {
            self.access.as_ref().is_some_and(|access| !may_read(access, schema))
        };
        if source.take_if(is_forbidden).is_some() {
            self.warning = Some(format!(
                "records of schema {key} stay bytes: this needs Describe on one of its subjects"
            ));
        }
        self.decoder.add(key, source);
    }

    pub fn on_failure(&mut self, key: SchemaKey, why: &str) {
        self.warning = Some(format!("records of schema {key} stay bytes: {why}"));
        self.decoder.add(key, None);
    }

    /// `None` if the filter sees the record as it is.
    pub fn for_filter(
        &mut self,
        topic: &str,
        record: &Record,
        wanted: &Wanted,
    ) -> Result<Option<Visible>, Missing> {
        self.with_schemas(|decoder| decoder.for_filter(topic, record, wanted))
    }

    pub fn whole(
        &mut self,
        topic: &str,
        record: &Record,
        bytes_max: Option<usize>,
    ) -> Result<DecodedRecord, Missing> {
        let mut decode = |part| {
            let decoded =
                self.with_schemas(|decoder| decoder.decode(topic, record, part, &Selection::All))?;
            Ok(decoded.map(|decoded| DecodedField {
                origin: decoded.origin.label(),
                json: Field::cut(&decoded.json, bytes_max),
            }))
        };
        Ok(DecodedRecord { key: decode(Part::Key)?, value: decode(Part::Value)? })
    }

    fn with_schemas<T>(
        &mut self,
        decode: impl Fn(&Decoder) -> Result<T, Missing>,
    ) -> Result<T, Missing> {
        loop {
            match decode(&self.decoder) {
                Err(Missing(key)) => self.add(key, (self.cached)(key).ok_or(Missing(key))?),
                decoded => {
                    if self.warning.is_none() {
                        self.warning = self.decoder.first_guess().map(str::to_owned);
                    }
                    return decoded;
                }
            }
        }
    }
}
