//! The first and the last step of removing a broker: its cordon, and the end of its registration.

use ottla_config::values::cordon::CORDONED_LOG_DIRS;
use ottla_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;

use super::Report;
use crate::cluster::{self, RegisteredBroker};
use crate::options::{self, Changes};
use crate::{Admin, Error, check};

/// The broker gets no new replicas until it is unregistered.
pub(super) async fn cordon(admin: &Admin, node: i32, report: &mut Report) -> Result<(), Error> {
    let mut cordon = Changes::new();
    cordon.insert(CORDONED_LOG_DIRS.to_owned(), Some("*".to_owned()));

    match admin.retry(|| options::alter_registered_broker(admin, node, &cordon)).await {
        // Kafka before 4.3 has no such option.
        Err(error) if !error.is_transient() => {
            report.warnings.push(format!("broker {node} may get replicas of new topics: {error}"));
            Ok(())
        }
        outcome => outcome,
    }
}

/// Unregisters a broker that was drained, and has stopped.
pub async fn decommission(admin: &Admin, node: i32) -> Result<RegisteredBroker, Error> {
    // A topic may have been created between the plan and the cordon.
    for partition in cluster::partitions(admin, None).await? {
        if partition.replicas.contains(&node) {
            return Err(Error::Conflict(format!(
                "it still has {}. Run the command again",
                partition.name()
            )));
        }
    }

    unregister(admin, node).await
}

/// Partitions stop waiting for its replicas, so records that only it has are lost.
pub async fn unregister(admin: &Admin, node: i32) -> Result<RegisteredBroker, Error> {
    let broker = fenced_broker(admin, node).await?;

    let response = admin.change(None, &UnregisterBrokerRequest { broker_id: node }).await?;
    check(response.error_code, response.error_message.as_ref())?;
    Ok(broker)
}

/// The controller would also unregister a broker that is serving, so that is checked here.
pub async fn fenced_broker(admin: &Admin, node: i32) -> Result<RegisteredBroker, Error> {
    let brokers = cluster::describe(admin).await?.brokers;

    match brokers.into_iter().find(|broker| broker.id == node) {
        Some(broker) if broker.is_fenced => Ok(broker),
        Some(_) => {
            Err(Error::Conflict("it is active. Stop it, and wait until it is fenced".to_owned()))
        }
        None => Err(Error::NotFound(
            "it is not registered. `ottla cluster describe` shows the brokers".to_owned(),
        )),
    }
}
