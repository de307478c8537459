//! The downloads of a broker, running and finished, within `object.store.cache.bytes`. Pure.
//!
//! What nobody has read yet stays for a moment, so that many readers do not push out each other's blocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::Instant;
use ottla_storage::remote::block::{Extent, RemoteIndex};
use ottla_storage::remote::bucket::RemoteError;

const LOADING_MAX: usize = 64;
/// It bounds their number.
const SLOT_BYTES_MIN: u64 = 32 << 10;
/// For so long a failure is the answer, and unread bytes keep their place.
const FRESH: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Download {
    Running,
    Index(Arc<RemoteIndex>),
    Blocks(Bytes),
    Failed(RemoteError),
}

pub(super) struct DownloadCache {
    bytes_max: u64,
    slots: BTreeMap<Extent, Slot>,
}

struct Slot {
    download: Download,
    bytes: u64,
    used_at: Instant,
    /// A reader has passed its end.
    is_spent: bool,
}

impl DownloadCache {
    pub fn new(bytes_max: u64) -> DownloadCache {
        DownloadCache { bytes_max, slots: BTreeMap::new() }
    }

    pub fn bytes(&self) -> u64 {
        self.slots.values().map(|it| it.bytes).sum()
    }

    pub fn get(&mut self, extent: Extent, now: Instant) -> Option<Download> {
        let slot = self.slots.get_mut(&extent)?;
        match slot.download {
            // A reader that asks rarely learns of the failure, too.
            Download::Failed(_) if now.since(slot.used_at) >= FRESH => {
                return self.slots.remove(&extent).map(|it| it.download);
            }
            Download::Failed(_) => {}
            _ => slot.used_at = now,
        }
        Some(slot.download.clone())
    }

    /// Returns whether the download may begin. Those that nobody waits for yet get half of the room.
    pub fn reserve(&mut self, extent: Extent, is_ahead: bool, now: Instant) -> bool {
        let (bytes, share) = (u64::from(extent.len).max(SLOT_BYTES_MIN), 1 + u32::from(is_ahead));
        let is_running = |slot: &&Slot| slot.download == Download::Running;
        let stays = |slot: &&Slot| {
            is_running(slot) || (!slot.is_spent && now.since(slot.used_at) < FRESH * share.pow(3))
        };
        let staying: u64 = self.slots.values().filter(stays).map(|it| it.bytes).sum();
        // A batch that is larger than the cache can be read all the same.
        let fits = staying + bytes <= self.bytes_max / u64::from(share)
            || (!is_ahead && staying <= self.bytes_max / 2);
        if !fits || self.slots.values().filter(is_running).count() >= LOADING_MAX / share as usize {
            return false;
        }
        let mut excess = (self.bytes() + bytes).saturating_sub(self.bytes_max);
        while excess > 0
            && let Some((&oldest, slot)) = self
                .slots
                .iter()
                .filter(|it| !stays(&it.1))
                .min_by_key(|(_, it)| (!it.is_spent, it.used_at))
        {
            excess = excess.saturating_sub(slot.bytes);
            self.slots.remove(&oldest);
        }
        let replaced = self.slots.insert(
            extent,
            Slot { download: Download::Running, bytes, used_at: now, is_spent: false },
        );
        assert!(replaced.is_none(), "the readers of the same bytes share one download");
        true
    }

    pub fn finish(&mut self, extent: Extent, download: Download, now: Instant) {
        let slot = self.slots.get_mut(&extent).expect("a running download keeps its slot");
        assert!(slot.download == Download::Running, "a download ends once");

        if let Download::Index(index) = &download {
            slot.bytes = slot
                .bytes
                .max((size_of_val(&index.blocks[..]) + size_of_val(&index.aborted[..])) as u64);
        }
        (slot.download, slot.used_at) = (download, now);
    }

    pub fn on_spent(&mut self, extent: Extent) {
        self.slots.entry(extent).and_modify(|it| it.is_spent = true);
    }

    pub fn remove_idle(&mut self, idle_max: Duration, now: Instant) {
        self.slots
            .retain(|_, it| it.download == Download::Running || now.since(it.used_at) < idle_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_hangs_takes_no_more_memory_and_unread_blocks_stay() {
        let (mut cache, now) = (DownloadCache::new(4 << 20), Instant::default());
        let block = |at| Extent { at, len: 1 << 20, ..Extent::default() };
        assert_eq!([0, 1, 2].map(|at| cache.reserve(block(at), true, now)), [true, true, false]);
        assert_eq!([2, 3, 4].map(|at| cache.reserve(block(at), false, now)), [true, true, false]);
        let idle_max = Duration::from_secs(60);
        let later = now.after(2 * idle_max);
        cache.remove_idle(idle_max, later);
        assert!(!cache.reserve(block(4), false, later));
        (0..4).for_each(|at| cache.finish(block(at), Download::Blocks(Bytes::new()), later));
        assert!(!cache.reserve(block(4), false, later));
        cache.on_spent(block(2));
        assert!(cache.reserve(block(4), false, later));
        assert_eq!((cache.get(block(2), later), cache.bytes()), (None, 4 << 20));
        assert!(cache.reserve(block(5), false, later.after(FRESH)));
    }
}
