//! `ottla mirror verify`: reads the committed records of both clusters, and compares them.
//!
//! Two records at one offset must be equal. In a compacted topic, a record may be missing on one
//! side, but each key must have its last value at the same offset. The offsets that only one side
//! has reached are not compared, and `findings` judges those that only the source still has.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use ottla_client::CallError;
use ottla_client::aborted::AbortedTransactions;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_client::offsets::Isolation;
use ottla_protocol::records::batch::Batch;
use serde::Serialize;

use self::last_values::{Keys, LastValues, Verdict};
use super::batches::{self, Content};
use super::findings::schemas::{SchemaUse, TopicUse};
use super::findings::{Finding, Moment, Survey, records};
use super::layout::{self, Options, Place, Topics};
use super::promotion::Selection;
use super::requests::{self, Fetch, Wanted};
use super::rounds::not_yet;
use super::trouble::{Failed, Step, Stop, Trouble};
use super::{Clusters, Patterns, retry};
use crate::words::examples;
use crate::{Admin, Error, Retries, only};

mod last_values;

/// A fetch may end with a part of a batch, which comes again. In a large one that is a small share.
const FETCH_BYTES_MAX: u32 = 8 << 20;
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

enum Comparison {
    Equal { records: u64 },
    Differs(String),
}

/// Calls `on_verified` for each partition of the selected mirrors, and of former ones, unless the
/// source has deleted their topic.
pub async fn verify(
    clusters: &Clusters,
    names: &Patterns,
    on_verified: &mut (dyn FnMut(Verified) + Send),
) -> Result<Vec<Finding>, Failed> {
    let Clusters { source, copy, .. } = clusters;
    let selection = Selection::read(copy, names).await?;
    let mut selected = selection.all();
    selected.sort_unstable();

    let early_deletions = || async {
        let survey = Survey::read(clusters, names).await?;
        Ok((records::early_deletions(&survey).await?, survey))
    };
    let (mut early_deletions, survey) = retry(copy, early_deletions).await?;

    // The layout knows that only of mirrors, and not of former ones.
    let missing = selected.iter().filter(|name| !survey.layout.source.by_name.contains_key(*name));
    let deleted = layout::deleted_among(source, &Vec::from_iter(missing.cloned())).await?;

    let mut schemas = SchemaUse::default();
    let mut failure = None;
    for name in selected.iter().filter(|name| !deleted.contains(name)) {
        let mut on_partition = |mut verified: Verified| {
            let id = (verified.topic.clone(), verified.partition);
            verified.difference = verified.difference.or(early_deletions.remove(&id));
            on_verified(verified);
        };
        match verify_topic(clusters, &survey, name, schemas.of_topic(name), &mut on_partition).await
        {
            // The next topic may wait for the same broker.
            Err(failed) if matches!(*failed.error, Error::Call { .. }) => return Err(failed),
            Err(failed) => _ = failure.get_or_insert(failed),
            Ok(()) => {}
        }
    }
    failure.map_or(Ok(()), Err)?;

    // The comparison may have taken hours.
    let survey = Survey::read(clusters, names).await?;
    let mut findings = survey.findings(&Patterns::all(), Moment::Running, Some(&schemas)).await;
    if !deleted.is_empty() {
        let text = format!("the records of {}, which the source has deleted", examples(deleted));
        findings.push(Finding::unchecked(text));
    }
    Ok(findings)
}

async fn verify_topic(
    clusters: &Clusters,
    Survey { layout, options, .. }: &Survey<'_>,
    name: &str,
    schemas: &mut TopicUse,
    on_verified: &mut (dyn FnMut(Verified) + Send),
) -> Result<(), Failed> {
    let Some(topic) = layout.copy.by_name.get(name) else {
        return Err(not_yet(format!("the copy of {name} has just been deleted")));
    };
    let stop = layout.stopped.get(name).cloned();
    let original = stop.map_or(layout.source.by_name.get(name).ok_or(Stop::NoTopic), Err);
    let original = original.map_err(|stop| Trouble::from(stop).into_failed().of(name))?;

    // A source whose options are hidden may be compacted, too.
    let compacts = |options: &Options| {
        options.get("cleanup.policy").is_none_or(|policy| policy.contains("compact"))
    };
    let at_source = options.get(name).and_then(|known| Some(&known.as_ref()?.values));
    let may_be_compacted = at_source.is_none_or(compacts) || compacts(&topic.options);

    for (index, place) in original.places.iter().enumerate() {
        let Some(copied) = topic.places.get(index) else {
            return Err(not_yet(format!("{place} has no copy yet")));
        };
        let sides = [
            Side { admin: &clusters.source, step: Step::ReadSource, place: place.clone() },
            Side { admin: &clusters.copy, step: Step::ReadCopy, place: copied.clone() },
        ];
        let verified = verify_partition(sides, may_be_compacted, schemas).await;
        on_verified(verified.map_err(|failed| failed.of(place))?);
    }
    Ok(())
}

