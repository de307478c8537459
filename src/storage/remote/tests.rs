//! The pure rules of manifests and restore points, and the stored format.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::{Instant, LeaderEpoch, Offset};
use proptest::prelude::{any, proptest};

use super::block::{Extent, RemoteBlock, RemoteIndex, SegmentFooter};
use super::catalog::Catalog;
use super::deletion::{Deletions, KeptRevisions};
use super::format::{ObjectError, ObjectId, Stored};
use super::manifest::{Manifest, RemoteSegment};
use super::merge::{MergeRules, bytes_of};
use super::pages::{Page, PageRef};
use super::point::{CutOffsets, PartitionPoint};
use super::reconcile::{LeaderLog, Reconciled, reconcile};
use crate::log::epochs::{EpochEntry, LeaderEpochs};

/// The next revision, with ten more records of ten bytes. Their time is their end.
fn grown(manifest: &Manifest, epoch: i32) -> Manifest {
    let (mut next, start) = (manifest.next(), manifest.end);
    next.append(RemoteSegment {
        start,
        end: start.plus(10),
        bytes: 100,
        largest_timestamp_ms: start.0 + 10,
        epochs: vec![EpochEntry { epoch: LeaderEpoch(epoch), start }],
        index: Extent {
            object: ObjectId { serial: next.revision, ..ObjectId::default() },
            ..Extent::default()
        },
        ..RemoteSegment::default()
    });
    next
}

fn manifest(epochs: &[i32]) -> Manifest {
    epochs.iter().fold(Manifest::default(), |it, epoch| grown(&it, *epoch))
}

const MERGES: MergeRules =
    MergeRules { segments_min: 16, retention_ms: None, retention_bytes: None };

fn merged(manifest: &Manifest, rules: MergeRules) -> Manifest {
    let mut next = manifest.next();
    for (random, sources) in (1..).zip(rules.plan(manifest)) {
        let object = ObjectId { serial: next.revision, random, part: 0 };
        next.on_merged(&RemoteSegment::merged(sources, Extent { object, ..Extent::default() }));
    }
    next
}

fn epochs(entries: &[(i32, i64)]) -> LeaderEpochs {
    let mut all = LeaderEpochs::default();
    for &(epoch, start) in entries {
        all.assign(LeaderEpoch(epoch), Offset(start));
    }
    all
}

#[test]
fn a_claim_removes_only_what_the_elected_log_lacks() {
    let claimed = |start, end, local: &[(i32, i64)]| {
        let mut next = manifest(&[1, 1, 3]).next();
        next.claim(LeaderEpoch(9), (Offset(start), Offset(end)), &epochs(local));
        assert!(next.is_valid());
        next.start.0..next.end.0
    };
    assert_eq!(claimed(0, 35, &[(1, 0), (3, 20)]), 0..30);
    assert_eq!(claimed(30, 30, &[]), 0..30);
    assert_eq!(claimed(10, 25, &[(1, 10), (3, 20)]), 0..25);
    assert_eq!(claimed(10, 40, &[(1, 10), (2, 15)]), 0..15);
    assert_eq!(claimed(10, 40, &[(1, 10)]), 0..20);
}

#[test]
fn retention_counts_each_byte_once() {
    let start = |limits| manifest(&[1, 1, 1]).retained_start(limits, 50, 100).0;
    assert_eq!([251, 250, 150, 0].map(|bytes| start((None, Some(bytes)))), [0, 10, 20, 30]);
    assert_eq!([90, 89, 0].map(|ms| start((Some(ms), None))), [0, 10, 30]);
    assert_eq!(start((None, None)), 0);
}

#[test]
fn an_expired_object_goes_at_once_and_an_unexplained_one_after_the_quarantine() {
    let mut old = manifest(&[1, 1]);
    old.raise_start(Offset(10));
    assert_eq!(KeptRevisions::ALL.prune(&old, old.revision), None);
    let pruned = KeptRevisions::NONE.prune(&old, old.revision).unwrap();
    let mut deletions = Deletions::default();
    deletions.on_swap(&old, &pruned);

    let objects = [(1, 0), (2, 0), (2, 7), (4, 7)].map(|(serial, random)| ObjectId {
        serial,
        random,
        part: 0,
    });
    let [expired, _live, stray, _of_next_revision] = objects;
    let mut deleted_at = |seconds| {
        let now = Instant(Duration::from_secs(seconds));
        deletions.on_listed(&pruned, &objects.into(), now, Duration::from_secs(10))
    };
    assert_eq!(deleted_at(100), [expired]);
    assert_eq!(deleted_at(109), [expired]);
    assert_eq!(deleted_at(110), [expired, stray]);
}

