//! One step of a search, on the broker that leads the partitions: a Fetch of the user, and the filter over its records.
//!
//! **Invariant.** A step keeps no state, and its time and memory are bounded by one record or batch above the limits here.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_client::aborted::AbortedTransactions;
use ottla_client::envelope::{Caller, LENGTH_BYTES};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{decode_response, encode_request};
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Records, Text};
use ottla_schema::content::SchemaKey;
use ottla_schema::decoder::{Missing, Wanted};
use ottla_schema::search::{Candidate, Query, TooCostly, Verdict};
use serde::{Deserialize, Serialize};

use self::decoding::{DecodedRecord, Decoding, Decodings};
use self::transactions::{TransactionState, Uncommitted};
use super::{Answer, CLIENT_ID, Reply, memory_of, respond};
use crate::Broker;
use crate::api::meter;

pub mod decoding;
pub mod transactions;

/// The last version that names topics.
const FETCH_VERSION: i16 = 12;
const FETCH_BYTES_MAX: i32 = 4 << 20;
/// What a partition gives at least, if so many share a fetch.
const PARTITION_BYTES_MIN: i32 = 64 << 10;
const TIME_MAX: Duration = Duration::from_millis(25);
/// A thread that serves a producer waits no longer for the core, unless the machine is saturated.
const YIELD_INTERVAL: Duration = Duration::from_micros(50);
/// After a long wait for the core, a search keeps it for this part of the wait.
const WAIT_PER_WORK: u32 = 8;
const FOUND_BYTES_MAX: usize = 2 << 20;
/// A whole record, with `ITEM_BYTES` for each header.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// What a record or a header costs beside its bytes.
const ITEM_BYTES: usize = 128;
/// The clock is read after so many records.
const RECORDS_PER_LOOK: u64 = 4;
/// Of records whose fields are cut.
const HEADERS_MAX: usize = 100;
pub const GROUPS_MAX: usize = 10_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanRequest {
    pub topic: String,
    pub ranges: Vec<Range>,
    pub filter: Option<String>,
    /// If it is set, records are not returned.
    pub count_by: Option<String>,
    pub now_ms: i64,
    pub records_max: usize,
    /// `None` returns whole records.
    pub field_bytes_max: Option<usize>,
    pub read_committed: bool,
}

/// What remains to be read of a partition. Without an end it is followed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Range {
    pub partition: i32,
    pub offset: i64,
    pub end: Option<i64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Scanned {
    /// Partitions with their next offset, or their error code.
    pub reached: Vec<(i32, Result<i64, i16>)>,
    pub records: Vec<Found>,
    pub counts: BTreeMap<String, u64>,
    pub totals: Totals,
    /// The search cannot go on.
    pub failure: Option<String>,
}

/// What a scan has seen beside its findings.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Details {
    /// Of the records that were read, by partition.
    pub latest_ms: BTreeMap<i32, i64>,
    /// A part of the skipped records.
    pub not_json: u64,
    pub type_mismatch: Option<String>,
    pub has_met_types: bool,
    /// Of the records that a page shows.
    pub uncommitted: Uncommitted,
    /// The step has ended before a record with this schema.
    #[serde(skip)]
    pub missing: Option<SchemaKey>,
}

/// Whether a scan also decodes the records by their schemas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Detailed,
    Decoded,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    pub read: u64,
    pub read_bytes: u64,
    pub matched: u64,
    /// The filter has no result for them.
    pub skipped: u64,
    pub skip_reason: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Found {
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: Option<Field>,
    pub value: Option<Field>,
    pub headers: Vec<(Field, Option<Field>)>,
    pub header_count: usize,
    /// It travels in `Decodings`.
    #[serde(skip)]
    pub decoded: DecodedRecord,
}

/// The first bytes of a key or a value.
#[derive(Debug, Serialize, Deserialize)]
pub struct Field {
    pub bytes: Vec<u8>,
    pub size: usize,
}

impl Found {
    /// About its memory.
    pub fn bytes(&self) -> usize {
        let headers = self.headers.iter().flat_map(|(name, value)| [Some(name), value.as_ref()]);
        let decoded =
            [&self.decoded.key, &self.decoded.value].map(|part| Some(&part.as_ref()?.json));
        let fields =
            headers.chain([self.key.as_ref(), self.value.as_ref()]).chain(decoded).flatten();
        ITEM_BYTES + fields.map(|field| field.bytes.len() + ITEM_BYTES).sum::<usize>()
    }
}

