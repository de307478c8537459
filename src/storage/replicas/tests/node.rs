//! A storage with two directories and one partition, and what it has promised.

use std::future::poll_fn;

use ottla_base::types::{LeaderEpoch, TopicId};
use ottla_config::layers::{Layers, Origin, Setting};
use ottla_config::sources::builder::ExpectedCluster;
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::tables::quota::ReplicationQuotas;
use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::handle::{Publisher, metadata_channel};
use ottla_metadata::image::ConfigResource;
use ottla_os::TokioEnv;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;
use ottla_protocol::messages::partition_record::PartitionRecord;
use ottla_protocol::messages::remove_topic_record::RemoveTopicRecord;
use ottla_protocol::messages::topic_record::TopicRecord;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::Text;

use super::*;
use crate::directory::journal::lockout;
use crate::directory::startup::LocatedLogs;
use crate::log::cleaner::CleanError;
use crate::log::epochs::EpochEndOffset;
use crate::log::patch::Fit;
use crate::partition::follower::ReplicaFetchResult;
use crate::partition::produce::{Acks, AppendOutcome, AppendTerms};
use crate::partition::repair::RepairError;
use crate::partition::waiters::WaiterId;

pub const TOPIC_ID: TopicId = TopicId([1; 16]);
pub const NEW_ID: TopicId = TopicId([2; 16]);
/// Two records fill a segment.
const SEGMENT_BYTES: u32 = 1000;
const VALUE_BYTES: usize = 350;

/// Each record has another value, by which it is known here.
#[derive(Clone, Default)]
pub struct Promises {
    /// The committed metadata.
    pub image: MetadataImage,
    /// By offset.
    pub acknowledged: BTreeMap<i64, u8>,
    /// These may be there: their write or their deletion has not been confirmed. No other record may.
    pub uncertain: BTreeSet<u8>,
    pub written: u8,
}

pub struct Node {
    pub env: MemoryEnv,
    pub storage: Arc<Storage>,
    pub promises: Promises,
    pub segment_bytes: u32,
    publisher: Publisher,
}

/// Runs a process on `disk`. Its time passes only when its tasks have had many turns.
pub fn run<T>(disk: &MemoryDisk, seed: u64, process: impl AsyncFnOnce(MemoryEnv) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (env, clock) = MemoryEnv::with_manual_clock(TokioEnv::new(runtime.handle().clone()));
    let env = env.with_disk(disk.clone()).with_seed(seed);
    let time = async {
        for _ in 0..2000 {
            for _ in 0..30 {
                tokio::task::yield_now().await;
            }
            clock.advance(Duration::from_secs(1));
        }
    };
    runtime.block_on(async {
        tokio::select! {
            biased;
            done = Box::pin(process(env)) => done,
            () = time => panic!("it never ends"),
        }
    })
}

pub fn image(options: &[(&str, &str)]) -> Promises {
    let mut promises = Promises::default();
    promises.create(TOPIC_ID, options);
    promises
}

pub fn options_with(log_dirs: &str) -> Layers {
    let options = [
        ("node.id", "1"),
        ("log.dirs", log_dirs),
        ("log.cleaner.dedupe.buffer.size", "1048577"),
        ("log.cleaner.backoff.ms", "1000"),
    ];
    let setting = |(name, value): (&str, &str)| {
        (name.into(), Setting { value: value.into(), origin: Origin::CommandLine })
    };
    Layers::new(options.map(setting).into())
}

impl Promises {
    fn commit(&mut self, record: impl Into<MetadataRecord>) {
        self.image.apply(&record.into(), 0).unwrap();
        self.image.provenance.end.0 += 1;
    }

