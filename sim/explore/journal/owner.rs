//! One life of the process that owns the log: it replays the journal, and takes random steps.

use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla::directory::LogDirectory;
use ottla::directory::flusher::{DirectoryOffline, FlushFlags, Flushable, Flusher};
use ottla::directory::journal::replay::replay;
use ottla::directory::open::{Owner, open_all};
use ottla::directory::startup::Copies;
use ottla::env::Env;
use ottla::env::clock::Clock;
use ottla::env::disk::Disk;
use ottla::env::erased::DynEnv;
use ottla::env::erased::disk::DynFile;
use ottla::log::flush_batch::FlushBatch;
use ottla::log::producer_state::AppendOrigin;
use ottla::log::recovery::KnownState;
use ottla::log::small_appends::Unflushed;
use ottla::log::writeback::{SegmentPrefix, Writeback};
use ottla::log::{Log, LogConfig};
use ottla::protocol::records::batch::Batch;
use ottla::protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla::types::{LeaderEpoch, NodeId, Offset, TopicId, TopicIdPartition};
use ottla_sim_world::prng::{Prng, Subsystem};

use super::{DIRECTORY, Shared};

const TOPIC: TopicId = TopicId([7; 16]);
const SEGMENT_BYTES: u32 = 100_000;
/// A log syncs so large a value in place.
const LARGE_VALUE_BYTES: usize = 70_000;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

struct OwnedLog {
    env: DynEnv,
    log: Mutex<Log<DynEnv>>,
    flags: FlushFlags,
    flusher: Flusher,
    shared: Shared,
    is_foreign: bool,
}

pub async fn run(env: DynEnv, shared: Shared) -> Result<(), String> {
    live(env, shared).await.map_err(|error| error.to_string())
}

async fn live(env: DynEnv, shared: Shared) -> Outcome {
    let prng = &mut Prng::stream(env.random_u64(), Subsystem::Workload, 0, 0);
    let is_foreign = shared.lock().is_foreign;
    let directory = open_directory(&env).await?;
    if !is_foreign {
        replay(&directory, Copies::OnlyHere).await?;
    }
    directory.files.take_clean_shutdown().await?;

    let config = Arc::new(LogConfig { segment_bytes: SEGMENT_BYTES, ..LogConfig::default() });
    let dir = directory.files.path().join("orders-0");
    let opening = Log::recover_boxed(env.clone(), &dir, TOPIC, config, KnownState::default(), 0);
    let mut log = opening.await?.log;
    log.use_journal(!is_foreign);

    let found = read_segments(&log).await?;
    shared.lock().on_opened(found);

    let flusher = directory.flusher.clone();
    let flags = FlushFlags::default();
    let owned =
        Arc::new(OwnedLog { env, log: Mutex::new(log), flags, flusher, shared, is_foreign });
    loop {
        match prng.index(200) {
            0 => break,
            1 => owned.append(LARGE_VALUE_BYTES, prng)?,
            2..10 => owned.truncate(prng).await?,
            10..110 => owned.append(*prng.pick(&[20, 20, 700, 1500]), prng)?,
            _ => owned.env.clock().sleep(POLL_INTERVAL).await,
        }
    }

    owned.flusher.close().await?;
    owned.shared.lock().note("stops");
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

async fn read_segments(log: &Log<DynEnv>) -> Outcome<Vec<Bytes>> {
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
    fn log(&self) -> MutexGuard<'_, Log<DynEnv>> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn append(self: &Arc<Self>, value_bytes: usize, prng: &mut Prng) -> Outcome {
        let mut value = vec![0; value_bytes];
        prng.fill(&mut value);
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(NewRecord { value: Some(value.into()), ..NewRecord::default() });

        let batch = builder.build_batch().at_offset(self.log().end(), LeaderEpoch(0));
        self.shared.lock().batches.push(batch.to_bytes());
        self.log().append_as_leader(&batch, LeaderEpoch(0), AppendOrigin::Client, 0)?;
        Ok(self.flusher.request_flush(self)?)
    }

    async fn truncate(self: &Arc<Self>, prng: &mut Prng) -> Outcome {
        self.flush().await?;
        let end = Offset(self.log().end().0 - prng.index(30) as i64);
        let Some(truncation) = self.log().begin_truncate(end)? else { return Ok(()) };
        if !self.is_foreign {
            let logs: [Arc<dyn Flushable>; 1] = [self.clone()];
            self.flusher.leave_journal(&logs).await?;
        }

        let cut = truncation.resolve().await?;
        self.shared.lock().durable = end.0 as usize;
        self.log().truncate(cut, 0)?;
        self.flush().await?;

        // Until that flush a crash could bring the truncated batches back.
        self.shared.lock().batches.truncate(end.0 as usize);
        self.shared.lock().note("truncations");
        Ok(())
    }

    async fn flush(self: &Arc<Self>) -> Outcome {
        let is_flushed =
            |log: &Log<DynEnv>| log.durable_end() == log.end() && !log.is_truncation_pending();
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
        (!self.is_foreign).then_some((TOPIC, 0))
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
        self.shared.lock().durable = self.log().on_flushed(end).0 as usize;
    }

    /// The next request fails, and ends this life.
    fn on_flush_failed(&self, _: &Arc<DirectoryOffline>) {}
}
