//! Decides which records of a partition are uploaded next. Pure.

use ottla_base::types::Offset;
use ottla_storage::log::{LogConfig, retention};
use ottla_storage::partition::upload::LocalLog;
use ottla_storage::remote::manifest::Manifest;
use ottla_storage::remote::writer::OBJECT_BYTES;

/// Each upload rewrites the manifest. So segments grow with their number, and that costs below 1 % of their bytes.
const BYTES_PER_LISTED_SEGMENT: u64 = 8 << 10;

/// Which copy of a compacted log may stay for now, although it has records that the log has lost.
#[derive(Clone, Copy)]
pub enum KeptCopy {
    Any,
    /// One that is younger than the oldest restore point, which has this revision. Points keep
    /// each replaced copy, so more frequent replacements would multiply the size of the backup.
    AddedAfter {
        revision: u64,
    },
    None,
}

/// Whether the copy of a compacted log must be replaced. The disk has `local_bytes` at its offsets.
pub fn is_copy_outdated(manifest: &Manifest, local_bytes: u64, keeps: KeptCopy) -> bool {
    let Some(first) = manifest.segments.first() else { return false };
    let may_stay = match keeps {
        KeptCopy::Any => true,
        KeptCopy::AddedAfter { revision } => first.added > revision,
        KeptCopy::None => false,
    };

    // A cleaning that removes a small record may also make the log larger, by its delete horizons.
    let lacks_cleaning = manifest.bytes() != local_bytes;
    manifest.bytes() > 2 * local_bytes || (lacks_cleaning && !may_stay)
}

fn bytes_min(manifest: &Manifest) -> u64 {
    (manifest.segments.len() + manifest.retired.len()) as u64 * BYTES_PER_LISTED_SEGMENT
}

pub fn segment_bytes_max(manifest: &Manifest, upload_bytes: u64) -> u64 {
    bytes_min(manifest).max(upload_bytes)
}

/// With a backup, so many bytes become a segment at once. Fewer go into packs first, and so are uploaded twice.
pub fn eager_bytes(manifest: &Manifest) -> u64 {
    bytes_min(manifest).max(OBJECT_BYTES.into())
}

/// One swap notes about so many copied or merged segments. So a few swaps are enough for all.
pub fn rewrites_max(manifest: &Manifest) -> usize {
    (manifest.segments.len() / 4).max(1024)
}

/// The end of the closed segments that are due for one upload.
pub fn closed_end(manifest: &Manifest, log: &LocalLog, now_ms: i64) -> Option<Offset> {
    let config = &log.config;
    // The cleaner waits for the upload.
    if !config.cleanup_policy.compact
        && (!config.remote_storage_enable || config.remote_log_copy_disable)
    {
        return None;
    }
    let (local_ms, local_bytes) = config.local_retention();
    let limit = |lag: i64, local: Option<u64>| u64::try_from(lag).into_iter().chain(local).min();
    let (lag_ms, lag_bytes) = (
        limit(config.remote_copy_lag_ms, local_ms),
        limit(config.remote_copy_lag_bytes, local_bytes),
    );
    let pending = &log.segments[log.segments.partition_point(|it| it.end <= manifest.end)..];
    let total: u64 = pending.iter().map(|it| it.bytes).sum();
    let (mut end, mut bytes) = (None, 0);
    for segment in pending.split_last()?.1 {
        let is_full = bytes > bytes_min(manifest);
        bytes += segment.bytes;
        let age_ms = now_ms.saturating_sub(segment.largest_timestamp_ms).max(0) as u64;
        let is_due = config.cleanup_policy.compact
            || lag_ms.is_some_and(|it| age_ms >= it)
            || lag_bytes.is_some_and(|it| total - bytes >= it);
        if is_full || !is_due || segment.end > log.stable_end {
            break;
        }
        end = Some(segment.end);
    }
    end
}

