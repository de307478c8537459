//! No message quotes a secret, however its file is mangled.

use ottla_config::sources::builder::ConfigBuilder;
use proptest::prelude::{ProptestConfig, any, prop_assert, proptest};
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::sasl::jaas::JaasFile;
use super::sasl::settings::ListenerSettings;
use super::tls::Credentials;
use super::tls::settings::TlsSettings;

/// `@` stands for the secret.
const PROPERTIES: &str = r#"log.dirs=/data
ssl.key.password=@
listeners=SASL_SSL://localhost:1
ssl.keystore.key=-----BEGIN PRIVATE KEY----- \
  MIG@+/x \
  @== \
  -----END PRIVATE KEY-----
sasl.enabled.mechanisms=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
  password="@" \
  user_admin="@";
num.partitions=3
delegation.token.secret.key = @
ssl.truststore.location=/trust
ssl.truststore.password: @
log.retention.ms=5
initial.scram.users=SCRAM-SHA-256=[name=a,password=@]
"#;
const TOML: &str = r#"log.dirs = "/data"
ssl.key.password = "@"
num.partitions = 3
ssl.keystore.key = """-----BEGIN PRIVATE KEY-----
@==
-----END PRIVATE KEY-----"""
object.store.secret.access.key = '@'
"#;
const JAAS: &str = r#"KafkaServer {
  org.apache.kafka.common.security.plain.PlainLoginModule required
  password="@"
  user_admin="@";
};
"#;

/// What editors, templates and shells make of a text.
const MISTAKES: [(&str, &str); 16] = [
    ("\\\n", "\n"),
    ("\\\n", "\\ \n"),
    ("\n", "\\\n"),
    ("\n", " "),
    ("\n", ""),
    ("\n", "\\n"),
    ("\n", "\n#"),
    ("=@", "@"),
    ("=", "=\n"),
    ("=", " "),
    ("\"", ""),
    ("\"", "“"),
    ("@", "@\n@"),
    ("@", "${@:@}"),
    ("@", "@\\u@"),
    (";", ""),
];

fn mangled(text: &str, mistakes: &[(Index, Index)]) -> String {
    let mut text = text.to_owned();
    for (kind, place) in mistakes {
        let (old, new) = *kind.get(&MISTAKES);
        let places = Vec::from_iter(text.match_indices(old).map(|(at, _)| at));
        if !places.is_empty() {
            let at = *place.get(&places);
            text.replace_range(at..at + old.len(), new);
        }
    }
    text
}

/// All that a start with these files would say.
fn messages(options: &str, jaas: &str) -> Vec<String> {
    let mut builder = ConfigBuilder::default();
    let read = builder.add_file("server.config", options.as_bytes());
    if let Err(error) = read.and_then(|()| builder.expand_references(&mut |_| Err(String::new()))) {
        return vec![error.to_string()];
    }

    let mut lines = builder.doubts();
    let start = match builder.build("here", false) {
        Ok(start) => start,
        Err(errors) => return errors.iter().map(ToString::to_string).collect(),
    };
    lines.extend(start.security_warnings());
    lines.extend(start.warnings);
    lines.extend_from_slice(start.config.data_dirs());

    let stores = TlsSettings::of_listener(&start.layers, "SASL_SSL", true).and_then(|settings| {
        Credentials::open(settings, &|_| Err(std::io::ErrorKind::NotFound.into()))
    });
    lines.extend(stores.err().map(|error| error.to_string()));
    lines.extend(match JaasFile::parse(jaas) {
        Ok(file) => ListenerSettings::of(&start.layers, "SASL_SSL", &file)
            .err()
            .map(|error| error.to_string()),
        Err(error) => Some(error.to_string()),
    });
    lines
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn no_message_quotes_a_secret_of_a_mangled_file(
        secret in "zqxj([a-z]{8}|[a-zA-Z0-9+/]{20}|[a-z]{3}[.!-][a-z]{5})",
        mistakes in proptest::collection::vec(any::<(Index, Index)>(), 1..4),
    ) {
        let planted = |text| mangled(text, &mistakes).replace('@', &secret);
        let mut lines = messages(&planted(PROPERTIES), "");
        lines.extend(messages(&planted(TOML), ""));
        lines.extend(messages("sasl.enabled.mechanisms=PLAIN", &planted(JAAS)));

        let said = lines.join("\n");
        prop_assert!(!said.to_lowercase().contains("zqxj"), "{said}");
    }
}

#[test]
fn a_stray_line_is_named_by_its_number_and_a_mistyped_key_by_its_name() {
    let said = messages("log.dirs=/data\nMIGHAgEAMBMG\nnum.partition=1", "").join("\n");
    assert!(said.contains("unknown option [hidden] (set by server.config line 2)"), "{said}");
    assert!(said.contains("unknown option num.partition "), "{said}");
}
