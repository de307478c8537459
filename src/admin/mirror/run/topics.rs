//! Keeps the topics of a running mirror like those of the source: their partitions, and their starts.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use super::{Event, Job, Mirror};
use crate::client::fetch::LATEST;
use crate::client::offsets::Isolation;
use crate::mirror::creation::{self, SourceOptions};
use crate::mirror::groups::{self, Commits, Note, OWN_GROUP};
use crate::mirror::layout::{Layout, Place};
use crate::mirror::requests::{self, all_of};
use crate::mirror::rounds::{TombstoneDeadlines, not_yet};
use crate::mirror::trouble::{Failed, Step};
use crate::types::Instant;

/// The topics are read no more often, however many requests fail.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Each refused DescribeConfigs leaves a line in the log of the source.
const OPTIONS_INTERVAL: Duration = Duration::from_secs(300);

pub(super) struct TopicWatch<'a> {
    mirror: &'a Mirror,
    source_options: SourceOptions,
    options_read_at: Instant,
    /// The warnings of the last refresh. Each is reported when it appears.
    warnings: BTreeSet<String>,
    is_first: bool,
}

impl<'a> TopicWatch<'a> {
    pub(super) fn new(mirror: &'a Mirror) -> TopicWatch<'a> {
        TopicWatch {
            mirror,
            source_options: SourceOptions::new(),
            options_read_at: mirror.clusters.copy.now(),
            warnings: BTreeSet::new(),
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
        for warning in warnings.difference(&self.warnings) {
            self.mirror.report(Event::Warning(warning.clone()));
        }
        self.warnings = warnings;

        let mut own = groups::own_commits(&clusters.copy).await?;
        self.note_empty_copies(&mut layout, &mut own).await?;
        let deadlines = TombstoneDeadlines::new(&layout, &own, &self.source_options);
        self.mirror.publish(layout, deadlines);

        self.is_first = false;
        Ok(())
    }

    async fn read_options(&mut self, layout: &Layout) -> Result<(), Failed> {
        let source = &self.mirror.clusters.source;
        if source.now().since(self.options_read_at) >= OPTIONS_INTERVAL {
            self.source_options.clear();
            self.options_read_at = source.now();
        }

        // A new copy gets the options that its source has now.
        self.source_options.retain(|name, _| layout.copy.by_name.contains_key(name));
        let names = layout.source.by_name.keys().map(String::as_str);
        let unknown = Vec::from_iter(names.filter(|name| !self.source_options.contains_key(*name)));

        let options = creation::read_options(source, &unknown).await?;
        self.source_options.extend(options);
        Ok(())
    }

    fn warnings_of(&self, layout: &Layout) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        for pattern in self.mirror.settings.topics.unused(layout.source.by_name.keys()) {
            warnings.insert(format!(
                "no topic of the source matches '{pattern}', or the user lacks Read on it there"
            ));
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
            let copy = &self.mirror.clusters.copy;

            match creation::complete(copy, layout, name, options.as_ref()).await {
                Ok(false) => {}
                Ok(true) => {
                    has_changed = true;
                    let partitions = layout.source.by_name[name].places.len();
                    self.mirror.report(Event::Created { topic: name.clone(), partitions });
                    if options.is_none() && !layout.copy.by_name.contains_key(name) {
                        warnings.insert(creation::unreadable_options(name));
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
