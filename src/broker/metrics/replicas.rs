//! The metrics of the replicas on this broker.

use std::sync::Arc;

use ottla_admin::health;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_base::types::TopicIdPartition;
use ottla_base::types::cold::ColdSort;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::PartitionRegistration;
use ottla_storage::partition::gauges::Gauges;
use ottla_storage::replicas::table::HostedPartition;

use crate::Broker;

pub(super) struct Replica {
    pub id: TopicIdPartition,
    labels: Labels,
    registration: Arc<PartitionRegistration>,
    pub gauges: Gauges,
    leads: bool,
    pub is_in_sync: bool,
}

/// A name, its help, and the value of a replica that has the series.
type Family = (&'static str, &'static str, fn(&Replica) -> Option<i64>);

/// As in Kafka, a follower has 0 for what only a leader knows.
#[rustfmt::skip]
const FAMILIES: [Family; 12] = [
    ("kafka_topic_partition_current_offset", "The high watermark.", |it| it.leads.then_some(it.gauges.high_watermark.0)),
    ("kafka_topic_partition_oldest_offset", "The log start offset.", |it| it.leads.then_some(it.gauges.start.0)),
    ("kafka_log_log_size", "Bytes of the log.", |it| it.gauges.size_bytes.map(|bytes| bytes as i64)),
    ("kafka_cluster_partition_underminisr", "1 if writes with acks=all fail.", |it| Some(it.is_under_min_isr().into())),
    ("kafka_cluster_partition_atminisr", "1 if the ISR has min.insync.replicas.", |it| Some(it.is_at_min_isr().into())),
    ("kafka_cluster_partition_underreplicated", "1 if the ISR lacks a replica.", |it| Some(it.is_under_replicated().into())),
    ("kafka_cluster_partition_replicascount", "Replicas.", |it| Some(it.of_leader(it.registration.replicas.len()))),
    ("kafka_cluster_partition_insyncreplicascount", "The size of the ISR.", |it| Some(it.of_leader(it.registration.isr.len()))),
    ("kafka_cluster_partition_laststableoffsetlag", "Offsets that open transactions keep from read_committed consumers.", |it| Some(it.unstable_offsets())),
    ("kafka_log_log_logendoffset", "The end of the log.", |it| Some(it.gauges.end.0)),
    ("kafka_log_log_logstartoffset", "The start of the log.", |it| Some(it.gauges.start.0)),
    ("kafka_log_log_numlogsegments", "Segments of the log.", |it| Some(it.gauges.segments as i64)),
];

impl Replica {
    fn of_leader(&self, count: usize) -> i64 {
        if self.leads { count as i64 } else { 0 }
    }

    fn unstable_offsets(&self) -> i64 {
        self.gauges.unstable.map_or(0, |unstable| self.gauges.high_watermark.0 - unstable.from.0)
    }

    fn min_isr(&self) -> usize {
        (self.gauges.min_isr.max(1) as usize).min(self.registration.replicas.len())
    }

    fn is_under_min_isr(&self) -> bool {
        self.leads && self.registration.isr.len() < self.min_isr()
    }

    fn is_at_min_isr(&self) -> bool {
        self.leads && self.registration.isr.len() == self.min_isr()
    }

    fn is_under_replicated(&self) -> bool {
        self.leads && is_under_replicated(&self.registration)
    }
}

pub(super) fn is_under_replicated(partition: &PartitionRegistration) -> bool {
    health::is_under_replicated(
        partition.replicas.len(),
        partition.isr.len(),
        partition.adding_replicas.len(),
    )
}

pub(super) fn partition_labels(topic: &str, index: i32) -> Labels {
    Labels::new().with("topic", topic).with_number("partition", index)
}

/// In the order of their ids.
pub(super) fn collect(broker: &Broker, image: &MetadataImage) -> Vec<Replica> {
    let may_wait = broker.storage.may_wait_for_locks();
    let replica = |HostedPartition { partition, .. }| {
        let id = (partition.topic_id, partition.index);
        let registration = image.partition(id.0, id.1)?.clone();
        Some(Replica {
            id,
            labels: partition_labels(&partition.topic, partition.index),
            leads: registration.leader == Some(broker.cluster.node),
            is_in_sync: registration.isr.contains(&broker.cluster.node),
            gauges: partition.gauges(may_wait)?,
            registration,
        })
    };
    let mut replicas: Vec<Replica> =
        broker.storage.partitions.all().into_iter().filter_map(replica).collect();
    // They come directory by directory, and groups search them by id.
    replicas.cold_sort_by_key(|replica| replica.id);
    replicas
}

pub(super) fn write_totals(
    broker: &Broker,
    image: &MetadataImage,
    replicas: &[Replica],
    out: &mut Exposition,
) {
    let count = |is: fn(&Replica) -> bool| replicas.iter().filter(|replica| is(replica)).count();
    let partitions = image.topics.values().flat_map(|topic| topic.partitions.values());
    let assigned = partitions.filter(|it| it.replicas.contains(&broker.cluster.node)).count();
    let offline =
        broker.storage.directories.iter().map(|directory| match directory.flusher.offline() {
            Some(_) => broker.storage.partitions.count_in(directory),
            None => 0,
        });
    let offline = offline.sum::<usize>() + broker.storage.partitions.unopened_count();
    for (name, help, value) in [
        ("partitioncount", "Replicas on this broker.", assigned),
        ("leadercount", "Partitions that this broker leads.", count(|it| it.leads)),
        (
            "underreplicatedpartitions",
            "Led partitions whose ISR lacks a replica.",
            count(Replica::is_under_replicated),
        ),
        (
            "underminisrpartitioncount",
            "Led partitions below min.insync.replicas.",
            count(Replica::is_under_min_isr),
        ),
        (
            "atminisrpartitioncount",
            "Led partitions at min.insync.replicas.",
            count(Replica::is_at_min_isr),
        ),
        (
            "reassigningpartitions",
            "Led partitions that are being reassigned.",
            count(|it| it.leads && it.registration.is_reassigning()),
        ),
        (
            "produceridcount",
            "Producers that the replicas on this broker remember, counted once for each replica.",
            replicas.iter().map(|replica| replica.gauges.producers).sum(),
        ),
        ("offlinereplicacount", "Replicas that are corrupt, or whose disk has failed.", offline),
    ] {
        out.gauge(&format!("kafka_server_replicamanager_{name}"), help, value);
    }
}

pub(super) fn write(replicas: &[Replica], out: &mut Exposition) {
    for (name, help, value) in FAMILIES {
        out.family(name, Kind::Gauge, help);
        for replica in replicas {
            value(replica).into_iter().for_each(|value| out.sample(&replica.labels, value));
        }
    }
}
