//! Each segment is closed when its time is over, and synced soon after the one before it was closed,
//! also where no producer waits for that (`SegmentsSyncedInTime`).

use std::time::Duration;

use ottla_base::types::Offset;
use ottla_sim_invariants::Invariant::SegmentsSyncedInTime;

use super::batches::Batches;
use super::expired_fetches::Timing;
use super::image::Batch;
use super::{Log, Verdict, broken};

/// From the first record of a segment until something in it is durable, on a disk that works as
/// usual: others may be synced before it, and one that stood still when the disk healed goes on doing so.
const SYNC_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub struct Segments {
    /// How long a segment takes records; unknown of the metadata log.
    segment_ms: Option<i64>,
    /// The one whose first record came then, and is not durable.
    unsynced: Option<(Offset, Duration)>,
}

impl Segments {
    pub fn on_configured(&mut self, segment_ms: i64) {
        self.segment_ms = Some(segment_ms);
    }

    /// A process begins with a log that is durable.
    pub fn on_recovered(&mut self) {
        self.unsynced = None;
    }

    /// `durable_end`: before anything waited for this batch.
    pub fn on_appended(
        &mut self,
        log: Log,
        batch: &Batch,
        batches: &Batches,
        durable_end: Offset,
        now: Timing,
    ) -> Verdict {
        let segment = batch.segment;
        if durable_end <= segment {
            let known = self.unsynced.filter(|(unsynced, _)| *unsynced == segment);
            let (_, since) = *self.unsynced.insert(known.unwrap_or((segment, now.at)));
            if now.at.saturating_sub(since.max(now.running_since).max(now.disk_healthy_since))
                > SYNC_MAX
            {
                let evidence = format!(
                    "{log} writes to the segment at {segment} since {since:?}, and is durable below \
                     {durable_end} at {:?}",
                    now.at
                );
                return broken(SegmentsSyncedInTime, evidence);
            }
            return Ok(());
        }
        self.unsynced = None;
        let first = batches.after_offset(segment).next().filter(|first| first.position == 0);
        let (Some(first), Some(segment_ms)) = (first, self.segment_ms) else { return Ok(()) };
        let took_ms = batch.max_timestamp_ms.saturating_sub(first.max_timestamp_ms);
        if first.max_timestamp_ms >= 0 && took_ms > segment_ms {
            let evidence = format!(
                "{log} writes {batch:?} to a segment that begins with {first:?}, and takes records \
                 for {segment_ms} ms"
            );
            return broken(SegmentsSyncedInTime, evidence);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LOG, batch, broke, known};
    use super::*;

    /// The second batch of a segment comes so long after the first, by its time and by ours.
    fn second(durable: i64, after_ms: i64, after: Duration, usual_since: Duration) -> bool {
        let later = Batch { max_timestamp_ms: after_ms, ..batch(5, 6, 1, 0) };
        let batches = known([batch(0, 5, 1, 0), later]);
        let mut segments = Segments::default();
        segments.on_configured(1000);
        let mut append = |at: Duration, number: usize| {
            let now = Timing { at, disk_healthy_since: usual_since, ..Timing::default() };
            let batch = batches.iter().nth(number).unwrap();
            segments.on_appended(LOG, batch, &batches, Offset(durable), now)
        };
        append(Duration::ZERO, 0).unwrap();
        broke(append(after, 1)).is_none()
    }

    #[test]
    fn a_segment_takes_records_for_its_time() {
        assert!(second(5, 1000, Duration::ZERO, Duration::ZERO));
        assert!(!second(5, 1001, Duration::ZERO, Duration::ZERO));
        assert!(second(0, 1001, Duration::ZERO, Duration::ZERO), "its name must be durable first");
    }

    #[test]
    fn a_segment_is_synced_although_nobody_waits() {
        let long = SYNC_MAX + Duration::from_millis(1);
        assert!(second(0, 0, SYNC_MAX, Duration::ZERO));
        assert!(!second(0, 0, long, Duration::ZERO));
        assert!(second(0, 0, long, Duration::from_secs(5)), "the disk stood still");
    }
}
