//! Keeps the topics of a running mirror like those of the source: their partitions, options and starts.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;

use super::{Event, Job, Mirror, Warnings};
use crate::mirror::creation;
use crate::mirror::following::{self, Applied, Differences, SourceOptions};
use crate::mirror::groups::{self, Commits, Note, OWN_GROUP};
use crate::mirror::layout::{self, Layout, Place};
use crate::mirror::requests::{self, all_of};
use crate::mirror::rounds::{TombstoneDeadlines, not_yet};
use crate::mirror::translation::TOMBSTONE_TIME;
use crate::mirror::trouble::{Failed, Step};
use crate::options::Changes;

/// The topics are read no more often, however many requests fail.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The options are compared once in the time of so many rounds.
const ROUNDS_PER_COMPARISON: u32 = 6;
/// Each refused DescribeConfigs leaves a line in the log of the source, so it is repeated rarely.
const REFUSED_OPTIONS_INTERVAL: Duration = Duration::from_secs(300);

pub(super) struct TopicWatch<'a> {
    mirror: &'a Mirror,
    source_options: SourceOptions,
    options_read_at: Instant,
    refused_options_read_at: Instant,
    /// Whether `source_options` has been read since the copies were last compared with it.
    has_new_options: bool,
    /// By topic, a longer `delete.retention.ms` that waits for a round.
    held_back: BTreeMap<String, HeldBack>,
    topic_warnings: Warnings,
    option_warnings: Warnings,
    is_first: bool,
}

struct HeldBack {
    kept_ms: i64,
    seen_at_ms: i64,
}