impl Field {
    /// Copies, so that the batch is not kept.
    fn cut(bytes: &[u8], bytes_max: Option<usize>) -> Field {
        let kept = bytes.len().min(bytes_max.unwrap_or(usize::MAX));
        Field { bytes: bytes[..kept].to_vec(), size: bytes.len() }
    }
}

impl Range {
    pub fn is_done(&self) -> bool {
        self.end.is_some_and(|end| self.offset >= end)
    }
}

pub(super) async fn serve(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: ScanRequest,
    depth: Depth,
) -> Result<Reply, ErrorCode> {
    let (partitions, mut pause_ms) = fetch(broker, caller, &request).await?;
    let access = || broker.access(&caller.principal(), caller.address, "Console");
    let mut decoding = (depth == Depth::Decoded).then(|| Decoding::new(broker.schemas(), access()));

    let batch_bytes_max = memory_of(broker, caller).batch;
    let (mut scanned, mut details) = loop {
        let is_throttled = pause_ms > 0;
        let step =
            Step { request: &request, partitions: &partitions, is_throttled, batch_bytes_max };
        let (scanned, details) = scan_in_time(broker, caller, step, decoding.as_mut());
        // The next step begins with that record. Without progress, it is the first or has two schemas.
        let Some((key, decoding)) =
            details.missing.filter(|_| scanned.totals.read == 0).zip(decoding.as_mut())
        else {
            break (scanned, details);
        };
        match Box::pin(broker.schemas().resolve_for_decoder(key)).await {
            Ok(source) => decoding.add(key, source),
            Err(error) => decoding.on_failure(key, &error.message),
        }
    };

    if !details.uncommitted.is_empty() {
        let ranges = transactions::ranges_of(&details.uncommitted);
        let committed = ScanRequest { ranges, read_committed: true, ..request };
        let (partitions, next_pause_ms) = fetch(broker, caller, &committed).await?;

        pause_ms = pause_ms.max(next_pause_ms);
        for data in &partitions {
            transactions::settle(&mut details.uncommitted, data);
        }
    }

    let answer = match decoding {
        None => Answer::DetailedScan(scanned, details),
        Some(Decoding { warning, .. }) => {
            let records = scanned
                .records
                .iter_mut()
                .map(|found| std::mem::take(&mut found.decoded))
                .collect();
            Answer::DecodedScan(scanned, details, Decodings { records, warning })
        }
    };
    Ok(Reply { pause_ms, answer })
}

/// Also returns the pause that a quota asks for.
async fn fetch(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &ScanRequest,
) -> Result<(Vec<PartitionData>, i32), ErrorCode> {
    let client_id = Some(Text::from(CLIENT_ID));
    let frame = encode_request(&mut Writer::new(), FETCH_VERSION, 0, client_id, &request.fetch());
    let frame = frame.map_err(|_| ErrorCode::InvalidRequest)?.to_bytes().slice(LENGTH_BYTES..);

    let (response, pause_ms) = respond(broker, caller, ApiKey::Fetch, frame).await?;
    let (_, response) = decode_response::<FetchRequest>(response, FETCH_VERSION)
        .map_err(|_| ErrorCode::UnknownServerError)?;
    Ok((response.responses.into_iter().flat_map(|topic| topic.partitions).collect(), pause_ms))
}

/// What a step has fetched.
#[derive(Clone, Copy)]
struct Step<'a> {
    request: &'a ScanRequest,
    partitions: &'a [PartitionData],
    is_throttled: bool,
    /// When decompressed.
    batch_bytes_max: usize,
}

