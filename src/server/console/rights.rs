//! What a user may change, so that a page offers nothing that the brokers would refuse.
//!
//! These answers only hide buttons. The brokers authorize each change by themselves.

use ottla_security::acl::{CLUSTER_NAME, Operation, ResourceType};
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::problem::Outcome;

#[derive(Deserialize)]
pub(super) struct Subject {
    /// The topic or the group of the page.
    #[serde(default)]
    name: String,
}

#[derive(Serialize)]
pub(super) struct Rights {
    produce: bool,
    add_partitions: bool,
    delete_records: bool,
    delete_topic: bool,
    reset_group: bool,
    delete_group: bool,
    /// Users and ACLs.
    alter_access: bool,
    alter_quotas: bool,
}

pub(super) async fn describe(cluster: &Cluster, Subject { name }: Subject) -> Outcome<Rights> {
    let on_topic = |operation| cluster.allows(operation, ResourceType::Topic, &name);
    let on_group = |operation| cluster.allows(operation, ResourceType::Group, &name);
    let on_cluster = |operation| cluster.allows(operation, ResourceType::Cluster, CLUSTER_NAME);

    Ok(Rights {
        produce: on_topic(Operation::Write),
        add_partitions: on_topic(Operation::Alter),
        delete_records: on_topic(Operation::Delete),
        delete_topic: on_topic(Operation::Delete) || on_cluster(Operation::Delete),
        reset_group: on_group(Operation::Read),
        delete_group: on_group(Operation::Delete),
        alter_access: on_cluster(Operation::Alter),
        alter_quotas: on_cluster(Operation::AlterConfigs),
    })
}