    pub fn create(&mut self, topic_id: TopicId, options: &[(&str, &str)]) {
        self.commit(TopicRecord { name: Text::new("t"), topic_id });
        let (replicas, isr) = (vec![1, 2], vec![1]);
        self.commit(PartitionRecord {
            topic_id,
            partition_id: 0,
            replicas,
            isr,
            leader: 1,
            leader_epoch: 0,
            partition_epoch: 0,
            ..Default::default()
        });
        for (name, value) in
            [("file.delete.delay.ms", "0"), ("index.interval.bytes", "1")].iter().chain(options)
        {
            let (name, value) = (Text::new(name), Some(Text::new(value)));
            self.commit(ConfigRecord {
                resource_type: ConfigResource::TOPIC,
                resource_name: Text::new("t"),
                name,
                value,
            });
        }
    }

    pub fn elect(&mut self, leader: i32) {
        let topic_id = self.image.topic("t").unwrap().id;
        self.commit(PartitionChangeRecord {
            topic_id,
            partition_id: 0,
            leader,
            isr: Some(vec![leader]),
            ..Default::default()
        });
    }

    /// The deletion of these offsets begins.
    pub fn release(&mut self, offsets: std::ops::Range<i64>) {
        self.uncertain
            .extend(self.acknowledged.extract_if(offsets, |_, _| true).map(|(_, value)| value));
    }
}

impl Node {
    pub async fn start(env: &MemoryEnv, promises: Promises) -> Result<Node, String> {
        let layers = options_with("/a,/b");
        let config = BrokerConfig::resolve(&layers).unwrap();
        let mut disks = LogDirectories::open(&env.erased(), &config, &ExpectedCluster::Existing)
            .await
            .map_err(|it| it.to_string())?;
        disks.check_and_format(&[], std::iter::empty()).await.map_err(|it| it.to_string())?;
        env.disk().put(Path::new("/a/__cluster_metadata-0/quorum-state"), Vec::new());
        let locked = lockout::lock_all(&disks.directories, &disks.directories[0]).await;
        locked.map_err(|error| error.to_string())?;
        let (publisher, metadata) = metadata_channel(Arc::default());
        let settings = ArcSwap::from_pointee(Settings {
            layers,
            config,
            quotas: ReplicationQuotas::default(),
        });
        let storage =
            Storage::new(&env.erased(), &disks, metadata, settings.into(), Box::new(|_| {}));
        let node =
            Node { env: env.clone(), storage, promises, segment_bytes: SEGMENT_BYTES, publisher };
        node.apply_with(&mut disks.logs).await;
        node.storage.quarantine_stray_logs(disks.logs, &node.promises.image).await;
        Ok(node)
    }

    /// Five records in three segments. The checkpoint is in the second.
    pub async fn with_records(env: &MemoryEnv, options: &[(&str, &str)]) -> Node {
        let mut node = Node::start(env, image(options)).await.unwrap();
        node.write(3).await;
        node.checkpoint().await;
        node.write(2).await;
        assert_eq!(node.promises.acknowledged.len(), 5);
        node
    }

    /// Small appends to the active segment go to the journal.
    pub async fn write_to_journal(&mut self, count: usize) {
        self.segment_bytes = 1 << 20;
        self.write(count).await;
    }

    pub async fn apply(&self) {
        self.apply_with(&mut LocatedLogs::new()).await;
    }

    async fn apply_with(&self, logs: &mut LocatedLogs) {
        let image = Arc::new(self.promises.image.clone());
        let delta = MetadataDelta::between(&self.storage.image(), &image);
        self.storage.apply_metadata(&delta, &image, logs).await;
        self.publisher.publish(image);
    }

    pub fn hosted(&self) -> Option<crate::replicas::table::HostedPartition> {
        self.storage.partitions.all().pop()
    }

