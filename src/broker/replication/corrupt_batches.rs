//! Repairs the segments that partitions report, one at a time in each directory (decision 0044).
//!
//! An attempt surveys the segment, fetches the batches of its holes from `sources`, and has a copy
//! swapped in. Where no patch fits, `recopy` takes a whole peer's log. What is left is logged and
//! retried, and a leader tries a `hand_over`. A log that cannot be opened is left to
//! `damaged_replicas`.
//!
//! **Invariant.** The replica stays in the ISR, and gives up no batch before it has a whole copy.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;

use ottla_base::cause;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::nonblocking::NodeMutex;
use ottla_base::types::{Instant, TopicIdPartition};
use ottla_storage::directory::LogDirectory;
use ottla_storage::log::cleaner::CleanError;
use ottla_storage::log::patch::{Fit, Patch};
use ottla_storage::log::segment::{FileKind, segment_path};
use ottla_storage::log::verify::Hole;
use ottla_storage::partition::Partition;
use ottla_storage::partition::corruption::Survey;
use ottla_storage::partition::repair::{RepairError, SegmentRepair};
use ottla_storage::replicas::Storage;
use ottla_storage::replicas::table::HostedPartition;
use tracing::{error, warn};

use self::schedule::{Schedule, SegmentId};
use self::sources::{Sources, StoreReader};
use crate::peers::cluster::ClusterView;

mod hand_over;
mod recopy;
mod schedule;
pub(crate) mod sources;

/// So much is fetched before a segment is copied, which is in vain if nobody has the batches.
const PREFETCHED_BYTES_MAX: u64 = 16 << 20;

pub(crate) struct BatchRepair {
    cluster: Arc<ClusterView>,
    storage: Arc<Storage>,
    store: StoreReader,
    /// The segments whose repair keeps failing, with the names of their partitions.
    unrepaired: NodeMutex<BTreeMap<SegmentId, String>>,
}

impl BatchRepair {
    pub fn new(cluster: Arc<ClusterView>, storage: Arc<Storage>, store: StoreReader) -> Arc<Self> {
        Arc::new(BatchRepair { cluster, storage, store, unrepaired: NodeMutex::default() })
    }

    pub fn start(self: &Arc<Self>) {
        for directory in &self.storage.directories {
            let repairing = self.clone().run(directory.clone());
            self.storage.track_task(self.cluster.env.spawn("repair-batches", repairing));
        }
    }

    /// The partitions with damage that cannot be repaired now, and their names.
    pub fn unrepaired(&self) -> BTreeMap<TopicIdPartition, String> {
        self.unrepaired.lock().iter().map(|((id, _), name)| (*id, name.clone())).collect()
    }

    async fn run(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let clock = self.cluster.env.clock();
        let changes = self.storage.partitions.changes_in(&directory);
        let mut schedule = Schedule::default();
        loop {
            for segment in changes.take_reported() {
                schedule.on_reported(segment, self.now());
            }

            let Some((due, segment)) = schedule.next_attempt() else {
                changes.wait_for_report().await;
                continue;
            };
            tokio::select! {
                biased;
                () = changes.wait_for_report() => continue,
                () = clock.sleep_until(due) => {}
            }

            let hosted = self.storage.partitions.hosted(segment.0);
            match hosted.filter(|hosted| Arc::ptr_eq(&hosted.directory, &directory)) {
                Some(hosted) => Box::pin(self.attempt(&hosted, segment, &mut schedule)).await,
                None => self.on_settled(segment, 0, &mut schedule),
            }
        }
    }

    async fn attempt(&self, hosted: &HostedPartition, segment: SegmentId, schedule: &mut Schedule) {
        let HostedPartition { partition, directory } = hosted;
        let (id, base) = segment;
        let file =
            segment_path(&directory.files.path().join(partition.to_string()), base, FileKind::Log);
        let file = file.display();

        let survey = match self.survey(partition, segment, schedule).await {
            Ok(Some(survey)) => survey,
            Ok(None) => return self.on_settled(segment, 0, schedule),
            Err(error) => {
                if schedule.on_failed(segment, 0, self.now()).is_log_due {
                    error!(name: cause::FAILED_OR_REFUSED_CALL, %partition, %file, %error, "cannot verify a segment");
                }
                return;
            }
        };
        let Some(hole) = survey.holes.first() else {
            // A read may have failed because of an index.
            partition.rebuild_indexes(base).await;
            return self.on_settled(segment, survey.size_bytes, schedule);
        };

        let mut sources = Sources::new(&self.cluster, &self.store, id);
        if let Some(end) = survey.holes.last().filter(|end| end.may_be_gap)
            && sources.all_lack(end, &survey.rules).await
            && partition.accept_gap(&survey)
        {
            warn!(%partition, %file, offset = %end.offsets.start,
                next = %end.offsets.end,
                "offsets between two segments are in no replica, and count as compacted");
            return schedule.on_repaired(segment, self.now());
        }

        let mut repaired = self.repair(hosted, &survey, &mut sources).await;
        if repaired.as_ref().is_err_and(|error| recopy::can_overcome(error, &survey)) {
            for peer in sources.whole_peers().await {
                repaired = Box::pin(self.recopy(hosted, &survey, peer, &mut sources)).await;

                // Any other error is this replica's own, and the next peer would meet it, too.
                if !matches!(repaired, Err(RepairError::Patch(_))) {
                    break;
                }
            }
        }

        let error = match repaired {
            Ok(fetched_bytes) => {
                log_repaired(partition, &file, &survey, fetched_bytes);
                return schedule.on_repaired(segment, self.now());
            }
            Err(error) => error,
        };

        if let RepairError::Rewrite(CleanError::Write(error)) = &error {
            directory.flusher.on_error(error, None);
        }

        let has_copied = matches!(error, RepairError::Rewrite(_));
        let own_bytes =
            if has_copied { survey.size_bytes } else { hole.bytes.end - hole.bytes.start };
        let failure = schedule.on_failed(segment, own_bytes + sources.fetched_bytes(), self.now());
        if failure.is_log_due {
            log_unrepaired(partition, &file, hole, &error);
        }
        if failure.is_lasting {
            self.unrepaired.lock().insert(segment, partition.to_string());
            hand_over::try_hand_over(&self.cluster, partition, hole, &mut sources).await;
        }
    }