fn scan_in_time(
    broker: &Broker,
    caller: &Caller,
    step: Step<'_>,
    decoding: Option<&mut Decoding<'_>>,
) -> (Scanned, Details) {
    let clock = broker.env().clock();
    let (ends_at, yields_at) = (clock.now().after(TIME_MAX), Cell::new(clock.now()));
    let is_late = || {
        let now = clock.now();
        if now < yields_at.get() {
            return false;
        }
        if now >= ends_at {
            return true;
        }

        // On a saturated machine one wait outlasts the step, which would then fetch megabytes for a few records.
        broker.env().yield_core();
        let resumed = clock.now();
        let turn = (resumed.since(now) / WAIT_PER_WORK).clamp(YIELD_INTERVAL, TIME_MAX);
        yields_at.set(resumed.after(turn));
        false
    };
    let begun = clock.now();
    let scanned = scan(step, decoding, &is_late);
    meter::on_worked(
        broker.client_throttle(),
        (caller.principal().name(), CLIENT_ID),
        begun,
        clock.now(),
    );
    scanned
}

impl ScanRequest {
    fn fetch(&self) -> FetchRequest {
        let share = FETCH_BYTES_MAX / self.ranges.len().max(1) as i32;
        let partitions = self.ranges.iter().map(|range| FetchPartition {
            partition: range.partition,
            fetch_offset: range.offset,
            partition_max_bytes: share.max(PARTITION_BYTES_MIN),
            ..FetchPartition::default()
        });
        let topic = FetchTopic {
            topic: Text::new(&self.topic),
            partitions: partitions.collect(),
            ..FetchTopic::default()
        };
        FetchRequest {
            max_bytes: FETCH_BYTES_MAX,
            isolation_level: self.read_committed.into(),
            session_epoch: -1,
            topics: vec![topic],
            ..FetchRequest::default()
        }
    }
}

fn records_of(data: &PartitionData) -> Bytes {
    match &data.records {
        Some(Records::Bytes(bytes)) => bytes.clone(),
        _ => Bytes::new(),
    }
}

fn scan(
    Step { request, partitions, is_throttled, batch_bytes_max }: Step<'_>,
    decoding: Option<&mut Decoding<'_>>,
    is_late: &dyn Fn() -> bool,
) -> (Scanned, Details) {
    let (filter, count_by) = (request.filter.as_deref(), request.count_by.as_deref());
    let query = match Query::compile(filter, count_by, request.now_ms) {
        Ok(query) => query,
        Err(error) => {
            let failed = Scanned { failure: Some(error.to_string()), ..Scanned::default() };
            return (failed, Details::default());
        }
    };
    let ranges: BTreeMap<i32, Range> =
        request.ranges.iter().map(|it| (it.partition, *it)).cold_collect();
    let with_records = partitions.iter().filter(|it| !records_of(it).is_empty()).count();
    let share = request.records_max.div_ceil(with_records.max(1));
    let out = Scanned::default();
    let mut scan = Scan {
        request,
        wanted: query.wanted(),
        query,
        decoding,
        is_late,
        batch_bytes_max,
        out,
        details: Details::default(),
        found_bytes: 0,
        is_over: false,
    };
    for data in partitions {
        let Some(mut range) = ranges.get(&data.partition_index).copied() else { continue };
        if data.error_code != ErrorCode::None.code() {
            scan.out.reached.push((range.partition, Err(data.error_code)));
            continue;
        }
        let before = range.offset;
        let end =
            if request.read_committed { data.last_stable_offset } else { data.high_watermark };
        // Before the end, the records may be on their way from the object store.
        if with_records == 0 && !is_throttled && range.offset >= end {
            // The log has lost its end since the search began.
            range.offset = range.end.unwrap_or(range.offset);
        } else if let Err(failure) = scan.read(data, &mut range, share) {
            scan.out.failure = Some(failure);
            break;
        }
        if range.offset > before {
            scan.out.reached.push((range.partition, Ok(range.offset)));
        }
    }
    scan.details.type_mismatch = scan.query.type_mismatch();
    scan.details.has_met_types = scan.query.has_met_types();
    (scan.out, scan.details)
}

struct Scan<'a, 'b> {
    request: &'a ScanRequest,
    query: Query,
    wanted: Wanted,
    decoding: Option<&'a mut Decoding<'b>>,
    is_late: &'a dyn Fn() -> bool,
    batch_bytes_max: usize,
    out: Scanned,
    details: Details,
    found_bytes: usize,
    is_over: bool,
}

