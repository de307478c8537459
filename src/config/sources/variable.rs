//! `${env:NAME}`, `${file:PATH:KEY}` and `${directory:PATH:FILE}` in a value: Kafka's config providers.
//!
//! These three names work without being declared. `config.providers.NAME.class` gives a provider another name,
//! as Strimzi does, and its `param` keys limit what it may read.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use crate::layers::Setting;
use crate::option::split_list;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable<'a> {
    /// An environment variable.
    Env(&'a str),
    /// A key of a properties file. The empty key stands for all of the file's text.
    File { path: &'a str, key: &'a str },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VariableError {
    #[error(
        "${{{0}}}: there are only ${{env:NAME}}, ${{file:PATH:KEY}} and ${{directory:PATH:FILE}}, or \
         the names that config.providers gives to these providers"
    )]
    Provider(String),
    #[error("${{{reference}}}: {why}")]
    Missing { reference: String, why: String },
}

/// Finds the value of a variable, or says why there is none.
pub type Lookup<'a> = dyn FnMut(Variable<'_>) -> Result<String, String> + 'a;

/// Whether `name` declares or configures a provider.
pub(crate) fn is_provider_key(name: &str) -> bool {
    name == "config.providers" || name.starts_with("config.providers.")
}

/// `text` with every variable replaced. Variables inside of a value are not replaced.
pub fn expand(text: &str, lookup: &mut Lookup<'_>) -> Result<String, VariableError> {
    expand_with(text, &BTreeMap::new(), lookup)
}

/// As `expand`, with the providers that `settings` declares.
pub(crate) fn expand_with(
    text: &str,
    settings: &BTreeMap<String, Setting>,
    lookup: &mut Lookup<'_>,
) -> Result<String, VariableError> {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some(start) = rest.find("${") {
        let after = &rest[start + 2..];
        let Some(end) = after.find('}') else { break };
        let inside = &after[..end];
        expanded.push_str(&rest[..start]);
        rest = &after[end + 1..];
        match inside.contains(':') {
            true => expanded.push_str(&provide(inside, settings, lookup)?),
            false => expanded.push_str(&format!("${{{inside}}}")),
        }
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// The value of `PROVIDER:KEY` or `PROVIDER:PATH:KEY`.
fn provide(
    reference: &str,
    settings: &BTreeMap<String, Setting>,
    lookup: &mut Lookup<'_>,
) -> Result<String, VariableError> {
    let unknown = || VariableError::Provider(reference.to_owned());
    let missing = |why: String| VariableError::Missing { reference: reference.to_owned(), why };
    let (name, rest) = reference.split_once(':').ok_or_else(unknown)?;
    let (path, key) = rest.rsplit_once(':').unwrap_or(("", rest));
    // Environment variables can only set keys in lower case.
    let setting = |last: &str| {
        let key = format!("config.providers.{name}.{last}");
        let found = settings.get(&key).or_else(|| settings.get(&key.to_ascii_lowercase()));
        found.map(|setting| setting.value.trim()).filter(|value| !value.is_empty())
    };
    let class = setting("class").map(|class| class.rsplit('.').next().unwrap_or(class));
    let mut read = |path: &str, key: &str| {
        check_path(path, setting("param.allowed.paths"))?;
        lookup(Variable::File { path, key })
    };
    let found = match (class, name, path.is_empty()) {
        _ if key.is_empty() => return Err(unknown()),
        (Some("EnvVarConfigProvider"), _, true) | (None, "env", true) => {
            check_name(key, setting("param.allowlist.pattern"))
                .and_then(|()| lookup(Variable::Env(key)))
        }
        (Some("FileConfigProvider"), _, false) | (None, "file", false) => read(path, key),
        (Some("DirectoryConfigProvider"), _, false) | (None, "directory" | "dir", false) => {
            let text = read(&format!("{path}/{key}"), "");
            text.map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
        }
        _ => return Err(unknown()),
    };
    found.map_err(missing)
}

fn check_name(name: &str, pattern: Option<&str>) -> Result<(), String> {
    let Some(pattern) = pattern else { return Ok(()) };
    match regex::Regex::new(&format!("^(?:{pattern})$")) {
        Ok(allowed) if allowed.is_match(name) => Ok(()),
        Ok(_) => Err(format!("the provider's allowlist.pattern {pattern} does not allow it")),
        Err(_) => Err(format!("the provider's allowlist.pattern {pattern} is invalid")),
    }
}

fn check_path(path: &str, allowed: Option<&str>) -> Result<(), String> {
    let Some(allowed) = allowed else { return Ok(()) };
    let path = Path::new(path);
    let is_below = |root: &&str| !root.is_empty() && path.starts_with(root);
    let goes_up = path.components().any(|part| part == Component::ParentDir);
    if !goes_up && split_list(allowed).iter().any(is_below) {
        return Ok(());
    }
    Err(format!("it is outside of the provider's allowed.paths {allowed}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, String> {
        let mut lookup = |reference: Variable<'_>| match reference {
            Variable::Env("HOST") => Ok("example.org".to_owned()),
            Variable::File { path: "/etc/secret", key: "port" } => Ok("9092".to_owned()),
            _ => Err("not there".to_owned()),
        };
        expand(text, &mut lookup).map_err(|error| error.to_string())
    }

    #[test]
    fn references_are_replaced_where_they_stand() {
        assert_eq!(
            expanded("PLAINTEXT://${env:HOST}:${file:/etc/secret:port}/").unwrap(),
            "PLAINTEXT://example.org:9092/"
        );
        for text in ["plain", "$1 and ${x} and ${", "${env:HOST"] {
            assert_eq!(expanded(text).unwrap(), text);
        }
    }

    #[test]
    fn a_reference_to_nothing_is_an_error() {
        assert_eq!(expanded("${env:NONE}").unwrap_err(), "${env:NONE}: not there");
        assert!(expanded("${vault:a:b}").unwrap_err().contains("there are only"));
    }
}
