//! One life of the process that owns the logs: it replays the journal, and each log takes random
//! steps beside the others.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{LeaderEpoch, NodeId, Offset, TopicId, TopicIdPartition};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_storage::directory::LogDirectory;
use ottla_storage::directory::flusher::{DirectoryOffline, FlushFlags, Flushable, Flusher};
use ottla_storage::directory::journal::replay::replay;
use ottla_storage::directory::open::{Owner, open_all};
use ottla_storage::directory::startup::Copies;
use ottla_storage::log::flush_batch::FlushBatch;
use ottla_storage::log::parallel::try_each;
use ottla_storage::log::producer_state::AppendOrigin;
use ottla_storage::log::recovery::CheckpointState;
use ottla_storage::log::small_appends::Unflushed;
use ottla_storage::log::writeback::{SegmentPrefix, Writeback};
use ottla_storage::log::{Log, LogConfig};

use super::{DIRECTORY, KnownLog, LOGS, Shared};

/// The place of the log whose topic has no other partition.
const DELETED_LOG: usize = 2;
const SEGMENT_BYTES: u32 = 100_000;
/// A log syncs so large a value in place.
const LARGE_VALUE_BYTES: usize = 70_000;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

struct OwnedLog {
    /// Its place in `LOGS`.
    place: usize,
    id: TopicIdPartition,
    env: DynEnv,
    log: Mutex<Log>,
    flags: FlushFlags,
    flusher: Flusher,
    shared: Shared,
    is_foreign: bool,
}

pub async fn run(env: DynEnv, shared: Shared) -> Result<(), String> {
    live(env, shared).await.map_err(|error| error.to_string())
}

async fn live(env: DynEnv, shared: Shared) -> Outcome {
    let is_foreign = shared.lock().is_foreign;
    let directory = open_directory(&env).await?;
    if !is_foreign {
        replay(&directory, Copies::OnlyHere).await?;
    }
    directory.files.take_clean_shutdown().await?;

    let places = Vec::from_iter(0..LOGS.len());
    let logs = try_each(&places, |place| OwnedLog::open(&env, &directory, *place, &shared)).await?;
    let is_stopping = AtomicBool::new(false);
    try_each(&logs, |log| take_steps(log.clone(), &directory, &is_stopping)).await?;

    directory.flusher.close().await?;
    shared.lock().note("stops");
    Ok(())
}

async fn take_steps(
    mut owned: Arc<OwnedLog>,
    directory: &LogDirectory,
    is_stopping: &AtomicBool,
) -> Outcome {
    let prng = &mut Prng::stream(owned.env.random_u64(), Subsystem::Workload, 0, 0);
    // The entries of a slow log stay in the journal while the others fill it.
    let pause = POLL_INTERVAL * *prng.pick(&[1, 4, 30]);
    let may_be_deleted = owned.place == DELETED_LOG && !owned.is_foreign;

    while !is_stopping.load(Ordering::Relaxed) {
        match prng.index(200) {
            0 => is_stopping.store(true, Ordering::Relaxed),
            1 => owned.append(LARGE_VALUE_BYTES, prng)?,
            2..8 => owned.truncate(prng).await?,
            8..11 if may_be_deleted => {
                owned.delete().await?;
                owned = OwnedLog::open(&owned.env, directory, owned.place, &owned.shared).await?;
            }
            11..110 => owned.append(*prng.pick(&[20, 20, 700, 1500]), prng)?,
            _ => owned.env.clock().sleep(pause).await,
        }
    }
    Ok(())
}

async fn open_directory(env: &DynEnv) -> Outcome<LogDirectory> {
    let owner = Owner {
        node_id: NodeId(1),
        cluster_id: None,
        new_cluster_id: None,
        given_id: None,
        founds_cluster: true,
    };
    let files = open_all(env, &[DIRECTORY.into()], &owner).await?.remove(0);
    files.format().await?;
    Ok(LogDirectory::open(env, files).await?)
}

async fn read_segments(log: &Log) -> Outcome<Vec<Bytes>> {
    let disk = log.env().disk();
    let mut batches = Vec::new();
    for entry in disk.list(log.dir())? {
        if entry.name.ends_with(".log") {
            let bytes = disk.read(&log.dir().join(entry.name), 4 * SEGMENT_BYTES).await?;
            batches.extend(Batch::split_all(bytes)?.iter().map(Batch::to_bytes));
        }
    }
    Ok(batches)
}

