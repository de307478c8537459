//! The requests and responses of Confluent's REST API, apart from HTTP.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::content::{Content, Reference};
use super::json::{Comments, Json};
use super::model::quoted;
use super::{Format, contract};

pub const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// Some registries, such as earlier releases of this one, send a GUID only with this header.
pub const ACCEPTS_UNKNOWN: &str = "confluent-accept-unknown-properties";
/// Begins the Envelope in which a Kafka connection carries a `Call`. No request of Kafka begins so.
pub const SCHEMAS_MARK: &[u8] = b"\xff\xffschemas1";

/// Values of a body. Each takes many times its text in memory.
const BODY_VALUES_MAX: usize = 50_000;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Method {
    Get,
    Post,
    Put,
    Delete,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    pub method: Method,
    /// The path and the query.
    pub target: String,
    pub body: String,
    /// Always true, and never read. Nodes of earlier releases expect it in the encoding, and send
    /// a GUID only if it is set.
    accepts_unknown: bool,
}

/// The JSON of a success, or an error.
pub type Reply = Result<String, Error>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Its first three digits are the status.
    pub error_code: u32,
    #[serde(default)]
    pub message: String,
}

/// The values of `error_code`.
pub mod code {
    pub const BAD_REQUEST: u32 = 400;
    pub const NO_LOGIN: u32 = 401;
    pub const NOT_ALLOWED: u32 = 40301;
    pub const NO_ROUTE: u32 = 404;
    pub const NO_SUBJECT: u32 = 40401;
    pub const NO_VERSION: u32 = 40402;
    pub const NO_SCHEMA: u32 = 40403;
    pub const SUBJECT_DELETED: u32 = 40404;
    pub const SUBJECT_NOT_DELETED: u32 = 40405;
    pub const VERSION_DELETED: u32 = 40406;
    pub const VERSION_NOT_DELETED: u32 = 40407;
    pub const NO_LEVEL: u32 = 40408;
    pub const NO_MODE: u32 = 40409;
    pub const WRONG_METHOD: u32 = 405;
    pub const INCOMPATIBLE: u32 = 409;
    pub const INVALID_SCHEMA: u32 = 42201;
    pub const INVALID_VERSION: u32 = 42202;
    pub const INVALID_LEVEL: u32 = 42203;
    pub const INVALID_MODE: u32 = 42204;
    pub const NOT_PERMITTED: u32 = 42205;
    pub const REFERENCED: u32 = 42206;
    pub const ID_DIFFERS: u32 = 42207;
    pub const INVALID_SUBJECT: u32 = 42208;
    pub const TOO_LARGE: u32 = 42209;
    pub const BUSY: u32 = 429;
    pub const STORE_FAILED: u32 = 50001;
    pub const TIMED_OUT: u32 = 50002;
    pub const NOT_FORWARDED: u32 = 50003;
    pub const NO_LEADER: u32 = 50004;
}

impl Method {
    pub fn name(self) -> &'static str {
        match self {
            Method::Get => "GET",
            Method::Post => "POST",
            Method::Put => "PUT",
            Method::Delete => "DELETE",
        }
    }

    pub fn find(name: &str) -> Option<Method> {
        let all = [Method::Get, Method::Post, Method::Put, Method::Delete];
        all.into_iter().find(|method| method.name() == name)
    }
}

impl Call {
    pub fn get(target: String) -> Call {
        Call::without_body(Method::Get, target)
    }

    pub fn without_body(method: Method, target: String) -> Call {
        Call::with_text(method, target, String::new())
    }

    pub fn with_body(method: Method, target: String, body: &Value) -> Call {
        Call::with_text(method, target, body.to_string())
    }

    pub fn with_text(method: Method, target: String, body: String) -> Call {
        Call { method, target, body, accepts_unknown: true }
    }
}

impl Error {
    pub fn new(error_code: u32, message: impl Into<String>) -> Error {
        Error { error_code, message: message.into() }
    }

    pub fn status(&self) -> u16 {
        let mut digits = self.error_code;
        while digits >= 1000 {
            digits /= 10;
        }
        digits as u16
    }

    /// Whether the same call may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        self.status() >= 500 || self.error_code == code::BUSY
    }
}

/// A subject as one segment of a path.
pub fn escaped(subject: &str) -> String {
    utf8_percent_encode(subject, ESCAPED).to_string()
}

/// The members of a JSON object, in a request, a response or a record. Null counts as absent.
pub struct Body(Json);

impl Body {
    pub fn parse(text: &str) -> Result<Body, Error> {
        let malformed =
            |why: String| Error::new(code::BAD_REQUEST, format!("the body is invalid: {why}"));
        if may_exceed(text, BODY_VALUES_MAX) {
            return Err(malformed(format!("it has more than {BODY_VALUES_MAX} values")));
        }

        match Json::parse(text, Comments::Refused).map_err(|error| malformed(error.0))? {
            object @ Json::Object(_) => Ok(Body(object)),
            _ => Err(malformed("send a JSON object".to_owned())),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Whether it is there, and neither false nor empty.
    pub fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !is_blank(value))
    }

    pub fn text(&self, name: &str) -> Result<Option<&str>, Error> {
        self.typed(name, "a string", Json::as_str)
    }

    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Error> {
        self.typed(name, "an integer", |value| match value {
            Json::Number(digits) | Json::String(digits) => digits.parse().ok(),
            _ => None,
        })
    }

