//! Finds the part of a log that can be cleaned, and how much of it is dirty. Pure.
//!
//! Only whole segments are cleaned, and none that ends after the caller's limit. Segments before
//! `first_dirty` were cleaned earlier. They are read again, because there may be newer records for their
//! keys now.

use ottla_base::types::Offset;

use crate::log::retention::SegmentSummary;

/// The part of a log that a cleaning would read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanableRange {
    pub first_dirty: Offset,
    /// The base of the first segment that is not cleaned.
    pub end: Offset,
    pub clean_bytes: u64,
    pub dirty_bytes: u64,
}

impl CleanableRange {
    /// `closed`: all segments but the active one, oldest first; `first_base` is where the first begins.
    /// Dirty segments with a record after `latest_ms` are not cleaned, and neither are later ones.
    pub fn find(
        closed: &[SegmentSummary],
        first_base: Offset,
        first_dirty: Offset,
        limit: Offset,
        latest_ms: Option<i64>,
    ) -> Option<CleanableRange> {
        let mut range =
            CleanableRange { first_dirty, end: first_base, clean_bytes: 0, dirty_bytes: 0 };
        for segment in closed {
            let is_dirty = segment.end > first_dirty;
            let is_young = latest_ms.is_some_and(|latest| segment.largest_timestamp_ms > latest);
            if segment.end > limit || is_dirty && is_young {
                break;
            }
            let bytes = if is_dirty { &mut range.dirty_bytes } else { &mut range.clean_bytes };
            *bytes += segment.bytes;
            range.end = segment.end;
        }
        (range.end > first_dirty && range.dirty_bytes > 0).then_some(range)
    }

    /// The segments before `first_dirty`, without a dirty part. `None` if that is inside a segment, or above the limit.
    pub(crate) fn cleaned(
        closed: &[SegmentSummary],
        first_dirty: Offset,
        limit: Offset,
    ) -> Option<CleanableRange> {
        let last = closed.iter().position(|segment| segment.end == first_dirty)?;
        let clean_bytes = closed[..=last].iter().map(|segment| segment.bytes).sum();
        let range = CleanableRange { first_dirty, end: first_dirty, clean_bytes, dirty_bytes: 0 };
        (first_dirty <= limit && clean_bytes > 0).then_some(range)
    }

    /// The ratio of dirty bytes to all bytes that would be read.
    pub fn dirty_ratio(&self) -> f64 {
        self.dirty_bytes as f64 / (self.clean_bytes + self.dirty_bytes) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Segments of ten offsets and 100 bytes, one second apart.
    fn closed(count: i64) -> Vec<SegmentSummary> {
        let segment = |n| SegmentSummary {
            end: Offset(10 * (n + 1)),
            bytes: 100,
            largest_timestamp_ms: 1000 * n,
        };
        (0..count).map(segment).collect()
    }

    fn find(first_dirty: i64, limit: i64, latest_ms: Option<i64>) -> Option<CleanableRange> {
        let (dirty, limit) = (Offset(first_dirty), Offset(limit));
        CleanableRange::find(&closed(4), Offset(0), dirty, limit, latest_ms)
    }

    #[test]
    fn whole_segments_below_the_limit_are_cleaned() {
        let all = find(0, 100, None).unwrap();
        assert_eq!((all.end, all.dirty_bytes, all.dirty_ratio()), (Offset(40), 400, 1.0));
        assert_eq!(find(0, 39, None).unwrap().end, Offset(30));
        assert_eq!(find(0, 9, None), None);
        let half = find(20, 40, None).unwrap();
        assert_eq!((half.clean_bytes, half.dirty_bytes, half.dirty_ratio()), (200, 200, 0.5));
        assert_eq!(find(40, 100, None), None, "nothing is dirty");
    }

    #[test]
    fn a_map_that_was_full_leaves_a_segment_dirty_in_part() {
        assert_eq!(find(35, 40, None).unwrap().dirty_bytes, 100);
    }

    #[test]
    fn young_records_wait_and_those_that_were_cleaned_do_not_hold_up_others() {
        assert_eq!(find(0, 100, Some(1000)).unwrap().end, Offset(20));
        assert_eq!(find(0, 100, Some(-1)), None);
        assert_eq!(find(30, 100, Some(3000)).unwrap().end, Offset(40));
        assert_eq!(find(30, 100, Some(2999)), None);
    }
}
