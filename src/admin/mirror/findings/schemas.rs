//! Finds the schemas that mirrored records name, and that this cluster's registry lacks.
//!
//! A record names its schema by a zero byte and an id, and so does many a number by chance. So an
//! unknown id counts as a loss only with a second sign, and is a warning otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_client::CallError;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_client::offsets::Isolation;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::record::Record;
use ottla_schema::content::SchemaKey;
use ottla_schema::frame::{Frame, Part};

use super::Finding;
use crate::mirror::layout::{Place, Topics};
use crate::mirror::requests::{self, Fetch, PARTITION_BYTES_MAX, Wanted, all_of};
use crate::mirror::rounds::not_yet;
use crate::mirror::trouble::{Failed, Step};
use crate::words::examples;
use crate::{Admin, Error, schemas};

const PARTS: [Part; 2] = [Part::Key, Part::Value];

/// The first look at a partition, which shows whether its topic has schemas at all.
const FIRST_OFFSETS: i64 = 8;
/// The second look, at all partitions of the topics with schemas together.
const SECOND_OFFSETS: i64 = 200_000;
/// Producers wait during a promotion, so both looks together end at these limits.
const SCAN_BYTES_MAX: usize = 64 << 20;
const SCAN_TIME_MAX: Duration = Duration::from_secs(3);
const FETCH_BYTES_MAX: u32 = 8 << 20;
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// More ids in the keys or the values of one topic are likely numbers.
const IDS_MAX: usize = 500;
/// A registry counts its ids up, so one that came after the import is at most so far above the others.
const LATER_IDS_MAX: i32 = 200;
const LONG_BYTES: usize = 8;

/// The schemas that records name, by topic.
#[derive(Default)]
pub(in crate::mirror) struct SchemaUse(BTreeMap<String, TopicUse>);

/// In the order of `PARTS`.
#[derive(Default)]
pub(in crate::mirror) struct TopicUse([PartUse; 2]);

#[derive(Default)]
struct PartUse {
    ids: BTreeSet<SchemaKey>,
    has_more_ids: bool,
    /// A header names a schema, which is no chance.
    has_header: bool,
    /// Some bytes name no schema.
    has_plain: bool,
    /// Some bytes with an id are not as long as a number of 64 bits.
    has_other_size: bool,
}

/// What the registry of the copy has.
struct Registered {
    subjects: BTreeSet<String>,
    highest_id: Option<i32>,
}

/// Reads the newest records of the copy.
struct Scan<'a> {
    copy: &'a Admin,
    deadline: Instant,
    bytes: usize,
    used: SchemaUse,
}

impl TopicUse {
    pub(in crate::mirror) fn add(&mut self, record: &Record) {
        for (part, used) in PARTS.into_iter().zip(&mut self.0) {
            let Some(bytes) = part.of(record) else { continue };
            let Some(frame) = Frame::find(record, part).filter(Frame::may_have_schema) else {
                used.has_plain = true;
                continue;
            };

            used.has_header |= frame.is_in_header();
            used.has_other_size |= bytes.len() != LONG_BYTES;
            if used.ids.len() < IDS_MAX {
                used.ids.insert(frame.schema);
            } else {
                used.has_more_ids |= !used.ids.contains(&frame.schema);
            }
        }
    }

    fn has_ids(&self) -> bool {
        self.0.iter().any(|used| !used.ids.is_empty())
    }
}

impl PartUse {
    fn looks_like_schemas(&self) -> bool {
        self.has_header || self.has_other_size && !self.has_plain && !self.has_more_ids
    }

    /// An import that has brought a later id would have brought these, so the source has deleted them.
    fn are_older_than_known(&self, missing: &[SchemaKey]) -> bool {
        let newest_known = self.ids.iter().rfind(|key| !missing.contains(key));
        missing.iter().all(|key| matches!(key, SchemaKey::Id(_)) && Some(key) < newest_known)
    }
}

impl Registered {
    async fn read(copy: &Admin) -> Result<Registered, Failed> {
        let latest = schemas::latest_versions(copy).await.map_err(no_registry)?;
        let highest_id = latest.iter().map(|version| version.id).max();
        Ok(Registered {
            subjects: latest.into_iter().map(|version| version.subject).collect(),
            highest_id,
        })
    }