impl<'a> TopicWatch<'a> {
    pub(super) fn new(mirror: &'a Mirror) -> TopicWatch<'a> {
        TopicWatch {
            mirror,
            source_options: SourceOptions::new(),
            options_read_at: mirror.clusters.copy.now(),
            refused_options_read_at: mirror.clusters.copy.now(),
            has_new_options: false,
            held_back: BTreeMap::new(),
            topic_warnings: Warnings::default(),
            option_warnings: Warnings::default(),
            is_first: true,
        }
    }

    pub(super) async fn run(mut self) -> Infallible {
        let mirror = self.mirror;
        let copy = &mirror.clusters.copy;
        loop {
            let due = copy.now().after(mirror.settings.round_interval);
            loop {
                copy.sleep(REFRESH_INTERVAL_MIN).await;
                if std::mem::take(&mut mirror.state().wants_layout) || copy.now() >= due {
                    break;
                }
            }

            let refreshed = self.refresh().await;
            mirror.state().wants_layout |= refreshed.as_ref().is_err_and(Failed::is_transient);
            mirror.on_job(Job::Topics, refreshed);
        }
    }

    /// Publishes a new layout. A topic that cannot be created is a warning, because the others go on.
    pub(super) async fn refresh(&mut self) -> Result<(), Failed> {
        let Mirror { clusters, settings, .. } = self.mirror;
        let mut layout = Layout::read(clusters, &settings.topics).await?;
        self.read_options(&layout).await?;

        let mut warnings = self.warnings_of(&layout);
        if self.complete(&layout, &mut warnings).await {
            layout = Layout::read(clusters, &settings.topics).await?;
            // The broker that has answered may not know the new partitions yet.
            self.mirror.state().wants_layout |= !layout.incomplete.is_empty();
        }
        self.topic_warnings.report(self.mirror, warnings);

        let mut own = groups::own_commits(&clusters.copy).await?;
        self.note_empty_copies(&mut layout, &mut own).await?;
        if self.has_new_options {
            let followed = self.follow_options(&layout, &own).await;
            self.has_new_options = followed.is_err() || !layout.incomplete.is_empty();
            self.mirror.on_job(Job::Options, followed);
        }

        let deadlines = TombstoneDeadlines::new(&layout, &own, &self.source_options);
        self.mirror.publish(layout, deadlines);

        self.is_first = false;
        Ok(())
    }

    async fn read_options(&mut self, layout: &Layout) -> Result<(), Failed> {
        let source = &self.mirror.clusters.source;
        let now = source.now();
        let interval = self.mirror.settings.round_interval * ROUNDS_PER_COMPARISON;
        if now.since(self.options_read_at) >= interval {
            self.source_options.retain(|_, options| options.is_none());
            self.options_read_at = now;
        }
        if now.since(self.refused_options_read_at) >= REFUSED_OPTIONS_INTERVAL {
            self.source_options.retain(|_, options| options.is_some());
            self.refused_options_read_at = now;
        }

        // A new copy gets the options that its source has now.
        self.source_options.retain(|name, _| layout.copy.by_name.contains_key(name));
        let names = layout.source.by_name.keys().map(String::as_str);
        let unknown = Vec::from_iter(names.filter(|name| !self.source_options.contains_key(*name)));

        let options = following::read_options(source, &unknown).await?;
        self.has_new_options |= !options.is_empty();
        self.source_options.extend(options);
        Ok(())
    }

    /// `own` are the offsets of the mirror's own group.
    async fn follow_options(&mut self, layout: &Layout, own: &Commits) -> Result<(), Failed> {
        let copy = &self.mirror.clusters.copy;
        let Differences { mut changes, remarks } =
            Differences::read(copy, layout, &self.source_options).await?;
        self.hold_back_tombstone_times(layout, own, &mut changes);

        let mut warnings = BTreeSet::from_iter(remarks);
        for (topic, changes) in changes.into_iter().filter(|(_, changes)| !changes.is_empty()) {
            let Applied { changes, failures } =
                following::apply(copy, layout, &topic, changes).await;
            if !changes.is_empty() {
                self.mirror.report(Event::OptionsChanged { topic, changes });
            }

            for failed in failures {
                // The next topic would wait for the same timeout.
                if failed.is_transient() {
                    return Err(failed);
                }
                warnings.insert(failed.to_string());
            }
        }
        self.option_warnings.report(self.mirror, warnings);
        Ok(())
    }

    /// The source may remove the tombstones that it has now by its earlier, shorter time. So the copy
    /// keeps that time, and with it its deadline, until a later round has ended.
    fn hold_back_tombstone_times(
        &mut self,
        layout: &Layout,
        own: &Commits,
        changes: &mut BTreeMap<String, Changes>,
    ) {
        let now_ms = self.mirror.clusters.copy.wall_ms();
        let mut before = std::mem::take(&mut self.held_back);

        for (topic, changes) in changes {
            let number = |value: Option<&String>| value?.trim().parse::<i64>().ok();
            let at_copy = number(layout.copy.by_name[topic].options.get(TOMBSTONE_TIME));
            let wanted = number(changes.get(TOMBSTONE_TIME).and_then(Option::as_ref));
            let Some(kept_ms) = wanted.filter(|_| wanted > at_copy) else { continue };

            let earlier = before.remove(topic).filter(|held| held.kept_ms == kept_ms);
            let held = earlier.unwrap_or(HeldBack { kept_ms, seen_at_ms: now_ms });
            if Note::of_topic(own, topic).is_none_or(|note| note.time_ms() <= held.seen_at_ms) {
                changes.remove(TOMBSTONE_TIME);
            }
            self.held_back.insert(topic.clone(), held);
        }
    }

    fn warnings_of(&self, layout: &Layout) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        for pattern in self.mirror.settings.topics.unused(layout.source.by_name.keys()) {
            warnings.insert(match layout::is_of_cluster(&pattern) {
                true => format!(
                    "'{pattern}' is not copied: each cluster has its own topics with such names"
                ),
                false => format!(
                    "no topic of the source matches '{pattern}', or the user lacks Read on it there"
                ),
            });
        }
        for topic in &layout.skipped {
            warnings.insert(format!(
                "{topic} is not copied: it exists here, and is no mirror, or has been promoted"
            ));
        }
        warnings
    }

    /// Returns whether the copy has changed.
    async fn complete(&self, layout: &Layout, warnings: &mut BTreeSet<String>) -> bool {
        let mut has_changed = false;
        for name in &layout.incomplete {
            let Some(options) = self.source_options.get(name) else { continue };
            let values = options.as_ref().map(|translated| &translated.values);
            let copy = &self.mirror.clusters.copy;

            match creation::complete(copy, layout, name, values).await {
                Ok(false) => {}
                Ok(true) => {
                    has_changed = true;
                    let partitions = layout.source.by_name[name].places.len();
                    self.mirror.report(Event::Created { topic: name.clone(), partitions });
                    if options.is_none() && !layout.copy.by_name.contains_key(name) {
                        warnings.insert(following::unreadable(name));
                    }
                }
                Err(failed) => {
                    let is_transient = failed.is_transient();
                    warnings.insert(failed.of(name).to_string());
                    // The next topic would wait for the same timeout.
                    if is_transient {
                        break;
                    }
                }
            }
        }
        has_changed
    }

