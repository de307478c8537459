//! What all formats of schemas share: their limits, their errors, and what each must be able to do.

use std::fmt;
use std::sync::Arc;

use super::budget::Budget;

/// Of one schema's text.
pub const TEXT_BYTES_MAX: usize = 1_000_000;
/// Of the types in a schema, and of the values in a record.
pub const DEPTH_MAX: usize = 64;
/// All that a schema refers to, also through others.
pub const IMPORTS_MAX: usize = 256;
pub const IMPORT_BYTES_MAX: usize = 8 << 20;
/// For comparing two schemas. A step takes well below a microsecond.
pub const COMPARISON_STEPS_MAX: u64 = 1_000_000;
/// A comparison reports no more than these.
pub const FINDINGS_MAX: usize = 10;
/// Of one record as JSON.
pub const DECODED_BYTES_MAX: usize = 16 << 20;

/// A schema that another one refers to. A list of them has each after those that it refers to itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// An Avro full name, a Protobuf import path, or the URL in a `$ref`.
    pub name: String,
    pub text: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// For a schema that is to be registered.
    New,
    /// Another registry may have accepted what we refuse, such as a name with a hyphen.
    Stored,
}

/// The texts of one schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// What a registry stores and serves. Spellings that differ only in white space and the like have the same one.
    Served,
    /// The same with `normalize=true`.
    Normalized,
    /// Protobuf's FileDescriptorProto in base64. Other formats give their served text.
    Serialized,
    /// Avro with its references written inline. Other formats give their served text.
    Resolved,
    /// `Resolved` and `Normalized` together.
    ResolvedNormalized,
    /// The served text with one field a line, for people and for differences between versions.
    Pretty,
}

/// `compatibilityPolicy`. It only concerns JSON Schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    #[default]
    Strict,
    /// An optional property may be added to an open object, and removed from a closed one.
    Lenient,
}

/// Why a schema, a record or its JSON is refused. It says what, where, and what to do, in one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// What validation finds of one payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Validity {
    Valid,
    Invalid(Invalid),
    /// The budget is spent, or the answer depends on a part of the schema that we cannot evaluate.
    Unchecked,
}

/// Why a reader cannot read all that a writer may write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Such as `Order.items.price`.
    pub path: String,
    /// It names the two schemas by `Roles`.
    pub problem: String,
    pub remedy: String,
}

/// What a finding calls the two schemas, such as "the new schema" and "version 3".
#[derive(Clone, Copy, Debug)]
pub struct Roles<'a> {
    pub reader: &'a str,
    pub writer: &'a str,
}

/// The parts of a record that a caller needs. A decoder may give more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Selection {
    #[default]
    All,
    /// These fields of an object. Without any, the payload is only checked.
    Fields(Vec<(String, Selection)>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    /// The indexes of a Protobuf message in its file. Other formats have none.
    pub message: Vec<u32>,
    pub payload: Vec<u8>,
}

/// A parsed schema of one format. No method panics, recurses beyond a bound or depends on the order of a hash map,
/// whatever its input is.
pub trait Dialect: fmt::Debug + Send + Sync + Sized {
    /// A byte order mark and CRLF make no difference. No name is resolved through a file or the network.
    fn parse(text: &str, imports: &[Import], strictness: Strictness) -> Result<Self, Invalid>;

    fn text(&self, form: Form) -> String;

    /// The full name of the record or message, or a JSON Schema's `title`, for the strategies that name subjects by it.
    fn record_name(&self, message: &[u32]) -> Option<String>;

    /// Empty if this schema reads all that `writer` may write, and reads it as the same values.
    /// A comparison beyond its budget is a finding.
    fn cannot_read(&self, writer: &Self, roles: Roles<'_>, policy: Policy) -> Vec<Finding>;

    /// Appends the payload as compact JSON. It must end exactly. After an error `json` may have a part of it.
    fn decode(
        &self,
        payload: &[u8],
        message: &[u32],
        selection: &Selection,
        json: &mut Vec<u8>,
    ) -> Result<(), Invalid>;

    /// Whether the payload is a value of this schema. The caller pays for one pass over its bytes,
    /// and all other work is taken from `budget`.
    fn check(&self, payload: &[u8], message: &[u32], budget: &mut Budget) -> Validity;

    /// `check` for a writer's own payload. What cannot be checked is left to the topic, which may
    /// not validate at all.
    fn validate(&self, payload: &[u8], message: &[u32]) -> Result<(), Invalid> {
        match self.check(payload, message, &mut Budget::for_bytes(payload.len())) {
            Validity::Invalid(why) => Err(why),
            Validity::Valid | Validity::Unchecked => Ok(()),
        }
    }

    /// The first part of the schema by which records cannot be checked.
    fn validation_gap(&self) -> Option<&str> {
        None
    }

    /// The reverse of `decode`. `message` is the name of a Protobuf message, if it is not the first one.
    fn encode(&self, json: &str, message: Option<&str>) -> Result<Encoded, Invalid>;

    /// About its memory.
    fn size_bytes(&self) -> usize;
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.path, self.problem, self.remedy)
    }
}

impl Validity {
    /// Of a walk that also fails when its budget is spent.
    pub(crate) fn of(walked: Result<(), Invalid>, budget: &Budget) -> Validity {
        match walked {
            Ok(()) => Validity::Valid,
            Err(_) if budget.is_spent() => Validity::Unchecked,
            Err(why) => Validity::Invalid(why),
        }
    }
}

impl Selection {
    /// `None` if the field is not needed.
    pub fn of_field(&self, name: &str) -> Option<&Selection> {
        match self {
            Selection::All => Some(self),
            Selection::Fields(fields) => {
                fields.iter().find(|(field, _)| field == name).map(|(_, selection)| selection)
            }
        }
    }
}

/// The text without a byte order mark, if it is within the limit.
pub fn checked_text(text: &str) -> Result<&str, Invalid> {
    if text.len() > TEXT_BYTES_MAX {
        let size = text.len();
        return Err(Invalid(format!(
            "the schema has {size} bytes, and the limit is {TEXT_BYTES_MAX}: split it, and use references"
        )));
    }
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// A user's text for a message: quoted, and cut.
pub fn quoted(text: &str) -> String {
    const BYTES_MAX: usize = 100;
    let shown = &text[..text.floor_char_boundary(BYTES_MAX)];
    let rest = if shown.len() < text.len() { "…" } else { "" };
    format!("{shown:?}{rest}")
}
