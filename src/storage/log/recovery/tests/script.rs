//! Makes the directory and the checkpoints of a log from the lines of a script.
//!
//! | Line | Means |
//! |---|---|
//! | `clean stop`, `synced by owner`, `metadata log`, `compacted`, `full disk`, `no room once` | Otherwise a partition has crashed |
//! | `from kafka` | Kafka has written the files last |
//! | `recovery point 4` | Also the durable end of a partition, and its synced end |
//! | `durable end 4`, `synced end 6`, `log start 2`, `cleaned end 4`, `epoch max 3` | The other checkpoints |
//! | `start is uncommitted`, `begin anew` | The latter is `Log::create_anew` |
//! | `segment 0: 0..2 2..4/epoch1` | The batches, with right indexes, epochs, and the snapshot of the roll. `segment 0.swap:` gives all files that ending |
//! | `/txn7`, `/abort7`, `/commit7`, `/producer7` | The batch is of producer 7 |
//! | `/time5` | Its records have that timestamp. Otherwise each is later than the one before |
//! | `/torn`, `/corrupt`, `/at9`, `/format1` | It has half its bytes, a wrong checksum, the base offset 9, or the old format |
//! | `snapshot 4` | Has the producers after the segments so far |
//! | `epochs 0@0 1@4`, `checksums` | Replaces the file of the epochs; records the checksums of the files so far |
//! | `write NAME`, `remove NAME`, `rename FROM TO`, `copy FROM TO`, `flip NAME BYTE`, `shorten NAME BYTES` | Change files |

use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_base::env::disk::Disk;
use ottla_base::types::{LeaderEpoch, Offset, ProducerId, TopicId};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::records::control::ControlType;
use ottla_testkit::memory::MemoryDisk;

use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::checksums::{self, CHECKSUMS_FILE, LogChecksums};
use crate::log::derive::SegmentDeriver;
use crate::log::epochs::LeaderEpochs;
use crate::log::old_format::tests::old_message;
use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use crate::log::producer_state::ProducerStates;
use crate::log::recovery::CheckpointState;
use crate::log::segment::{FileKind, parse_name};
use crate::log::txn_index::{self, TxnChecksum};
use crate::log::{LogConfig, producer_snapshot};

pub const DIR: &str = "/data/t-0";

#[derive(Clone)]
pub struct Script {
    pub topic_id: TopicId,
    pub config: LogConfig,
    pub state: CheckpointState,
    pub is_replaced: bool,
    is_full: bool,
    /// So many of the first calls that need room find none.
    shortage: u64,
    files: MemoryDisk,
    producers: ProducerStates,
    epochs: LeaderEpochs,
}

/// A name that begins with a number is that of a segment's file.
pub fn path(name: &str) -> PathBuf {
    let numbered = name
        .split_once('.')
        .and_then(|(base, rest)| Some(format!("{:020}.{rest}", base.parse::<u64>().ok()?)));
    Path::new(DIR).join(numbered.as_deref().unwrap_or(name))
}

fn offset(number: &str) -> Offset {
    Offset(number.parse().unwrap())
}

impl Script {
    pub fn parse(text: &str) -> Script {
        let mut script = Script {
            topic_id: TopicId([9; 16]),
            // Each batch but the first of a segment has an index entry.
            config: LogConfig { index_interval_bytes: 1, ..LogConfig::default() },
            state: CheckpointState::default(),
            is_replaced: false,
            is_full: false,
            shortage: 0,
            files: MemoryDisk::default(),
            producers: ProducerStates::default(),
            epochs: LeaderEpochs::default(),
        };
        script.files.put(Path::new("/data/meta.properties"), Vec::new());

        for line in text.lines().filter(|line| !line.starts_with('#')) {
            for command in line.split("; ") {
                script.take(&Vec::from_iter(command.split(' ')));
            }
        }
        script
    }

    /// A new copy of the files, all of them durable.
    pub fn disk(&self) -> MemoryDisk {
        let disk = self.files.copy();
        disk.set_space(self.is_full.then_some(0));
        disk.set_shortage(0, self.shortage);
        disk
    }

    fn take(&mut self, words: &[&str]) {
        let known = &mut self.state;
        match *words {
            ["clean", "stop"] => known.clean_shutdown = true,
            ["synced", "by", "owner"] => known.synced_by_owner = true,
            ["metadata", "log"] => self.topic_id = TopicId::METADATA,
            ["from", "kafka"] => known.is_from_kafka = true,
            ["compacted"] => self.config.cleanup_compact = true,
            ["full", "disk"] => self.is_full = true,
            ["no", "room", "once"] => self.shortage = 1,
            ["begin", "anew"] => self.is_replaced = true,
            ["start", "is", "uncommitted"] => known.is_start_uncommitted = true,
            ["recovery", "point", at] => {
                known.recovery_point = offset(at);
                if self.topic_id != TopicId::METADATA {
                    known.durable_end = offset(at);
                    known.synced_end = offset(at);
                }
            }
            ["durable", "end", at] => known.durable_end = offset(at),
            ["synced", "end", at] => known.synced_end = offset(at),
            ["log", "start", at] => known.log_start = offset(at),
            ["cleaned", "end", at] => known.cleaned_end = Some(offset(at)),
            ["epoch", "max", epoch] => known.epoch_max = Some(LeaderEpoch(epoch.parse().unwrap())),
            ["segment", name, ref batches @ ..] => {
                self.segment(name.trim_end_matches(':'), batches)
            }
            _ => self.change_file(words),
        }
    }

