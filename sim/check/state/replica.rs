//! One log of one node: how far it is written, durable, committed and acknowledged, as its process
//! says, and whether the disk agrees (`OffsetsContiguous`, `HighWatermarkNeverFalls`, `DurableBeforeAck`, `AcknowledgedNeverLost`, `RecoveryKeepsDurable`).
//!
//! A process is believed nothing: each word is checked when it is given, so that an acknowledgement
//! that comes too early is caught then, and not by the rare power loss that would prove it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_base::env::probe::Cause;
use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_sim_invariants::Invariant::{
    AcknowledgedNeverLost, CommittedMetadataKept, DurableBeforeAck, HighWatermarkNeverFalls,
    OffsetsContiguous, RecoveryKeepsDurable, RetentionFollowsRules,
};
use ottla_sim_invariants::Violation;
use ottla_sim_world::disk::volume::Volume;

use super::batches::{Batches, Change};
use super::expired_fetches::HighWatermarkAdvance;
use super::image::Batch;
use super::{Log, Verdict, broken};

#[derive(Clone)]
pub struct Replica {
    log: Log,
    pub dir: PathBuf,
    pub batches: Batches,
    /// Records count once they are synced; else when they are written.
    pub flushes: bool,
    /// It did not always sync: what is committed may be lost with the power.
    pub without_flush: bool,
    /// What the process that runs has said.
    pub start: Offset,
    pub end: Offset,
    pub high_watermark: Offset,
    /// Its last move.
    pub last_advance: HighWatermarkAdvance,
    /// What any process of the node has said to be committed, and the log still has.
    pub committed_end: Offset,
    /// What any process of the node has said, and all must keep.
    pub durable_end: Offset,
    pub acknowledged_end: Offset,
    deleted_end: Offset,
    /// The highest start that the log has had before a truncation moved its start back. A new
    /// follower does that if the leader's start is within a batch.
    pub abandoned_start: Offset,
    /// Where a client wants the log to begin: a crash may find it there.
    requested_start: Offset,
    /// Segments before it are to go by retention, and may be gone.
    expired_end: Offset,
    /// Batches below were compared with what is committed.
    pub compared_end: Offset,
    /// The indexes of the segments below were checked, and have had no reason to change since.
    pub indexes_checked_end: Offset,
    /// Where the metadata log ended when its newest snapshot was written.
    pub end_at_snapshot: Offset,
    /// A batch has a flipped bit, or the repair has yet to put all its files in place.
    pub is_under_repair: bool,
    /// It copied records of another replica.
    pub has_followed: bool,
    /// The latest one that the replica knows of.
    pub leader_epoch: LeaderEpoch,
    pub truncations: u64,
    /// How often the node had lost its power when the log was opened last.
    losses: u64,
    pub deleted: bool,
}

impl Replica {
    pub fn new(log: Log) -> Replica {
        Replica {
            log,
            dir: PathBuf::new(),
            batches: Batches::default(),
            flushes: true,
            without_flush: false,
            start: Offset(0),
            end: Offset(0),
            high_watermark: Offset(0),
            last_advance: HighWatermarkAdvance::default(),
            committed_end: Offset(0),
            durable_end: Offset(0),
            acknowledged_end: Offset(0),
            deleted_end: Offset(0),
            abandoned_start: Offset(0),
            requested_start: Offset(0),
            expired_end: Offset(0),
            compared_end: Offset(0),
            indexes_checked_end: Offset(0),
            end_at_snapshot: Offset(0),
            truncations: 0,
            is_under_repair: false,
            has_followed: false,
            leader_epoch: LeaderEpoch(-1),
            losses: 0,
            deleted: false,
        }
    }

