//! The metrics of the share partitions that this broker leads.

use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_coordinator::delivery::window::Window;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::queue::InFlight;
use ottla_protocol::wire::Text;

use super::SharePartitions;

impl SharePartitions {
    /// A partition without a window has nothing in flight, and is left out.
    pub fn in_flight(&self, group: &Text, image: &MetadataImage) -> Vec<InFlight> {
        let led = self.of_group(group).into_iter().filter(|share| share.is_led(image));
        let described = led.filter_map(|share| {
            let topic = image.topic_by_id(share.key.topic)?.name.to_string();
            let describe = |window: &Window| InFlight {
                topic,
                partition: share.key.partition,
                locked: window.acquired_count(),
                delayed: window.delayed_count(),
                awaiting_letter: window.archiving_count(),
            };
            share.view(describe).ok()
        });
        described.collect()
    }

    pub fn write_totals(&self, out: &mut Exposition) {
        let meters = &self.meters;
        let name = "kafka_server_sharegroupmetrics_recordacknowledgements_total";
        out.family(name, Kind::Counter, "Records that members of share groups have acknowledged.");
        let kinds = ["Accept", "Release", "Reject", "Renew"];
        for (kind, counter) in kinds.into_iter().zip(&meters.acknowledged[1..]) {
            out.sample(&Labels::new().with("ackType", kind), counter.get());
        }
        for (name, help, counter) in [
            ("expired_locks", "Records whose lock ran out.", &meters.expired),
            ("dropped_records", "Records given up without a dead letter.", &meters.dropped),
            ("deleted_records", "Records deleted before they were finished.", &meters.deleted),
            ("compacted_records", "Records compacted before their delivery.", &meters.compacted),
            ("dead_letters", "Dead letters that were written.", &meters.dead_letters),
            ("omitted_copies", "Dead letters that lack their copy.", &meters.omitted_copies),
        ] {
            out.counter(&format!("ottla_share_{name}_total"), help, counter.get());
        }
        let sessions = self.sessions();
        for (name, help, count) in [
            ("sharesessionscount", "Open share sessions.", sessions.count()),
            ("sharepartitionscount", "Partitions in share sessions.", sessions.partition_count()),
        ] {
            out.gauge(&format!("kafka_server_sharesessioncache_{name}"), help, count);
        }
    }

    pub fn write_metrics(&self, image: &MetadataImage, out: &mut Exposition) {
        let all = Vec::from_iter(self.table().values().cloned());
        let values = |it: &Window| [it.archiving_count(), it.acquired_count(), it.delayed_count()];
        let rows = Vec::from_iter(all.iter().filter_map(|it| {
            let labels = Labels::new().with("group", &it.key.group);
            let labels = labels.with("topic", &image.topic_by_id(it.key.topic)?.name);
            Some((labels.with_number("partition", it.key.partition), it.view(values).ok()?))
        }));
        let families = [
            ("ottla_share_dead_letters_waiting", "Records whose dead letter is not written yet."),
            ("ottla_share_locked_records", "Records that members hold."),
            ("ottla_share_delayed_records", "Records that wait for their retry."),
        ];
        for (column, (name, help)) in families.into_iter().enumerate() {
            out.family(name, Kind::Gauge, help);
            rows.iter().for_each(|(labels, values)| out.sample(labels, values[column]));
        }
    }
}
