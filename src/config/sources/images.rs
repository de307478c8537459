//! The variables by which container images are told of their stores. Their scripts turn them into `ssl.*`.

use std::collections::BTreeMap;
use std::path::Path;

use super::bitnami_users;
use crate::layers::{Origin, Setting};

/// Where the images of Apache and Confluent, and that of Bitnami, have their secrets mounted.
const SECRETS: &str = "/etc/kafka/secrets";
const BITNAMI: &str = "/opt/bitnami/kafka/config/certs";

/// Apache's and Confluent's keys that name a file in `SECRETS`, and the options that they stand for.
pub(crate) const FILE_KEYS: [(&str, &str); 5] = [
    ("ssl.keystore.filename", "ssl.keystore.location"),
    ("ssl.truststore.filename", "ssl.truststore.location"),
    ("ssl.key.credentials", "ssl.key.password"),
    ("ssl.keystore.credentials", "ssl.keystore.password"),
    ("ssl.truststore.credentials", "ssl.truststore.password"),
];

/// The option and value that a variable for `key` sets, if it is not `key` itself.
pub(crate) fn option(key: &str, value: &str) -> Option<(String, String)> {
    if let Some(listener) = key.strip_prefix("tls.").and_then(|it| it.strip_suffix(".client.auth"))
    {
        return Some((format!("listener.name.{listener}.ssl.client.auth"), value.to_owned()));
    }
    if let Some(key) = key.strip_suffix(".file").filter(|key| bitnami_users::is_password_key(key)) {
        return Some((key.to_owned(), reference_to(Path::new(value.trim()))?));
    }
    let (prefix, option) =
        FILE_KEYS.iter().find_map(|(end, option)| Some((key.strip_suffix(end)?, option)))?;
    let path = Path::new(SECRETS).join(value.trim());
    let value = match option.ends_with("location") {
        true => path.display().to_string(),
        false => reference_to(&path)?,
    };
    Some((format!("{prefix}{option}"), value))
}

/// The value that stands for the text of a file.
fn reference_to(path: &Path) -> Option<String> {
    Some(format!("${{directory:{}:{}}}", path.parent()?.display(), path.file_name()?.display()))
}

/// Replaces Bitnami's keys by the options that its script writes, unless those are set.
pub(crate) fn replace_bitnami_keys(settings: &mut BTreeMap<String, Setting>) {
    let mut take = |key: &str| {
        let is_variable = matches!(settings.get(key)?.origin, Origin::Environment { .. });
        is_variable.then(|| settings.remove(key))?
    };
    let taken = ["tls.type", "certificate.password", "tls.client.auth", "tls.truststore.file"];
    let taken = taken.map(&mut take);
    let Some(origin) = taken.iter().flatten().next().map(|it| it.origin.clone()) else { return };
    let [kind, password, client_auth, truststore] = taken.map(|it| it.map(|it| it.value));
    let is_pem = kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("PEM"));
    let file =
        |name: &str| format!("{BITNAMI}/kafka.{name}.{}", if is_pem { "pem" } else { "jks" });
    let has = |keys: [&str; 2]| keys.iter().any(|key| settings.contains_key(*key));
    let mut options = vec![("ssl.client.auth", client_auth.unwrap_or("required".to_owned()))];
    if !has(["ssl.keystore.location", "ssl.keystore.key"]) {
        options.push(("ssl.keystore.location", file("keystore")));
        options
            .extend(is_pem.then(|| ("ssl.key.location", format!("{BITNAMI}/kafka.keystore.key"))));
    }
    if !has(["ssl.truststore.location", "ssl.truststore.certificates"]) {
        options.push(("ssl.truststore.location", truststore.unwrap_or_else(|| file("truststore"))));
    }
    for key in ["ssl.key.password", "ssl.keystore.password", "ssl.truststore.password"] {
        options.extend(password.clone().map(|password| (key, password)));
    }
    for (key, value) in options {
        settings.entry(key.to_owned()).or_insert(Setting { value, origin: origin.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::super::builder::ConfigBuilder;
    use super::super::variable::Variable;
    use crate::layers::Layers;

    fn layers(variables: &[(&str, &str)]) -> Layers {
        let mut settings = ConfigBuilder::default();
        settings.add_environment(variables.iter().map(|(a, b)| (a.to_string(), b.to_string())));
        let mut lookup = |variable: Variable<'_>| match variable {
            Variable::File { path, key: "" } => Ok(format!("text of {path}\n")),
            _ => Err("not there".to_owned()),
        };
        settings.expand_references(&mut lookup).unwrap();
        settings.build("here", true).unwrap().layers
    }

    #[test]
    fn confluents_variables_name_files_among_its_secrets() {
        let layers = layers(&[
            ("KAFKA_SSL_KEYSTORE_FILENAME", "a.jks"),
            ("KAFKA_SSL_KEY_CREDENTIALS", "b"),
            ("KAFKA_SSL_TRUSTSTORE_FILENAME", "c.jks"),
            ("KAFKA_SSL_TRUSTSTORE_LOCATION", "/d.jks"),
        ]);
        let value = |key| layers.of_listener("SSL", key).unwrap();
        assert_eq!(value("ssl.keystore.location"), "/etc/kafka/secrets/a.jks");
        assert_eq!(value("ssl.key.password"), "text of /etc/kafka/secrets/b");
        assert_eq!(value("ssl.truststore.location"), "/d.jks");
    }

    #[test]
    fn bitnamis_variables_require_client_certificates_by_default() {
        let layers = layers(&[("KAFKA_TLS_TYPE", "PEM"), ("KAFKA_TLS_OUT_CLIENT_AUTH", "none")]);
        let value = |listener, key| layers.of_listener(listener, key).unwrap();
        assert_eq!(value("IN", "ssl.client.auth"), "required");
        assert_eq!(value("OUT", "ssl.client.auth"), "none");
        assert!(value("IN", "ssl.key.location").ends_with("/certs/kafka.keystore.key"));
        assert!(value("IN", "ssl.truststore.location").ends_with("/certs/kafka.truststore.pem"));
    }
}