    fn may_precede(&self, key: &SchemaKey) -> bool {
        let (SchemaKey::Id(id), Some(highest)) = (key, self.highest_id) else { return false };
        (1..=LATER_IDS_MAX).contains(&id.saturating_sub(highest))
    }
}

impl SchemaUse {
    pub(in crate::mirror) fn of_topic(&mut self, name: &str) -> &mut TopicUse {
        self.0.entry(name.to_owned()).or_default()
    }

    pub(super) async fn missing_in(&self, copy: &Admin) -> Result<Vec<Finding>, Failed> {
        if !self.0.values().any(TopicUse::has_ids) {
            return Ok(Vec::new());
        }
        let registered = Registered::read(copy).await?;

        let mut findings = Vec::new();
        for (topic, TopicUse(parts)) in &self.0 {
            for (part, used) in PARTS.into_iter().zip(parts) {
                findings.extend(check_part(copy, &registered, topic, part, used).await?);
            }
        }
        Ok(findings)
    }
}

async fn check_part(
    copy: &Admin,
    registered: &Registered,
    topic: &str,
    part: Part,
    used: &PartUse,
) -> Result<Option<Finding>, Failed> {
    let is_value = part == Part::Value;
    let part = part.name();
    let has_subject = registered.subjects.contains(&format!("{topic}-{part}"));
    if !has_subject && !used.looks_like_schemas() {
        return Ok(None);
    }

    let is_in_use = registered.highest_id.is_some();
    let mut missing = Vec::new();
    for key in &used.ids {
        if !is_in_use || schemas::resolve(copy, *key).await.map_err(no_registry)?.is_none() {
            missing.push(*key);
        }
    }
    if missing.is_empty() {
        let why = format!("the {part}s of {topic} name more than {IDS_MAX} schemas");
        return Ok(used.has_more_ids.then(|| Finding::unchecked(why)));
    }

    // A composite key often begins with a small number, so keys count only with a subject.
    let is_near =
        missing.len() < used.ids.len() || missing.iter().any(|key| registered.may_precede(key));
    let is_served_here = has_subject || is_value && is_near;

    let is_certain = is_in_use && used.has_header
        || is_served_here && !used.has_plain && !used.are_older_than_known(&missing);
    let text = format!(
        "{part}s of {topic} name schemas that this cluster's registry lacks: {}. Run `ottla schema \
         import`, unless the clients keep their registry",
        examples(missing.iter().map(SchemaKey::to_string))
    );
    Ok(Some(if is_certain { Finding::loses(text) } else { Finding::differs(text) }))
}

fn no_registry(error: ottla_schema::rest::Error) -> Failed {
    Step::ReadCopy.failed(Error::Conflict(format!("the registry of this cluster: {error}")))
}

/// Checks the schemas of the newest records of the mirrors among `topics`.
pub(super) async fn of_newest(copy: &Admin, topics: &Topics) -> Result<Vec<Finding>, Failed> {
    let mirrors = topics.by_name.values().filter(|topic| topic.mirrors().is_some());
    let places = Vec::from_iter(mirrors.flat_map(|topic| &topic.places));
    let all = Isolation::ReadUncommitted;
    let starts =
        all_of(&places, requests::offsets(copy, Step::ReadCopy, &places, EARLIEST, all).await)?;
    let ends =
        all_of(&places, requests::offsets(copy, Step::ReadCopy, &places, LATEST, all).await)?;

    let mut logs = Vec::from_iter(
        places.into_iter().zip(starts.into_iter().zip(ends).map(|(start, end)| start..end)),
    );
    let deadline = copy.now().after(SCAN_TIME_MAX);
    let mut scan = Scan { copy, deadline, bytes: 0, used: SchemaUse::default() };
    let mut unchecked = scan.read(take_newest(&mut logs, FIRST_OFFSETS)).await?;

    logs.retain(|(place, _)| scan.used.of_topic(&place.topic).has_ids());
    let share = SECOND_OFFSETS / logs.len().max(1) as i64;
    unchecked.extend(scan.read(take_newest(&mut logs, share)).await?);
    let older = logs.iter().filter(|(_, offsets)| !offsets.is_empty());
    unchecked.extend(older.map(|(place, _)| place.topic.to_string()));

    let mut findings = scan.used.missing_in(copy).await?;
    if !unchecked.is_empty() {
        findings.push(Finding::unchecked(format!(
            "the schemas of the older records of {}. `ottla mirror verify` checks all",
            examples(unchecked)
        )));
    }
    Ok(findings)
}

