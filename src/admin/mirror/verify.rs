//! `ottla mirror verify`: reads the committed records of both clusters, and compares them.
//!
//! Two records at one offset must be equal. In a compacted topic, a record may be missing on one
//! side, but each key must have its last value at the same offset. The offsets that only one side
//! has reached are not compared, and `omissions` judges those that only the source still has.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;

use super::batches::{self, Content};
use super::layout::{Layout, Options, Place, Topics};
use super::promotion::Selection;
use super::requests::{self, Fetch, PARTITION_BYTES_MAX, Wanted};
use super::rounds::not_yet;
use super::trouble::{Failed, Step, Stop, Trouble};
use super::{Clusters, Patterns, creation, omissions, retry};
use crate::client::CallError;
use crate::client::aborted::AbortedTransactions;
use crate::client::fetch::{EARLIEST, LATEST};
use crate::client::offsets::Isolation;
use crate::protocol::records::batch::Batch;
use crate::{Admin, Error, Retries, only};

/// The keys of a partition that need more memory are compared in several passes.
const KEYS_BYTES_MAX: usize = 64 << 20;
/// What the map needs for a key, beside its bytes.
const KEY_OVERHEAD_BYTES: usize = 100;
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// Retention may delete the first records while they are read. The comparison then begins again.
const ATTEMPTS_MAX: u32 = 5;

#[derive(Clone, Debug, Serialize)]
pub struct Verified {
    pub topic: String,
    pub partition: i32,
    /// The offsets that were compared.
    pub from: i64,
    pub to: i64,
    /// The records that both clusters have, and that are equal.
    pub records: u64,
    /// The committed offsets behind `to` that only the source has so far.
    pub lag: i64,
    /// The first difference.
    pub difference: Option<String>,
}

/// One side of a partition.
#[derive(Clone)]
struct Side<'a> {
    admin: &'a Admin,
    step: Step,
    place: Place,
}

/// The committed records of one side, in the order of their offsets.
struct Records<'a> {
    side: Side<'a>,
    /// The offsets that have not been fetched.
    unread: Range<i64>,
    from: i64,
    batches: VecDeque<Batch>,
    records: VecDeque<(i64, Content)>,
}

/// For the keys of one pass, the offset of the last value at the source and in the copy.
struct LastValues {
    pass: u32,
    passes: u32,
    offsets: BTreeMap<Box<[u8]>, [Option<i64>; 2]>,
    bytes: usize,
}

enum Comparison {
    Equal { records: u64 },
    Differs(String),
}

/// Calls `on_verified` for each partition of the selected mirrors, and of former ones.
pub async fn verify(
    clusters: &Clusters,
    names: &Patterns,
    on_verified: &mut (dyn FnMut(Verified) + Send),
) -> Result<(), Failed> {
    let Clusters { source, copy, .. } = clusters;
    let names = Patterns(Selection::read(copy, names).await?.all());
    let layout = retry(copy, || Layout::read(clusters, &names)).await?;
    let options =
        creation::read_options(source, &Vec::from_iter(names.0.iter().map(String::as_str))).await?;
    let early_deletions = || async {
        omissions::early_deletions(clusters, &Layout::read(clusters, &names).await?, &options).await
    };
    let mut early_deletions = retry(copy, early_deletions).await?;

    for (name, topic) in &layout.copy.by_name {
        let stop = layout.stopped.get(name).cloned();
        let original = layout.source.by_name.get(name).ok_or(Stop::NoTopic);
        let original = stop
            .map_or(original, Err)
            .map_err(|stop| Trouble::from(stop).into_failed().of(name))?;

        // A source whose options are hidden may be compacted, too.
        let compacts = |options: &Options| {
            options.get("cleanup.policy").is_none_or(|policy| policy.contains("compact"))
        };
        let at_source = options.get(name).and_then(Option::as_ref);
        let may_be_compacted = at_source.is_none_or(compacts) || compacts(&topic.options);

        for (index, place) in original.places.iter().enumerate() {
            let Some(copied) = topic.places.get(index) else {
                return Err(not_yet(format!("{place} has no copy yet")));
            };
            let sides = [
                Side { admin: source, step: Step::ReadSource, place: place.clone() },
                Side { admin: copy, step: Step::ReadCopy, place: copied.clone() },
            ];
            let verified = verify_partition(sides, may_be_compacted).await;
            let mut verified = verified.map_err(|failed| failed.of(place))?;
            verified.difference = verified.difference.or(early_deletions.remove(&place.id()));
            on_verified(verified);
        }
    }
    Ok(())
}

