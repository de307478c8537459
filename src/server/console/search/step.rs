//! One step of a search: each leader reads once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use hyper::StatusCode;
use ottla_base::env::erased::Boxed;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_broker::api::console::scan::{Details, GROUPS_MAX, Range, ScanRequest, Scanned};
use ottla_broker::api::console::{Answer, Call};
use ottla_client::offsets::Position;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use super::Search;
use super::newest::Pass;
use super::ranges::named;
use crate::console::cluster::{Cluster, Leaders};
use crate::console::problem::{Outcome, Problem, check};
use crate::console::records::resolve;

const SCAN_TIME_MAX: Duration = Duration::from_secs(10);
/// Matches without their content.
const PLACES_MAX: usize = 10_000;
/// A step has no time for more, so their records would be fetched in vain.
const PARTITIONS_MAX: usize = 2000;

/// The next offset of each partition that got further.
type Reached = BTreeMap<i32, i64>;

impl Search {
    /// The leaders share `limit`. Returns whether one of them got further.
    pub async fn step(&mut self, limit: usize, field_bytes_max: Option<usize>) -> Outcome<bool> {
        let requests = match self.cursor.pass() {
            Some(Pass::Locate | Pass::LocateAgain) => self.requests(PLACES_MAX, Some(0))?,
            Some(Pass::Deliver) | None => self.requests(limit, field_bytes_max)?,
        };
        let mut calls: Vec<Boxed<'_, _>> = Vec::new();
        for (leader, request) in &requests {
            calls.push(Box::pin(ask(&self.cluster, *leader, request, self.selection.decode)));
        }
        let answers = join_all(calls).await;

        let mut reached = Reached::new();
        for ((_, request), answer) in requests.iter().zip(answers) {
            let (scanned, details) = match answer {
                Ok(Answer::DecodedScan(mut scanned, details, decodings)) => {
                    scanned
                        .records
                        .iter_mut()
                        .zip(decodings.records)
                        .for_each(|(found, decoded)| found.decoded = decoded);
                    if let Some(line) = decodings.warning {
                        self.on_undecoded(request, line);
                    }
                    (scanned, details)
                }
                Ok(Answer::DetailedScan(scanned, details)) => (scanned, details),
                Ok(_) => {
                    return Err(Problem::unavailable("a broker runs another version of Ottla"));
                }
                Err(problem) => {
                    // What is too large now will be so at the next step, too.
                    self.cluster.memory.check()?;
                    self.on_unreadable(
                        &Vec::from_iter(request.ranges.iter().map(|range| range.partition)),
                        &problem.line,
                    );
                    continue;
                }
            };
            self.add_offsets(&scanned, &mut reached).await?;
            self.add_findings(scanned, details)?;
        }

        self.advance(&reached);
        Ok(!reached.is_empty())
    }

    /// A download of all records lacks nothing: it has their bytes.
    fn on_undecoded(&mut self, request: &ScanRequest, line: String) {
        if request.field_bytes_max.is_some()
            || request.filter.is_some()
            || request.count_by.is_some()
        {
            self.note(line);
        }
    }

    fn requests(
        &mut self,
        limit: usize,
        field_bytes_max: Option<usize>,
    ) -> Outcome<Vec<(i32, ScanRequest)>> {
        let topic = Text::new(&self.selection.topic);
        let mut by_leader = BTreeMap::<i32, Vec<Range>>::new();
        for range in &self.cursor.ranges {
            let leader = self.leaders.get(&(topic.clone(), range.partition));
            let leader =
                *leader.ok_or_else(|| Problem::invalid("the cursor is that of another search"))?;

            let ranges = by_leader.entry(leader).or_default();
            if ranges.len() < PARTITIONS_MAX || range.end.is_none() {
                ranges.push(*range);
            }
        }
        if let Some(ranges) = by_leader.remove(&-1) {
            self.on_unreadable(
                &Vec::from_iter(ranges.iter().map(|range| range.partition)),
                "there is no leader",
            );
        }

        let count = by_leader.len();
        let requests =
            by_leader.into_iter().enumerate().take(limit).map(|(at, (leader, ranges))| {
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
                (leader, request)
            });
        Ok(requests.collect())
    }

