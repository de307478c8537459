//! Reads a profile, `--command-config` and `-X`: the properties of a client, as people have them for Java and librdkafka.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ottla_client::security::{ClientSecurity, SecurityError};
use ottla_config::sources::encoding::Comments;
use ottla_config::sources::properties::Property;
use ottla_config::sources::variable::VariableError;
use ottla_config::sources::{encoding, properties, variable};
use ottla_os::TokioEnv;
use ottla_security::sasl::jaas::JaasFile;

use self::merge::canonical;
use super::failure::Failure;
use super::session::{self, Flags};
use super::{config_file, output, profile};

mod merge;

pub const SERVERS: &str = "bootstrap.servers";
pub const JAAS_FILE: &str = "java.security.auth.login.config";
/// Keys that only one of the two kinds of files has begin so.
const OF_LIBRDKAFKA: [&str; 8] = [
    "metadata.broker.list",
    "sasl.mechanisms",
    "sasl.oauthbearer.client.secret",
    "sasl.password",
    "sasl.username",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
];
const OF_JAVA: [&str; 2] = ["sasl.jaas.config", "ssl.truststore."];

/// Fills in what the properties say of the flags. A file may have any other keys of producers and consumers.
pub fn read(flags: &mut Flags) -> Result<BTreeMap<String, String>, Failure> {
    let mut found = BTreeMap::new();
    let options = std::env::var("KAFKA_OPTS").unwrap_or_default();
    let prefix = format!("-D{JAAS_FILE}=");
    let jaas_file = options.split_whitespace().find_map(|word| word.strip_prefix(&prefix));
    found.extend(jaas_file.map(|path| (JAAS_FILE.to_owned(), path.to_owned())));

    let single = of_flags(&flags.command_property)?;
    let has_servers = single.contains_key(SERVERS);
    flags.bootstrap_server.take_if(|brokers| has_servers && brokers.is_from_variable);

    let names_cluster =
        flags.bootstrap_server.is_some() || flags.command_config.is_some() || has_servers;
    let profile = match &flags.profile {
        None if !names_cluster => profile::current()?.inspect(|name| profile::announce(name)),
        named => named.clone(),
    };
    match profile {
        Some(name) => merge(&mut found, profile::read(&name)?),
        None => profile::warn_if_overridden(),
    }

    if let Some(path) = &flags.command_config {
        merge(&mut found, read_file("--command-config", path)?);
    }
    merge(&mut found, single);

    if let Some(servers) = found.get(SERVERS) {
        warn_if_ignored(flags, has_servers, servers);
    }
    if let Some(servers) = found.get(SERVERS).filter(|_| flags.bootstrap_server.is_none()) {
        let brokers = session::brokers(servers)
            .map_err(|it| Failure::Config(vec![format!("bootstrap.servers: {it}")]));
        flags.bootstrap_server = Some(brokers?);
    }
    if flags.bootstrap_server.is_none()
        && let Some(name) = profile::current()?
    {
        let advice = format!("Add --profile {name}, or -b localhost");
        return Err(Failure::Usage(format!(
            "--command-config replaces the current profile, and names no brokers. {advice}"
        )));
    }
    flags.client_id = found.get("client.id").map(|id| id.trim().to_owned());
    Ok(found)
}

/// TLS and the login. `SSL_CERT_FILE` counts, as for clients that are built on OpenSSL.
pub async fn security(
    env: &TokioEnv,
    properties: &BTreeMap<String, String>,
) -> Result<ClientSecurity, SecurityError> {
    ClientSecurity::open_trusting(env, properties, std::env::var("SSL_CERT_FILE").ok()).await
}

/// Lays one source over the earlier ones, with the JAAS file that it names.
pub fn merge(earlier: &mut BTreeMap<String, String>, later: BTreeMap<String, String>) {
    // The client reads the file again and reports its errors, so a pipe must stay unread here.
    let path = later.get(JAAS_FILE).map(Path::new).filter(|path| path.is_file());
    let text =
        path.and_then(|path| encoding::decode(&config_file::read(path).ok()?, Comments::Java).ok());
    let jaas_file = text.and_then(|text| JaasFile::parse(&text).ok());

    merge::merge(earlier, later, &jaas_file.unwrap_or_default());
}