    fn change_file(&mut self, words: &[&str]) {
        match *words {
            ["snapshot", at] => {
                self.put(&format!("{at}.snapshot"), producer_snapshot::encode(&self.producers));
            }
            ["epochs", ref entries @ ..] => {
                self.epochs.clear();
                for (epoch, start) in entries.iter().map(|entry| entry.split_once('@').unwrap()) {
                    self.epochs.assign(LeaderEpoch(epoch.parse().unwrap()), offset(start));
                }
                self.put(LEADER_EPOCH_FILE, self.epochs.to_text());
            }
            ["checksums"] => self.put(CHECKSUMS_FILE, self.checksums().to_text()),
            ["other", "topic"] => {
                self.put(PARTITION_METADATA_FILE, partition_metadata::render(TopicId([8; 16])));
            }
            ["write", name] => self.put(name, "anything"),
            ["remove", name] => self.files.remove(&path(name)).unwrap(),
            ["rename", from, to] => self.files.rename(&path(from), &path(to)).unwrap(),
            ["flip", name, at] => self.files.flip_bit(&path(name), at.parse().unwrap()),
            ["copy", from, to] => self.put(to, self.files.contents(&path(from)).unwrap()),
            ["shorten", name, bytes] => {
                let contents = self.files.contents(&path(name)).unwrap();
                self.put(name, &contents[..bytes.parse().unwrap()]);
            }
            _ => panic!("no such command: {words:?}"),
        }
    }

    fn checksums(&self) -> LogChecksums {
        let mut all =
            LogChecksums { epochs: checksums::of_epochs(&self.epochs), ..Default::default() };
        for path in self.files.paths() {
            let name = path.file_name().and_then(|name| parse_name(name.to_str()?));
            if let Some((Offset(base), FileKind::TxnIndex)) = name {
                all.txn_indexes.insert(base, TxnChecksum::of(&self.files.contents(&path).unwrap()));
            }
        }
        all
    }

    fn segment(&mut self, name: &str, batches: &[&str]) {
        let (base, ending) = name.split_at(name.find('.').unwrap_or(name.len()));
        if base != "0" && ending.is_empty() {
            self.change_file(&["snapshot", base]);
        }

        let interval_bytes = self.config.index_interval_bytes;
        let mut deriver = SegmentDeriver::new(offset(base), self.producers.clone(), interval_bytes);

        let mut records = Vec::new();
        for word in batches {
            let batch = self.batch(word);
            if batch.base_offset() >= deriver.end() {
                deriver.on_batch(&batch, txn_index::marker(&batch));
            }
            if self.epochs.latest() < Some(batch.leader_epoch()) {
                self.epochs.assign(batch.leader_epoch(), batch.base_offset());
            }
            records.extend(damaged(word, batch.to_bytes().to_vec()));
        }

        let derived = deriver.finish();
        let indexes = derived.index.pending();
        self.put(&format!("{base}.log{ending}"), records);
        self.put(&format!("{base}.index{ending}"), indexes.offsets);
        self.put(&format!("{base}.timeindex{ending}"), indexes.times);
        if !derived.aborted.is_empty() {
            self.put(&format!("{base}.txnindex{ending}"), txn_index::encode(&derived.aborted));
        }

        self.producers = derived.producers;
        self.put(LEADER_EPOCH_FILE, self.epochs.to_text());
        self.put(PARTITION_METADATA_FILE, partition_metadata::render(self.topic_id));
    }

    fn batch(&self, word: &str) -> Batch {
        let (first, end) = word.split('/').next().unwrap().split_once("..").unwrap();
        let marker = [("abort", ControlType::Abort), ("commit", ControlType::Commit)]
            .into_iter()
            .find_map(|(name, kind)| Some((number_after(word, name)?, kind)));
        let transactional = number_after(word, "txn").or(marker.map(|(id, _)| id));

        let producer = transactional.or(number_after(word, "producer")).map(|id| Producer {
            id: ProducerId(id),
            epoch: 0,
            base_sequence: if marker.is_some() { -1 } else { offset(first).0 as i32 },
        });
        let stated_epoch = number_after(word, "epoch").map(|epoch| LeaderEpoch(epoch as i32));
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: offset(first),
            leader_epoch: stated_epoch.or(self.epochs.latest()).unwrap_or(LeaderEpoch(0)),
            producer,
            transactional: transactional.is_some(),
            control: marker.is_some(),
            ..BatchOptions::default()
        });

        for at in offset(first).0..offset(end).0 {
            let timestamp_ms = number_after(word, "time").unwrap_or(1000 + at);
            match marker {
                Some((_, kind)) => {
                    builder.push_control(kind, timestamp_ms, Bytes::from(vec![0; 6]))
                }
                None => builder.push(NewRecord { timestamp_ms, ..NewRecord::default() }),
            }
        }
        builder.build_batch()
    }

    fn put(&self, name: &str, contents: impl Into<Vec<u8>>) {
        self.files.put(&path(name), contents.into());
    }
}

fn number_after(word: &str, name: &str) -> Option<i64> {
    word.split('/').find_map(|part| part.strip_prefix(name)?.parse().ok())
}

fn damaged(word: &str, mut batch: Vec<u8>) -> Vec<u8> {
    if word.contains("/torn") {
        batch.truncate(batch.len() / 2);
    }
    if word.contains("/corrupt") {
        *batch.last_mut().unwrap() ^= 1;
    }
    if let Some(base) = number_after(word, "at") {
        batch[..8].copy_from_slice(&base.to_be_bytes());
    }
    if word.contains("/format1") {
        return old_message(1, 0);
    }
    batch
}
