//! Reads and searches a topic in steps. The leaders do the work (`api/console/scan`).
//!
//! The state of a search is its cursor, which the browser sends back. So a search ends when nobody asks for its next
//! step, and a live tail that is not read costs nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::cold::ColdSort;
use ottla_broker::api::console::scan::Found;
use ottla_broker::api::console::scan::transactions::Uncommitted;
use ottla_schema::search::Query;
use ottla_security::budget::{Budget, CONSOLE_SEARCHES};
use serde::{Deserialize, Serialize};

use self::cursor::{Cursor, Then};
use super::cluster::{Cluster, Leaders, leaders_of};
use super::problem::{Outcome, Problem};
use super::records::Record;

mod cursor;
mod newest;
mod ranges;
mod step;

/// How long a step waits for its turn.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);
/// A response leaves after so long, so that the page shows progress.
const RESPONSE_MS: i64 = 250;
/// A response with so many bytes of records takes no further step.
const RESPONSE_BYTES: usize = 512 << 10;
const RECORDS_DEFAULT: usize = 100;
const RECORDS_MAX: usize = 1000;
const FIELD_BYTES_DEFAULT: usize = 2 << 10;
const FIELD_BYTES_MAX: usize = 1 << 20;
const WARNINGS_MAX: usize = 10;

#[derive(Deserialize)]
pub(super) struct Selection {
    pub topic: String,
    partition: Option<i32>,
    from: Option<String>,
    filter: Option<String>,
    pub count_by: Option<String>,
    #[serde(default)]
    pub follow: bool,
    /// A tail that is behind passes over records.
    #[serde(default)]
    skip_ahead: bool,
    #[serde(default)]
    uncommitted: bool,
    /// Keys and values with a schema, and integers, count as their JSON.
    #[serde(default)]
    pub decode: bool,
    pub limit: Option<usize>,
    field_bytes: Option<usize>,
}

#[derive(Deserialize)]
pub(super) struct PageSize {
    /// The search ends after so many of the newest matches, and offers the older ones.
    page_size: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Continuation {
    cursor: Option<Cursor>,
}

#[derive(Serialize)]
pub(super) struct Step {
    records: Vec<Record>,
    counts: Vec<Count>,
    totals: Totals,
    #[serde(flatten)]
    progress: Progress,
    remaining: i64,
    /// Nothing could be read, so the client should pause.
    is_idle: bool,
    is_text_search: bool,
    warnings: Vec<String>,
    /// The warnings that hold for the whole search.
    omissions: Vec<String>,
    cursor: Option<Cursor>,
    /// Begins the next page back.
    older: Option<Cursor>,
}

#[derive(Serialize)]
struct Count {
    value: String,
    count: u64,
}

#[derive(Default, Serialize)]
pub(super) struct Totals {
    pub read: u64,
    read_bytes: u64,
    pub matched: u64,
    pub skipped: u64,
    pub not_json: u64,
    pub skip_reason: Option<String>,
    pub type_mismatch: Option<String>,
    /// Then a mismatch in another step is only that of some records.
    has_met_types: bool,
}

/// In offsets.
#[derive(Default, Serialize)]
struct Progress {
    advanced: i64,
    passed_over: i64,
    /// Behind open transactions.
    held_back: i64,
}

pub(super) struct Search {
    cluster: Cluster,
    pub selection: Selection,
    is_text_search: bool,
    /// A warning about the filter itself.
    pub never_matches: Option<String>,
    cursor: Cursor,
    older: Option<Cursor>,
    leaders: Leaders,
    pub records: Vec<Found>,
    uncommitted: Uncommitted,
    pub counts: BTreeMap<String, u64>,
    pub totals: Totals,
    progress: Progress,
    /// Why partitions were not read.
    pub warnings: Vec<String>,
    /// The warnings about records that no later step reads.
    omissions: Vec<String>,
    /// What the result lacks although nothing has failed.
    pub notes: Vec<String>,
}

pub(super) async fn serve(
    cluster: &Cluster,
    searches: &Budget,
    selection: Selection,
    PageSize { page_size }: PageSize,
    Continuation { cursor }: Continuation,
) -> Outcome<Step> {
    let spender = cluster.spender();
    let _turn = tokio::select! {
        biased;
        turn = searches.take(&spender) => turn,
        () = cluster.backend.sleep(QUEUE_TIME_MAX) => {
            return Err(Problem::busy("searches", CONSOLE_SEARCHES));
        }
    };

    let limit = selection.limit.unwrap_or(RECORDS_DEFAULT);
    let bytes = selection.field_bytes.unwrap_or(FIELD_BYTES_DEFAULT);
    if !(1..=RECORDS_MAX).contains(&limit) || bytes > FIELD_BYTES_MAX {
        let line =
            format!("limit is from 1 to {RECORDS_MAX}, and field_bytes at most {FIELD_BYTES_MAX}");
        return Err(Problem::invalid(line));
    }

    let ends_ms = cluster.backend.now_ms() + RESPONSE_MS;
    let mut search = Search::new(cluster, selection).await?;
    search.selection.check_page_size(page_size)?;
    let wanted = page_size.unwrap_or(limit);
    match cursor {
        Some(cursor) => search.resume(cursor, wanted).await,
        None => search.find_ranges(Some(wanted), Then::OfferOlder).await?,
    }
    search.replace_done_ranges();

    let mut is_idle = true;
    while search.step(limit.saturating_sub(search.records.len()), Some(bytes)).await? {
        is_idle = false;
        if search.has_response(limit) || cluster.backend.now_ms() >= ends_ms {
            break;
        }
    }
    cluster.memory.charge(2 * search.records.iter().map(Found::bytes).sum::<usize>())?;

    // `limit` is the size of a step, so by itself it ends no search.
    if let Some(older) = &search.older
        && search.selection.limit.is_some()
        && page_size.is_none()
    {
        search.cursor = older.clone();
    }
    Ok(search.into_step(is_idle))
}

impl Selection {
    fn check_page_size(&self, page_size: Option<usize>) -> Outcome<()> {
        let has_pages = self.from.is_none() && self.count_by.is_none() && !self.follow;
        if page_size.is_some_and(|size| !has_pages || !(1..=RECORDS_MAX).contains(&size)) {
            let line = format!(
                "page_size is from 1 to {RECORDS_MAX}, and excludes from, count_by and follow"
            );
            return Err(Problem::invalid(line));
        }
        Ok(())
    }
}

impl Search {
    /// Without a position and a limit, it reads all.
    pub async fn begin(cluster: &Cluster, selection: Selection) -> Outcome<Search> {
        let limit = selection.limit;
        let mut search = Search::new(cluster, selection).await?;

        search.find_ranges(limit, Then::ReadInOrder(BTreeMap::new())).await?;
        search.replace_done_ranges();
        Ok(search)
    }