/// `-b` and its variable rank above a file. A user who names other brokers on the command line
/// than those of the variable, or both in `-b` and in `-X`, may expect the others.
fn warn_if_ignored(flags: &Flags, is_in_property: bool, servers: &str) {
    let Some(used) = &flags.bootstrap_server else { return };
    let is_same_cluster = session::brokers(servers)
        .is_ok_and(|named| named.addresses.iter().any(|address| used.addresses.contains(address)));
    if is_same_cluster {
        return;
    }

    let file_of_variable = std::env::var_os(profile::CONFIG_VARIABLE).map(PathBuf::from);
    if is_in_property {
        output::warn("the brokers in -X have no effect, because -b is given");
    } else if used.is_from_variable && flags.command_config != file_of_variable {
        output::warn(&format!(
            "the brokers in --command-config have no effect, because {} is set",
            profile::BROKERS_VARIABLE
        ));
    }
}

/// An error begins with `role`.
pub fn read_file(role: &str, path: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let failed =
        |problem: String| Failure::Config(vec![format!("{role} {}: {problem}", path.display())]);

    let bytes =
        config_file::read(path).map_err(|error| failed(format!("cannot read it: {error}")))?;
    let text = encoding::decode(&bytes, Comments::Properties)
        .map_err(|error| failed(error.to_string()))?;
    parse(&text).map_err(failed)
}

/// The values of `-X`. Of two for the same setting, the later one counts.
pub fn of_flags(texts: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut found = BTreeMap::new();
    for text in texts {
        // The text may be a password.
        let (key, value) =
            text.split_once('=').ok_or(Failure::Usage("-X takes KEY=VALUE".to_owned()))?;
        found.insert(canonical(key.trim()).to_owned(), value.to_owned());
    }
    Ok(found)
}

/// A file that reads as `wanted`. Its keys decide whether a backslash needs an escape.
pub fn render(wanted: &BTreeMap<String, String>) -> Result<String, Failure> {
    for backslash in [r"\\", r"\"] {
        let mut text = String::new();
        for (key, value) in wanted {
            text += &format!("{key}={}\n", value.replace('\\', backslash).replace('\n', r"\n"));
        }

        let read =
            of_librdkafka(&text).or_else(|| properties::parse(&text).ok()).unwrap_or_default();
        if read.iter().map(|property| (&property.key, &property.value)).eq(wanted) {
            return Ok(text);
        }
    }
    Err(Failure::Usage(
        "a property of -X has spaces or line breaks that a file would lose".to_owned(),
    ))
}

fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    let literal = of_librdkafka(text);
    let is_literal = literal.is_some();
    let all =
        literal.map_or_else(|| properties::parse(text), Ok).map_err(|error| error.to_string())?;

    let mut found = BTreeMap::new();
    for Property { key, value, line } in all {
        let value = match variable::expand(&value, &mut config_file::lookup) {
            Ok(expanded) => expanded,
            Err(VariableError::Provider(_)) if is_literal => value,
            // It may be a part of a password.
            Err(VariableError::Provider(_)) => {
                return Err(format!(
                    "line {line}: {}",
                    VariableError::Provider("[hidden]".to_owned())
                ));
            }
            Err(error) => return Err(format!("line {line}: {error}")),
        };
        found.insert(key, value);
    }
    Ok(found)
}

/// Reads a file as kcat does: a backslash is a character like any other. `None` if it is a file for Java.
fn of_librdkafka(text: &str) -> Option<Vec<Property>> {
    let mut found = Vec::new();
    for (line, text) in (1..).zip(text.lines().map(str::trim)) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let (key, value) = text.split_once('=')?;
        // PEM text fits on a line only with Java's escapes.
        let value = if value.contains("-----BEGIN") {
            value.replace("\\n", "\n")
        } else {
            value.trim().to_owned()
        };
        found.push(Property { key: key.trim().to_owned(), value, line });
    }

    let has = |starts: &[&str]| {
        found.iter().any(|property| starts.iter().any(|start| property.key.starts_with(start)))
    };
    (has(&OF_LIBRDKAFKA) && !has(&OF_JAVA)).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_file_keeps_backslashes_with_the_keys_of_either_client() {
        for key in ["sasl.password", "ssl.key.password"] {
            let wanted = of_flags(&[format!(r"{key}=a\n=b\")]).unwrap();
            assert_eq!(parse(&render(&wanted).unwrap()), Ok(wanted));
        }
    }

    #[test]
    fn a_file_is_read_by_the_rules_of_the_client_whose_keys_it_has() {
        for password in [r"back\slash", r"a\u", r"end\", "${a:b}", "a=b#c"] {
            let found =
                parse(&format!("# kcat\r\nsasl.password={password}\r\nclient.id=a\r\n")).unwrap();
            assert_eq!(found["sasl.password"], password);
        }
        assert_eq!(parse(r"ssl.key.password=a\\b").unwrap()["ssl.key.password"], r"a\b");
        assert!(!parse("ssl.key.password=${planted:b}").unwrap_err().contains("planted"));
    }
}
