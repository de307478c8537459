//! Writes one replica of a restored cluster, as a follower would, and the manifest of what stays in the store.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::store::StoreError;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_config::sources::builder::StartupConfig;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions};
use ottla_storage::directory::name::TopicPartition;
use ottla_storage::directory::offset_checkpoint::{
    CheckpointOffsets, OffsetCheckpoint, Offsets, render_offsets,
};
use ottla_storage::log::Log;
use ottla_storage::log::atomic_write::write_atomically;
use ottla_storage::log::checkpoint::{LogCheckpoint, write_checkpoints};
use ottla_storage::log::recovery::CheckpointState;
use ottla_storage::log::write_error::WriteError;
use ottla_storage::partition::maintenance::log_config;
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::format::{ObjectError, folder_of, manifest_key};
use ottla_storage::remote::manifest::{Manifest, RemoteSegment};
use ottla_storage::remote::point_reader::{PointReader, StoredLog};

use super::{RestoreError, disk_error};
use crate::restore::layout::{OFFSET_JUMP, RestoreLayout};
use crate::restore::transactions::CommitDecisions;

pub(super) struct LogWriter<'a> {
    pub reader: &'a PointReader,
    pub layout: &'a RestoreLayout,
    pub start: &'a StartupConfig,
    /// The store of the new cluster.
    pub own: Option<&'a Bucket>,
    /// Only for a topic that is restored without its cluster.
    pub decisions: Option<&'a CommitDecisions>,
    pub on_read: &'a (dyn Fn(u64) + Sync),
}