#[test]
fn neither_a_gap_nor_a_short_log_removes_records_from_the_store() {
    let found = Manifest { is_tiered: true, ..manifest(&[1, 1, 1]) };
    let outcome = |start, end, local: &[(i32, i64)], deleted_end| {
        let log = LeaderLog {
            epoch: LeaderEpoch(2),
            offsets: Offset(start)..Offset(end),
            epochs: &epochs(local),
            is_tiered: true,
            deleted_end: Offset(deleted_end),
            diverges_at: None,
        };
        reconcile(&found, &log)
    };

    assert_eq!(outcome(40, 40, &[(2, 40)], 0), Reconciled::Gap(Offset(30)..Offset(40)));
    assert!(
        matches!(outcome(40, 40, &[(2, 40)], 40), Reconciled::Claim { next, .. } if next.start.0 == 40)
    );
    assert_eq!(outcome(0, 0, &[(2, 0)], 0), Reconciled::LogBehind(Offset(30)));
    assert_eq!(outcome(10, 15, &[(1, 10), (2, 15)], 0), Reconciled::LogBehind(Offset(30)));
    assert!(matches!(
        outcome(10, 16, &[(1, 10), (2, 15)], 0),
        Reconciled::Claim { cut_at: Some(Offset(15)), .. }
    ));
}

#[test]
fn a_rebuilt_manifest_has_the_log_of_the_last_leader() {
    let old = manifest(&[1, 1, 1]);
    let mut cut = old.next();
    cut.claim(LeaderEpoch(2), (Offset(0), Offset(15)), &epochs(&[(1, 0), (2, 15)]));
    let mut found = old.segments.clone();
    found.extend(grown(&cut, 2).segments.pop());

    let rebuilt = Manifest::default().rebuilt(found).next();
    assert!(rebuilt.is_valid());
    assert_eq!(Vec::from_iter(rebuilt.segments.iter().map(|segment| segment.end.0)), [10, 15, 25]);
    assert_eq!(
        rebuilt.segments_at((0, old.revision), (old.start, old.end)),
        Some(old.segments.iter().collect())
    );
}

#[test]
fn a_reader_of_the_first_format_takes_a_footer_for_an_index() {
    let footer = SegmentFooter { index: RemoteIndex::default(), offsets: Offset(3)..Offset(7) };
    assert_eq!(RemoteIndex::from_object(&footer.to_object()), Ok(RemoteIndex::default()));
    assert!(SegmentFooter::from_object(&footer.index.to_object()).is_err());
}

#[test]
fn a_point_packs_only_what_is_new_while_the_log_continues() {
    let manifest = manifest(&[1]);
    let plan = |number, (epoch, end), local: &[(i32, i64)], previous| {
        let cut = CutOffsets {
            leader_epoch: LeaderEpoch(epoch),
            end: Offset(end),
            ..CutOffsets::default()
        };
        PartitionPoint::plan((number, 4), cut, (&manifest, &epochs(local)), previous).unwrap()
    };
    let first = plan(0, (1, 15), &[(1, 0)], None);
    assert_eq!(first.packed_from.0, 10);
    assert_eq!(plan(1, (2, 20), &[(1, 0), (2, 15)], Some(&first)).packed_from.0, 15);
    assert_eq!(
        plan(1, (2, 20), &[(1, 0), (2, 12)], Some(&first)).packed_from.0,
        10,
        "an unclean election"
    );
    assert_eq!(plan(4, (1, 20), &[(1, 0)], Some(&first)).packed_from.0, 10, "out of reach");
}

#[test]
fn every_flipped_bit_and_every_cut_of_an_object_is_noticed() {
    let whole = manifest(&[1, 2]).to_object();
    assert_eq!(Manifest::from_object(&whole), Ok(manifest(&[1, 2])));
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(
            Manifest::from_object(&bytes).is_err()
                && Manifest::from_object(&whole[..bit / 8]).is_err()
        );
    }
    assert_eq!(Catalog::from_object(&whole), Err(ObjectError::Corrupt));
    assert_eq!(Manifest::from_object(b"ottlam\0\x03"), Err(ObjectError::Newer(3)));
    assert_eq!(Catalog::from_object(b"ottlab\0\x02"), Err(ObjectError::Newer(2)));
}

#[test]
fn an_index_whose_blocks_overlap_is_invalid() {
    let block = |at| RemoteBlock {
        extent: Extent { at, len: 10, ..Extent::default() },
        end: Offset(at.into()),
        largest_timestamp_ms: 0,
        crc: 0,
    };
    let is_valid =
        |at| RemoteIndex { blocks: vec![block(0), block(at)], aborted: vec![] }.is_valid();
    assert_eq!([9, 10, 11].map(is_valid), [false, true, false]);
}

