//! Protobuf schemas: `.proto` text or a FileDescriptorProto in base64. Pure, with its submodules.
//!
//! protox parses the text and prost-reflect resolves its names. Options and records are read here: the libraries take
//! quadratic time on them, keep maps in the order of a hash, and have no limit on what they produce.

mod builtin;
mod compare;
mod decode;
mod descriptor;
mod encode;
mod link;
mod literal;
mod names;
mod option_values;
mod options;
mod payload;
mod print;
mod rules;
mod source;
#[cfg(test)]
mod tests;
mod types;
mod well_known;
pub mod wire;

use super::budget::Budget;
use super::json::{Comments, Json};
use super::model::{
    Dialect, Encoded, Finding, Form, Import, Invalid, Policy, Roles, Selection, Strictness,
    Validity, checked_text, quoted,
};
use names::Names;
use print::Order;
use types::{Message, Types};

/// Messages, fields, enum values, ranges and options of a schema and its imports together.
const DEFINITIONS_MAX: usize = 50_000;
/// Of a full name. Each definition holds one, so a long package would multiply.
const NAME_BYTES_MAX: usize = 512;
/// Of messages that are declared in each other. protoc has the same limit.
const NESTING_MAX: usize = 31;

#[derive(Debug)]
pub struct Protobuf {
    served: String,
    normalized: String,
    serialized: String,
    package: String,
    types: Types,
}

impl Dialect for Protobuf {
    fn parse(text: &str, imports: &[Import], strictness: Strictness) -> Result<Self, Invalid> {
        let text = checked_text(text)?;
        if text.trim().is_empty() {
            return Err(Invalid("the schema is empty: send the text of a .proto file".to_owned()));
        }

        let is_descriptor = descriptor::is_base64(text);
        let strictness = if is_descriptor { Strictness::New } else { strictness };
        let given = Protobuf::build(text, imports, strictness)?;
        if strictness == Strictness::Stored || given.served == text {
            return Ok(given);
        }

        // The served text is what is stored, so it must be within the limits. This also holds a descriptor to the
        // rules that only the parser knows.
        let served = Protobuf::build(&given.served, imports, strictness)
            .map_err(|error| Invalid(format!("in the schema as it would be stored: {error}")))?;
        if !given.types.has_positions_of(&served.types) {
            return Err(Invalid(
                "no .proto text has its messages in this order: send the text".to_owned(),
            ));
        }
        Ok(served)
    }

    fn text(&self, form: Form) -> String {
        match form {
            Form::Served | Form::Resolved | Form::Pretty => self.served.clone(),
            Form::Normalized | Form::ResolvedNormalized => self.normalized.clone(),
            Form::Serialized => self.serialized.clone(),
        }
    }

    fn record_name(&self, message: &[u32]) -> Option<String> {
        self.message_at(message).ok().map(|message| message.name.clone())
    }

    fn cannot_read(&self, writer: &Self, roles: Roles<'_>, _policy: Policy) -> Vec<Finding> {
        compare::findings(self, writer, roles)
    }

    fn decode(
        &self,
        payload: &[u8],
        message: &[u32],
        selection: &Selection,
        json: &mut Vec<u8>,
    ) -> Result<(), Invalid> {
        decode::decode(&self.types, self.message_at(message)?, payload, selection, json)
    }

    fn check(&self, payload: &[u8], message: &[u32], budget: &mut Budget) -> Validity {
        let message = self.message_at(message);
        let walked =
            message.and_then(|message| payload::validate(&self.types, message, payload, budget));
        Validity::of(walked, budget)
    }

    fn encode(&self, json: &str, message: Option<&str>) -> Result<Encoded, Invalid> {
        let position = match message {
            Some(name) => self.position_of(name)?,
            None => vec![0],
        };
        let message = self.message_at(&position)?;

        let payload = encode::encode(&self.types, message, &Json::parse(json, Comments::Refused)?)?;
        payload::validate(&self.types, message, &payload, &mut Budget::unlimited())?;
        Ok(Encoded { message: position, payload })
    }

    fn size_bytes(&self) -> usize {
        self.served.len() + self.normalized.len() + self.serialized.len() + self.types.size_bytes()
    }
}

impl Protobuf {
    pub(crate) fn has_message(&self, position: &[u32]) -> bool {
        let position = if position.is_empty() { &[0] } else { position };
        self.types.positions.contains_key(position)
    }

    fn build(text: &str, imports: &[Import], strictness: Strictness) -> Result<Protobuf, Invalid> {
        let mut linked = link::link(text, imports)?;
        let types = Types::new(&linked.sources());
        if strictness == Strictness::New {
            rules::check(&linked.root.file, &types)?;
        }

        let names = Names::new(&linked);
        literal::rewrite_defaults(&mut linked.root.file, &types, strictness)?;
        options::interpret(&mut linked, &names, strictness)?;

        let file = &linked.root.file;
        Ok(Protobuf {
            served: print::print(file, &names, Order::Declared),
            normalized: print::print(file, &names, Order::Normalized),
            serialized: descriptor::encode(file)?,
            package: file.package().to_owned(),
            types,
        })
    }

    /// No indexes mean the first message.
    fn message_at(&self, position: &[u32]) -> Result<&Message, Invalid> {
        let position = if position.is_empty() { &[0] } else { position };
        let Some(&index) = self.types.positions.get(position) else {
            let indexes: Vec<String> =
                position.iter().take(NESTING_MAX).map(u32::to_string).collect();
            return Err(Invalid(format!(
                "the schema has no message at the indexes [{}]",
                indexes.join(", ")
            )));
        };
        Ok(&self.types.messages[index])
    }

    /// The name may leave out the package.
    fn position_of(&self, name: &str) -> Result<Vec<u32>, Invalid> {
        for full_name in [name.trim_start_matches('.'), &names::join(&self.package, name)] {
            let mut positions = self.types.positions.iter();
            if let Some((position, _)) =
                positions.find(|(_, index)| self.types.messages[**index].name == full_name)
            {
                return Ok(position.clone());
            }
        }
        Err(Invalid(format!("the schema declares no message {}", quoted(name))))
    }
}

fn too_many_definitions() -> Invalid {
    Invalid(format!(
        "the schema and its imports have more than {DEFINITIONS_MAX} messages, fields, values, ranges and options: \
         remove those that its records do not need"
    ))
}
