//! Lays one source of client properties over the earlier ones. Pure.
//!
//! Java and librdkafka have different keys for the same setting, and a client that gets both
//! prefers one or uses both.
//! **Invariant.** The later source wins, whatever key it uses.

use std::collections::BTreeMap;

use ottla_security::sasl::jaas::{JaasFile, Module};

use super::{JAAS_FILE, SERVERS};
use crate::registry::properties::{BASIC_SOURCE, BEARER_SOURCE, TOKEN, USER_INFO};

type Properties = BTreeMap<String, String>;

const JAAS: &str = "sasl.jaas.config";
const KEYSTORE: &str = "ssl.keystore.location";
const CLIENT_ID: &str = "sasl.oauthbearer.client.credentials.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.credentials.client.secret";
const EXTENSIONS: &str = "sasl.oauthbearer.extensions";

/// librdkafka's switch for all checks of a server, and Java's for that of its name.
const VERIFICATION: &str = "enable.ssl.certificate.verification";
const IDENTIFICATION: &str = "ssl.endpoint.identification.algorithm";

/// Keys of librdkafka and long keys of the serializers, each with Java's key for the same value.
const SYNONYMS: [(&str, &str); 8] = [
    ("metadata.broker.list", SERVERS),
    ("sasl.mechanisms", "sasl.mechanism"),
    ("sasl.oauthbearer.client.id", CLIENT_ID),
    ("sasl.oauthbearer.client.secret", CLIENT_SECRET),
    ("schema.registry.basic.auth.credentials.source", BASIC_SOURCE),
    ("schema.registry.basic.auth.user.info", USER_INFO),
    ("schema.registry.bearer.auth.credentials.source", BEARER_SOURCE),
    ("schema.registry.bearer.auth.token", TOKEN),
];

/// The ways to give a registry's login, the trusted authorities, the own key and certificate.
const ALTERNATIVES: [&[&str]; 4] = [
    &[USER_INFO, TOKEN],
    &["ssl.truststore.location", "ssl.truststore.certificates", "ssl.ca.location", "ssl.ca.pem"],
    &[KEYSTORE, "ssl.keystore.key", "ssl.key.location", "ssl.key.pem"],
    &[
        KEYSTORE,
        "ssl.keystore.certificate.chain",
        "ssl.certificate.location",
        "ssl.certificate.pem",
    ],
];

/// Keys that name an account. A client ignores them if a JAAS module names one.
const ACCOUNT_KEYS: [&str; 4] =
    ["sasl.username", "sasl.password", "sasl.kerberos.principal", "sasl.kerberos.keytab"];

/// Options of a JAAS module, each with the key for the same value.
const JAAS_OPTIONS: [(&str, &str); 7] = [
    ("username", "sasl.username"),
    ("password", "sasl.password"),
    ("ssl.truststore.", "https.ca.location"),
    ("clientId", CLIENT_ID),
    ("clientSecret", CLIENT_SECRET),
    ("scope", "sasl.oauthbearer.scope"),
    ("serviceName", "sasl.kerberos.service.name"),
];

/// Java's key, if `key` is a synonym of one.
pub fn canonical(key: &str) -> &str {
    SYNONYMS.iter().find(|(synonym, _)| *synonym == key).map_or(key, |(_, java)| java)
}

/// The result has no synonyms. Where `later` has both keys of a setting, Java's counts.
/// `jaas_file` is the file that `later` names.
pub fn merge(earlier: &mut Properties, mut later: Properties, jaas_file: &JaasFile) {
    for (synonym, java) in SYNONYMS {
        if let Some(value) = later.remove(synonym) {
            later.entry(java.to_owned()).or_insert(value);
        }
    }

    for key in replaced_by(&later) {
        earlier.remove(key);
    }
    for module in modules_of(&later, jaas_file) {
        remove_options_of(&module, earlier);
    }
    earlier.extend(later);
}

/// A line ranks above a file. The client reports a line that cannot be parsed.
fn modules_of(source: &Properties, jaas_file: &JaasFile) -> Vec<Module> {
    match source.get(JAAS).filter(|line| !line.trim().is_empty()) {
        Some(line) => Vec::from_iter(Module::parse(line).ok()),
        None => jaas_file.section("KafkaClient").unwrap_or_default().to_vec(),
    }
}

/// Removes what `module` sets, because a client would prefer the keys.
fn remove_options_of(module: &Module, earlier: &mut Properties) {
    for (option, key) in JAAS_OPTIONS {
        if module.prefixed(option).next().is_some() {
            earlier.remove(key);
        }
    }

    if let Some(list) = earlier.get_mut(EXTENSIONS) {
        let is_replaced = |pair: &str| {
            module.prefixed("extension_").any(|(name, _)| pair.split('=').next() == Some(name))
        };
        *list = Vec::from_iter(list.trim().split(',').filter(|pair| !is_replaced(pair))).join(",");
    }
}

fn replaced_by(later: &Properties) -> Vec<&'static str> {
    let has_any = |keys: &[&str]| keys.iter().any(|key| later.contains_key(*key));

    let mut replaced = Vec::new();
    for keys in ALTERNATIVES.into_iter().filter(|keys| has_any(keys)) {
        replaced.extend(keys);
    }
    if has_any(&ACCOUNT_KEYS) || has_any(&[JAAS_FILE]) {
        replaced.extend([JAAS, JAAS_FILE]);
    }
    if later.get(IDENTIFICATION).is_some_and(|name| name.trim().eq_ignore_ascii_case("https")) {
        replaced.push(VERIFICATION);
    }
    replaced
}

