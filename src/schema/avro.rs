//! Avro: its schemas, their resolution, and its binary encoding. Texts and verdicts are those of Java's Avro 1.11
//! under Confluent's client (decision 0080). What Avro 1.12 accepts beyond that is accepted, too.
//!
//! Pure, with its submodules.

mod decode;
mod defaults;
mod encode;
mod findings;
mod logical;
mod parse;
mod print;
mod resolution;
mod scalar;
mod types;
mod unions;
mod wire;

use super::branches::Branches;
use super::budget::Budget;
use super::json::{Comments, Json};
use super::model::{
    Dialect, Encoded, Finding, Form, Import, Invalid, Policy, Roles, Selection, Strictness,
    Validity,
};
use types::Schema;

/// A parsed schema, with all that it refers to.
#[derive(Debug)]
pub struct Avro {
    schema: Schema,
}

impl Avro {
    pub(crate) fn wrong_default(&self) -> Option<&str> {
        self.schema.wrong_default.as_deref()
    }

    /// `Dialect::decode`, which also tells where the JSON names the branch of a union.
    pub(crate) fn decode_with_branches(
        &self,
        payload: &[u8],
        selection: &Selection,
        json: &mut Vec<u8>,
    ) -> Result<Branches, Invalid> {
        decode::decode(&self.schema, payload, selection, json)
    }
}

impl Dialect for Avro {
    fn parse(text: &str, imports: &[Import], strictness: Strictness) -> Result<Self, Invalid> {
        parse::parse(text, imports, strictness).map(|schema| Avro { schema })
    }

    fn text(&self, form: Form) -> String {
        print::text(&self.schema, form)
    }

    fn record_name(&self, _message: &[u32]) -> Option<String> {
        self.schema[self.schema.root].name().map(ToString::to_string)
    }

    fn cannot_read(&self, writer: &Self, roles: Roles<'_>, _policy: Policy) -> Vec<Finding> {
        findings::cannot_read(&self.schema, &writer.schema, roles)
    }

    fn decode(
        &self,
        payload: &[u8],
        _message: &[u32],
        selection: &Selection,
        json: &mut Vec<u8>,
    ) -> Result<(), Invalid> {
        self.decode_with_branches(payload, selection, json).map(drop)
    }

    fn check(&self, payload: &[u8], _message: &[u32], budget: &mut Budget) -> Validity {
        Validity::of(decode::validate(&self.schema, payload, budget), budget)
    }

    fn encode(&self, json: &str, _message: Option<&str>) -> Result<Encoded, Invalid> {
        let value = Json::parse(json, Comments::Refused)?;
        let payload = encode::encode(&self.schema, &value, json.len())?;

        // A payload beyond the limits of the decoder would be refused by a topic that validates.
        decode::validate(&self.schema, &payload, &mut Budget::unlimited())?;
        Ok(Encoded { message: Vec::new(), payload })
    }

    fn size_bytes(&self) -> usize {
        self.schema.size_bytes
    }
}

#[cfg(test)]
mod tests;