#[test]
fn a_quiet_year_leaves_a_segment_a_week_and_writes_each_byte_a_few_times() {
    let mut manifest = Manifest::default();
    let mut rewritten = 0;
    for upload in 0..11_680 {
        manifest = grown(&manifest, 1);
        manifest.segments.last_mut().unwrap().largest_timestamp_ms = upload * 45 * 60_000;
        let due: u64 = MERGES.plan(&manifest).into_iter().map(bytes_of).sum();
        if due > 0 {
            rewritten += due;
            manifest = merged(&manifest, MERGES);
        }
    }

    assert!((52..52 + 32).contains(&manifest.segments.len()), "{}", manifest.segments.len());
    assert!(rewritten < 6 * manifest.bytes(), "{rewritten}");
}

#[test]
fn a_merge_holds_up_retention_by_an_eighth_at_most() {
    let longest =
        |rules: MergeRules| rules.plan(&manifest(&[1; 20])).into_iter().map(<[_]>::len).max();
    assert_eq!(longest(MERGES), Some(20));
    assert_eq!(longest(MergeRules { retention_ms: Some(400), ..MERGES }), Some(5));
    assert_eq!(longest(MergeRules { retention_bytes: Some(2400), ..MERGES }), Some(3));
    assert_eq!(longest(MergeRules { retention_bytes: Some(0), ..MERGES }), None);
}

#[test]
fn a_manifest_from_before_a_merge_is_rebuilt_without_the_sources() {
    let old = manifest(&[1; 5]);
    let found = merged(&manifest(&[1; 16]), MERGES).segments;
    let rebuilt = old.rebuilt(found.clone());
    assert_eq!(rebuilt.segments_at((0, old.revision), (old.start, old.end)), Some(vec![&found[0]]));
}

/// One swap in so many is encoded, which takes most of the time.
const SAMPLED_SWAPS: usize = 13;

/// A store of pages, and what the leader of their manifest has spent.
#[derive(Default)]
struct PagedHistory {
    manifest: Manifest,
    pages: BTreeMap<ObjectId, Page>,
    requests: usize,
    bytes: usize,
    /// The entries of each manifest that was written. No decision looks at others.
    steps: usize,
}

impl PagedHistory {
    fn swap(&mut self, next: Manifest) {
        self.requests += 1;
        if next.revision.is_multiple_of(SAMPLED_SWAPS as u64) {
            self.bytes += SAMPLED_SWAPS * next.encode().len();
        }
        self.steps += next.all_segments().count() + next.pages.len();
        self.manifest = next;
    }

    fn write_pages(&mut self, page_segments: usize) {
        let mut random = 0..;
        let paging = self.manifest.paged(page_segments, &mut || random.next().unwrap());
        let Some(paging) = paging else { return };
        for (object, page) in paging.pages {
            self.requests += 1;
            self.bytes += page.encode().len();
            self.pages.insert(object, page);
        }
        self.swap(paging.next);
    }

    fn opened(&mut self, is_wanted: &dyn Fn(&PageRef) -> bool) -> Manifest {
        let mut manifest = self.manifest.clone();
        while manifest.pages.iter().any(is_wanted) {
            for wanted in manifest.take_pages(is_wanted) {
                let page = self.pages[&wanted.object].clone();
                assert_eq!(page.reference(wanted.object), Some(wanted));
                self.requests += 1;
                self.bytes += page.encode().len();
                manifest.on_page_read(page);
            }
        }
        manifest
    }

    fn prune(&mut self, kept: KeptRevisions) {
        let opened = self.opened(&|page| kept.releases_part_of(page, u64::MAX));
        match kept.prune(&opened, u64::MAX) {
            Some(next) => self.swap(next),
            None => assert_eq!(opened, self.manifest, "a page was opened in vain"),
        }
    }

    /// The segments of a point that had all of `old`.
    fn segments_of(&mut self, old: &Manifest) -> Option<Vec<RemoteSegment>> {
        let revisions = (old.revision, old.revision);
        let point = PartitionPoint { revisions, ..PartitionPoint::default() };
        let opened = self.opened(&|page| page.serves(&point));
        let found = opened.segments_at(revisions, (old.start, old.end))?;
        Some(found.into_iter().cloned().collect())
    }
}

