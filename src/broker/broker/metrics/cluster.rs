//! The metrics that the metadata gives. The active controller has them.

use super::replicas::{is_under_replicated, partition_labels};
use crate::metadata::image::MetadataImage;
use crate::metadata::topic::PartitionRegistration;
use crate::metrics::exposition::{Exposition, Kind, Labels};
use crate::types::address::format_address;

type Family = (&'static str, &'static str, fn(&PartitionRegistration) -> i64);

const FAMILIES: [Family; 5] = [
    ("under_replicated_partition", "1 if the ISR lacks a replica.", |it| {
        is_under_replicated(it).into()
    }),
    ("in_sync_replica", "The size of the ISR.", |it| it.isr.len() as i64),
    ("replicas", "Replicas.", |it| it.replicas.len() as i64),
    ("leader_is_preferred", "1 if the first replica leads.", |it| has_preferred_leader(it).into()),
    ("leader", "The leader, or -1.", |it| it.serving_leader().map_or(-1, |id| id.0.into())),
];

fn has_preferred_leader(partition: &PartitionRegistration) -> bool {
    partition.leader == partition.replicas.first().copied()
}

/// Other nodes have 0, so that the series do not come and go with elections.
pub(super) fn write_totals(image: &MetadataImage, is_controller: bool, out: &mut Exposition) {
    let nothing = MetadataImage::default();
    let image = if is_controller { image } else { &nothing };
    let partitions = |is: fn(&PartitionRegistration) -> bool| {
        image.topics.values().flat_map(|it| it.partitions.values()).filter(|it| is(it)).count()
    };
    let active = image.brokers_alive().count();
    for (name, help, value) in [
        ("activecontrollercount", "1 on the active controller.", is_controller.into()),
        ("activebrokercount", "Brokers that are not fenced.", active),
        ("fencedbrokercount", "Fenced brokers.", image.brokers.len() - active),
        ("globaltopiccount", "Topics.", image.topics.len()),
        ("globalpartitioncount", "Partitions.", partitions(|_| true)),
        (
            "offlinepartitionscount",
            "Partitions without a leader.",
            partitions(|it| it.serving_leader().is_none()),
        ),
        (
            "preferredreplicaimbalancecount",
            "Partitions whose leader is not the preferred one.",
            partitions(|it| !has_preferred_leader(it)),
        ),
    ] {
        out.gauge(&format!("kafka_controller_kafkacontroller_{name}"), help, value);
    }
    if !is_controller {
        return;
    }
    out.gauge("kafka_brokers", "Brokers that are not fenced.", active);
    out.family("kafka_broker_info", Kind::Gauge, "An active broker and its first address.");
    for broker in image.brokers_alive() {
        let address = broker.endpoints.first().map(|it| format_address(&it.host, it.port));
        let labels = Labels::new().with("address", &address.unwrap_or_default());
        out.sample(&labels.with_number("id", broker.id.0), 1);
    }
}

pub(super) fn write(image: &MetadataImage, out: &mut Exposition) {
    out.family("kafka_topic_partitions", Kind::Gauge, "The partitions of a topic.");
    let mut partitions = Vec::new();
    for topic in image.topics.values() {
        out.sample(&Labels::new().with("topic", &topic.name), topic.partition_count());
        let all = topic.partitions.iter();
        partitions.extend(all.map(|(&index, it)| (partition_labels(&topic.name, index), it)));
    }
    for (name, help, value) in FAMILIES {
        out.family(&format!("kafka_topic_partition_{name}"), Kind::Gauge, help);
        partitions.iter().for_each(|(labels, partition)| out.sample(labels, value(partition)));
    }
}