async fn verify_partition(
    mut sides: [Side<'_>; 2],
    may_be_compacted: bool,
    schemas: &mut TopicUse,
) -> Result<Verified, Failed> {
    let mut attempts = 1;
    loop {
        let original = sides[0].range().await?;
        let copied = sides[1].range().await?;
        let to = original.end.min(copied.end);
        let common = original.start.max(copied.start).min(to)..to;

        let (records, difference) = match compare(&sides, &common, may_be_compacted, schemas).await
        {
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
    schemas: &mut TopicUse,
) -> Result<Comparison, Failed> {
    let mut passes = vec![Keys::ALL];
    let mut records = 0;
    while let Some(keys) = passes.pop() {
        let offset_count = (offsets.end - offsets.start) as u64;
        let mut values = may_be_compacted.then(|| LastValues::new(keys.clone(), offset_count));

        match compare_once(sides, offsets, values.as_mut(), schemas).await? {
            Some(Comparison::Equal { records: equal }) => records = equal,
            Some(differs) => return Ok(differs),
            None => {
                passes.extend(keys.halves());
                continue;
            }
        }

        let Some(values) = values else { continue };
        match verdict(values, sides, offsets.end).await? {
            Verdict::Equal => {}
            Verdict::Doubtful(keys) => passes.push(Keys::Doubtful(keys)),
            Verdict::Differs { offset } => {
                let words = format!("the key at offset {offset} has another last value");
                return Ok(Comparison::Differs(words));
            }
        }
    }
    Ok(Comparison::Equal { records })
}

/// Without `values`, each record must be on both sides. `None` if the keys need too much memory.
async fn compare_once(
    sides: &[Side<'_>; 2],
    offsets: &Range<i64>,
    mut values: Option<&mut LastValues>,
    schemas: &mut TopicUse,
) -> Result<Option<Comparison>, Failed> {
    let mut readers = sides.clone().map(|side| Records::new(side, offsets.clone()));
    let mut equal = 0;
    loop {
        let heads = [readers[0].next_offset().await?, readers[1].next_offset().await?];
        let Some(offset) = heads.into_iter().flatten().min() else { break };
        let pair = readers.each_mut().map(|reader| reader.take(offset));

        let difference = match &pair {
            [Some(original), Some(copied)] if original != copied => Some("the records differ at"),
            [Some(_), None] if values.is_none() => Some("only the source has"),
            [None, Some(_)] if values.is_none() => Some("only the copy has"),
            _ => None,
        };
        if let Some(words) = difference {
            return Ok(Some(Comparison::Differs(format!("{words} offset {offset}"))));
        }
        equal += u64::from(pair.iter().all(Option::is_some));
        pair[1].iter().for_each(|copied| schemas.add(&copied.record));

        if let Some(values) = &mut values {
            values.add(offset, pair.each_ref().map(|side| Some(&side.as_ref()?.record)));
            if values.is_full() {
                return Ok(None);
            }
        }
    }
    Ok(Some(Comparison::Equal { records: equal }))
}

/// `end` is that of the offsets that were compared.
async fn verdict(
    mut values: LastValues,
    sides: &[Side<'_>; 2],
    end: i64,
) -> Result<Verdict, Failed> {
    for mut side in sides.clone() {
        if values.verdict() == Verdict::Equal {
            break;
        }

        let later = end..side.range().await?.end;
        let mut reader = Records::new(side, later);
        while let Some(offset) = reader.next_offset().await? {
            reader.take(offset).inspect(|content| values.on_later(&content.record));
        }
    }
    Ok(values.verdict())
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
            bytes_max: FETCH_BYTES_MAX,
        };
        let wanted = [Wanted { place, offset: self.unread.start, bytes_max: FETCH_BYTES_MAX }];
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
