//! Environment variables that set options: `KAFKA_NUM_PARTITIONS` as in the images of Apache and Confluent,
//! `KAFKA_CFG_NUM_PARTITIONS` as in Bitnami's, `OTTLA_NUM_PARTITIONS`.
//!
//! After the prefix, `_` is a dot, `__` an underscore, `___` a dash. Other software sets variables with the
//! prefix KAFKA, so an unknown one is only a warning.

use crate::option::split_list;
use crate::tables::sasl::JAAS_FILE;

/// Variables of ours that are flags of the command line, not options.
const FLAGS: [&str; 15] = [
    "BROKERS",
    "CLUSTER_ID",
    "COMMAND_CONFIG",
    "CONFIG",
    "DATA_DIR",
    "FIRST_START",
    "HTTP",
    "IMAGE_CONFIG",
    "LISTEN",
    "LOG_FORMAT",
    "PORTS_FILE",
    "PROFILE",
    "REGISTRY",
    "SHUTDOWN_GRACE",
    "STRICT_CONFIG",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefix {
    Kafka,
    Ottla,
}

/// The images name a new cluster by these: those of Apache and Confluent by the first, Bitnami's by the others.
pub const CLUSTER_ID_VARIABLES: [&str; 3] =
    ["CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"];

pub(crate) const BITNAMI_PREFIX: &str = "KAFKA_CFG_";

/// The option that a variable sets, if any.
pub fn option_name(variable: &str) -> Option<(Prefix, String)> {
    let (prefix, rest) = match variable.strip_prefix("OTTLA_") {
        Some(rest) if FLAGS.contains(&rest) => return None,
        Some(rest) => (Prefix::Ottla, rest),
        None if CLUSTER_ID_VARIABLES.contains(&variable) => return None,
        None => {
            let rest = variable.strip_prefix(BITNAMI_PREFIX).or(variable.strip_prefix("KAFKA_"));
            (Prefix::Kafka, rest.filter(|rest| !is_of_other_software(rest))?)
        }
    };
    (!rest.is_empty() && !is_of_service(rest)).then(|| (prefix, dotted(rest)))
}

/// The key and the value that a variable sets, if any.
pub(crate) fn setting(variable: &str, value: &str) -> Option<(String, String)> {
    if variable == "KAFKA_OPTS" {
        let (_, rest) = value.split_once(&format!("-D{JAAS_FILE}="))?;
        return Some((
            JAAS_FILE.to_owned(),
            rest.split_whitespace().next()?.trim_matches(['"', '\'']).to_owned(),
        ));
    }
    let name = match option_name(variable) {
        Some((_, name)) => name,
        // No image reads a prefix in lower case. As an unknown key it is at least reported.
        None => option_name(&variable.to_ascii_uppercase()).map(|_| variable.to_owned())?,
    };
    // Compose and Helm make empty variables of values that are not given. An empty cleanup policy has a meaning
    // in Kafka: it keeps all records, and the default would delete them. An empty algorithm turns the check of host
    // names off.
    let is_set = !value.trim().is_empty()
        || name == "log.cleanup.policy"
        || name.ends_with("ssl.endpoint.identification.algorithm");
    is_set.then(|| (name, value.to_owned()))
}

/// If several variables set one option, the one with the highest rank counts.
pub(crate) fn rank(variable: &str) -> u8 {
    u8::from(variable.starts_with(BITNAMI_PREFIX)) + 2 * u8::from(variable.starts_with("OTTLA_"))
}

/// The listeners that the images open when `variable` gives the advertised ones, and nothing gives `listeners`.
pub(crate) fn default_listeners(variable: &str, advertised: &str) -> Option<String> {
    if variable.starts_with(BITNAMI_PREFIX) {
        return Some("PLAINTEXT://:9092".to_owned());
    }
    let on_all_addresses = |text: &&str| {
        let (name, address) = text.split_once("://")?;
        Some(format!("{name}://0.0.0.0:{}", address.rsplit_once(':')?.1))
    };
    let listeners: Option<Vec<_>> = split_list(advertised).iter().map(on_all_addresses).collect();
    listeners
        .filter(|all| variable.starts_with("KAFKA_") && !all.is_empty())
        .map(|all| all.join(","))
}

/// Variables that Kafka's scripts and the images read for themselves, and those of Docker's links.
fn is_of_other_software(rest: &str) -> bool {
    const STARTS: [&str; 8] = [
        "GC_LOG",
        "JMX_",
        "LOG4J",
        "TOOLS_LOG4J",
        "DEBUG",
        "BOOTSTRAP_SERVERS",
        "CLASSPATH",
        "ENV_",
    ];
    let whole = matches!(rest, "OPTS" | "HOME" | "VERSION" | "MODE" | "NAME" | "ENABLE_KRAFT");
    whole || rest.ends_with("_OPTS") || STARTS.iter().any(|start| rest.starts_with(start))
}

/// Kubernetes sets these for each service whose name begins with kafka or ottla: `KAFKA_0_SERVICE_HOST`,
/// `KAFKA_PORT`, `KAFKA_PORT_9092_TCP_ADDR`. No option has one of these words.
fn is_of_service(rest: &str) -> bool {
    let rest = format!("_{rest}_");
    let has = |part| rest.contains(part);
    has("_SERVICE_HOST_") || (has("_PORT_") && rest != "_ADVERTISED_PORT_")
}

fn dotted(rest: &str) -> String {
    rest.to_ascii_lowercase()
        .replace("___", "-")
        .replace("__", "\0")
        .replace('_', ".")
        .replace('\0', "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(variable: &str) -> Option<String> {
        option_name(variable).map(|(_, name)| name)
    }

    #[test]
    fn underscores_are_dots_underscores_and_dashes() {
        let named = |name: &str| Some((Prefix::Kafka, name.to_owned()));
        assert_eq!(option_name("KAFKA_LOG_RETENTION_MS"), named("log.retention.ms"));
        assert_eq!(option_name("KAFKA_A__B___C"), named("a_b-c"));
        let ours = Some((Prefix::Ottla, "node.id".to_owned()));
        assert_eq!(option_name("OTTLA_NODE_ID"), ours);
    }

    #[test]
    fn variables_of_others_are_let_alone() {
        for variable in [
            "PATH",
            "KAFKA_",
            "KAFKA_HEAP_OPTS",
            "KAFKA_OPTS",
            "KAFKA_LOG4J_LOGGERS",
            "KAFKA_SERVICE_HOST",
            "KAFKA_PORT_9092_TCP_ADDR",
            "KAFKA_0_EXTERNAL_SERVICE_PORT_TCP_SSL",
            "KAFKA_SASL_PORT",
            "OTTLA_SERVICE_HOST",
            "KAFKA_KRAFT_CLUSTER_ID",
            "OTTLA_LISTEN",
            "OTTLA_STRICT_CONFIG",
        ] {
            assert_eq!(name(variable), None, "{variable}");
        }
        assert_eq!(name("KAFKA_LOG_DIRS").unwrap(), "log.dirs");
    }
}
