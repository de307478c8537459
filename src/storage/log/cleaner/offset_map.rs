//! The latest offset of each key, in bounded memory.
//!
//! Instead of keys it stores keyed hashes of 128 bits. Each map has a new random hash key, so nobody can
//! choose two keys that collide. Uses open addressing. Pure.

use ottla_base::types::Offset;
use siphasher::sip128::{Hash128, SipHasher13};

/// The hash of a key, and its latest offset plus one. 0 marks a free entry.
type Entry = [u64; 3];

const ENTRY_BYTES: usize = size_of::<Entry>();

/// Valid only for the map that computed it.
#[derive(Clone, Copy)]
pub struct KeyHash(Hash128);

pub struct OffsetMap {
    entries: Vec<Entry>,
    len: usize,
    len_max: usize,
    hasher: SipHasher13,
}

impl OffsetMap {
    /// A map for up to `keys_max` keys in `bytes_max` bytes, of which the part `load_factor` may be filled.
    pub fn new(keys_max: u64, bytes_max: usize, load_factor: f64, hash_key: [u8; 16]) -> OffsetMap {
        let load_factor = load_factor.clamp(0.01, 1.0);
        let wanted = (keys_max as f64 / load_factor).ceil() as usize;
        let entries = wanted.saturating_add(1).min(bytes_max / ENTRY_BYTES).max(2);
        // One entry always remains free, so that every search ends.
        let len_max = ((entries as f64 * load_factor) as usize).clamp(1, entries - 1);
        let hasher = SipHasher13::new_with_key(&hash_key);
        OffsetMap { entries: vec![[0; 3]; entries], len: 0, len_max, hasher }
    }

    /// Sets the latest offset of a key. Returns false if the map is full.
    #[must_use]
    pub fn put(&mut self, KeyHash(hash): KeyHash, offset: Offset) -> bool {
        let at = self.find(hash);
        let next = u64::try_from(offset.0).expect("a record has an offset") + 1;
        let [.., known] = self.entries[at];
        assert!(known < next, "keys are read in the order of the log");
        if known == 0 {
            if self.len >= self.len_max {
                return false;
            }
            self.len += 1;
        }
        self.entries[at] = [hash.h1, hash.h2, next];
        true
    }

    pub fn latest(&self, KeyHash(hash): KeyHash) -> Option<Offset> {
        let [.., next] = self.entries[self.find(hash)];
        next.checked_sub(1).map(|offset| Offset(offset as i64))
    }

    pub fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash(self.hasher.hash(key))
    }

    /// Loads the entries of these keys into the cache of the processor. An entry may span two of its lines.
    pub fn prefetch(&self, keys: impl Iterator<Item = KeyHash>) {
        let entries = keys.map(|KeyHash(hash)| &self.entries[self.first_index(hash)]);
        std::hint::black_box(entries.fold(0, |all, [first, _, last]| all ^ first ^ last));
    }

    fn first_index(&self, hash: Hash128) -> usize {
        ((u128::from(hash.h1) * self.entries.len() as u128) >> 64) as usize
    }

    /// The index of the key's entry, or of the free entry for it.
    fn find(&self, hash: Hash128) -> usize {
        let len = self.entries.len();
        let mut at = self.first_index(hash);
        while self.entries[at][2] != 0 && self.entries[at][..2] != [hash.h1, hash.h2] {
            at = if at + 1 == len { 0 } else { at + 1 };
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_knows_the_latest_offset_of_each_key() {
        let mut map = OffsetMap::new(50_000, 10 << 20, 0.9, [7; 16]);
        let mut model = BTreeMap::new();
        for offset in 0..50_000u64 {
            let key = (offset * offset % 20_011).to_be_bytes();
            assert!(map.put(map.hash(&key), Offset(offset as i64)));
            model.insert(key, offset as i64);
        }
        assert_eq!(map.len, model.len());
        assert!(
            model.iter().all(|(key, &offset)| map.latest(map.hash(key)) == Some(Offset(offset)))
        );
        assert_eq!(map.latest(map.hash(b"another")), None);
    }

    #[test]
    fn it_takes_no_more_than_it_was_allowed() {
        let mut map = OffsetMap::new(1000, 100 * ENTRY_BYTES, 0.5, [7; 16]);
        let taken = (0..100u8)
            .take_while(|key| map.put(map.hash(&[*key]), Offset(i64::from(*key))))
            .count();
        assert_eq!(taken, 50);
        assert!(map.put(map.hash(&[7]), Offset(1000)), "a key that it has needs no room");
        assert_eq!(map.latest(map.hash(&[7])), Some(Offset(1000)));
    }

    #[test]
    fn odd_options_still_leave_room_for_a_key_and_an_end_of_the_search() {
        for load_factor in [-1.0, 0.0, 1.0, 5.0, f64::NAN] {
            let mut map = OffsetMap::new(1, 0, load_factor, [7; 16]);
            assert!(map.put(map.hash(b"a"), Offset(0)), "{load_factor}");
            assert_eq!(map.latest(map.hash(b"b")), None);
        }
    }
}