    /// The log was opened. None that was durable is lost, and with the power on none at all.
    pub fn on_recovered(
        &mut self,
        volume: &Volume,
        dir: &Path,
        (start, end): (Offset, Offset),
        power_losses: u64,
    ) -> Result<Change, Violation> {
        let log = self.log;
        if self.deleted {
            return broken(
                CommittedMetadataKept,
                format!("{log} was opened again, and its topic was deleted"),
            );
        }
        let lost_power = power_losses != std::mem::replace(&mut self.losses, power_losses);
        let (acknowledged, durable) = (self.acknowledged_end, self.durable_end);
        let promised = if lost_power { acknowledged.min(durable) } else { acknowledged };
        if end < promised {
            let evidence = format!("{log} recovered to {end}, and {promised} was acknowledged");
            return broken(AcknowledgedNeverLost, evidence);
        }
        if end < durable {
            let evidence = format!("{log} recovered to {end}, and {durable} was durable");
            return broken(RecoveryKeepsDurable, evidence);
        }
        if !lost_power && end < self.end {
            let evidence = format!(
                "{log} recovered to {end}; {} was written, and the power was never lost",
                self.end
            );
            return broken(RecoveryKeepsDurable, evidence);
        }
        self.check_start(start)?;
        let mut earlier = Vec::new();
        if std::mem::replace(&mut self.dir, dir.to_owned()) != dir {
            earlier = self.batches.layouts();
            self.batches.relocate(log, (volume, dir), start)?;
        }
        let change = self.batches.recover(log, (volume, dir), (start, end))?;
        self.batches.on_moved(earlier);
        (self.start, self.end, self.high_watermark) = (start, end, start);
        self.committed_end = self.committed_end.min(end);
        (self.expired_end, self.indexes_checked_end) = (start, Offset(0));
        self.acknowledged_end = acknowledged.min(end);
        // What recovery keeps counts as durable from then on.
        self.on_durable(volume, end)?;
        self.compared_end = self.compared_end.min(end);
        Ok(change)
    }

    /// A log begins where it was said to begin, or before: what retention removes may come back.
    fn check_start(&self, start: Offset) -> Verdict {
        let latest = self.latest_start();
        if start > latest {
            let evidence = format!(
                "{} was opened and begins at {start}; nobody wants it to begin after {latest}",
                self.log
            );
            return broken(AcknowledgedNeverLost, evidence);
        }
        if start < self.deleted_end {
            let evidence = format!(
                "{} was opened and begins at {start}; a client was told that records below {} are \
                 gone",
                self.log, self.deleted_end
            );
            return broken(RetentionFollowsRules, evidence);
        }
        Ok(())
    }

    pub fn on_configured(&mut self, synced: bool) {
        self.flushes = synced;
        self.without_flush |= !synced;
    }

    /// The leader's log is another one from `end` on, or begins at `start`. Gives what was cut off.
    /// `first`: where the first segment begins.
    pub fn on_truncated(&mut self, first: Offset, (start, end): (Offset, Offset)) -> Vec<Batch> {
        let lost = self.batches.truncate(first, end);
        self.truncations += 1;
        self.indexes_checked_end = Offset(0);
        // Where it begins anew, all its segments are replaced one after another.
        let begins_anew = end > self.end || start == end;
        // The checkpoint tells a partition how far it was. The metadata log has a snapshot for that.
        let is_forgotten = begins_anew && self.log.topic == TopicId::METADATA;
        let kept = |known: Offset| if is_forgotten { Offset(0) } else { known.min(end) };
        self.durable_end = kept(self.durable_end);
        self.acknowledged_end = kept(self.acknowledged_end);
        self.compared_end = self.compared_end.min(end);
        self.expired_end = self.expired_end.min(end);
        self.high_watermark = self.high_watermark.clamp(start, end);
        self.committed_end = self.committed_end.min(end);
        if start < self.start {
            self.abandoned_start = self.abandoned_start.max(self.start);
        }
        (self.start, self.end) = (start, end);
        lost
    }

    /// Some replica begins there, or is to: the others follow.
    pub fn on_start_of_others(&mut self, start: Offset) {
        self.requested_start = self.requested_start.max(start);
    }

    /// A client wants records below `start` to go.
    pub fn on_delete_records_requested(&mut self, start: Offset) -> Verdict {
        if start > self.high_watermark {
            let evidence = format!(
                "{} is to begin at {start}, and its high watermark is {}",
                self.log, self.high_watermark
            );
            return broken(RetentionFollowsRules, evidence);
        }
        self.requested_start = self.requested_start.max(start);
        Ok(())
    }

    /// Segments before `first` are about to go: a crash may find them gone.
    pub fn on_segments_expired(&mut self, first: Offset) -> Verdict {
        self.on_delete_records_requested(first)?;
        self.expired_end = self.expired_end.max(first);
        Ok(())
    }

