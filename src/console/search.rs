//! Reads and searches a topic in steps. The leaders do the work (`api/console/scan`).
//!
//! The state of a search is its cursor, which the browser sends back. So a search ends when nobody asks for its next
//! step, and a live tail that is not read costs nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Boxed;
use super::cluster::{Cluster, Leaders, leaders_of};
use super::problem::{Outcome, Problem, check};
use super::records::{self, position, resolve};
use crate::admin::join_all;
use crate::api::console::scan::{Found, GROUPS_MAX, Range, ScanRequest, Scanned, Totals};
use crate::api::console::{Answer, Call};
use crate::client::offsets::Position;
use crate::protocol::error::ErrorCode;
use crate::protocol::wire::Text;
use crate::search::Query;
use crate::security::budget::{Budget, CONSOLE_SEARCHES};
use crate::types::cold::ColdSort;

/// How long a step waits for its turn.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);
/// A response leaves after so long, so that the page shows progress.
const RESPONSE_MS: i64 = 250;
const SCAN_TIME_MAX: Duration = Duration::from_secs(10);
const RECORDS_DEFAULT: usize = 100;
const RECORDS_MAX: usize = 1000;
const FIELD_BYTES_DEFAULT: usize = 2 << 10;
const FIELD_BYTES_MAX: usize = 1 << 20;
/// Without a position, the partitions share so many of their last offsets.
const NEWEST: usize = 100;

#[derive(Deserialize)]
pub(super) struct Selection {
    pub topic: String,
    partition: Option<i32>,
    from: Option<String>,
    filter: Option<String>,
    pub count_by: Option<String>,
    #[serde(default)]
    pub follow: bool,
    #[serde(default)]
    uncommitted: bool,
    pub limit: Option<usize>,
    field_bytes: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Continuation {
    cursor: Option<Cursor>,
}

#[derive(Deserialize, Serialize)]
struct Cursor {
    now_ms: i64,
    /// Those that were read last are at the end.
    ranges: Vec<Range>,
}

pub(super) struct Search {
    cluster: Cluster,
    pub selection: Selection,
    cursor: Cursor,
    leaders: Leaders,
    pub records: Vec<Found>,
    pub counts: BTreeMap<String, u64>,
    totals: Totals,
    /// The offsets that were passed.
    advanced: i64,
    /// Why partitions were not read.
    pub warnings: Vec<String>,
}

pub(super) async fn serve(
    cluster: &Cluster,
    searches: &Budget,
    selection: Selection,
    Continuation { cursor }: Continuation,
) -> Outcome<Value> {
    let spender = cluster.spender();
    let _turn = tokio::select! {
        biased;
        turn = searches.take(&spender) => turn,
        () = cluster.backend.sleep(QUEUE_TIME_MAX) => {
            return Err(Problem::busy("searches", CONSOLE_SEARCHES));
        }
    };
    let (limit, bytes) = (
        selection.limit.unwrap_or(RECORDS_DEFAULT),
        selection.field_bytes.unwrap_or(FIELD_BYTES_DEFAULT),
    );
    if !(1..=RECORDS_MAX).contains(&limit) || bytes > FIELD_BYTES_MAX {
        let line =
            format!("limit is from 1 to {RECORDS_MAX}, and field_bytes at most {FIELD_BYTES_MAX}");
        return Err(Problem::invalid(line));
    }
    let ends_ms = cluster.backend.now_ms() + RESPONSE_MS;
    let mut search = Search::open(cluster, selection, cursor).await?;
    // Records leave at once, so that a response has those of one step at most.
    while search.step(limit, Some(bytes)).await?
        && search.records.is_empty()
        && cluster.backend.now_ms() < ends_ms
    {}
    search.records.cold_sort_by_key(|it| (it.timestamp_ms, it.partition, it.offset));
    let ranges = search.cursor.ranges.iter();
    let remaining =
        ranges.filter_map(|it| it.end?.checked_sub(it.offset)).fold(0, i64::saturating_add);
    Ok(json!({
        "records": Vec::from_iter(search.records.iter().map(records::to_json)),
        "counts": Vec::from_iter(search.counts.iter().map(|(value, count)| json!({ "value": value, "count": count }))),
        "totals": search.totals,
        "advanced": search.advanced,
        "remaining": remaining,
        "warnings": search.warnings,
        "cursor": (!search.is_done()).then_some(&search.cursor),
    }))
}

impl Search {
    pub async fn begin(cluster: &Cluster, selection: Selection) -> Outcome<Search> {
        Search::open(cluster, selection, None).await
    }

    async fn open(
        cluster: &Cluster,
        mut selection: Selection,
        cursor: Option<Cursor>,
    ) -> Outcome<Search> {
        selection.filter.take_if(|text| text.trim().is_empty());
        selection.count_by.take_if(|text| text.trim().is_empty());
        let now_ms = cluster.backend.now_ms();
        Query::compile(selection.filter.as_deref(), selection.count_by.as_deref(), now_ms)
            .map_err(|error| Problem::invalid(error.to_string()))?;
        let mut leaders = leaders_of(&[cluster.topic(&selection.topic).await?]);
        leaders.retain(|(_, index), _| selection.partition.is_none_or(|it| it == *index));
        if leaders.is_empty() {
            return Err(Problem::not_found("the topic has no such partition"));
        }
        let mut search = Search {
            cluster: cluster.clone(),
            selection,
            cursor: Cursor { now_ms, ranges: vec![] },
            leaders,
            records: vec![],
            counts: BTreeMap::new(),
            totals: Totals::default(),
            advanced: 0,
            warnings: vec![],
        };
        match cursor {
            Some(cursor) => search.cursor = cursor,
            None => search.find_ranges().await?,
        }
        Ok(search)
    }