    pub fn is_done(&self) -> bool {
        self.cursor.ranges.is_empty()
    }

    async fn new(cluster: &Cluster, mut selection: Selection) -> Outcome<Search> {
        selection.filter.take_if(|text| text.trim().is_empty());
        selection.count_by.take_if(|text| text.trim().is_empty());
        if selection.skip_ahead && (!selection.follow || selection.count_by.is_some()) {
            return Err(Problem::invalid("skip_ahead needs follow, and no count_by"));
        }

        let now_ms = cluster.backend.now_ms();
        let query =
            Query::compile(selection.filter.as_deref(), selection.count_by.as_deref(), now_ms)
                .map_err(|error| Problem::invalid(error.to_string()))?;
        let is_text_search = query.is_text_search();
        let never_matches = query.never_matches();
        drop(query);

        let mut leaders = leaders_of(&[cluster.topic(&selection.topic).await?]);
        leaders.retain(|(_, index), _| selection.partition.is_none_or(|wanted| wanted == *index));
        if leaders.is_empty() {
            return Err(Problem::not_found("the topic has no such partition"));
        }

        Ok(Search {
            cluster: cluster.clone(),
            selection,
            is_text_search,
            never_matches,
            cursor: Cursor { now_ms, ranges: Vec::new(), backward: None },
            older: None,
            leaders,
            records: Vec::new(),
            uncommitted: Uncommitted::new(),
            counts: BTreeMap::new(),
            totals: Totals::default(),
            progress: Progress::default(),
            warnings: Vec::new(),
            omissions: Vec::new(),
            notes: Vec::new(),
        })
    }

    async fn resume(&mut self, cursor: Cursor, limit: usize) {
        self.cursor = cursor;
        let begins_page = self.is_done();

        match &mut self.cursor.backward {
            Some(backward) if begins_page => backward.newest.wanted = limit,
            None if self.selection.skip_ahead => self.catch_up(limit).await,
            _ => {}
        }
    }

    /// Forward, records leave at once. A page of the newest ones takes many small steps.
    fn has_response(&self, limit: usize) -> bool {
        if self.cursor.backward.is_none() {
            return self.is_done() || !self.records.is_empty();
        }
        self.records.len() >= limit
            || self.records.iter().map(Found::bytes).sum::<usize>() >= RESPONSE_BYTES
    }

    fn into_step(mut self, is_idle: bool) -> Step {
        self.records.cold_sort_by_key(|found| (found.timestamp_ms, found.partition, found.offset));
        let record = |found: &Found| {
            Record::new(found, self.uncommitted.get(&(found.partition, found.offset)).copied())
        };
        let goes_on = !self.is_done() || self.cursor.backward.is_some();

        Step {
            records: self.records.iter().map(record).collect(),
            counts: self.counts.into_iter().map(|(value, count)| Count { value, count }).collect(),
            totals: self.totals,
            progress: self.progress,
            remaining: self.cursor.remaining(),
            is_idle,
            is_text_search: self.is_text_search,
            omissions: [self.omissions, self.notes.clone()].concat(),
            warnings: [self.warnings, self.notes, Vec::from_iter(self.never_matches)].concat(),
            cursor: goes_on.then_some(self.cursor),
            older: self.older,
        }
    }

    fn warn(&mut self, line: String) {
        add_line(&mut self.warnings, line);
    }

    fn omit(&mut self, line: String) {
        add_line(&mut self.omissions, line.clone());
        self.warn(line);
    }

    fn note(&mut self, line: String) {
        add_line(&mut self.notes, line);
    }
}

fn add_line(lines: &mut Vec<String>, line: String) {
    if lines.len() < WARNINGS_MAX && !lines.contains(&line) {
        lines.push(line);
    }
}