    /// The log begins later now: where somebody wants it to begin, and below what was committed.
    pub fn on_start_moved(&mut self, to: Offset, cause: &Cause) -> Verdict {
        let (log, from, high_watermark) = (self.log, self.start, self.high_watermark);
        let wanted = match cause {
            Cause::Retention => from.max(self.expired_end),
            Cause::DeleteRecords => self.requested_start,
            Cause::Snapshot => to,
        };
        if to < from || to > high_watermark || to > wanted {
            let evidence = format!(
                "{log} begins at {to} by {cause:?}, where {wanted} was wanted; it began at {from}, \
                 and its high watermark is {high_watermark}"
            );
            return broken(RetentionFollowsRules, evidence);
        }
        self.start = to;
        if *cause == Cause::Retention {
            self.batches.forget_before(self.expired_end);
        }
        Ok(())
    }

    /// A coordinator keeps its state there.
    pub fn is_internal(&self) -> bool {
        let name = self.dir.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("__"))
    }

    /// Where the segments begin that nobody takes away.
    pub fn complete_from(&self) -> Offset {
        self.start.max(self.expired_end)
    }

    /// Where the log may begin after a crash, at most.
    pub fn latest_start(&self) -> Offset {
        self.start.max(self.requested_start)
    }

    /// A client is told that records below `start` are gone.
    pub fn on_records_deleted(&mut self, start: Offset) -> Verdict {
        if start > self.start {
            let evidence = format!(
                "a client is told that records below {start} are gone, and {} begins at {}",
                self.log, self.start
            );
            return broken(RetentionFollowsRules, evidence);
        }
        self.deleted_end = self.deleted_end.max(start);
        Ok(())
    }

    /// The leader's log has nothing between its last batch here and `base`: compaction has removed it.
    pub fn on_gap(&mut self, base: Offset) {
        self.end = self.end.max(base);
    }

    pub fn on_appended(
        &mut self,
        volume: &Volume,
        base: Offset,
        end: Offset,
        epoch: LeaderEpoch,
    ) -> Result<&Batch, Violation> {
        let (log, expected) = (self.log, self.end);
        if base != expected || end <= base {
            let evidence = format!("{log} appended {base} to {end} where {expected} was next");
            return broken(OffsetsContiguous, evidence);
        }
        self.end = end;
        self.batches.append(log, (volume, &self.dir), (base, end), epoch)
    }

    pub fn on_durable(&mut self, volume: &Volume, end: Offset) -> Verdict {
        if end > self.end {
            let evidence = format!("{} is durable below {end}, and ends at {}", self.log, self.end);
            return broken(DurableBeforeAck, evidence);
        }
        let start = self.complete_from();
        self.batches.find_durable(self.log, (volume, &self.dir), start, end)?;
        self.durable_end = self.durable_end.max(end);
        Ok(())
    }

    /// `counted`: how far it may be.
    pub fn on_high_watermark(&mut self, offset: Offset, counted: Offset, now: Duration) -> Verdict {
        let before = self.high_watermark;
        if offset < before || (offset > before && offset > counted) {
            let evidence = format!(
                "{} moved its high watermark from {before} to {offset}, and {counted} counts",
                self.log
            );
            return broken(HighWatermarkNeverFalls, evidence);
        }
        self.high_watermark = offset;
        self.committed_end = self.committed_end.max(offset);
        if offset > before {
            self.last_advance = HighWatermarkAdvance { to: offset, at: now };
        }
        Ok(())
    }

    pub fn on_acknowledged(&mut self, end: Offset, acks: i16) -> Verdict {
        let counted = self.acked_end();
        if end > counted || (acks == -1 && end > self.high_watermark) {
            let evidence = format!(
                "{} acknowledges below {end} (acks={acks}) where {counted} counts, with durable \
                 end {} and high watermark {}",
                self.log, self.durable_end, self.high_watermark
            );
            return broken(DurableBeforeAck, evidence);
        }
        self.acknowledged_end = self.acknowledged_end.max(end);
        Ok(())
    }

    /// What is committed there counts as acknowledged: it is told by deeds.
    pub fn on_metadata_committed(&mut self, end: Offset) {
        self.acknowledged_end = self.acknowledged_end.max(end);
    }

    /// The topic is gone: what its process still says of it, and its files, count for nothing.
    pub fn on_deleted(&mut self) {
        *self = Replica { deleted: true, ..Replica::new(self.log) };
    }

    /// Everything below counts as kept by this replica.
    pub fn acked_end(&self) -> Offset {
        match self.flushes {
            // What counted before the topic was told to sync still does.
            true if self.without_flush => self.durable_end.max(self.high_watermark),
            true => self.durable_end,
            false => self.end,
        }
    }
}