impl LogWriter<'_> {
    pub async fn write(
        &self,
        directory: &Path,
        stored: &StoredLog,
    ) -> Result<(TopicPartition, CheckpointOffsets), RestoreError> {
        let (env, start) = (&self.reader.bucket.env, self.layout.local_start(stored));
        let topic = self.layout.image.topic_by_id(stored.id.0).expect("the layout has placed it");
        let name = TopicPartition::new(&*topic.name, stored.id.1);
        let (path, now_ms) = (directory.join(name.to_string()), env.clock().wall_ms());
        let failed =
            |error: &dyn std::fmt::Display| disk_error(&path)(io::Error::other(error.to_string()));
        let options = self.layout.image.topic_options(&topic.name, &self.start.layers);
        let mut config = log_config(&options, i64::MAX, 0);
        let mut batches = self.reader.batches(stored, start);
        let mut next = batches.next().await?;
        // The log may begin in the middle of a batch.
        let log_start = next.as_ref().map_or(stored.cut.end, |it| it[0].base_offset().min(start));
        let known = CheckpointState { log_start, ..CheckpointState::default() };
        let mut log = Log::open(env.clone(), &path, topic.id, config.clone().into(), known, now_ms)
            .await
            .map_err(|it| failed(&it))?
            .log;
        while let Some(some) = next {
            // The batches may be from before a smaller `segment.bytes`.
            config.segment_bytes =
                some.iter().map(|it| it.size_bytes()).fold(config.segment_bytes, u32::max);
            log.set_config(config.clone().into());
            log.append_as_follower(&some, LeaderEpoch(i32::MAX), now_ms)
                .map_err(|it| failed(&it))?;
            log.on_high_watermark(log.end());
            (self.on_read)(some.iter().map(|it| u64::from(it.size_bytes())).sum());
            if log.wants_flush() {
                checkpoint(&mut log, Log::begin_checkpoint).await.map_err(disk_error(&path))?;
            }
            next = batches.next().await?;
        }
        if log.end() != stored.cut.end {
            return Err(self
                .reader
                .bucket
                .error(&folder_of(stored.id), ObjectError::Corrupt)
                .into());
        }
        for batch in self.closing_batches(stored).await? {
            let batch = batch.at_offset(log.end(), stored.cut.leader_epoch);
            log.append_as_follower(&[batch], LeaderEpoch(i32::MAX), now_ms)
                .map_err(|error| failed(&error))?;
            log.on_high_watermark(log.end());
        }
        log.raise_start(start);
        checkpoint(&mut log, |log| log.begin_close(false)).await.map_err(disk_error(&path))?;
        // Without a manifest the leader would miss the records below its start.
        let needs_manifest = start > stored.cut.start || (options.is_tiered() && start > Offset(0));
        if let Some(own) = self.own.filter(|_| needs_manifest) {
            self.write_manifest(own, stored, start).await?;
        }
        let (recovery_point, high_watermark, cleaned_end) =
            (log.recovery_point(), log.end(), log.cleaned_end());
        Ok((
            name,
            CheckpointOffsets {
                recovery_point,
                log_start: log.start_to_checkpoint(),
                high_watermark,
                cleaned_end,
            },
        ))
    }

    /// The batches that follow the stored ones. They are the same on each replica.
    async fn closing_batches(&self, stored: &StoredLog) -> Result<Vec<Batch>, RemoteError> {
        let time_ms = self.reader.point.id.time_ms;
        let mut batches = Vec::new();
        if let Some(decisions) = self.decisions {
            let markers = decisions.markers(self.reader, stored).await?;
            batches.extend(markers.into_iter().map(|marker| marker.to_batch(time_ms)));
        }

        // A batch without records keeps the offsets of groups within the log. A later log start
        // would reset the groups, and with `latest` they would skip new records.
        if self.layout.jumping.contains(&stored.id) {
            let mut jump = BatchBuilder::new(BatchOptions::default());
            jump.max_timestamp_ms(time_ms);
            jump.extend_to(OFFSET_JUMP - 1);
            batches.push(jump.build_batch());
        }
        Ok(batches)
    }

    /// The node of each replica writes the same one.
    async fn write_manifest(
        &self,
        own: &Bucket,
        stored: &StoredLog,
        end: Offset,
    ) -> Result<(), RemoteError> {
        let foreign = |segment: &RemoteSegment| {
            let source = segment.source.as_deref().unwrap_or(self.reader.bucket.url());
            RemoteSegment { source: Some(source.to_owned()), ..segment.cut_at(end) }
        };
        let start = stored.cut.start;
        let segments = stored
            .segments
            .iter()
            .filter(|segment| segment.start.max(start) < end)
            .map(foreign)
            .collect();
        // Segments may have been merged or repaired after the point.
        let serials = stored.segments.iter().map(|segment| segment.index.object.serial);
        let revision = serials.fold(self.reader.point.partitions[&stored.id].revisions.1, u64::max);
        let manifest = Arc::new(Manifest {
            revision,
            is_tiered: true,
            start,
            end,
            segments,
            ..Manifest::default()
        });
        match own.swap(&manifest_key(stored.id), &manifest, None).await {
            Err(error) if !error.is(&StoreError::PreconditionFailed) => Err(error),
            _ => Ok(()),
        }
    }
}

async fn checkpoint(
    log: &mut Log,
    begin: fn(&mut Log) -> io::Result<Option<LogCheckpoint>>,
) -> io::Result<()> {
    log.flush().await?;
    let mut begun = Vec::from_iter(begin(log)?);
    let done =
        write_checkpoints(log.env(), log.dir(), &mut begun).await.map_err(WriteError::into_io)?;
    done.into_iter().for_each(|done| log.on_checkpointed(done));
    Ok(())
}

pub(super) async fn write_offset_files(
    disk: &impl Disk,
    directory: &Path,
    logs: &[(TopicPartition, CheckpointOffsets)],
) -> io::Result<()> {
    use OffsetCheckpoint::{Cleaner, LogStart, RecoveryPoint, Replication};
    for which in OffsetCheckpoint::ALL {
        let mut offsets = Offsets::new();
        for (name, log) in logs {
            let offset = match which {
                RecoveryPoint => Some(log.recovery_point),
                LogStart => log.log_start,
                Replication => Some(log.high_watermark),
                Cleaner => log.cleaned_end,
            };
            offset.into_iter().for_each(|offset| _ = offsets.insert(name, offset));
        }
        write_atomically(
            disk,
            &directory.join(which.file_name()),
            render_offsets(&offsets).as_bytes(),
        )
        .await
        .map_err(WriteError::into_io)?;
    }
    Ok(())
}
