//! The level of compatibility and the mode, of a subject or of the whole registry.

use ottla_schema::model::{Policy, quoted};
use ottla_schema::rest::{Body, Error, code};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Confluent's settings that would change what is accepted or served.
const UNSUPPORTED: [&str; 7] = [
    "alias",
    "compatibilityGroup",
    "defaultMetadata",
    "defaultRuleSet",
    "overrideMetadata",
    "overrideRuleSet",
    "validateFields",
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// Of the whole registry: no subject's own mode counts.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    Import,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum PolicyName {
    Strict,
    Lenient,
}

/// What is not set comes from the registry's own, or from the defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Config {
    pub level: Option<Level>,
    pub normalize: Option<bool>,
    policy: Option<PolicyName>,
}

impl Level {
    /// Whether the new schema must read the data of earlier ones.
    pub fn is_backward(self) -> bool {
        !matches!(self, Level::None | Level::Forward | Level::ForwardTransitive)
    }

    pub fn is_forward(self) -> bool {
        !matches!(self, Level::None | Level::Backward | Level::BackwardTransitive)
    }

    pub fn is_transitive(self) -> bool {
        matches!(self, Level::BackwardTransitive | Level::ForwardTransitive | Level::FullTransitive)
    }

    pub fn name(self) -> String {
        json!(self).as_str().expect("a level is one word").to_owned()
    }
}

impl Mode {
    pub fn parse(body: &Body) -> Result<Mode, Error> {
        let name = body.text("mode")?.unwrap_or_default();
        word(name).ok_or_else(|| {
            let message =
                format!("Invalid mode {}: use READWRITE, READONLY or IMPORT", quoted(name));
            Error::new(code::INVALID_MODE, message)
        })
    }

    pub fn is_read_only(self) -> bool {
        matches!(self, Mode::ReadOnly | Mode::ReadOnlyOverride)
    }
}

impl Config {
    /// The body of a PUT.
    pub fn of_request(body: &Body) -> Result<Config, Error> {
        if let Some(name) = UNSUPPORTED.iter().find(|name| body.is_set(name)) {
            let message = format!("the setting {name} is not supported: leave it out");
            return Err(Error::new(code::NOT_PERMITTED, message));
        }

        let level = if body.has("compatibility") { "compatibility" } else { "compatibilityLevel" };
        let config = Config::parse(body, level)?;
        if config == Config::default() {
            let message = "Invalid compatibility level: the body needs compatibility, normalize or compatibilityPolicy";
            return Err(Error::new(code::INVALID_LEVEL, message));
        }
        Ok(config)
    }

    pub fn has_unsupported(stored: &[u8]) -> bool {
        let body = std::str::from_utf8(stored).ok().and_then(|text| Body::parse(text).ok());
        body.is_some_and(|body| UNSUPPORTED.iter().any(|name| body.is_set(name)))
    }

    /// Requests and responses have different names for the level.
    pub fn parse(body: &Body, level_name: &str) -> Result<Config, Error> {
        let levels = "NONE, BACKWARD, FORWARD or FULL, or one of the last three with _TRANSITIVE";
        Ok(Config {
            level: choice(body, level_name, levels)?,
            normalize: body.flag("normalize")?,
            policy: choice(body, "compatibilityPolicy", "STRICT or LENIENT")?,
        })
    }

    pub fn to_json(self, level_name: &str) -> Value {
        let members = [
            (level_name, json!(self.level)),
            ("normalize", json!(self.normalize)),
            ("compatibilityPolicy", json!(self.policy)),
        ];
        Value::from_iter(members.into_iter().filter(|(_, value)| !value.is_null()))
    }

    pub fn or(self, other: Config) -> Config {
        Config {
            level: self.level.or(other.level),
            normalize: self.normalize.or(other.normalize),
            policy: self.policy.or(other.policy),
        }
    }

    pub fn with_level(self) -> Config {
        Config { level: Some(self.level.unwrap_or_default()), ..self }
    }

    pub fn policy(self) -> Policy {
        if self.policy == Some(PolicyName::Lenient) { Policy::Lenient } else { Policy::Strict }
    }
}

fn word<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_value(text.to_ascii_uppercase().into()).ok()
}

fn choice<T: DeserializeOwned>(body: &Body, name: &str, allowed: &str) -> Result<Option<T>, Error> {
    let Some(text) = body.text(name)?.filter(|text| !text.is_empty()) else { return Ok(None) };
    word(text).map(Some).ok_or_else(|| {
        let message =
            format!("Invalid compatibility level: {name} is {}; use {allowed}", quoted(text));
        Error::new(code::INVALID_LEVEL, message)
    })
}