impl Scan<'_, '_> {
    /// Moves `range` past what was read. It takes at most `share` records.
    fn read(
        &mut self,
        data: &PartitionData,
        range: &mut Range,
        share: usize,
    ) -> Result<(), String> {
        let (partition, request) = (range.partition, self.request);
        let corrupt = |offset: i64, error: &dyn std::fmt::Display| {
            format!("partition {partition} cannot be read at offset {offset}: {error}")
        };
        let found_max = request.records_max.min(self.out.records.len() + share);
        let is_full = |scan: &Scan<'_, '_>| scan.is_over || scan.out.records.len() >= found_max;
        let mut aborted =
            AbortedTransactions::new(data.aborted_transactions.as_deref().unwrap_or(&[]));
        for batch in Batch::split_all(records_of(data)).map_err(|it| corrupt(range.offset, &it))? {
            if is_full(self) || range.is_done() {
                break;
            }
            let header = batch.header();
            if aborted.is_committed(header) && !header.is_control() {
                batch.verify_crc().map_err(|it| corrupt(range.offset, &it))?;
                let is_in_doubt = header.is_transactional()
                    && !request.read_committed
                    && request.field_bytes_max > Some(0);
                for record in batch.records(self.batch_bytes_max) {
                    let record = record.map_err(|it| corrupt(range.offset, &it))?;
                    let offset = header.offset_of(&record).0;
                    if offset < range.offset {
                        continue;
                    }
                    range.offset = offset;
                    if is_full(self) || range.is_done() {
                        return Ok(());
                    }
                    let (topic, timestamp_ms) = (&request.topic, header.timestamp_ms_of(&record));
                    let kept = self.out.records.len();
                    self.take(Candidate {
                        topic,
                        partition,
                        offset,
                        timestamp_ms,
                        record: &record,
                    })?;
                    if self.details.missing.is_some() {
                        return Ok(());
                    }
                    if is_in_doubt && self.out.records.len() > kept {
                        self.details
                            .uncommitted
                            .insert((partition, offset), TransactionState::Pending);
                    }
                }
            }
            range.offset = range.offset.max(header.next_offset().0);
        }
        Ok(())
    }

    /// Evaluates the filter, and decodes a record that is kept.
    fn examine(
        &mut self,
        candidate: Candidate<'_>,
    ) -> Result<(Result<Verdict, TooCostly>, DecodedRecord), Missing> {
        let Some(decoding) = &mut self.decoding else {
            return Ok((self.query.evaluate(candidate), DecodedRecord::default()));
        };
        let Candidate { topic, record, .. } = candidate;
        let verdict = match decoding.for_filter(topic, record, &self.wanted)? {
            Some(visible) => {
                let decoded = Candidate { record: &visible.record, ..candidate };
                self.query.evaluate_decoded(decoded, &visible.branches)
            }
            None => self.query.evaluate(candidate),
        };

        let bytes_max = self.request.field_bytes_max;
        let is_shown = matches!(verdict, Ok(Verdict::Match(_)))
            && self.request.count_by.is_none()
            && bytes_max != Some(0);
        Ok((
            verdict,
            if is_shown {
                decoding.whole(topic, record, bytes_max)?
            } else {
                DecodedRecord::default()
            },
        ))
    }

    fn take(&mut self, candidate: Candidate<'_>) -> Result<(), String> {
        let (verdict, decoded) = match self.examine(candidate) {
            Ok(examined) => examined,
            Err(Missing(key)) => {
                self.details.missing = Some(key);
                self.is_over = true;
                return Ok(());
            }
        };

        let latest_ms = self.details.latest_ms.entry(candidate.partition).or_insert(i64::MIN);
        *latest_ms = candidate.timestamp_ms.max(*latest_ms);

        let totals = &mut self.out.totals;
        totals.read += 1;
        totals.read_bytes += candidate.record.size_bytes() as u64;
        self.is_over = totals.read.is_multiple_of(RECORDS_PER_LOOK) && (self.is_late)();
        match verdict.map_err(|error| error.to_string())? {
            Verdict::NoMatch => {}
            Verdict::Skipped(skip) => {
                // What is no JSON has its own count, so any other reason says more.
                let is_first_other = !skip.is_not_json() && totals.skipped == self.details.not_json;
                if totals.skipped == 0 || is_first_other {
                    totals.skip_reason = Some(self.query.explain(&skip));
                }
                totals.skipped += 1;
                self.details.not_json += u64::from(skip.is_not_json());
            }
            Verdict::Match(group) if self.request.count_by.is_some() => {
                totals.matched += 1;
                *self.out.counts.entry(group.unwrap_or_else(|| "(missing)".into())).or_default() +=
                    1;
                self.is_over |= self.out.counts.len() > GROUPS_MAX;
            }
            Verdict::Match(_) => {
                totals.matched += 1;
                self.check_size(candidate)?;
                self.keep(candidate, decoded);
                self.is_over |= self.found_bytes >= FOUND_BYTES_MAX;
            }
        }
        Ok(())
    }

