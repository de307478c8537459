//! The metrics of the object store, with Kafka's names where it has some.

use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_base::types::TopicIdPartition;
use ottla_metadata::backup_options::RESTORE_EPOCH_JUMP;
use ottla_storage::remote::bucket::Bucket;

use crate::tiers::tiering::Tiering;

const PREFIX: &str = "kafka_server_brokertopicmetrics_remote";
const OF_TOPICS: [(&str, &str); 6] = [
    ("copylagbytes", "Bytes of closed segments that are not uploaded."),
    ("copylagsegments", "Closed segments that are not uploaded."),
    (
        "deletelagbytes",
        "Bytes in the store that wait for their deletion, or that restore points need.",
    ),
    ("deletelagsegments", "Segments in the store that wait for their deletion."),
    ("logsizebytes", "Bytes of the log in the store."),
    ("logmetadatacount", "Segments of the log in the store."),
];

impl Tiering {
    pub(crate) fn write_totals(&self, out: &mut Exposition) {
        let Some(Bucket { meters, .. }) = &self.bucket else { return };
        for (name, calls) in [
            ("copy", &meters.put),
            ("fetch", &meters.get),
            ("delete", &meters.delete),
            ("list", &meters.list),
        ] {
            out.counter(
                &format!("{PREFIX}{name}requests_total"),
                "Calls to the object store.",
                calls.requests.get(),
            );
            out.counter(
                &format!("{PREFIX}{name}errors_total"),
                "Calls to the object store that failed.",
                calls.errors.get(),
            );
        }
        out.counter(
            &format!("{PREFIX}copybytes_total"),
            "Bytes written to the object store.",
            meters.put.bytes.get(),
        );
        out.counter(
            &format!("{PREFIX}fetchbytes_total"),
            "Bytes read from the object store.",
            meters.get.bytes.get(),
        );
        let (mut is_failing, mut uncopied) = (self.failure().is_some(), 0);
        for led in self.all_led() {
            let status = led.status();
            is_failing |= status.disagreement.is_some();
            let segments =
                status.manifest.iter().chain(&status.unclaimed).flat_map(|it| it.all_segments());
            uncopied += segments.filter(|it| it.source.is_some()).map(|it| it.bytes).sum::<u64>();
        }
        // A node that is only a controller never checks the store, so it would seem to fail.
        is_failing &=
            self.cluster.settings().config.process_roles.iter().any(|role| role == "broker");
        out.gauge(
            "ottla_object_store_failing",
            "1 if the store is not checked yet, or the last upload of a partition failed.",
            u64::from(is_failing),
        );
        out.gauge(
            "ottla_object_store_cache_bytes",
            "Bytes of downloads in memory.",
            self.cache().bytes(),
        );
        out.gauge(
            "ottla_restore_uncopied_bytes",
            "Bytes that only the store has from which this cluster was restored. At least 1 until all brokers have copied theirs.",
            uncopied.max(self.may_need_other_store().into()),
        );
    }

    /// Whether records may be uncopied that the manifests of this broker do not show.
    fn may_need_other_store(&self) -> bool {
        let image = self.cluster.image();
        let is_loaded = !image.features.is_empty();
        if !is_loaded || image.restore_source_urls().next().is_some() {
            return true;
        }
        if image.restore_id().is_some() {
            return false;
        }

        // A restore of release 0.2 has noted no sources, and shows only in the leader epochs.
        let mut tiered =
            image.topics.values().filter(|topic| image.has_remote_storage(&topic.name));
        tiered.any(|topic| {
            topic.partitions.iter().any(|(&index, partition)| {
                let may_be_restored = partition.leader_epoch.0 >= RESTORE_EPOCH_JUMP;
                may_be_restored
                    && partition.leader.is_none_or(|leader| {
                        leader == self.cluster.node && !self.has_read_manifest((topic.id, index))
                    })
            })
        })
    }

    fn has_read_manifest(&self, id: TopicIdPartition) -> bool {
        let Some(led) = self.state().led.get(&id).cloned() else { return false };
        let status = led.status();
        status.manifest.is_some() || status.unclaimed.is_some()
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        let topics = self.usage();
        for (at, (name, help)) in OF_TOPICS.iter().enumerate().filter(|_| self.bucket.is_some()) {
            out.family(&format!("{PREFIX}{name}"), Kind::Gauge, help);
            for (topic, usage) in &topics {
                let values = [
                    usage.waiting_bytes,
                    usage.waiting_segments,
                    usage.retired_bytes,
                    usage.retired_segments,
                    usage.stored_bytes,
                    usage.stored_segments,
                ];
                out.sample(&Labels::new().with("topic", topic), values[at]);
            }
        }
    }
}
