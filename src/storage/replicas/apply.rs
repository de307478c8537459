//! Applies the metadata to the replicas on this node: opens, configures and deletes them.
//!
//! An image is published only when its partitions on this node are open, so a client can write to each
//! leader that it sees. A blocked directory is not waited for: its replicas are not served, and get the
//! newest image when it responds again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_metadata::topic::PartitionRegistration;

use crate::directory::LogDirectory;
use crate::directory::startup::LocatedLogs;
use crate::partition::{Partition, Unavailable};
use crate::replicas::open::LogsToOpen;
use crate::replicas::table::HostedPartition;
use crate::replicas::topic_configs::TopicConfigs;
use crate::replicas::{Change, Storage};

impl Storage {
    /// Applies the changes between two images. The caller holds `lock_replicas`.
    pub async fn apply_metadata(
        self: &Arc<Self>,
        delta: &MetadataDelta,
        image: &Arc<MetadataImage>,
        located_logs: &mut LocatedLogs,
    ) {
        self.retry_if_blocked();
        self.delete_topics(&delta.topics_removed).await;
        self.delete_unopened(image).await;
        let mut openings = LogsToOpen::new();
        let count = |directory: &Arc<LogDirectory>| self.partitions.count_in(directory);
        // The next log goes to the directory with the fewest logs.
        let mut logs: Vec<usize> = self.directories.iter().map(count).collect();
        let mut configs = TopicConfigs::new(self.settings(), image);
        for topic in &delta.topics_added {
            for (&index, partition) in topic.partitions.iter() {
                let config = configs.get(&topic.name);
                let opening =
                    self.log_to_open(topic, index, partition, config, located_logs, &mut logs);
                openings.extend(opening.map(|opening| ((topic.id, index), opening)));
            }
        }
        if !delta.brokers_changed.is_empty() {
            self.apply_brokers(delta, image).await;
        }
        let mut removed = Vec::new();
        for change in &delta.partitions_changed {
            let key = (change.topic.id, change.index);
            match self.partitions.get(key) {
                Some(_) if !change.new.replicas.contains(&self.node) => removed.push(key),
                Some(partition) => {
                    if !self.can_update(&partition).await {
                        continue;
                    }
                    partition.set_mirrored(image.mirror_source(&partition.topic).is_some());
                    partition.tighten_durability(&configs.get(&change.topic.name));
                    partition.on_registration(&change.new, |id| image.active_epoch(id));
                    self.report(Change::Role(&partition));
                }
                // The partition waits for disk space, or for other replicas. The next attempt uses the newest image.
                None if self.partitions.is_waiting(key) => {}
                None => {
                    let (topic, index, new) = (&change.topic, change.index, &change.new);
                    let config = configs.get(&topic.name);
                    let opening =
                        self.log_to_open(topic, index, new, config, located_logs, &mut logs);
                    openings.extend(opening.map(|opening| (key, opening)));
                }
            }
        }
        if !removed.is_empty() {
            self.delete_partitions(removed, &Unavailable::MovedAway).await;
        }
        self.open_all(openings, image).await;
        self.apply_topic_configs(delta, configs).await;
    }

    /// Only a leader keeps the epochs of brokers, and only those of its followers. All other partitions stay packed.
    async fn apply_brokers(&self, delta: &MetadataDelta, image: &MetadataImage) {
        let is_concerned = |known: &PartitionRegistration| {
            known.leader == Some(self.node)
                && known
                    .replicas
                    .iter()
                    .any(|id| *id != self.node && delta.brokers_changed.contains(id))
        };
        for HostedPartition { partition, .. } in self.partitions.all() {
            let known = image.partition(partition.topic_id, partition.index);
            if known.is_some_and(|known| is_concerned(known)) && self.can_update(&partition).await {
                partition.on_brokers(|id| image.active_epoch(id));
            }
        }
    }

    /// The coordinators in a blocked directory miss the image, too, and get it with the retry.
    fn retry_if_blocked(&self) {
        if self.directories.iter().any(|directory| directory.condition().is_blocked()) {
            self.has_outdated.store(true, Ordering::Relaxed);
        }
    }

    /// Otherwise `update_outdated` does it later.
    async fn can_update(&self, partition: &Partition) -> bool {
        if !partition.is_responsive().await {
            partition.set_outdated(true);
            self.has_outdated.store(true, Ordering::Relaxed);
        }
        !partition.is_outdated()
    }

    /// Returns when a replica waits to be opened, updated or deleted.
    pub async fn wait_for_retries(&self) {
        if !self.has_outdated.load(Ordering::Relaxed) {
            self.partitions.wait_for_retries().await;
        }
    }

    /// Applies the published image to the partitions that have missed changes. The caller holds `lock_replicas`.
    pub async fn update_outdated(&self, image: &MetadataImage) {
        if !self.has_outdated.swap(false, Ordering::Relaxed) {
            return;
        }

        self.retry_if_blocked();

        let mut configs = TopicConfigs::new(self.settings(), image);
        let expiration_ms = i64::from(self.settings().config.producer_id_expiration_ms);
        let all = self.partitions.all().into_iter().map(|hosted| hosted.partition);
        let outdated: Vec<_> = all.filter(|partition| partition.is_outdated()).collect();
        for partition in outdated {
            if !partition.is_responsive().await {
                self.has_outdated.store(true, Ordering::Relaxed);
                continue;
            }

            let registration = image
                .partition(partition.topic_id, partition.index)
                .expect("a removed replica is not open");
            let config = configs.get(&partition.topic);
            partition.set_mirrored(image.mirror_source(&partition.topic).is_some());
            partition.on_brokers(|id| image.active_epoch(id));
            partition.tighten_durability(&config);
            partition.on_registration(registration, |id| image.active_epoch(id));
            partition.on_configured(config, expiration_ms);

            partition.set_outdated(false);
            self.report(Change::Role(&partition));
        }
    }

    /// Applies the options of topics again, after the broker's have changed.
    pub async fn reconfigure(self: &Arc<Self>, delta: &MetadataDelta, image: &MetadataImage) {
        self.apply_topic_configs(delta, TopicConfigs::new(self.settings(), image)).await;
    }

    async fn apply_topic_configs(
        self: &Arc<Self>,
        delta: &MetadataDelta,
        mut configs: TopicConfigs<'_>,
    ) {
        let changed = &delta.configs_changed;
        let configured: Vec<Arc<Partition>> =
            match changed.iter().any(|resource| resource.kind == ConfigResource::BROKER) {
                // Topics inherit the options of their broker.
                true => self.partitions.all().into_iter().map(|hosted| hosted.partition).collect(),
                false => {
                    let names = changed.iter().filter(|it| it.kind == ConfigResource::TOPIC);
                    let topics = names.filter_map(|resource| configs.image.topic(&resource.name));
                    topics.flat_map(|topic| self.partitions.of_topic(topic.id)).collect()
                }
            };
        let expiration_ms = i64::from(self.settings().config.producer_id_expiration_ms);
        let mut relaxed = Vec::new();
        for partition in configured {
            if !self.can_update(&partition).await {
                continue;
            }
            partition.set_mirrored(configs.image.mirror_source(&partition.topic).is_some());
            relaxed.extend((partition.config().flush_messages > 1).then(|| partition.clone()));
            partition.on_configured(configs.get(&partition.topic), expiration_ms);
        }
        // Only these have acknowledged records that the new options may want synced.
        for partition in relaxed {
            partition.disk().unless_blocked(partition.wait_until_acked()).await;
        }
    }
}
