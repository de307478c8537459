//! The resource `broker-loggers` (KIP-412): the levels of this node's log, until it restarts.

use std::collections::BTreeSet;

use ottla_base::env::loggers::Loggers;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use ottla_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use ottla_protocol::wire::Text;
use tracing::{Level, warn};

const DYNAMIC_BROKER_LOGGER_CONFIG: i8 = 6;
const ROOT: &str = "root";

/// Names and their targets. Kafka's tools allow no colon in a name. The names that Kafka's operators know
/// lead to the code that does the same work here.
const LOGGERS: &[(&str, &str)] = &[
    ("kafka", "ottla"),
    ("kafka.authorizer.logger", "ottla_security::audit"),
    ("kafka.controller", "ottla_controller"),
    ("kafka.log.LogCleaner", "ottla_storage::replicas::clean"),
    ("org.apache.kafka.controller", "ottla_controller"),
    ("org.apache.kafka.coordinator.group", "ottla_coordinator"),
    ("org.apache.kafka.raft", "ottla_controller::quorum"),
    ("ottla", "ottla"),
    ("ottla.api", "ottla_broker::api"),
    ("ottla.broker", "ottla_broker"),
    ("ottla.broker.cleaner", "ottla_storage::replicas::clean"),
    ("ottla.broker.replica_fetchers", "ottla_broker::replication::replica_fetchers"),
    ("ottla.client", "ottla_client"),
    ("ottla.controller", "ottla_controller"),
    ("ottla.coordinator", "ottla_coordinator"),
    ("ottla.directory", "ottla_storage::directory"),
    ("ottla.log", "ottla_storage::log"),
    ("ottla.partition", "ottla_storage::partition"),
    ("ottla.quorum", "ottla_controller::quorum"),
    ("ottla.security", "ottla_security"),
    ("ottla.server", "ottla_server"),
    (ROOT, ""),
    ("state.change.logger", "ottla_controller::driver::event_log"),
];

pub(super) fn describe(loggers: Option<&dyn Loggers>) -> Vec<DescribeConfigsResourceResult> {
    let Some(loggers) = loggers else { return Vec::new() };
    let entry = |&(name, target): &(&'static str, &str)| DescribeConfigsResourceResult {
        name: Text::from(name),
        value: Some(Text::from(loggers.level(target).map_or("OFF", |level| level.as_str()))),
        config_source: DYNAMIC_BROKER_LOGGER_CONFIG,
        documentation: Some(Text::default()),
        ..DescribeConfigsResourceResult::default()
    };
    LOGGERS.iter().map(entry).collect()
}

/// Makes all changes or none.
pub(super) fn alter(
    loggers: Option<&dyn Loggers>,
    configs: &[AlterableConfig],
    validate_only: bool,
) -> Result<(), (ErrorCode, String)> {
    let Some(loggers) = loggers else {
        let message = "There are no loggers: the program that embeds this node sets the levels.";
        return Err((ErrorCode::InvalidConfig, message.to_owned()));
    };
    if configs.iter().map(|it| &it.name).cold_collect::<BTreeSet<_>>().len() < configs.len() {
        return Err((ErrorCode::InvalidRequest, "Error due to duplicate config keys".to_owned()));
    }
    let changes = configs.iter().map(change).collect::<Result<Vec<_>, _>>()?;
    for (config, (target, level)) in configs.iter().zip(changes).filter(|_| !validate_only) {
        warn!(
            logger = &*config.name,
            to = level.map_or("(inherited)", |it| it.as_str()),
            "log level changed"
        );
        loggers.set_level(target, level);
    }
    Ok(())
}

fn change(config: &AlterableConfig) -> Result<(&'static str, Option<Level>), (ErrorCode, String)> {
    let name = &*config.name;
    let invalid = |message: String| Err((ErrorCode::InvalidRequest, message));
    let target = || {
        let found = LOGGERS.iter().find(|(known, _)| *known == name).map(|(_, target)| *target);
        found.ok_or_else(|| (ErrorCode::InvalidConfig, format!("Logger {name} does not exist!")))
    };
    match (config.config_operation, config.value.as_deref()) {
        (0, Some(value)) => Ok((target()?, Some(level(name, value)?))),
        (1, _) if name == ROOT => {
            invalid("Removing the log level of the root logger is not allowed".to_owned())
        }
        (1, _) => Ok((target()?, None)),
        (0 | 2 | 3, None) => invalid(format!("Null value not supported for : {name}")),
        (2, _) => invalid("APPEND operation is not allowed for the BROKER_LOGGER resource".into()),
        (3, _) => {
            invalid("SUBTRACT operation is not allowed for the BROKER_LOGGER resource".into())
        }
        (other, _) => invalid(format!(
            "Unknown operation type {other} is not allowed for the BROKER_LOGGER resource"
        )),
    }
}

fn level(name: &str, value: &str) -> Result<Level, (ErrorCode, String)> {
    Ok(match value {
        "TRACE" => Level::TRACE,
        "DEBUG" => Level::DEBUG,
        "INFO" => Level::INFO,
        "WARN" => Level::WARN,
        // There is no level above ERROR.
        "ERROR" | "FATAL" => Level::ERROR,
        _ => {
            let message = format!(
                "Cannot set the log level of {name} to {value} as it is not a supported log level. \
                 Valid log levels are DEBUG, ERROR, FATAL, INFO, TRACE, WARN"
            );
            return Err((ErrorCode::InvalidConfig, message));
        }
    })
}