    async fn find_ranges(&mut self) -> Outcome<()> {
        let Selection { from, follow, uncommitted, .. } = &self.selection;
        let from = from.as_deref().map(position).transpose()?;
        let found =
            resolve(&self.cluster, &self.leaders, from.unwrap_or(Position::Start), !uncommitted)
                .await;
        let share =
            NEWEST.div_ceil(found.values().filter(|(start, end)| start < end).count().max(1));
        for (&(_, partition), &(start, end)) in &found {
            let offset = if from.is_some() { start } else { start.max(end - share as i64) };
            self.cursor.ranges.push(Range { partition, offset, end: (!follow).then_some(end) });
        }
        self.cursor.ranges.retain(|range| !range.is_done());
        let mut missing = self.leaders.keys().filter(|place| !found.contains_key(place));
        if let Some((_, first)) = missing.next() {
            let more = match missing.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            self.warnings
                .push(format!("left out, because no leader answers: partition {first}{more}"));
        }
        Ok(())
    }

    pub fn is_done(&self) -> bool {
        self.cursor.ranges.is_empty()
    }

    /// Lets each leader read once, and take its share of `limit`. Returns whether one of them got further.
    pub async fn step(&mut self, limit: usize, field_bytes_max: Option<usize>) -> Outcome<bool> {
        let topic = Text::new(&self.selection.topic);
        let mut by_leader = BTreeMap::<i32, Vec<Range>>::new();
        for range in &self.cursor.ranges {
            let leader = self.leaders.get(&(topic.clone(), range.partition));
            let leader =
                *leader.ok_or_else(|| Problem::invalid("the cursor is that of another search"))?;
            by_leader.entry(leader).or_default().push(*range);
        }
        if let Some(ranges) = by_leader.remove(&-1) {
            self.warn(format!("partition {} has no leader", ranges[0].partition));
        }
        let (count, cluster) = (by_leader.len(), self.cluster.clone());
        let mut calls: Vec<Boxed<'_, _>> = Vec::new();
        for (at, (leader, ranges)) in by_leader.into_iter().enumerate().take(limit) {
            let request = ScanRequest {
                topic: self.selection.topic.clone(),
                ranges,
                filter: self.selection.filter.clone(),
                count_by: self.selection.count_by.clone(),
                now_ms: self.cursor.now_ms,
                records_max: limit / count + usize::from(at < limit % count),
                field_bytes_max,
                read_committed: !self.selection.uncommitted,
            };
            calls.push(Box::pin(cluster.send_within(
                Some(leader),
                Call::Scan(request),
                SCAN_TIME_MAX,
            )));
        }
        let mut reached = BTreeMap::new();
        for answer in join_all(calls).await {
            match answer {
                Ok(Answer::Scan(scanned)) => self.add(scanned, &mut reached).await?,
                Ok(_) => {
                    return Err(Problem::unavailable("a broker runs another version of Ottla"));
                }
                Err(problem) => self.warn(problem.line),
            }
        }
        for range in &mut self.cursor.ranges {
            let offset = reached.get(&range.partition).copied().unwrap_or(range.offset);
            let passed = offset.min(range.end.unwrap_or(offset)).saturating_sub(range.offset);
            (self.advanced, range.offset) = (self.advanced.saturating_add(passed), offset);
        }
        self.cursor.ranges.retain(|range| !range.is_done());
        self.cursor.ranges.cold_sort_by_key(|range| reached.contains_key(&range.partition));
        Ok(!reached.is_empty() && !self.is_done())
    }

    async fn add(&mut self, scanned: Scanned, reached: &mut BTreeMap<i32, i64>) -> Outcome<()> {
        if let Some(failure) = scanned.failure {
            return Err(Problem::invalid(failure));
        }
        let mut out_of_range = Leaders::new();
        for (partition, result) in scanned.reached {
            let place = (Text::new(&self.selection.topic), partition);
            match result.map_err(|code| (code, check(code, None))) {
                Ok(offset) => drop(reached.insert(partition, offset)),
                Err((code, _)) if code == ErrorCode::OffsetOutOfRange.code() => {
                    out_of_range
                        .extend(self.leaders.get(&place).map(|leader| (place.clone(), *leader)));
                }
                Err((_, Err(problem))) if problem.status != StatusCode::SERVICE_UNAVAILABLE => {
                    return Err(problem);
                }
                Err(_) => self.warn(format!("partition {partition} is not served at the moment")),
            }
        }
        for ((_, partition), (start, _)) in
            resolve(&self.cluster, &out_of_range, Position::Start, false).await
        {
            if self.cursor.ranges.iter().all(|it| it.partition != partition || it.offset >= start) {
                return Err(Problem::invalid(format!(
                    "partition {partition} was truncated: search again"
                )));
            }
            // Retention has overtaken the search.
            reached.insert(partition, start);
        }
        self.records.extend(scanned.records);
        scanned
            .counts
            .into_iter()
            .for_each(|(value, count)| *self.counts.entry(value).or_default() += count);
        if self.counts.len() > GROUPS_MAX {
            let line = format!(
                "there are more than {GROUPS_MAX} different values: count by something coarser"
            );
            return Err(Problem::invalid(line));
        }
        let Totals { read, read_bytes, matched, skipped, skip_reason } = scanned.totals;
        let sums = &mut self.totals;
        (sums.read, sums.read_bytes) = (sums.read + read, sums.read_bytes + read_bytes);
        (sums.matched, sums.skipped) = (sums.matched + matched, sums.skipped + skipped);
        sums.skip_reason = sums.skip_reason.take().or(skip_reason);
        Ok(())
    }

    /// A page shows a few.
    fn warn(&mut self, line: String) {
        if self.warnings.len() < 3 && !self.warnings.contains(&line) {
            self.warnings.push(line);
        }
    }
}