/// Splits the last `count` offsets off each log.
fn take_newest<'a>(
    logs: &mut [(&'a Place, Range<i64>)],
    count: i64,
) -> Vec<(&'a Place, Range<i64>)> {
    let mut newest = Vec::new();
    for (place, offsets) in logs {
        let from = offsets.start.max(offsets.end - count);
        newest.push((*place, from..offsets.end));
        offsets.end = from;
    }
    newest
}

impl Scan<'_> {
    /// Returns the topics that it has not finished within its limits.
    async fn read(
        &mut self,
        mut unread: Vec<(&Place, Range<i64>)>,
    ) -> Result<BTreeSet<String>, Failed> {
        loop {
            unread.retain(|(_, offsets)| !offsets.is_empty());
            let is_spent = self.bytes >= SCAN_BYTES_MAX || self.copy.now() >= self.deadline;
            let Some((first, _)) = unread.first().filter(|_| !is_spent) else {
                return Ok(unread.iter().map(|(place, _)| place.topic.to_string()).collect());
            };

            let node = first.known_leader().map_err(|error| Step::ReadCopy.failed(error))?;
            let led = unread.iter_mut().filter(|(place, _)| place.leader == Some(node));
            self.fetch(node, led.collect()).await?;
        }
    }

    /// Moves the start of each range behind what has come.
    async fn fetch(
        &mut self,
        node: i32,
        led: Vec<&mut (&Place, Range<i64>)>,
    ) -> Result<(), Failed> {
        let step = Step::ReadCopy;
        let fetch = Fetch {
            step,
            isolation: Isolation::ReadUncommitted,
            wait: FETCH_WAIT,
            bytes_min: 1,
            bytes_max: FETCH_BYTES_MAX,
        };
        let wanted = Vec::from_iter(led.iter().map(|(place, offsets)| Wanted {
            place,
            offset: offsets.start,
            bytes_max: PARTITION_BYTES_MAX,
        }));
        let results = fetch.send(self.copy, node, &wanted).await?.results;

        for ((place, offsets), result) in led.into_iter().zip(results) {
            let records = match result {
                Ok(data) => requests::records_of(&data),
                // The mirror has deleted these records meanwhile.
                Err(failed) if failed.has_moved() => {
                    return Err(not_yet(format!("the start of {place} moves")));
                }
                Err(failed) => return Err(failed.of(place)),
            };
            self.bytes += records.len();

            let used = self.used.of_topic(&place.topic);
            for batch in
                Batch::split_all(records).map_err(|error| step.failed(CallError::from(error)))?
            {
                offsets.start = batch.next_offset().0;
                if batch.is_control() {
                    continue;
                }
                for record in batch.records(self.copy.transport.batch_bytes_max()) {
                    used.add(
                        &record.map_err(|error| step.failed(CallError::from(error)).of(&place))?,
                    );
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn looks_like_schemas(values: &[&[u8]]) -> bool {
        let mut used = TopicUse::default();
        for value in values {
            used.add(&Record { value: Some(value.to_vec().into()), ..Record::default() });
        }
        used.0[1].looks_like_schemas()
    }

    #[test]
    fn numbers_and_text_are_not_taken_for_records_with_schemas() {
        let framed = b"\0\0\0\0\x07payload";

        assert!(looks_like_schemas(&[framed]));
        assert!(!looks_like_schemas(&[framed, b"text"]));
        assert!(!looks_like_schemas(&[&50_000_000_i64.to_be_bytes()]));
        assert!(!looks_like_schemas(&[&5_i64.to_be_bytes(), &5_i32.to_be_bytes()]));
    }
}
