//! One tiered partition and its store, with the real `reconcile`, `rebuild`, `merge` and `deletion`. Manifests are put back, disks
//! lose their ends, and swaps fail. Each upload has one record, which is known by its offset and its epoch.
//!
//! No consumer skips a record or gets another one, and an object that a manifest has named goes only after DeleteRecords
//! or the quarantine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, LeaderEpoch, Offset};
use ottla_storage::log::epochs::{EpochEntry, LeaderEpochs};
use ottla_storage::remote::block::Extent;
use ottla_storage::remote::deletion::{Deletions, KeptRevisions};
use ottla_storage::remote::format::{ObjectId, Stored};
use ottla_storage::remote::manifest::{Manifest, RemoteSegment};
use ottla_storage::remote::merge::MergeRules;
use ottla_storage::remote::reconcile::{LeaderLog, Reconciled, reconcile};

use super::search::{Fingerprint, World};

const DAY: Duration = Duration::from_secs(86_400);

scope! {
    pub struct Scope {
        pub writes: u8,
        pub elections: u8,
        /// Elections of a replica that lacks the last record.
        pub losses: u8,
        pub put_backs: u8,
        pub trims: u8,
        /// Uploads that end before their swap.
        pub failures: u8,
        pub merges: u8,
        /// The quarantine lasts one.
        pub days: u8,
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Write,
    Claim,
    Upload,
    FailedUpload,
    Offload,
    Merge,
    Trim,
    Sweep,
    Election,
    UncleanElection,
    CopyManifest,
    PutBack,
    Day,
}

#[derive(Clone, Debug, Default)]
pub struct TieredLog {
    left: Scope,
    now: Instant,
    /// The epoch of each record that consumers are to get.
    records: Vec<LeaderEpoch>,
    trimmed_end: Offset,
    epoch: LeaderEpoch,
    local_start: Offset,
    is_claimed: bool,
    deletions: Deletions,
    manifest: Manifest,
    copy: Option<Manifest>,
    objects: BTreeMap<ObjectId, RemoteSegment>,
    uploads: u64,
    /// When each object was last seen as a part of the log.
    live_at: BTreeMap<ObjectId, Instant>,
}

fn take(left: &mut u8) -> bool {
    left.checked_sub(1).map(|rest| *left = rest).is_some()
}

fn epoch_at(segment: &RemoteSegment, offset: i64) -> Option<LeaderEpoch> {
    segment.epochs.iter().rfind(|entry| entry.start.0 <= offset).map(|entry| entry.epoch)
}

impl TieredLog {
    pub fn new(left: Scope) -> TieredLog {
        TieredLog {
            left,
            manifest: Manifest { is_tiered: true, ..Manifest::default() },
            ..TieredLog::default()
        }
    }

    fn end(&self) -> Offset {
        Offset(self.records.len() as i64)
    }

    fn elect(&mut self) {
        self.epoch.0 += 1;
        self.is_claimed = false;
        self.deletions = Deletions::default();
    }

    fn swap(&mut self, next: Manifest) {
        self.deletions.on_swap(&self.manifest, &next);
        self.manifest = next;
    }

    fn compare(&self, found: &Manifest) -> Reconciled {
        let mut epochs = LeaderEpochs::default();
        for (offset, epoch) in (0..).zip(self.records.iter().chain([&self.epoch])) {
            epochs.assign(*epoch, Offset(offset));
        }
        epochs.truncate_start(self.local_start);

        let offsets = self.local_start..self.end();
        reconcile(
            found,
            &LeaderLog {
                epoch: self.epoch,
                offsets,
                epochs: &epochs,
                is_tiered: true,
                deleted_end: Offset(0),
                diverges_at: None,
            },
        )
    }

    fn claim(&mut self) -> Result<(), String> {
        let mut outcome = self.compare(&self.manifest);
        if let Reconciled::Gap(_) = outcome {
            let later = self
                .objects
                .values()
                .filter(|segment| segment.index.object.serial > self.manifest.revision);
            outcome = self.compare(&self.manifest.rebuilt(later.cloned().collect()));
        }

        match outcome {
            Reconciled::Claim { cut_at: Some(at), .. } if at == self.end() => {
                return Err(format!("the store is cut at {at}, where nothing diverges"));
            }
            Reconciled::Claim { next, .. } => {
                self.swap(next);
                self.is_claimed = true;
            }
            Reconciled::LogBehind(end) => {
                let offsets = self.end().0.max(self.manifest.start.0)..end.0;
                let stored =
                    |offset| epoch_at(&self.manifest.segments_from(Offset(offset))[0], offset);
                self.records.extend(offsets.filter_map(stored));
                self.local_start = end.min(self.end());
            }
            Reconciled::Gap(gap) if gap.end > self.trimmed_end => {
                return Err(format!("the objects do not close the gap {gap:?}"));
            }
            Reconciled::Gap(_) => {}
        }
        Ok(())
    }

    fn write_segment(&mut self) -> RemoteSegment {
        self.uploads += 1;
        let start = self.manifest.end;
        let object = ObjectId { serial: self.manifest.revision + 1, random: self.uploads, part: 0 };
        let segment = RemoteSegment {
            start,
            end: start.plus(1),
            epochs: vec![EpochEntry { epoch: self.records[start.0 as usize], start }],
            index: Extent { object, ..Extent::default() },
            added: object.serial,
            ..RemoteSegment::default()
        };
        self.deletions.on_redundant(object);
        self.objects.insert(object, segment.clone());
        segment
    }

    /// Returns whether one was due.
    fn merge(&mut self) -> bool {
        let rules = MergeRules { segments_min: 2, retention_ms: None, retention_bytes: None };
        let Some(sources) = rules.plan(&self.manifest).pop().map(<[_]>::to_vec) else {
            return false;
        };

        self.uploads += 1;
        let mut next = self.manifest.next();
        let object = ObjectId { serial: next.revision, random: self.uploads, part: 0 };
        let merged = RemoteSegment::merged(&sources, Extent { object, ..Extent::default() });
        next.on_merged(&merged);
        self.deletions.on_redundant(object);
        self.objects.insert(object, merged);
        self.swap(next);

        for source in sources {
            self.deletions.on_merged(source.upload(), self.now.after(DAY));
        }
        true
    }

    fn sweep(&mut self) -> Result<(), String> {
        if let Some(next) = KeptRevisions::NONE.prune(&self.manifest, u64::MAX) {
            self.swap(next);
        }

        let listed: BTreeSet<ObjectId> = self.objects.keys().copied().cold_collect();
        for object in self.deletions.on_listed(&self.manifest, &listed, self.now, DAY) {
            let segment = self.objects.remove(&object).expect("it was listed");
            let was_live_today = self.live_at.remove(&object) == Some(self.now);
            if was_live_today && segment.end > self.trimmed_end {
                return Err(format!("offset {} is deleted without a reason", segment.start));
            }
        }
        Ok(())
    }

    /// Compares the records below `end` with those in the store.
    fn check_readable(&self, end: Offset) -> Result<(), String> {
        for offset in (self.trimmed_end.0..end.0).filter(|_| self.is_claimed) {
            let named = self
                .manifest
                .segments
                .iter()
                .find(|segment| (segment.start.0..segment.end.0).contains(&offset));
            let stored = named.and_then(|segment| self.objects.get(&segment.index.object));
            if stored.and_then(|segment| epoch_at(segment, offset))
                != Some(self.records[offset as usize])
            {
                return Err(format!("a consumer does not get offset {offset}"));
            }
        }
        Ok(())
    }
}

impl World for TieredLog {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let mut events = vec![
            Event::Write,
            Event::Election,
            Event::UncleanElection,
            Event::CopyManifest,
            Event::PutBack,
            Event::Day,
        ];
        match self.is_claimed {
            true => events.extend([
                Event::Upload,
                Event::FailedUpload,
                Event::Offload,
                Event::Trim,
                Event::Merge,
                Event::Sweep,
            ]),
            false => events.push(Event::Claim),
        }
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        let mut next = self.manifest.next();
        match event {
            Event::Write if take(&mut self.left.writes) => self.records.push(self.epoch),
            Event::Claim => self.claim()?,
            Event::Upload if next.end < self.end() => {
                next.append(self.write_segment());
                self.swap(next);
            }
            Event::FailedUpload if next.end < self.end() && take(&mut self.left.failures) => {
                self.write_segment();
                self.is_claimed = false;
            }
            Event::Offload if self.local_start < next.end => self.local_start.0 += 1,
            Event::Trim if self.trimmed_end < self.end() && take(&mut self.left.trims) => {
                self.trimmed_end.0 += 1;
                self.local_start = self.local_start.max(self.trimmed_end);
                next.raise_start(self.trimmed_end);
                self.swap(next);
            }
            Event::Merge if take(&mut self.left.merges) && self.merge() => {}
            Event::Sweep => self.sweep()?,
            Event::Election if take(&mut self.left.elections) => self.elect(),
            Event::UncleanElection
                if self.trimmed_end < self.end() && take(&mut self.left.losses) =>
            {
                self.records.pop();
                self.local_start = self.local_start.min(self.end());
                self.elect();
            }
            Event::CopyManifest if take(&mut self.left.put_backs) => {
                self.copy = Some(self.manifest.clone())
            }
            Event::PutBack if self.copy.is_some() => {
                self.manifest = self.copy.take().expect("it was just checked");
                self.elect();
            }
            Event::Day if take(&mut self.left.days) => self.now = self.now.after(DAY),
            _ => return Ok(false),
        }

        self.live_at
            .extend(self.manifest.segments.iter().map(|segment| (segment.index.object, self.now)));
        self.check_readable(self.local_start).map(|()| true)
    }

    /// The next leader reads the same manifest, and may remove each local record that it names.
    fn check_reload(&self) -> Result<(), String> {
        let manifest = &self.manifest;
        let reloaded = Manifest::decode(manifest.format(), &manifest.encode());
        if reloaded.as_ref() != Some(manifest) || !manifest.is_valid() {
            return Err(format!("{manifest:?} is read as {reloaded:?}, or is not valid"));
        }
        if self.is_claimed && manifest.end > self.end() {
            return Err(format!("the store ends at {}, after the log", manifest.end));
        }

        self.check_readable(manifest.end)
    }

    fn fingerprint(&self, _choices: &mut Vec<u32>) -> u64 {
        Fingerprint::of(&format!("{self:?}"))
    }

    fn counts(&self) -> Vec<(&'static str, usize)> {
        vec![("deleted objects", self.uploads as usize - self.objects.len())]
    }
}