    async fn survey(
        &self,
        partition: &Arc<Partition>,
        segment: SegmentId,
        schedule: &mut Schedule,
    ) -> io::Result<Option<Arc<Survey>>> {
        if let Some(recent) = schedule.recent_survey(segment, self.now())
            && partition.is_survey_current(&recent).await
        {
            return Ok(Some(recent));
        }

        let (_, base) = segment;
        let survey = partition.survey(base).await?.map(Arc::new);
        Ok(survey.inspect(|survey| schedule.on_surveyed(segment, survey.clone(), self.now())))
    }

    /// Fills at least one hole. Returns the bytes that it has fetched.
    async fn repair(
        &self,
        hosted: &HostedPartition,
        survey: &Survey,
        sources: &mut Sources<'_>,
    ) -> Result<u64, RepairError> {
        let patches = prefetch(survey, sources).await?;
        let mut repair = hosted.partition.begin_repair(survey).await?;
        let swapped = self.copy_and_swap(hosted, survey, &mut repair, patches, sources).await;
        let ended = repair.end();
        swapped.and_then(|fetched_bytes| ended.map(|()| fetched_bytes))
    }

    async fn copy_and_swap(
        &self,
        hosted: &HostedPartition,
        survey: &Survey,
        repair: &mut SegmentRepair<'_>,
        patches: Vec<Patch>,
        sources: &mut Sources<'_>,
    ) -> Result<u64, RepairError> {
        let mut patches = patches.into_iter().peekable();
        let mut fit = Fit::Exact;
        let mut fetched_bytes = 0;

        while let Some(hole) = repair.next_hole().await? {
            if survey.rules.is_harmless(&hole) {
                continue;
            }

            let prefetched = patches.next_if(|patch| patch.hole.offsets == hole.offsets);
            let Some(mut patch) = prefetched else {
                repair.keep().await?;
                continue;
            };

            repair.fill(&patch.take_batches()).await?;
            while patch.missing().is_some() {
                sources.extend(&mut patch, &survey.rules).await?;
                repair.fill(&patch.take_batches()).await?;
            }
            fit = fit.max(patch.fit(&survey.rules)?);
            fetched_bytes += patch.size_bytes();
        }

        self.storage.swap_repaired(hosted, repair, fit).await?;
        Ok(fetched_bytes)
    }

    /// The segment is intact, or gone.
    fn on_settled(&self, segment: SegmentId, size_bytes: u64, schedule: &mut Schedule) {
        self.unrepaired.lock().remove(&segment);
        schedule.on_settled(segment, size_bytes, self.now());
    }

    fn now(&self) -> Instant {
        self.cluster.env.clock().now()
    }
}

fn log_repaired(partition: &dyn Display, file: &dyn Display, survey: &Survey, fetched_bytes: u64) {
    let hole = survey.holes.first().expect("a segment without holes is not repaired");
    warn!(%partition, %file, offset = %hole.offsets.start,
        cause = %hole.cause, places = survey.holes.len(), fetched_bytes,
        "corrupt batches replaced by intact copies: check the disk");
}

fn log_unrepaired(partition: &dyn Display, file: &dyn Display, hole: &Hole, error: &RepairError) {
    error!(%partition, %file, offset = %hole.offsets.start,
        next_intact = %hole.offsets.end, position = hole.bytes.start,
        position_end = hole.bytes.end, cause = %hole.cause, %error,
        "corrupt batch cannot be repaired yet, and readers of this replica may stop there: \
        start the other replicas, free disk space, or restore the file");
}

/// Begins the patches of the holes that somebody can fill. Fails if a copy of the segment is useless.
async fn prefetch(survey: &Survey, sources: &mut Sources<'_>) -> Result<Vec<Patch>, RepairError> {
    let mut patches = Vec::new();
    let mut bytes = 0;
    let mut first_error = None;

    for hole in &survey.holes {
        let mut patch = Patch::new(hole.clone(), &survey.rules);
        let mut fetched = Ok(());
        while fetched.is_ok()
            && patch.missing().is_some()
            && bytes + patch.size_bytes() < PREFETCHED_BYTES_MAX
        {
            fetched = sources.extend(&mut patch, &survey.rules).await;
        }

        match fetched {
            Ok(()) => {
                bytes += patch.size_bytes();
                patches.push(patch);
            }
            Err(error) if hole.has_valid_headers => first_error = first_error.or(Some(error)),
            Err(error) => return Err(error.into()),
        }
    }

    match first_error {
        Some(error) if patches.is_empty() => Err(error.into()),
        _ => Ok(patches),
    }
}