    async fn add_offsets(&mut self, scanned: &Scanned, reached: &mut Reached) -> Outcome<()> {
        if let Some(failure) = &scanned.failure {
            return Err(Problem::invalid(failure.clone()));
        }

        let mut out_of_range = Leaders::new();
        let mut not_served = Vec::new();
        for &(partition, result) in &scanned.reached {
            match result {
                Ok(offset) => _ = reached.insert(partition, offset),
                Err(code) if code == ErrorCode::OffsetOutOfRange.code() => {
                    let place = (Text::new(&self.selection.topic), partition);
                    out_of_range
                        .extend(self.leaders.get(&place).map(|leader| (place.clone(), *leader)));
                }
                Err(code) => match check(code, None) {
                    Err(problem) if problem.status != StatusCode::SERVICE_UNAVAILABLE => {
                        return Err(problem);
                    }
                    _ => not_served.push(partition),
                },
            }
        }
        if !not_served.is_empty() {
            self.on_unreadable(&not_served, "the leader does not serve them at the moment");
        }

        let logs = resolve(&self.cluster, &out_of_range, Position::Start, false).await;
        for ((_, partition), (start, _)) in logs {
            if self
                .cursor
                .ranges
                .iter()
                .all(|range| range.partition != partition || range.offset >= start)
            {
                return Err(Problem::invalid(format!(
                    "partition {partition} was truncated: search again"
                )));
            }
            self.note(
                "left out: records that were deleted before the search came to them".to_owned(),
            );
            reached.insert(partition, start);
        }
        Ok(())
    }

    fn add_findings(&mut self, scanned: Scanned, details: Details) -> Outcome<()> {
        let pass = self.cursor.pass();
        let sums = &mut self.totals;
        if matches!(pass, None | Some(Pass::Locate)) {
            sums.read += scanned.totals.read;
            sums.read_bytes += scanned.totals.read_bytes;
            sums.skipped += scanned.totals.skipped;
            sums.not_json += details.not_json;
            if sums.skip_reason.is_none() || scanned.totals.skipped > details.not_json {
                sums.skip_reason = scanned.totals.skip_reason;
            }
            sums.has_met_types |= details.has_met_types;
            let mismatch = sums.type_mismatch.take().or(details.type_mismatch);
            sums.type_mismatch = mismatch.filter(|_| !sums.has_met_types);
        }

        if let Some(backward) =
            self.cursor.backward.as_mut().filter(|_| pass != Some(Pass::Deliver))
        {
            for (partition, time_ms) in details.latest_ms {
                backward.newest.on_time(partition, time_ms);
            }
            for found in scanned.records {
                backward.newest.on_match(found.partition, found.offset, found.timestamp_ms);
            }
            return Ok(());
        }

        sums.matched += scanned.totals.matched;
        self.records.extend(scanned.records);
        self.uncommitted.extend(details.uncommitted);
        for (value, count) in scanned.counts {
            *self.counts.entry(value).or_default() += count;
        }
        if self.counts.len() > GROUPS_MAX {
            return Err(Problem::invalid(format!(
                "there are more than {GROUPS_MAX} different values: count by something coarser"
            )));
        }
        Ok(())
    }

    fn advance(&mut self, reached: &Reached) {
        let is_first_reading = matches!(self.cursor.pass(), None | Some(Pass::Locate));
        for range in &mut self.cursor.ranges {
            let Some(&offset) = reached.get(&range.partition) else { continue };
            if is_first_reading {
                let passed = offset.min(range.end.unwrap_or(offset)).saturating_sub(range.offset);
                self.progress.advanced = self.progress.advanced.saturating_add(passed);
            }
            range.offset = offset;
        }

        self.cursor.ranges.cold_sort_by_key(|range| reached.contains_key(&range.partition));
        self.replace_done_ranges();
    }

    /// A search forward tries them again. A merge by time would stand still, so it goes on without them.
    fn on_unreadable(&mut self, partitions: &[i32], why: &str) {
        let Some(backward) = &mut self.cursor.backward else {
            self.warn(format!("waiting for {}: {why}", named(partitions)));
            return;
        };

        let lost: BTreeSet<i32> = partitions.iter().copied().cold_collect();
        for partition in &lost {
            backward.newest.leave_out(*partition);
        }
        self.cursor.ranges.retain(|range| !lost.contains(&range.partition));
        self.omit(format!("left out: records of {}, because {why}", named(partitions)));
    }
}

async fn ask(
    cluster: &Cluster,
    leader: i32,
    request: &ScanRequest,
    decodes: bool,
) -> Outcome<Answer> {
    let call = if decodes { Call::DecodedScan } else { Call::DetailedScan };
    cluster.send_within(Some(leader), call(request.clone()), SCAN_TIME_MAX).await
}