    /// A few compressed bytes can stand for millions of headers.
    fn check_size(&self, candidate: Candidate<'_>) -> Result<(), String> {
        let Candidate { partition, offset, record, .. } = candidate;
        let bytes = record.size_bytes() + ITEM_BYTES * record.headers.iter().len();
        if self.request.field_bytes_max.is_some() || bytes <= RECORD_BYTES_MAX {
            return Ok(());
        }
        Err(format!(
            "the record at offset {offset} of partition {partition} is too large for a download: read it with `ottla consume`"
        ))
    }

    fn keep(&mut self, candidate: Candidate<'_>, decoded: DecodedRecord) {
        let Candidate { partition, offset, timestamp_ms, record, .. } = candidate;
        let bytes_max = self.request.field_bytes_max;
        let field = |bytes: &Bytes| Field::cut(bytes, bytes_max);
        let (key, value) = (record.key.as_ref().map(field), record.value.as_ref().map(field));
        let headers = record.headers.iter();
        let header_count = headers.len();
        let headers = headers.take(bytes_max.map_or(usize::MAX, |_| HEADERS_MAX));
        let headers = headers.map(|it| (field(&it.key), it.value.as_ref().map(field))).collect();
        let found =
            Found { partition, offset, timestamp_ms, key, value, headers, header_count, decoded };
        self.found_bytes += found.bytes();
        self.out.records.push(found);
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::Offset;
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    /// What a fetch at `from` gets of a log with batches of three records, whose values are their offsets.
    fn fetched(partition_index: i32, from: i64) -> PartitionData {
        let batch = |base: i64| {
            let options = BatchOptions { base_offset: Offset(base), ..BatchOptions::default() };
            let mut batch = BatchBuilder::new(options);
            for offset in base..base + 3 {
                batch.push(NewRecord {
                    value: Some(offset.to_string().into()),
                    ..Default::default()
                });
            }
            batch.build()
        };
        let batches: Vec<Bytes> = (from / 3..10).take(4).map(|it| batch(it * 3)).collect();
        let records = Some(Records::Bytes(batches.concat().into()));
        PartitionData { partition_index, records, ..PartitionData::default() }
    }

    proptest! {
        #[test]
        fn steps_find_each_match_once_wherever_they_stop(
            from in 0..30_i64, end in 0..40_i64, records_max in 1..8_usize, is_late: bool,
        ) {
            let range = |partition| Range { partition, offset: from, end: Some(end) };
            let mut request = ScanRequest {
                topic: "t".into(),
                ranges: vec![range(0), range(1)],
                filter: Some("offset % 2 == 0".into()),
                count_by: None,
                now_ms: 0,
                records_max,
                field_bytes_max: None,
                read_committed: true,
            };
            let mut found = vec![];
            while !request.ranges.is_empty() {
                let partitions = request.ranges.iter().map(|it| fetched(it.partition, it.offset));
                let fetched = Step { request: &request, partitions: &Vec::from_iter(partitions), is_throttled: false, batch_bytes_max: 0 };
                let (step, _) = scan(fetched, None, &|| is_late);
                assert!(step.records.len() <= records_max && (from >= end || !step.reached.is_empty()));
                found.extend(step.records.iter().map(|it| (it.partition, it.offset)));
                for (partition, offset) in step.reached {
                    let range = request.ranges.iter_mut().find(|it| it.partition == partition);
                    range.unwrap().offset = offset.unwrap();
                }
                request.ranges.retain(|it| !it.is_done());
            }
            found.sort_unstable();
            let even = |partition| (from..end.min(30)).filter(|it| it % 2 == 0).map(move |it| (partition, it));
            prop_assert_eq!(found, even(0).chain(even(1)).collect::<Vec<_>>());
        }
    }
}
