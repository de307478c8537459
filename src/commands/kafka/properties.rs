//! Properties from a file and from `KEY=VALUE` flags. A tool takes those that it knows, and warns of the rest.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::str::FromStr;

use ottla_config::sources::encoding::Comments;
use ottla_config::sources::{encoding, properties};

use super::error::{Error, fail};
use crate::client_properties::merge;
use crate::escape::quoted;
use crate::output;

const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Default)]
pub struct Properties(pub BTreeMap<String, String>);

/// The properties of a client, which have several keys for some settings.
pub struct ClientProperties {
    pub all: Properties,
    /// Whether the file names a protocol. Any other file must not turn TLS off by its silence.
    pub file_names_protocol: bool,
}

impl ClientProperties {
    /// The flags override the file.
    pub fn load(file: Option<&Path>, flags: &[String]) -> Result<ClientProperties, Error> {
        let mut all = BTreeMap::new();
        merge(&mut all, Properties::load(file, &[])?.0);
        let file_names_protocol = all.contains_key("security.protocol");

        merge(&mut all, Properties::load(None, flags)?.0);
        Ok(ClientProperties { all: Properties(all), file_names_protocol })
    }
}

impl Properties {
    /// The flags override the file.
    pub fn load(file: Option<&Path>, flags: &[String]) -> Result<Properties, Error> {
        let mut all = BTreeMap::new();
        if let Some(path) = file {
            let parsed = properties::parse(&read_text(path)?)
                .map_err(|error| Error::Other(format!("{}, {error}", path.display())))?;
            all.extend(parsed.into_iter().map(|property| (property.key, property.value)));
        }
        for flag in flags {
            let Some((key, value)) = flag.split_once('=') else {
                return fail(format!("the property {} is not KEY=VALUE", quoted(flag)));
            };
            all.insert(key.to_owned(), value.to_owned());
        }
        Ok(Properties(all))
    }

    pub fn set(&mut self, key: &str, value: Option<impl ToString>) {
        self.0.extend(value.map(|value| (key.to_owned(), value.to_string())));
    }

    /// With the blanks around it, which a separator may need.
    pub fn take_exact(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    pub fn take(&mut self, key: &str) -> Option<String> {
        self.take_exact(key).map(|value| value.trim().to_owned())
    }

    pub fn take_number<T: FromStr>(&mut self, key: &str) -> Result<Option<T>, Error> {
        let parse = |text: String| text.parse().map_err(|_| invalid(key, &text, "a number"));
        self.take(key).map(parse).transpose()
    }

    pub fn take_bool(&mut self, key: &str) -> Result<Option<bool>, Error> {
        self.take_choice(key, &[("true", true), ("false", false)])
    }

    pub fn take_choice<T: Copy>(
        &mut self,
        key: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, Error> {
        let Some(text) = self.take(key) else { return Ok(None) };
        match choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(&text)) {
            Some((_, choice)) => Ok(Some(*choice)),
            None => {
                let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
                Err(invalid(key, &text, &names.join(" or ")))
            }
        }
    }

    /// Fails if one of `keys` is set: going on without it would give another result.
    pub fn refuse(&mut self, keys: &[&str]) -> Result<(), Error> {
        match keys.iter().find(|key| self.take(key).is_some_and(|value| !value.is_empty())) {
            Some(key) => fail(format!("the property {key} needs Kafka's own tool")),
            None => Ok(()),
        }
    }

    pub fn warn_of_rest(&self) {
        for key in self.0.keys() {
            output::warn(&format!("the property {} has no effect in this tool", quoted(key)));
        }
    }
}

pub fn invalid(key: &str, value: &str, expected: &str) -> Error {
    Error::Other(format!("the property {key} is {}: expected {expected}", quoted(value)))
}

/// A text file in any of the usual encodings.
pub fn read_text(path: &Path) -> Result<String, Error> {
    let unreadable = |why: &str| Error::Other(format!("cannot read {}: {why}", path.display()));
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| unreadable(&error.to_string()))? as u64 > FILE_BYTES_MAX {
        return Err(unreadable("it is larger than 64 MiB"));
    }
    encoding::decode(&bytes, Comments::Properties).map_err(|error| unreadable(&error.to_string()))
}
