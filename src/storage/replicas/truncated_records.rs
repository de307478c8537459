//! A follower never cuts committed records silently. It logs an error, and keeps a copy in a directory that ends
//! in `-stray`. This happens after an unclean election, or when several replicas have lost records.

use std::io::{self, IoSlice};
use std::path::Path;

use ottla_base::cause;
use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;
use tracing::error;

use crate::directory::LogDirectory;
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::removal_delay::RemovalDelay;
use crate::partition::Partition;
use crate::partition::replication::ReplicaTruncation;
use crate::replicas::Storage;

impl Storage {
    /// To be called before the truncation. It goes ahead without a copy if none can be made: replication must not
    /// wait for that.
    pub async fn keep_committed_records(
        &self,
        partition: &Partition,
        truncation: ReplicaTruncation,
    ) {
        let (ReplicaTruncation::To(to) | ReplicaTruncation::FullyAndStartAt(to)) = truncation;
        let (from, high_watermark) =
            (to.max(partition.copy_source().start), partition.high_watermark());
        if from >= high_watermark {
            return;
        }
        let id = (partition.topic_id, partition.index);
        let Some(directory) = self.partitions.directory_of(id) else { return };
        let _working = directory.work.read().await;
        let name = TopicPartition::new(&*partition.topic, partition.index);
        let stray = directory.files.new_path(&name, LogState::Stray);
        let copied = match directory.flusher.reserve().is_intact() {
            true => copy(&self.env, &directory, partition, from, &stray).await,
            false => Err(io::ErrorKind::StorageFull.into()),
        };
        let (from, high_watermark) = (from.0, high_watermark.0);
        match copied {
            Ok(()) => {
                error!(name: cause::LOST_RELAXED_RECORDS, %partition, from, high_watermark,
                kept_in = %stray.display(),
                "truncating committed records that the leader lacks; a copy is kept")
            }
            Err(error) => {
                directory.files.remove_log_later(stray, RemovalDelay::NONE);
                error!(name: cause::LOST_RELAXED_RECORDS, %partition, from, high_watermark, %error,
                "truncating committed records that the leader lacks; no copy could be kept");
            }
        }
    }
}

/// Writes all batches from the one that contains `from` on into one segment file.
async fn copy(
    env: &DynEnv,
    directory: &LogDirectory,
    partition: &Partition,
    mut from: Offset,
    stray: &Path,
) -> io::Result<()> {
    env.disk().create_dir_all(stray)?;
    let file = env.disk().open(&stray.join(format!("{:020}.log", from.0)), Open::New)?;
    let (end, mut at) = (partition.copy_source().end, 0);
    while from < end {
        let read = partition.read_to_copy(from).await?;
        let (mut rest, mut len) = (read.clone(), 0);
        while let Some(batch) = Batch::split(&mut rest).map_err(io::Error::other)? {
            (from, len) = (batch.next_offset(), len + batch.size_bytes() as usize);
        }
        if len == 0 {
            break;
        }
        file.write_at(at, &[IoSlice::new(&read[..len])])?;
        at += len as u64;
    }
    let synced = async {
        file.sync().await?;
        env.disk().sync_dir(stray).await
    };
    directory.flusher.check_sync(synced.await)?;
    directory.sync_names().await
}
