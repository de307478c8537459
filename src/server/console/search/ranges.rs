//! Decides which offsets a search reads next, and notes those that it cannot.

use std::collections::{BTreeMap, BTreeSet};

use ottla_admin::words::{examples, plural};
use ottla_base::types::cold::ColdCollect;
use ottla_broker::api::console::scan::Range;
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Position;
use ottla_protocol::wire::Text;

use super::Search;
use super::cursor::{Backward, Cursor, Then, offsets_in};
use super::newest::Newest;
use crate::console::cluster::Place;
use crate::console::problem::Outcome;
use crate::console::records::{position, resolve};

impl Search {
    /// Without a position it reads the newest `page` matches, or else all.
    pub(super) async fn find_ranges(&mut self, page: Option<usize>, then: Then) -> Outcome<()> {
        let from = self.selection.from.as_deref().map(position).transpose()?;
        let page = page.filter(|_| from.is_none() && self.selection.count_by.is_none());
        let follows = self.selection.follow;

        // A tail must not search the whole topic before it shows a new record.
        let look_back = page.filter(|_| follows && self.selection.filter.is_some());
        let from = from
            .or(look_back.map(|count| Position::BeforeEnd(count as u64)))
            .unwrap_or(Position::Start);

        let written = self.high_watermarks().await;
        let found = resolve(&self.cluster, &self.leaders, from, !self.selection.uncommitted).await;
        let range = |(place, (offset, end)): (Place, (i64, i64))| Range {
            partition: place.1,
            offset,
            end: Some(end),
        };
        let mut ranges = Vec::from_iter(found.into_iter().map(range));
        self.note_missing(&ranges, "no leader answers");
        self.note_held_back(&written, &ranges);

        if let Some(wanted) = page {
            let then = if follows { Then::Follow(from_ends(&ranges)) } else { then };
            self.cursor.backward = Some(Backward { newest: Newest::new(&ranges, wanted), then });
            return Ok(());
        }

        for range in &mut ranges {
            range.end.take_if(|_| follows);
        }
        self.cursor.ranges = ranges;
        Ok(())
    }

    /// Lets a live tail go on with the newest `wanted` matches, if it is further behind.
    pub(super) async fn catch_up(&mut self, wanted: usize) {
        let written = self.high_watermarks().await;
        let ends = self.cluster.offsets(&self.leaders, LATEST, !self.selection.uncommitted).await;

        let topic = Text::new(&self.selection.topic);
        let mut ranges = self.cursor.ranges.clone();
        for range in &mut ranges {
            range.end =
                ends.get(&(topic.clone(), range.partition)).map(|end| range.offset.max(*end));
        }
        self.note_missing(&ranges, "the tail began without them");
        self.note_held_back(&written, &ranges);

        if offsets_in(&ranges) > wanted as i64 {
            for range in ranges.iter().filter(|range| range.end.is_none()) {
                self.warn(format!("partition {} is not served at the moment", range.partition));
            }

            let then = Then::JumpTo(from_ends(&ranges));
            self.cursor.backward = Some(Backward { newest: Newest::new(&ranges, wanted), then });
            self.cursor.ranges.clear();
        }
    }

    /// Afterwards there are ranges, unless the search is done.
    pub(super) fn replace_done_ranges(&mut self) {
        self.cursor.ranges.retain(|range| !range.is_done());
        if !self.cursor.ranges.is_empty() {
            return;
        }
        let Some(mut backward) = self.cursor.backward.take() else { return };

        self.cursor.ranges = backward.next_ranges();
        if !self.cursor.ranges.is_empty() {
            self.cursor.backward = Some(backward);
            return;
        }

        let remaining = backward.newest.remaining();
        match backward.then {
            Then::OfferOlder => {
                let older = Cursor {
                    now_ms: self.cursor.now_ms,
                    ranges: Vec::new(),
                    backward: Some(backward),
                };
                self.older = (remaining > 0).then_some(older);
            }
            Then::ReadInOrder(page) => self.cursor.ranges = page.into_values().collect(),
            Then::Follow(ranges) => self.cursor.ranges = ranges,
            Then::JumpTo(ranges) => {
                self.cursor.ranges = ranges;
                self.progress.passed_over = remaining;
            }
        }
    }

    /// They are asked for before the stable ends, so that what is written in between does not count as held back.
    async fn high_watermarks(&self) -> BTreeMap<Place, i64> {
        if self.selection.uncommitted {
            return BTreeMap::new();
        }
        self.cluster.offsets(&self.leaders, LATEST, false).await
    }

    fn note_missing(&mut self, ranges: &[Range], why: &str) {
        let read: BTreeSet<i32> = ranges.iter().map(|range| range.partition).cold_collect();
        let missing = Vec::from_iter(
            self.leaders.keys().map(|place| place.1).filter(|index| !read.contains(index)),
        );
        if !missing.is_empty() {
            self.omit(format!("left out, because {why}: {}", named(&missing)));
        }
    }

    fn note_held_back(&mut self, written: &BTreeMap<Place, i64>, ranges: &[Range]) {
        let topic = Text::new(&self.selection.topic);
        let mut blocked = Vec::new();
        for range in ranges {
            if let (Some(written), Some(end)) =
                (written.get(&(topic.clone(), range.partition)), range.end)
                && *written > end
            {
                self.progress.held_back += written - end;
                blocked.push(range.partition);
            }
        }

        // A tail gets them later.
        if !blocked.is_empty() && !self.selection.follow {
            let count = plural(self.progress.held_back as usize, "record");
            self.notes.push(format!(
                "left out, because a transaction is open: up to {count} of {}. Include uncommitted records to see them",
                named(&blocked)
            ));
        }
    }
}

pub(super) fn named(partitions: &[i32]) -> String {
    match partitions {
        [only] => format!("partition {only}"),
        _ => format!(
            "{} partitions ({})",
            partitions.len(),
            examples(partitions.iter().map(i32::to_string))
        ),
    }
}

fn from_ends(ranges: &[Range]) -> Vec<Range> {
    let follow =
        |range: &Range| Range { offset: range.end.unwrap_or(range.offset), end: None, ..*range };
    ranges.iter().map(follow).collect()
}