    pub fn flag(&self, name: &str) -> Result<Option<bool>, Error> {
        self.typed(name, "true or false", |value| match value {
            Json::Bool(flag) => Some(*flag),
            _ => None,
        })
    }

    pub fn content(&self) -> Result<Content, Error> {
        let invalid =
            |why: String| Error::new(code::INVALID_SCHEMA, format!("Invalid schema: {why}"));
        let format = match self.text("schemaType")?.filter(|name| !name.is_empty()) {
            None => Format::Avro,
            Some(name) => Format::find(name).ok_or_else(|| {
                invalid(format!("schemaType is {}; use AVRO, PROTOBUF or JSON", quoted(name)))
            })?,
        };
        let Some(text) = self.get("schema").and_then(Json::as_str) else {
            return Err(invalid(
                "the body needs \"schema\", with the schema as a string".to_owned(),
            ));
        };

        let references = match self.get("references") {
            None => Some(Vec::new()),
            Some(Json::Array(items)) => items.iter().map(reference).collect(),
            Some(_) => None,
        };
        let references = references.ok_or_else(|| {
            invalid("references is a list of objects with name, subject and version".to_owned())
        })?;

        // In the form that `members` writes, so that a replay gives the same content.
        let stored = |name| {
            let json = self.get(name).map(Json::compact);
            let value = json.map(|json| serde_json::from_str::<Value>(&json)).transpose();
            let value = value.map_err(|error| invalid(format!("{name}: {error}")))?;
            Ok(value.as_ref().filter(|value| says_something(value)).map(Value::to_string))
        };
        let text = text.to_owned();
        Ok(Content {
            format,
            text,
            references,
            metadata: stored("metadata")?,
            rule_set: stored("ruleSet")?,
        })
    }

    fn get(&self, name: &str) -> Option<&Json> {
        self.0.get(name).filter(|value| **value != Json::Null)
    }

    fn typed<'a, T>(
        &'a self,
        name: &str,
        kind: &str,
        read: impl FnOnce(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let wrong =
            || Error::new(code::BAD_REQUEST, format!("the body is invalid: {name} must be {kind}"));
        self.get(name).map(|value| read(value).ok_or_else(wrong)).transpose()
    }
}

/// Counts the commas outside of strings.
fn may_exceed(text: &str, values_max: usize) -> bool {
    if text.len() <= 2 * values_max {
        return false;
    }

    let mut bytes = text.bytes();
    let mut is_in_string = false;
    let mut commas = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' if !is_in_string => commas += 1,
            _ => {}
        }
    }
    commas > values_max
}

/// Clients send `{}`, `""` or an object of nulls for what they do not use.
fn is_blank(value: &Json) -> bool {
    match value {
        Json::Null | Json::Bool(false) => true,
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        Json::Object(members) => members.iter().all(|(_, member)| is_blank(member)),
        Json::Bool(true) | Json::Number(_) => false,
    }
}

/// For metadata or a rule set. A property says something even if its value is empty.
fn says_something(value: &Value) -> bool {
    match value {
        Value::Object(members) => !members.values().all(contract::is_empty),
        Value::String(text) => !text.is_empty(),
        other => !contract::is_empty(other),
    }
}

fn reference(item: &Json) -> Option<Reference> {
    let Json::Number(version) = item.get("version")? else { return None };
    Some(Reference {
        name: item.get("name")?.as_str()?.to_owned(),
        subject: item.get("subject")?.as_str()?.to_owned(),
        version: version.parse().ok()?,
    })
}

/// The members that a request, a response and a record have for this content.
pub fn members(content: &Content) -> Map<String, Value> {
    let mut members = Map::new();
    members.insert("schema".to_owned(), content.text.as_str().into());
    if content.format != Format::Avro {
        members.insert("schemaType".to_owned(), content.format.name().into());
    }
    if !content.references.is_empty() {
        members.insert("references".to_owned(), json!(content.references));
    }

    for (name, stored) in [("metadata", &content.metadata), ("ruleSet", &content.rule_set)] {
        let value = stored.as_deref().and_then(|json| serde_json::from_str(json).ok());
        members.extend(value.map(|value| (name.to_owned(), value)));
    }
    members
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_the_same_after_a_round_trip() {
        let text = r#"{"schema":"x","schemaType":"json","unknown":1,"ruleSet":{"domainRules":null},
            "metadata":{"tags":{"b":["1"]},"properties":{"a":"1"}},
            "references":[{"name":"n","subject":"s","version":2}]}"#;
        let content = Body::parse(text).unwrap().content().unwrap();
        assert_eq!((content.format, content.rule_set.as_deref()), (Format::Json, None));

        let written = Value::from(members(&content)).to_string();
        assert_eq!(Body::parse(&written).unwrap().content(), Ok(content));
    }

    #[test]
    fn a_body_with_many_values_is_refused_before_it_is_parsed() {
        let many = format!("{{\"a\":[{}0]}}", "0,".repeat(BODY_VALUES_MAX + 1));
        assert!(Body::parse(&many).is_err());
        assert!(Body::parse(&json!({"schema": many}).to_string()).is_ok());
    }
}