impl OwnedLog {
    async fn open(
        env: &DynEnv,
        directory: &LogDirectory,
        place: usize,
        shared: &Shared,
    ) -> Outcome<Arc<Self>> {
        let dir = directory.files.path().join(LOGS[place]);
        if shared.lock().logs[place].is_deleting {
            if env.disk().exists(&dir)? {
                env.disk().remove_dir_all(&dir)?;
            }
            env.disk().sync_dir(directory.files.path()).await?;
            shared.lock().logs[place].is_deleting = false;
        }

        let id = match place {
            DELETED_LOG => (TopicId([8 + shared.lock().logs[place].deletions; 16]), 0),
            _ => (TopicId([7; 16]), place as i32),
        };
        let config = Arc::new(LogConfig { segment_bytes: SEGMENT_BYTES, ..LogConfig::default() });
        let opening = Log::open(env.clone(), &dir, id.0, config, CheckpointState::default(), 0);
        let mut log = opening.await?.log;
        let is_foreign = shared.lock().is_foreign;
        log.use_journal(!is_foreign);

        let found = read_segments(&log).await?;
        shared.lock().on_opened(place, found);

        Ok(Arc::new(OwnedLog {
            place,
            id,
            env: env.clone(),
            log: Mutex::new(log),
            flags: FlushFlags::default(),
            flusher: directory.flusher.clone(),
            shared: shared.clone(),
            is_foreign,
        }))
    }

    fn change_known(&self, change: impl FnOnce(&mut KnownLog)) {
        change(&mut self.shared.lock().logs[self.place]);
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn append(self: &Arc<Self>, value_bytes: usize, prng: &mut Prng) -> Outcome {
        let mut value = vec![0; value_bytes];
        prng.fill(&mut value);
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(NewRecord { value: Some(value.into()), ..NewRecord::default() });

        let batch = builder.build_batch().at_offset(self.log().end(), LeaderEpoch(0));
        self.change_known(|known| known.batches.push(batch.to_bytes()));
        self.log().append_as_leader(&batch, LeaderEpoch(0), AppendOrigin::Client, 0)?;
        Ok(self.flusher.request_flush(self)?)
    }

    async fn truncate(self: &Arc<Self>, prng: &mut Prng) -> Outcome {
        self.flush().await?;
        let end = Offset(self.log().end().0 - prng.index(30) as i64);
        let Some(truncation) = self.log().begin_truncate(end)? else { return Ok(()) };
        self.leave_journal().await?;

        let cut = truncation.resolve().await?;
        self.change_known(|known| known.durable = end.0 as usize);
        self.log().truncate(cut, 0)?;
        self.flush().await?;

        // Until that flush a crash could bring the truncated batches back.
        self.change_known(|known| known.batches.truncate(end.0 as usize));
        self.shared.lock().note("truncations");
        Ok(())
    }

    /// The next `open` removes the files, and begins the log of another topic with this name.
    async fn delete(self: &Arc<Self>) -> Outcome {
        self.flush().await?;
        self.leave_journal().await?;
        self.log().abandon();

        self.change_known(|known| {
            let deletions = known.deletions + 1;
            *known = KnownLog { deletions, is_deleting: true, ..KnownLog::default() };
        });
        self.shared.lock().note("deletions");
        Ok(())
    }

    async fn leave_journal(self: &Arc<Self>) -> Outcome {
        if !self.is_foreign {
            let logs: [Arc<dyn Flushable>; 1] = [self.clone()];
            self.flusher.leave_journal(&logs).await?;
        }
        Ok(())
    }

    async fn flush(self: &Arc<Self>) -> Outcome {
        let is_flushed = |log: &Log| log.durable_end() == log.end() && !log.is_truncation_pending();
        while !is_flushed(&self.log()) {
            self.flusher.request_flush(self)?;
            self.env.clock().sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Flushable for OwnedLog {
    fn flush_flags(&self) -> &FlushFlags {
        &self.flags
    }

    fn journal_id(&self) -> Option<TopicIdPartition> {
        (!self.is_foreign).then_some(self.id)
    }

    fn begin_small_flush(&self) -> Unflushed<DynFile> {
        self.log().begin_small_flush()
    }

    fn plan_writeback(&self) -> Writeback<DynFile> {
        self.log().plan_writeback()
    }

    fn on_written_back(&self, prefix: &SegmentPrefix<DynFile>) {
        self.log().on_written_back(prefix);
    }

    fn begin_flush(&self, batch: &mut FlushBatch<DynFile>) -> Option<Offset> {
        self.log().begin_flush(batch)
    }

    fn on_flushed(self: Arc<Self>, end: Offset) {
        let durable_end = self.log().on_flushed(end);
        self.change_known(|known| known.durable = durable_end.0 as usize);
    }

    /// The next request fails, and ends this life.
    fn on_flush_failed(&self, _: &Arc<DirectoryOffline>) {}
}