async fn verify_partition(
    mut sides: [Side<'_>; 2],
    may_be_compacted: bool,
) -> Result<Verified, Failed> {
    let mut attempts = 1;
    loop {
        let original = sides[0].range().await?;
        let copied = sides[1].range().await?;
        let to = original.end.min(copied.end);
        let common = original.start.max(copied.start).min(to)..to;

        let (records, difference) = match compare(&sides, &common, may_be_compacted).await {
            Err(failed) if failed.has_moved() && attempts < ATTEMPTS_MAX => {
                attempts += 1;
                continue;
            }
            Err(failed) => return Err(failed),
            Ok(Comparison::Equal { records }) => (records, None),
            Ok(Comparison::Differs(difference)) => (0, Some(difference)),
        };
        return Ok(Verified {
            topic: sides[0].place.topic.to_string(),
            partition: sides[0].place.index,
            from: common.start,
            to,
            records,
            lag: original.end - to,
            difference,
        });
    }
}

async fn compare(
    sides: &[Side<'_>; 2],
    offsets: &Range<i64>,
    may_be_compacted: bool,
) -> Result<Comparison, Failed> {
    let mut passes = 1;
    let mut pass = 0;
    loop {
        let keys = LastValues { pass, passes, offsets: BTreeMap::new(), bytes: 0 };
        match compare_once(sides, offsets, may_be_compacted.then_some(keys)).await? {
            Some(Comparison::Equal { .. }) if pass + 1 < passes => pass += 1,
            Some(comparison) => return Ok(comparison),
            None => {
                passes *= 2;
                pass = 0;
            }
        }
    }
}

/// Without `keys`, each record must be on both sides. `None` if the keys need too much memory.
async fn compare_once(
    sides: &[Side<'_>; 2],
    offsets: &Range<i64>,
    mut keys: Option<LastValues>,
) -> Result<Option<Comparison>, Failed> {
    let mut readers = sides.clone().map(|side| Records::new(side, offsets.clone()));
    let mut equal = 0;
    loop {
        let heads = [readers[0].next_offset().await?, readers[1].next_offset().await?];
        let Some(offset) = heads.into_iter().flatten().min() else { break };
        let pair = readers.each_mut().map(|reader| reader.take(offset));

        let difference = match &pair {
            [Some(original), Some(copied)] if original != copied => Some("the records differ at"),
            [Some(_), None] if keys.is_none() => Some("only the source has"),
            [None, Some(_)] if keys.is_none() => Some("only the copy has"),
            _ => None,
        };
        if let Some(words) = difference {
            return Ok(Some(Comparison::Differs(format!("{words} offset {offset}"))));
        }
        equal += u64::from(pair.iter().all(Option::is_some));

        if let Some(keys) = &mut keys {
            keys.add(offset, &pair);
            if keys.bytes > KEYS_BYTES_MAX && keys.offsets.len() > 1 {
                return Ok(None);
            }
        }
    }

    let difference = match keys {
        Some(keys) => keys.first_difference(sides, offsets.end).await?,
        None => None,
    };
    Ok(Some(difference.map_or(Comparison::Equal { records: equal }, Comparison::Differs)))
}

impl LastValues {
    /// `pair` has the record at `offset` of each side.
    fn add(&mut self, offset: i64, pair: &[Option<Content>; 2]) {
        for (side, content) in pair.iter().enumerate() {
            // Compaction drops the records without a key.
            let Some(Content { record, .. }) = content else { continue };
            let Some(key) = &record.key else { continue };
            if crc32c::crc32c(key) % self.passes != self.pass {
                continue;
            }

            if !self.offsets.contains_key(&key[..]) {
                self.bytes += key.len() + KEY_OVERHEAD_BYTES;
                self.offsets.insert(key[..].into(), [None; 2]);
            }
            let last = self.offsets.get_mut(&key[..]).expect("it was just added");
            last[side] = record.value.is_some().then_some(offset);
        }
    }

    /// `end` is that of the offsets that were compared.
    async fn first_difference(
        mut self,
        sides: &[Side<'_>; 2],
        end: i64,
    ) -> Result<Option<String>, Failed> {
        self.offsets.retain(|_, [at_source, in_copy]| at_source != in_copy);

        // One side may have removed a record for a later one that lies behind the compared offsets.
        for mut side in sides.clone() {
            if self.offsets.is_empty() {
                break;
            }
            let later = end..side.range().await?.end;
            let mut reader = Records::new(side, later);
            while let Some(offset) = reader.next_offset().await? {
                let key = reader.take(offset).and_then(|content| content.record.key);
                self.offsets.remove(&key.unwrap_or_default()[..]);
            }
        }

        let first = self.offsets.values().flatten().flatten().min();
        Ok(first.map(|offset| format!("the key at offset {offset} has another last value")))
    }
}

impl Side<'_> {
    /// The start, and the last stable offset.
    async fn range(&mut self) -> Result<Range<i64>, Failed> {
        let mut retries = self.admin.retries();
        loop {
            match async { Ok(self.offset(EARLIEST).await?..self.offset(LATEST).await?) }.await {
                Err(failed) => self.prepare_retry(failed, &mut retries).await?,
                range => return range,
            }
        }
    }

    async fn offset(&self, timestamp: i64) -> Result<i64, Failed> {
        let committed = Isolation::ReadCommitted;
        let found =
            requests::offsets(self.admin, self.step, &[&self.place], timestamp, committed).await;
        only(found).map_err(|error| self.step.failed(error))?
    }

    /// Waits, and looks for the leader again. Returns `failed` if there is no next attempt.
    async fn prepare_retry(
        &mut self,
        failed: Failed,
        retries: &mut Retries<'_>,
    ) -> Result<(), Failed> {
        if !failed.is_transient() || !retries.pause().await {
            return Err(failed);
        }

        let name = Patterns(vec![self.place.topic.to_string()]);
        let topics = Topics::read(self.admin, self.step, &name).await?;
        let is_same = |place: &&Place| {
            (place.topic_id, place.index) == (self.place.topic_id, self.place.index)
        };
        if let Some(place) = topics.places().into_iter().find(is_same) {
            self.place = place.clone();
        }
        Ok(())
    }
}

impl<'a> Records<'a> {
    fn new(side: Side<'a>, unread: Range<i64>) -> Records<'a> {
        let from = unread.start;
        Records { side, unread, from, batches: VecDeque::new(), records: VecDeque::new() }
    }

    /// The offset of the next record. `None` at the end.
    async fn next_offset(&mut self) -> Result<Option<i64>, Failed> {
        let admin = self.side.admin;
        while self.records.is_empty() {
            if let Some(batch) = self.batches.pop_front() {
                for record in batches::contents(&batch, admin.transport.batch_bytes_max()) {
                    let record =
                        record.map_err(|error| self.side.step.failed(CallError::from(error)))?;
                    self.records
                        .extend((self.from..self.unread.end).contains(&record.0).then_some(record));
                }
            } else if self.unread.is_empty() {
                return Ok(None);
            } else {
                let mut retries = admin.retries();
                while let Err(failed) = self.fetch().await {
                    self.side.prepare_retry(failed, &mut retries).await?;
                }
            }
        }
        Ok(self.records.front().map(|(offset, _)| *offset))
    }

    /// The next record, if it is at `offset`.
    fn take(&mut self, offset: i64) -> Option<Content> {
        self.records.pop_front_if(|(next, _)| *next == offset).map(|(_, content)| content)
    }

    async fn fetch(&mut self) -> Result<(), Failed> {
        let Side { admin, step, place } = &self.side;
        let failed = |error: Error| step.failed(error);
        let fetch = Fetch {
            step: *step,
            isolation: Isolation::ReadCommitted,
            wait: FETCH_WAIT,
            bytes_min: 1,
            bytes_max: PARTITION_BYTES_MAX,
        };
        let wanted = [Wanted { place, offset: self.unread.start, bytes_max: PARTITION_BYTES_MAX }];
        let node = place.known_leader().map_err(failed)?;
        let data = only(fetch.send(admin, node, &wanted).await?.results).map_err(failed)??;

        let records = requests::records_of(&data);
        let batches =
            Batch::split_all(records).map_err(|error| step.failed(CallError::from(error)))?;
        let Some(last) = batches.last() else {
            return Err(not_yet(format!("a leader sent no batch at offset {}", self.unread.start)));
        };
        self.unread.start = last.next_offset().0;

        let mut aborted = AbortedTransactions::new(&data.aborted_transactions.unwrap_or_default());
        for batch in batches {
            batch.verify_crc().map_err(|error| step.failed(CallError::from(error)))?;
            if aborted.is_committed(&batch) && !batch.is_control() {
                self.batches.push_back(batch);
            }
        }
        Ok(())
    }
}