    /// The keys alternate.
    pub async fn write(&mut self, count: usize) {
        for _ in 0..count {
            let Some(partition) = self.hosted().map(|it| it.partition) else { return };
            // The options of a topic allow no such small segments.
            let config = ottla_config::tables::topic::TopicConfig {
                segment_bytes: self.segment_bytes as i32,
                ..(*partition.config()).clone()
            };
            partition.on_configured(config.into(), i64::MAX);
            self.promises.written += 1;
            let (number, mut batch) =
                (self.promises.written, BatchBuilder::new(BatchOptions::default()));
            let (key, value) =
                (Some(vec![number % 2].into()), Some(vec![number; VALUE_BYTES].into()));
            batch.push(NewRecord {
                key,
                value,
                timestamp_ms: self.storage.env.clock().wall_ms(),
                ..NewRecord::default()
            });
            self.promises.uncertain.insert(number);
            let outcome =
                partition.append(&batch.build(), AppendTerms::client(Acks::All, None), true);
            let Ok(AppendOutcome::Appended(appended)) = outcome else { continue };
            let waiter = &mut WaiterId::default();
            if poll_fn(|cx| partition.poll_acked(&appended, Acks::All, waiter, cx)).await.is_ok() {
                self.promises.uncertain.remove(&number);
                assert_eq!(
                    self.promises.acknowledged.insert(appended.base.0, number),
                    None,
                    "an offset is used once"
                );
            }
        }
    }

    pub async fn read(&self) -> BTreeMap<i64, u8> {
        let partition = self.hosted().expect("the replica is served").partition;
        let (source, mut records) = (partition.copy_source(), BTreeMap::new());
        let mut from = source.start;
        while from < source.end {
            let batches = Batch::split_all(partition.read_to_copy(from).await.unwrap()).unwrap();
            from = batches.last().expect("the records reach the end").next_offset();
            for batch in batches {
                batch.verify_crc().unwrap();
                // Compaction may leave a batch without records.
                records.extend(
                    batch.body().get(VALUE_BYTES / 2).map(|value| (batch.base_offset().0, *value)),
                );
            }
        }
        records
    }

    pub async fn checkpoint(&self) {
        let Some(hosted) = self.hosted() else { return };
        self.storage.checkpoint(&hosted.directory, &[hosted.partition]).await;
        self.storage.checkpoint_high_watermarks(&hosted.directory).await;
    }

    pub async fn delete(&mut self) {
        self.promises.commit(RemoveTopicRecord { topic_id: TOPIC_ID });
        (self.promises.acknowledged, self.promises.uncertain) = Default::default();
        self.apply().await;
    }

    pub async fn follow(&mut self) {
        self.promises.elect(2);
        self.apply().await;
    }

    /// Rewrites the segment at `base`, with `copies` in place of its hole if it has one.
    pub async fn repair(&self, base: i64, copies: &[Batch]) -> Result<(), RepairError> {
        let hosted = self.hosted().unwrap();
        let survey = hosted.partition.survey(Offset(base)).await?.ok_or(RepairError::Busy)?;
        let mut repair = hosted.partition.begin_repair(&survey).await?;

        let swapped = async {
            while repair.next_hole().await?.is_some() {
                match copies {
                    [] => repair.keep().await?,
                    copies => repair.fill(copies).await?,
                }
            }
            self.storage.swap_repaired(&hosted, &mut repair, Fit::Exact).await
        };
        let ended = swapped.await.and(repair.end());
        if let Err(RepairError::Rewrite(CleanError::Write(error))) = &ended {
            hosted.directory.flusher.on_error(error, None);
        }
        ended
    }

    /// The leader's log begins at `leader_start`, and differs from `to` on. Returns whether this one fetches again.
    pub async fn truncate(&mut self, to: i64, leader_start: i64) -> bool {
        self.promises.release(if leader_start >= to { 0 } else { to }..i64::MAX);
        let partition = self.hosted().unwrap().partition;
        let epoch_end = EpochEndOffset { epoch: LeaderEpoch(0), end: Offset(to) };
        let diverging =
            ReplicaFetchResult::Diverging { epoch_end, log_start: Offset(leader_start) };
        while let Some((fetch, _)) = partition.begin_replica_fetch(false) {
            if (fetch.log_start.0, fetch.fetch_offset.0) == (leader_start, to) {
                self.promises.uncertain.clear();
                return true;
            }
            let mut pending = partition.on_replica_fetched(&fetch, &diverging, &[]).unwrap();
            while let Some(truncation) = pending.filter(|_| !partition.is_truncation_blocked()) {
                pending = self.storage.truncate_replica(&partition, &fetch, truncation).await;
            }
        }
        false
    }
}