    /// Gives each empty copy the time from which tombstones count. Its first batches wait for that,
    /// because a copy with records gets a time only from a round.
    async fn note_empty_copies(
        &self,
        layout: &mut Layout,
        own: &mut Commits,
    ) -> Result<(), Failed> {
        let copy = &self.mirror.clusters.copy;
        let needs_note = |place: &&Place| match Note::of_topic(own, &place.topic) {
            None => true,
            // An earlier process may have ended before it has copied anything.
            Some(Note::Created { .. }) => self.is_first,
            Some(Note::Round { .. }) => false,
        };
        let places = Vec::from_iter(layout.copy_places().into_iter().filter(needs_note));

        let note = Note::Created { at_ms: copy.wall_ms() };
        let all = Isolation::ReadUncommitted;
        let ends = requests::offsets(copy, Step::ReadCopy, &places, LATEST, all).await;

        let mut notes: Commits =
            places.iter().map(|place| ((place.topic.to_string(), 0), note.at(0))).collect();
        let mut unknown = BTreeSet::new();
        for (place, end) in places.iter().zip(ends) {
            if !matches!(end, Ok(0)) {
                notes.remove(&(place.topic.to_string(), 0));
            }
            if end.is_err() && Note::of_topic(own, &place.topic).is_none() {
                unknown.insert(place.topic.clone());
            }
        }

        // The leaders of a new topic need a moment.
        layout.links.retain(|link| !unknown.contains(&link.copy.topic));
        if let Some(topic) = unknown.first() {
            let why = format!("a leader of the copy of {topic} does not answer");
            self.mirror.on_job(Job::NewCopies, Err(not_yet(why)));
            self.mirror.state().wants_layout = true;
        } else {
            self.mirror.on_job(Job::NewCopies, Ok(()));
        }

        groups::commit(copy, OWN_GROUP, &notes).await?;
        own.extend(notes);
        Ok(())
    }
}

/// Deletes from the copy what the source has deleted, also while no records come.
pub(super) async fn follow_starts(mirror: &Mirror) -> Infallible {
    loop {
        mirror.clusters.copy.sleep(mirror.settings.round_interval).await;
        mirror.on_job(Job::Starts, delete_to_starts(mirror).await);
    }
}

async fn delete_to_starts(mirror: &Mirror) -> Result<(), Failed> {
    let copy = &mirror.clusters.copy;
    let due = due_starts(mirror);

    // DeleteRecords knows topics only by name, and the layout may be older than a promotion.
    let places = Vec::from_iter(due.iter().map(|(place, _)| place));
    let are_mirrors = requests::are_mirrors(copy, &places).await;
    let confirmed =
        due.iter().zip(are_mirrors).filter(|(_, is_mirror)| matches!(is_mirror, Ok(true)));
    let (places, starts): (Vec<&Place>, Vec<i64>) =
        confirmed.map(|((place, start), _)| (place, *start)).unzip();

    let results = requests::delete_records(copy, &places, &starts).await;
    for ((place, start), result) in places.iter().zip(&starts).zip(&results) {
        let mut state = mirror.state();
        let tracked = state.partitions.get_mut(&(place.topic_id, place.index));
        if let (Ok(()), Some(bounds)) = (result, tracked.and_then(|known| known.bounds.as_mut())) {
            bounds.copy_start = *start;
        }
    }
    all_of(&places, results).map(drop)
}

/// The copies that start before their source. One that has stopped, or that ends before the start of
/// its source, may have the last records of their kind, and keeps them.
fn due_starts(mirror: &Mirror) -> Vec<(Place, i64)> {
    let state = mirror.state();
    let mut due = Vec::new();
    for link in state.layout.iter().flat_map(|layout| &layout.links) {
        let tracked = &state.partitions[&link.key()];
        if let Some((bounds, confirmed)) = tracked.bounds.zip(tracked.confirmed)
            && (bounds.copy_start + 1..=bounds.copy_end).contains(&confirmed.source_start)
        {
            due.push((link.copy.clone(), confirmed.source_start));
        }
    }
    due
}
