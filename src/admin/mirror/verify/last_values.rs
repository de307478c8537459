//! Decides whether two logs that may be compacted end with the same value for each key. Pure.
//!
//! A key is forgotten when both logs have its record, because whatever came before no longer counts.
//! So equal logs need no memory for keys, and one pass.
//!
//! That leaves one doubt. If only one log has a key's last tombstone, the other must have no value
//! at all, and may have a forgotten one. A Bloom filter of the forgotten keys rules that out for
//! nearly all keys, and a second pass that forgets none of the others decides the rest.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::records::record::Record;

/// They take about 150 MiB. A partition with more undecided keys is compared in parts.
const KEYS_MAX: usize = 4_000_000;
const FILTER_BITS_PER_OFFSET: u64 = 64;
/// 64 MiB.
const FILTER_BITS_MAX: u64 = 1 << 29;
const FILTER_PROBES: u64 = 4;

/// A key by its hash. Among the keys that are held together, a collision is as good as impossible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(u64);

/// The keys that one pass compares.
#[derive(Clone, Debug)]
pub(super) enum Keys {
    /// One of `count` equal parts of all keys.
    Part { index: u64, count: u64 },
    /// These keys, of which none is forgotten.
    Doubtful(BTreeSet<Key>),
}

pub(super) struct LastValues {
    keys: Keys,
    undecided: BTreeMap<Key, Undecided>,
    /// The Bloom filter of the keys that were forgotten with a value.
    forgotten: Vec<u64>,
}

#[derive(Clone, Copy, Default)]
struct Undecided {
    /// Of the key's last record in either log.
    offset: i64,
    /// At the source, and in the copy.
    last: [Last; 2],
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Last {
    /// The log has no record of the key, or only those that were forgotten.
    #[default]
    Unknown,
    Tombstone,
    /// A value that both logs have.
    SharedValue,
    OwnValue,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Equal,
    /// The key of the record at this offset has different last values.
    Differs {
        offset: i64,
    },
    /// These keys need a pass of their own.
    Doubtful(BTreeSet<Key>),
}

impl Key {
    /// `None` for a record without a key, which compaction drops.
    pub(super) fn of(record: &Record) -> Option<Key> {
        let key = record.key.as_ref()?;

        let mut hash = mix(key.len() as u64);
        for bytes in key.chunks(8) {
            let mut word = [0; 8];
            word[..bytes.len()].copy_from_slice(bytes);
            hash = mix(hash ^ u64::from_le_bytes(word));
        }
        Some(Key(hash))
    }
}

/// A step of SplitMix64. Each bit of the result depends on all bits of `value`.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

impl Keys {
    pub(super) const ALL: Keys = Keys::Part { index: 0, count: 1 };

    /// Two parts that together have the same keys.
    pub(super) fn halves(&self) -> [Keys; 2] {
        let Keys::Part { index, count } = *self else {
            unreachable!("the doubtful keys were in memory together before");
        };
        [index, index + count].map(|index| Keys::Part { index, count: 2 * count })
    }

    fn contains(&self, key: Key) -> bool {
        match self {
            Keys::Part { index, count } => key.0 % count == *index,
            Keys::Doubtful(keys) => keys.contains(&key),
        }
    }
}

impl LastValues {
    /// For a pass over so many offsets.
    pub(super) fn new(keys: Keys, offset_count: u64) -> LastValues {
        let bits = offset_count.max(1).saturating_mul(FILTER_BITS_PER_OFFSET).min(FILTER_BITS_MAX);
        LastValues { keys, undecided: BTreeMap::new(), forgotten: vec![0; (bits / 64) as usize] }
    }

