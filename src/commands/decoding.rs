//! `--decode`: keys and values as JSON.

use std::borrow::Cow;

use ottla_admin::schemas::{self, Registry};
use ottla_client::consumer::ConsumedRecord;
use ottla_protocol::records::record::Record;
use ottla_schema::branches::RecordBranches;
use ottla_schema::content::SchemaKey;
use ottla_schema::decoder::{Decoded, Decoder, Missing, Source, with_decoded};
use ottla_schema::frame::{Frame, Part};
use ottla_schema::model::Selection;

use super::failure::Failure;
use super::output;
use super::registry::refused;

/// An integer of so many bytes may begin like a record with a schema.
const INTEGER_BYTES: usize = 8;

/// `None` for a part that stays as it is.
#[derive(Clone, Default)]
pub struct DecodedParts {
    pub key: Option<Decoded>,
    pub value: Option<Decoded>,
}

/// A record on its way to the output.
pub struct Shown {
    pub consumed: ConsumedRecord,
    pub decoded: DecodedParts,
}

pub struct Decoding {
    decoder: Decoder,
    registry: Box<dyn Registry>,
    /// Then it is not asked about what may be an integer.
    has_failed: bool,
    has_warned: bool,
    has_warned_of_guess: bool,
}

impl Shown {
    pub async fn all(
        records: Vec<ConsumedRecord>,
        mut decoding: Option<&mut Decoding>,
    ) -> Result<Vec<Shown>, Failure> {
        let mut all = Vec::with_capacity(records.len());
        for consumed in records {
            let decoded = match &mut decoding {
                Some(decoding) => {
                    decoding.decode(&consumed.topic, consumed.offset.0, &consumed.record).await?
                }
                None => DecodedParts::default(),
            };
            all.push(Shown { consumed, decoded });
        }
        Ok(all)
    }

    /// The record as a filter and a format see it.
    pub fn visible(&self) -> Cow<'_, ConsumedRecord> {
        let DecodedParts { key, value } = &self.decoded;
        let mut visible = Cow::Borrowed(&self.consumed);
        if key.is_some() || value.is_some() {
            visible.to_mut().record =
                with_decoded(&self.consumed.record, key.clone(), value.clone());
        }
        visible
    }
}

impl DecodedParts {
    pub fn branches(&self) -> RecordBranches {
        let of = |part: &Option<Decoded>| {
            part.as_ref().map(|decoded| decoded.branches.clone()).unwrap_or_default()
        };
        RecordBranches { key: of(&self.key), value: of(&self.value) }
    }

    /// Adds the fields `decoded_key` and `decoded_value` to the JSON object at the end of `text`.
    pub fn append_to_object(&self, text: &mut Vec<u8>) {
        assert_eq!(text.pop(), Some(b'}'), "it ends with an object");
        for (name, part) in [("key", &self.key), ("value", &self.value)] {
            if let Some(decoded) = part {
                text.extend(format!(",\"decoded_{name}\":").bytes());
                text.extend(&decoded.json);
            }
        }
        text.push(b'}');
    }
}

impl Decoding {
    pub fn new(registry: Box<dyn Registry>) -> Decoding {
        Decoding {
            decoder: Decoder::default(),
            registry,
            has_failed: false,
            has_warned: false,
            has_warned_of_guess: false,
        }
    }

    pub async fn decode(
        &mut self,
        topic: &str,
        offset: i64,
        record: &Record,
    ) -> Result<DecodedParts, Failure> {
        let key = self.decode_part(topic, offset, record, Part::Key).await?;
        let value = self.decode_part(topic, offset, record, Part::Value).await?;
        Ok(DecodedParts { key, value })
    }

    async fn decode_part(
        &mut self,
        topic: &str,
        offset: i64,
        record: &Record,
        part: Part,
    ) -> Result<Option<Decoded>, Failure> {
        let may_be_integer = part.of(record).is_some_and(|bytes| bytes.len() == INTEGER_BYTES);
        let decoded = loop {
            match self.decoder.decode(topic, record, part, &Selection::All) {
                Ok(decoded) => break decoded,
                Err(Missing(key)) => {
                    let source = self.look_up(key, may_be_integer).await?;
                    self.decoder.add(key, source);
                }
            }
        };

        if let Some(guess) = self.decoder.first_guess().filter(|_| !self.has_warned_of_guess) {
            output::warn(guess);
            self.has_warned_of_guess = true;
        }
        if decoded.is_none()
            && !self.has_warned
            && let Some(frame) = Frame::find(record, part).filter(Frame::may_have_schema)
        {
            self.has_warned = true;
            let why = self.decoder.explain(&frame);
            output::warn(&format!(
                "the {} at offset {offset} of {topic} stays bytes, as may others: {why}",
                part.name()
            ));
        }
        Ok(decoded)
    }

    async fn look_up(&mut self, key: SchemaKey, may_be_integer: bool) -> Result<Source, Failure> {
        if may_be_integer && self.has_failed {
            return Ok(None);
        }

        // The subjects tell a short record from an integer. A GUID is in a header, which leaves no doubt.
        let resolved = match key {
            SchemaKey::Id(_) => schemas::resolve_with_subjects(&*self.registry, key).await,
            SchemaKey::Guid(_) => schemas::resolve(&*self.registry, key).await,
        };
        match resolved {
            Ok(resolved) => Ok(resolved.map(Into::into)),
            Err(error) if may_be_integer => {
                self.has_failed = true;
                output::warn(&format!(
                    "keys and values of eight bytes are taken for integers: {error}"
                ));
                Ok(None)
            }
            Err(error) => Err(refused(&format!(
                "schema {key} cannot be looked up (--registry URL names another registry)"
            ))(error)),
        }
    }
}
