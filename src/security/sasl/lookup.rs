//! Finds the options of logins: those of a node, of one mechanism of a listener, or of a client.

use std::collections::BTreeMap;

use ottla_config::layers::Layers;
use ottla_config::per_listener;
use ottla_config::tables::sasl::JAAS_FILE;

use super::jaas::{JaasFile, Kind, Module};
use super::{Mechanism, SettingError};

const JAAS_LINE: &str = "sasl.jaas.config";

#[derive(Clone, Copy)]
pub(crate) enum Lookup<'a> {
    Node(&'a Layers),
    Listener(&'a Layers, &'a str),
    Mechanism(&'a Layers, &'a str, Mechanism),
    Client(&'a BTreeMap<String, String>),
}

impl<'a> Lookup<'a> {
    /// The value, or else the option's default. `None` if that is empty.
    pub fn text(self, key: &str) -> Option<&'a str> {
        let set = match self {
            Lookup::Node(layers) => layers.startup(key).map(|setting| setting.value.as_str()),
            Lookup::Listener(layers, listener) => layers.of_listener(listener, key),
            Lookup::Mechanism(layers, listener, _) => {
                self.of_mechanism(key).or_else(|| layers.of_listener(listener, key))
            }
            Lookup::Client(properties) => properties.get(key).map(String::as_str),
        };
        let value = set.or_else(|| per_listener::option(key)?.default_text());
        value.map(str::trim).filter(|value| !value.is_empty())
    }

    /// The first of `keys` that has a value.
    pub fn any(self, keys: &[&str]) -> Option<&'a str> {
        keys.iter().find_map(|key| self.text(key))
    }

    pub fn number(self, key: &str) -> Result<i64, SettingError> {
        let number = self.text(key).and_then(|text| text.parse().ok());
        number.ok_or_else(|| SettingError::new(key, "it is not a number"))
    }

    pub fn is_true(self, key: &str) -> bool {
        self.text(key).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }

    /// Refuses a class that is none of `known`, which are relative to Kafka's package of security.
    pub fn check_class(self, key: &str, known: &[&str]) -> Result<(), SettingError> {
        let Some(class) = self.text(key) else { return Ok(()) };
        match class.strip_prefix("org.apache.kafka.common.security.") {
            Some(name) if known.contains(&name) => Ok(()),
            _ => Err(SettingError::new(
                key,
                format!("{class} is not built in, and Java classes cannot be loaded"),
            )),
        }
    }

    fn of_mechanism(self, key: &str) -> Option<&'a str> {
        let Lookup::Mechanism(layers, listener, mechanism) = self else { return None };
        layers.prefixed(listener, &format!("{}.{key}", mechanism.name().to_ascii_lowercase()))
    }

    /// The key of the JAAS line, for messages.
    pub fn jaas_key(self) -> String {
        match self {
            Lookup::Mechanism(_, listener, mechanism) => {
                format!("listener.name.{listener}.{mechanism}.{JAAS_LINE}").to_ascii_lowercase()
            }
            _ => JAAS_LINE.to_owned(),
        }
    }

    /// The login modules that are configured, each with its kind. `None` if nothing names any.
    ///
    /// A listener has the line of its mechanism, or else a section of the file. Where Kafka would find neither and
    /// not start, a line without the mechanism counts.
    pub fn modules(self, file: &JaasFile) -> Result<Option<Vec<(Kind, Module)>>, SettingError> {
        let (own, section) = match self {
            Lookup::Mechanism(_, listener, _) => {
                let own = file.section(&format!("{}.KafkaServer", listener.to_ascii_lowercase()));
                (self.of_mechanism(JAAS_LINE), own.or_else(|| file.section("KafkaServer")))
            }
            _ => (self.text(JAAS_LINE), file.section("KafkaClient")),
        };
        let line = own.filter(|line| !line.trim().is_empty());
        let line = line.or_else(|| self.text(JAAS_LINE).filter(|_| section.is_none()));
        let (key, modules) = match (line, section) {
            (Some(line), _) => {
                let module =
                    Module::parse(line).map_err(|it| SettingError::new(&self.jaas_key(), it))?;
                (self.jaas_key(), vec![module])
            }
            (None, Some(section)) => (JAAS_FILE.to_owned(), section.to_vec()),
            (None, None) => return Ok(None),
        };
        let with_kind =
            |module: Module| Ok((module.kind().map_err(|it| SettingError::new(&key, it))?, module));
        modules.into_iter().map(with_kind).collect::<Result<_, _>>().map(Some)
    }
}