/// The end of the uploaded records that local retention would delete at this time.
pub fn offloaded_end(manifest: &Manifest, log: &LocalLog, time_ms: i64) -> Option<Offset> {
    let (retention_ms, retention_bytes) = log.config.local_retention();
    let rules = LogConfig { retention_ms, retention_bytes, ..LogConfig::default() };
    let count = retention::expired(&log.segments, &rules, log.start, manifest.end, time_ms);
    log.segments[..count].last().filter(|_| manifest.is_tiered).map(|segment| segment.end)
}

/// When the records just before the start of the disk have expired for certain. Until then a store that lacks them may have
/// gone back. They were missing at `seen_ms`.
pub fn gap_expiry_ms(log: &LocalLog, seen_ms: i64) -> i64 {
    let (ms, bytes) = log.config.total_retention();
    let local_bytes: u64 = log.segments.iter().map(|segment| segment.bytes).sum();
    let disk_keeps_all = log.config.local_retention() == (ms, bytes);
    if disk_keeps_all || bytes.is_some_and(|max| local_bytes >= max) {
        return i64::MIN;
    }

    let next = log.segments.first().filter(|segment| segment.bytes > 0);
    let newest_ms = next.map_or(seen_ms, |segment| segment.largest_timestamp_ms.min(seen_ms));
    ms.map_or(i64::MAX, |ms| newest_ms.saturating_add_unsigned(ms))
}

#[cfg(test)]
mod tests {
    use ottla_config::tables::topic::TopicConfig;
    use ottla_storage::log::retention::SegmentSummary;
    use ottla_storage::remote::manifest::RemoteSegment;

    use super::*;

    #[test]
    fn a_copy_is_replaced_when_its_log_is_halved_or_when_it_is_old_and_lacks_a_cleaning() {
        let segments = vec![RemoteSegment { bytes: 100, added: 7, ..RemoteSegment::default() }];
        let manifest = Manifest { segments, ..Manifest::default() };
        let outdated =
            |keeps| [49, 99, 100, 101].map(|len| is_copy_outdated(&manifest, len, keeps));

        assert_eq!(outdated(KeptCopy::Any), [true, false, false, false]);
        assert_eq!(outdated(KeptCopy::AddedAfter { revision: 6 }), [true, false, false, false]);
        assert_eq!(outdated(KeptCopy::AddedAfter { revision: 7 }), [true, true, false, true]);
        assert_eq!(outdated(KeptCopy::None), [true, true, false, true]);
    }

    #[test]
    fn a_segment_is_due_when_it_is_closed_stable_and_past_its_lag() {
        let due = |uploaded, stable, change: fn(&mut TopicConfig)| {
            let mut config = TopicConfig { remote_storage_enable: true, ..TopicConfig::default() };
            change(&mut config);
            let segments = [10, 20, 30]
                .map(|end| SegmentSummary { end: Offset(end), bytes: 100, largest_timestamp_ms: 0 })
                .into();
            let log = LocalLog {
                config: config.into(),
                stable_end: Offset(stable),
                segments,
                ..LocalLog::default()
            };
            closed_end(&Manifest { end: Offset(uploaded), ..Manifest::default() }, &log, 1000)
                .map(|it| it.0)
        };
        assert_eq!(
            [0, 15, 20, 30].map(|uploaded| due(uploaded, 30, |_| ())),
            [Some(10), Some(20), None, None]
        );
        assert_eq!(due(0, 9, |_| ()), None);
        assert_eq!(due(0, 30, |it| it.remote_log_copy_disable = true), None);
        assert_eq!(due(0, 30, |it| it.remote_copy_lag_ms = 1000), Some(10));
        assert_eq!(due(0, 30, |it| it.remote_copy_lag_ms = 1001), None);
        assert_eq!(
            due(0, 30, |it| (it.remote_copy_lag_ms, it.remote_copy_lag_bytes) = (-1, 200)),
            Some(10)
        );
        assert_eq!(
            due(0, 30, |it| (it.remote_copy_lag_ms, it.remote_copy_lag_bytes) = (-1, 201)),
            None
        );
        assert_eq!(
            due(0, 30, |it| (it.remote_copy_lag_ms, it.local_retention_ms) = (-1, 500)),
            Some(10)
        );
    }
}