#[cfg(test)]
mod tests {
    use ottla_security::sasl::credentials::{Credentials, TokenSource};

    use super::*;

    const BEARER: &str =
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";

    /// Each source is a list of `KEY=VALUE`, and so is the result.
    fn merged(sources: &[&str]) -> String {
        let mut all = Properties::new();
        for source in sources {
            let pairs = source.split(' ').map(|pair| pair.split_once('=').unwrap());
            merge(
                &mut all,
                pairs.map(|(key, value)| (key.into(), value.into())).collect(),
                &JaasFile::default(),
            );
        }
        Vec::from_iter(all.iter().map(|(key, value)| format!("{key}={value}"))).join(" ")
    }

    #[test]
    fn the_later_source_wins_with_either_key() {
        for (synonym, java) in SYNONYMS {
            for (first, second) in [(synonym, java), (java, synonym)] {
                let sources = [format!("{first}=old"), format!("{second}=new")];
                assert_eq!(merged(&[&sources[0], &sources[1]]), format!("{java}=new"));
            }
        }
    }

    #[test]
    fn a_later_store_or_account_replaces_one_of_another_form() {
        for (earlier, later) in [
            ("ssl.truststore.location=old", "ssl.ca.location=new"),
            ("ssl.keystore.location=old", "ssl.certificate.location=new ssl.key.location=new"),
            ("ssl.certificate.pem=old ssl.key.pem=old", "ssl.keystore.location=new"),
            ("sasl.jaas.config=old", "sasl.password=new sasl.username=new"),
            ("java.security.auth.login.config=old", "sasl.kerberos.principal=new"),
        ] {
            assert_eq!(merged(&[earlier, later]), later);
        }
    }

    fn source(pairs: &[(&str, &str)]) -> Properties {
        pairs.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    /// What a client logs in with. `file` is the JAAS file of a source that names one.
    fn token_source(sources: [&Properties; 2], file: &JaasFile) -> TokenSource {
        let url = ("sasl.oauthbearer.token.endpoint.url", "file:token");
        let mut all = source(&[("sasl.mechanism", "OAUTHBEARER"), url]);
        let no_file = JaasFile::default();
        for later in sources {
            let named = if later.contains_key(JAAS_FILE) { file } else { &no_file };
            merge(&mut all, later.clone(), named);
        }

        match Credentials::of_client(&all, file).unwrap() {
            Credentials::Bearer(source) => source,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn of_oauth_keys_and_a_module_in_a_line_or_a_file_the_later_wins() {
        let keys = source(&[
            (CLIENT_ID, "keys"),
            (CLIENT_SECRET, "keys"),
            ("sasl.oauthbearer.scope", "keys"),
            ("https.ca.location", "keys"),
            (EXTENSIONS, "both=keys,listed=keys"),
        ]);
        let line = format!(
            r#"{BEARER} clientId=module clientSecret=module ssl.truststore.location="module"
            extension_both=module extension_scope=module;"#
        );
        let file = JaasFile::parse(&format!("KafkaClient {{ {line} }};")).unwrap();

        for module in [source(&[(JAAS, &line)]), source(&[(JAAS_FILE, "jaas.conf")])] {
            for (sources, later) in [([&keys, &module], "module"), ([&module, &keys], "keys")] {
                let used = token_source(sources, &file);
                assert_eq!([used.client_id.as_str(), used.client_secret.expose_text()], [later; 2]);
                assert_eq!(Vec::from_iter(used.https.into_values()), [later]);
                assert_eq!(used.scope.as_deref(), Some("keys"));

                let extensions = [("both", later), ("listed", "keys"), ("scope", "module")];
                assert_eq!(used.extensions, source(&extensions));
            }
        }
    }

    #[test]
    fn a_later_module_replaces_the_key_of_its_user() {
        let mut all = source(&[("sasl.username", "old")]);
        let line = "org.apache.kafka.common.security.plain.PlainLoginModule required username=new;";
        let later = source(&[(JAAS, line)]);
        merge(&mut all, later.clone(), &JaasFile::default());

        assert_eq!(all, later);
    }

    #[test]
    fn a_later_demand_to_check_the_server_turns_verification_on_again() {
        let off = format!("{VERIFICATION}=false");
        let with_name = format!("{IDENTIFICATION}=HTTPS");
        let without_name = format!("{IDENTIFICATION}=");

        assert_eq!(merged(&[&off, &with_name]), with_name);
        assert_eq!(merged(&[&off, &without_name]), format!("{off} {without_name}"));
    }

    #[test]
    fn what_a_later_source_does_not_set_stays() {
        for (earlier, later) in [
            ("sasl.password=old", "sasl.username=new"),
            ("ssl.certificate.location=old", "ssl.key.pem=new"),
            ("sasl.jaas.config=old", "sasl.mechanism=new"),
        ] {
            assert_eq!(merged(&[earlier, later]), format!("{earlier} {later}"));
        }
    }
}
