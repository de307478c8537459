//! The metrics that the metadata gives. The active controller has them.

use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_base::text::address::format_address;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::PartitionRegistration;

use super::replicas::{is_under_replicated, partition_labels};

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

/// From this size on, `FAMILIES` take half of the default of `metrics.series.max`.
const LARGE_CLUSTER_PARTITIONS: usize = 50_000;

fn is_in_order(partition: &PartitionRegistration) -> bool {
    partition.serving_leader().is_some()
        && has_preferred_leader(partition)
        && !is_under_replicated(partition)
}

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

/// `room` is the number of series that the scrape may still have. Where a large cluster does not
/// fit, the partitions that are in order are left out, so that those in trouble have all series.
pub(super) fn write(image: &MetadataImage, room: usize, out: &mut Exposition) {
    let count = image.partition_count as usize;
    let fits = image.topics.len() + count * FAMILIES.len() <= room;
    let shows_all = fits || count < LARGE_CLUSTER_PARTITIONS;

    out.family("kafka_topic_partitions", Kind::Gauge, "The partitions of a topic.");
    let mut partitions = Vec::new();
    for topic in image.topics.values() {
        out.sample(&Labels::new().with("topic", &topic.name), topic.partition_count());
        let shown =
            topic.partitions.iter().filter(|(_, partition)| shows_all || !is_in_order(partition));
        partitions.extend(shown.map(|(&index, it)| (partition_labels(&topic.name, index), it)));
    }
    for (name, help, value) in FAMILIES {
        out.family(&format!("kafka_topic_partition_{name}"), Kind::Gauge, help);
        partitions.iter().for_each(|(labels, partition)| out.sample(labels, value(partition)));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ottla_base::types::{NodeId, TopicId};
    use ottla_metadata::topic::Topic;

    use super::*;

    /// Only partition 7 lacks a replica.
    fn large_cluster() -> MetadataImage {
        let replicas = vec![NodeId(1), NodeId(2)];
        let whole = Arc::new(PartitionRegistration {
            isr: replicas.clone(),
            leader: Some(NodeId(1)),
            replicas,
            ..PartitionRegistration::default()
        });
        let lacking = PartitionRegistration { isr: vec![NodeId(1)], ..(*whole).clone() };

        let partitions = (0..LARGE_CLUSTER_PARTITIONS as i32).map(|index| (index, whole.clone()));
        let mut topic =
            Topic { id: TopicId::ZERO, name: "t".into(), partitions: partitions.collect() };
        topic.set_partition(7, lacking);

        let partition_count = LARGE_CLUSTER_PARTITIONS as u64;
        let mut image = MetadataImage { partition_count, ..MetadataImage::default() };
        image.topics.insert(topic.id, Arc::new(topic));
        image
    }

    #[test]
    fn a_large_cluster_that_does_not_fit_has_all_series_of_its_partitions_in_trouble() {
        let image = large_cluster();
        let scrape = |room| {
            let mut out = Exposition::with_capacity(0);
            out.limit(room);
            write(&image, room, &mut out);
            out
        };
        let all = 1 + FAMILIES.len() * LARGE_CLUSTER_PARTITIONS;

        assert_eq!(scrape(all).series(), all);

        let out = scrape(all - 1);
        assert_eq!((out.series(), out.dropped()), (1 + FAMILIES.len(), 0));
        let text = String::from_utf8(out.finish()).unwrap();
        assert!(
            text.contains(r#"under_replicated_partition{topic="t",partition="7"} 1"#),
            "{text}"
        );
    }
}