#[test]
fn ten_times_the_retired_segments_take_at_most_twelve_times_the_work() {
    // Points keep the first half of the segments. During the second half they expire as fast as new ones come.
    let work = |kept: usize, retire: fn(&mut Manifest, Offset)| {
        // Both histories have numbers of one length, so that their bytes can be compared.
        let start = Offset(1 << 32);
        let manifest = Manifest { revision: 1 << 32, start, end: start, ..Manifest::default() };
        let mut history = PagedHistory { manifest, ..PagedHistory::default() };
        let mut points = Vec::new();
        for upload in 0..2 * kept {
            let mut next = grown(&history.manifest, 1);
            points.push(Manifest { retired: Vec::new(), pages: Vec::new(), ..next.clone() });
            next.revision += 1;
            let end = next.end;
            retire(&mut next, end);
            history.swap(next);
            history.write_pages(32);

            if upload % 10 == 0 {
                let oldest = &points[upload.saturating_sub(kept)];
                history.prune(KeptRevisions { oldest: oldest.revision, newest: u64::MAX });
            }
        }

        let point = &points[3 * kept / 2];
        let before = history.requests;
        assert_eq!(history.segments_of(point).as_ref(), Some(&point.segments));
        assert!(history.requests - before < 16, "a restore reads a few pages of each level");
        [history.requests, history.bytes, history.steps]
    };

    for retire in [Manifest::raise_start, Manifest::restart_at] {
        let small = work(500, retire);
        let large = work(5000, retire);
        assert!(
            small.iter().zip(large).all(|(small, large)| large <= 12 * small),
            "{small:?} {large:?}"
        );
    }
}

#[test]
fn only_a_manifest_with_pages_has_the_second_format() {
    let mut history = PagedHistory { manifest: manifest(&[1; 4]), ..PagedHistory::default() };
    history.manifest.raise_start(Offset(30));
    assert!(history.manifest.to_object().starts_with(b"ottlam\0\x01"));

    history.write_pages(1);
    let object = history.manifest.to_object();
    assert!(object.starts_with(b"ottlam\0\x02"));
    assert_eq!(Manifest::from_object(&object), Ok(history.manifest));
}

proptest! {
    #[test]
    fn pages_change_no_point_and_no_merge(steps in any::<[(u8, u8); 24]>()) {
        let rules = MergeRules { segments_min: 2, ..MERGES };
        let mut history = PagedHistory::default();
        let mut points = vec![Manifest::default()];
        for (step, place) in steps {
            let last = &history.manifest;
            let at = Offset(last.start.0 + i64::from(place) % (last.end.0 - last.start.0 + 1));
            let mut next = last.next();
            match step % 10 {
                0 => next.raise_start(at),
                1 => next.restart_at(at),
                2 | 3 if at > last.start => next.truncate(at),
                4 => _ = points.drain(..usize::from(place) % points.len() / 2),
                _ => next = grown(last, 1),
            }
            points.push(next.clone());
            history.swap(next);
            history.prune(KeptRevisions { oldest: points[0].revision, newest: u64::MAX });
            history.write_pages(1);

            let whole = history.opened(&|_| true);
            assert_eq!(rules.plan(&history.manifest), rules.plan(&whole));
            assert!(whole.retired.iter().all(|retired| retired.revision > points[0].revision));
        }
        for old in &points {
            assert_eq!(history.segments_of(old).as_ref(), Some(&old.segments));
        }
    }

    #[test]
    fn merges_change_no_record_of_an_earlier_revision(steps in any::<[(u8, u8); 16]>()) {
        // Each upload has an epoch of its own, which stands for its records.
        let records = |manifest: &Manifest, old: &Manifest| {
            let found = manifest.segments_at((0, old.revision), (old.start, old.end)).unwrap();
            let epoch = |end| found.iter().find(|segment| segment.end >= end).unwrap().epoch_before(end);
            Vec::from_iter((old.start.0 + 1..=old.end.0).map(Offset).map(epoch))
        };

        let mut all = vec![Manifest::default()];
        for (epoch, (step, place)) in (1..).zip(steps) {
            let last = all.last().unwrap();
            let at = Offset(last.start.0 + i64::from(place) % (last.end.0 - last.start.0 + 1));
            let mut next = last.next();
            match step % 10 {
                0 => next.raise_start(at),
                1 => next.restart_at(at),
                2 if at > last.start => next.truncate(at),
                3..=5 => next = merged(last, MergeRules { segments_min: 2, ..MERGES }),
                _ => next = grown(last, epoch),
            }
            assert!(next.is_valid());
            all.push(next);
        }
        for old in &all {
            assert_eq!(records(all.last().unwrap(), old), records(old, old));
        }
    }

    #[test]
    fn a_manifest_knows_the_segments_of_each_earlier_revision(steps in any::<[(u8, u8); 20]>()) {
        let mut all = vec![Manifest::default()];
        for (step, place) in steps {
            let last = all.last().unwrap();
            let (mut next, span) = (last.next(), last.end.0 - last.start.0 + 1);
            let at = Offset(last.start.0 + i64::from(place) % span);
            match step % 8 {
                0 => next.raise_start(at),
                1 => next.restart_at(at),
                2 => _ = next.claim(LeaderEpoch(1), (last.start, at), &epochs(&[(1, last.start.0)])),
                _ => next = grown(last, 1),
            }
            assert!(next.is_valid());
            for old in &all {
                let found = next.segments_at((0, old.revision), (old.start, old.end));
                assert_eq!(found, Some(old.segments.iter().collect()));
            }
            all.push(next);
        }
    }
}