    /// `pair` has the record at `offset` of each log. If both have one, they are equal.
    pub(super) fn add(&mut self, offset: i64, pair: [Option<&Record>; 2]) {
        let Some(record) = pair[0].or(pair[1]) else { return };
        let Some(key) = Key::of(record).filter(|key| self.keys.contains(*key)) else { return };
        let is_shared = pair.iter().all(Option::is_some);

        if is_shared && matches!(self.keys, Keys::Part { .. }) {
            self.undecided.remove(&key);
            if record.value.is_some() {
                self.bits_of(key).for_each(|bit| self.forgotten[bit / 64] |= 1 << (bit % 64));
            }
            return;
        }

        let undecided = self.undecided.entry(key).or_default();
        undecided.offset = offset;
        for (last, _) in undecided.last.iter_mut().zip(pair).filter(|(_, own)| own.is_some()) {
            *last = match record.value {
                None => Last::Tombstone,
                Some(_) if is_shared => Last::SharedValue,
                Some(_) => Last::OwnValue,
            };
        }

        // Neither log has a value, whatever comes next.
        let lacks_value = |last: Last| matches!(last, Last::Unknown | Last::Tombstone);
        if undecided.last.into_iter().all(lacks_value) && !self.may_have_forgotten(key) {
            self.undecided.remove(&key);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.undecided.len() > KEYS_MAX
    }

    /// One log may have removed a record for this one, which lies behind the compared offsets.
    pub(super) fn on_later(&mut self, record: &Record) {
        if let Some(key) = Key::of(record) {
            self.undecided.remove(&key);
        }
    }

    pub(super) fn verdict(&self) -> Verdict {
        let mut doubtful = BTreeSet::new();
        let mut differing = None::<i64>;
        for (key, Undecided { offset, last }) in &self.undecided {
            match last {
                [Last::Tombstone, Last::Tombstone] | [Last::SharedValue, Last::SharedValue] => {}
                [Last::Tombstone, Last::Unknown] | [Last::Unknown, Last::Tombstone] => {
                    doubtful.insert(*key);
                }
                _ => differing = Some(differing.map_or(*offset, |first| first.min(*offset))),
            }
        }

        match differing {
            Some(offset) => Verdict::Differs { offset },
            None if doubtful.is_empty() => Verdict::Equal,
            None => Verdict::Doubtful(doubtful),
        }
    }

    fn may_have_forgotten(&self, key: Key) -> bool {
        self.bits_of(key).all(|bit| self.forgotten[bit / 64] & (1 << (bit % 64)) != 0)
    }

    fn bits_of(&self, Key(hash): Key) -> impl Iterator<Item = usize> + use<> {
        let bits = self.forgotten.len() as u64 * 64;
        let step = hash.rotate_left(32) | 1;
        (0..FILTER_PROBES)
            .map(move |probe| (hash.wrapping_add(probe.wrapping_mul(step)) % bits) as usize)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    /// A record of the history, and which of the two logs have it.
    type Written = (u8, bool, [bool; 2]);

    fn pass(keys: Keys, history: &[Written]) -> LastValues {
        let mut values = LastValues::new(keys, history.len() as u64);
        for (offset, (key, has_value, logs)) in (0..).zip(history) {
            let key = Some(Bytes::from(vec![*key]));
            let record = Record { key, value: has_value.then(Bytes::new), ..Record::default() };
            values.add(offset, logs.map(|has_it| has_it.then_some(&record)));
        }
        values
    }

    fn is_equal(keys: Keys, history: &[Written]) -> bool {
        match pass(keys, history).verdict() {
            Verdict::Doubtful(keys) => {
                pass(Keys::Doubtful(keys), history).verdict() == Verdict::Equal
            }
            verdict => verdict == Verdict::Equal,
        }
    }

    #[test]
    fn logs_that_differ_only_by_compaction_need_one_pass_and_keep_no_key() {
        let only_copy = [false, true];
        let history = [
            (1, true, only_copy),
            (2, true, only_copy),
            (3, true, [true; 2]),
            (1, true, [true; 2]),
            (2, false, only_copy),
        ];

        let values = pass(Keys::ALL, &history);
        assert!(values.undecided.is_empty());
        assert_eq!(values.verdict(), Verdict::Equal);
    }

    proptest! {
        #[test]
        fn the_verdict_is_that_of_remembering_all_keys(
            history in prop::collection::vec((0..3_u8, any::<bool>(), any::<[bool; 2]>()), 0..8),
        ) {
            let last_value = |key: u8, log: usize| {
                let last = history.iter().rposition(|record| record.0 == key && record.2[log]);
                last.filter(|at| history[*at].1)
            };
            let expected = (0..3).all(|key| last_value(key, 0) == last_value(key, 1));

            prop_assert_eq!(is_equal(Keys::ALL, &history), expected);
            let halves = Keys::ALL.halves();
            prop_assert_eq!(halves.into_iter().all(|half| is_equal(half, &history)), expected);
        }
    }
}
