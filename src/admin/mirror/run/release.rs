//! Appends the commits that `held` releases, and asks the source what `held` needs to know for that.
//!
//! **Invariant.** A commit is appended only after its note. A note's end never moves back, and a
//! forced note stays so until the copy has the rest of its transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use ottla_base::types::{Instant, TopicIdPartition};
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::batch::Batch;

use super::{Event, FETCH_BYTES_MAX, Job, Mirror};
use crate::cluster::PartitionId;
use crate::mirror::batches::{self, Chunk};
use crate::mirror::commit_notes::{self, CommitNote, CommitNotes};
use crate::mirror::held::{Listing, Release, Run};
use crate::mirror::layout::{Link, Topics};
use crate::mirror::position::BatchReader;
use crate::mirror::requests::{self, Append, PARTITION_BYTES_MAX, Wanted};
use crate::mirror::rounds::TROUBLE_PATIENCE;
use crate::mirror::trouble::{Failed, Step};
use crate::transactions;

/// How often the mirror looks whether it can release commits.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);
/// How often the source is asked while commits wait.
const QUESTION_INTERVAL: Duration = Duration::from_millis(100);
/// The mirror warns after so many answers that lack a producer. A coordinator that moves causes a few.
const HIDING_ANSWERS_MAX: u64 = 30;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Releaser<'a> {
    mirror: &'a Mirror,
    /// The notes that say that commits were forced. `None` until the notes have been read.
    forced: Option<BTreeMap<PartitionId, Forced>>,
    /// Whether each topic has got a note, also without a commit. The first whole round allows that,
    /// because it has seen the end of each transaction that a mirror without notes had begun to copy.
    has_noted_topics: bool,
    has_warned_of_notes: bool,
}

/// A note whose commits were forced, by this process or by another.
#[derive(Clone, Copy)]
struct Forced {
    /// The `forced_end` of the note.
    end: i64,
    /// All these commits had arrived at some mirror by this time.
    seen_at: Instant,
}

/// A released run whose batches are being appended.
struct Appending<'a> {
    run: &'a Run,
    /// The batches that the copy still lacks.
    rest: &'a [Batch],
}

impl Forced {
    /// A note that is `known` already keeps the time at which it was first seen.
    fn of(end: i64, known: Option<Forced>, now: Instant) -> Forced {
        known.filter(|known| known.end == end).unwrap_or(Forced { end, seen_at: now })
    }
}

impl<'a> Releaser<'a> {
    pub(super) fn new(mirror: &'a Mirror) -> Releaser<'a> {
        Releaser { mirror, forced: None, has_noted_topics: false, has_warned_of_notes: false }
    }

    pub(super) async fn run(mut self) -> Infallible {
        let copy = &self.mirror.clusters.copy;
        loop {
            let Some(release) = self.next_release() else {
                self.mirror.on_job(Job::Commits, Ok(()));
                copy.sleep(LOOK_INTERVAL).await;
                continue;
            };

            let noted = self.note(&release).await;
            let is_noted = noted.is_ok();
            self.mirror.on_job(Job::Commits, noted);
            if is_noted && !release.runs.is_empty() {
                self.append(&release.runs).await;
            } else {
                copy.sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// `None` if there is neither a batch to append nor a note to look at.
    fn next_release(&self) -> Option<Release> {
        let now = self.mirror.clusters.copy.now();
        let mut state = self.mirror.state();
        let forced_at =
            self.forced.iter().flat_map(BTreeMap::values).map(|note| note.seen_at).max();
        state.forced_at = forced_at;

        // Reading the notes would create the topic of all groups, so it waits for the first copy.
        let is_first = self.forced.is_none() && !state.partitions.is_empty();
        let are_notes_due = is_first || (!self.has_noted_topics && state.round_ms.is_some());
        if state.held.is_empty() && forced_at.is_none() && !are_notes_due {
            return None;
        }

        let has_stop = state.has_stop();
        let release = state.held.release(has_stop, now);
        let ends_doubt = forced_at.is_some() && forced_at <= release.whole_at;
        (are_notes_due || ends_doubt || !release.runs.is_empty()).then_some(release)
    }

    async fn note(&mut self, release: &Release) -> Result<(), Failed> {
        let has_commits = release.runs.iter().any(|run| run.commits_end.is_some());
        let notes_topics = !self.has_noted_topics && self.mirror.state().round_ms.is_some();
        let has_no_forced = self.forced.as_ref().is_some_and(BTreeMap::is_empty);
        if has_no_forced && !has_commits && !notes_topics {
            return Ok(());
        }

        let written = self.write_notes(release, notes_topics).await;
        self.has_noted_topics |= notes_topics && written.is_ok();
        match written {
            // A mirror that an earlier release began has no right to the group of the notes.
            Err(failed) if failed.error.is(ErrorCode::GroupAuthorizationFailed) => {
                self.forced = Some(BTreeMap::new());
                self.has_noted_topics |= notes_topics;
                if has_commits && !std::mem::replace(&mut self.has_warned_of_notes, true) {
                    let warning =
                        format!("a failover cannot tell whether transactions are whole: {failed}");
                    self.mirror.report(Event::Warning(warning));
                }
                Ok(())
            }
            // Batches without a commit need no note.
            Err(_) if !has_commits && !release.runs.is_empty() => Ok(()),
            result => result,
        }
    }

    async fn write_notes(&mut self, release: &Release, notes_topics: bool) -> Result<(), Failed> {
        let Mirror { clusters, settings, .. } = self.mirror;
        let stored = commit_notes::read(&clusters.copy, &settings.topics).await?;
        let notes = self.changed_notes(release, &stored, notes_topics);
        commit_notes::write(&clusters.copy, &notes).await?;

        let seen_at = clusters.copy.now();
        let forced = self.forced.get_or_insert_default();
        for (id, note) in notes {
            let known = forced.remove(&id);
            forced.extend(note.forced_end.map(|end| (id, Forced::of(end, known, seen_at))));
        }
        Ok(())
    }

    /// The notes that must be written before `release` is appended. A forced note becomes a whole one
    /// with a release that has the rest of its transactions. With `notes_topics`, the first partition
    /// of each topic gets a note in any case.
    fn changed_notes(
        &mut self,
        release: &Release,
        stored: &CommitNotes,
        notes_topics: bool,
    ) -> CommitNotes {
        let now = self.mirror.clusters.copy.now();
        let state = self.mirror.state();
        let runs: BTreeMap<_, _> = release.runs.iter().map(|run| (run.key, run)).collect();
        let known = self.forced.take().unwrap_or_default();
        let forced = self.forced.insert(BTreeMap::new());

        let mut changed = CommitNotes::new();
        for link in state.layout.iter().flat_map(|layout| &layout.links) {
            let id = link.copy.id();
            let run = runs.get(&link.key());
            let before = stored.get(&id).copied();
            let commits_end = run.and_then(|run| run.commits_end);
            let least_end = (notes_topics && link.copy.index == 0).then_some(0);
            let Some(end) = commits_end.max(before.map(|note| note.end)).max(least_end) else {
                continue;
            };

            let mut forced_end = commits_end.filter(|_| release.is_forced);
            if let Some(end) = before.and_then(|note| note.forced_end) {
                let seen = Forced::of(end, known.get(&id).copied(), now);
                forced.insert(id.clone(), seen);
                forced_end = forced_end.max((release.whole_at < Some(seen.seen_at)).then_some(end));
            }

            let note = CommitNote { end, forced_end };
            if before != Some(note) {
                changed.insert(id, note);
            }
        }
        changed
    }

    /// Appends from memory, and goes on after errors: the source may be lost by now.
    async fn append(&self, runs: &[Run]) {
        let copy = &self.mirror.clusters.copy;
        let deadline = copy.now().after(TROUBLE_PATIENCE);
        let mut pending =
            Vec::from_iter(runs.iter().map(|run| Appending { run, rest: &run.batches }));

        while !pending.is_empty() {
            let links = self.links();
            self.finish(&mut pending, |appending| !links.contains_key(&appending.run.key));

            let mut failures = self.append_some(&mut pending, &links).await;
            if !failures.is_empty() {
                copy.sleep(RETRY_PAUSE).await;
            }
            let mut failed_keys = BTreeSet::new();
            for appending in &mut pending {
                let Some(failed) = failures.remove(&appending.run.key) else { continue };
                let link = &links[&appending.run.key];
                let may_pass = failed.is_transient() || failed.has_moved();
                self.mirror.on_trouble(link.key(), failed.into());

                if !may_pass || copy.now() >= deadline || !self.skip_appended(appending, link).await
                {
                    failed_keys.insert(link.key());
                }
            }
            self.finish(&mut pending, |appending| {
                appending.rest.is_empty() || failed_keys.contains(&appending.run.key)
            });
        }
    }

    /// The copies may have other leaders by now.
    fn links(&self) -> BTreeMap<TopicIdPartition, Link> {
        let state = self.mirror.state();
        let links = state.layout.iter().flat_map(|layout| &layout.links);
        links.map(|link| (link.key(), link.clone())).collect()
    }

    fn finish(&self, pending: &mut Vec<Appending<'_>>, is_over: impl Fn(&Appending<'_>) -> bool) {
        for Appending { run, rest } in pending.extract_if(.., |appending| is_over(appending)) {
            self.mirror.state().held.on_released(run, rest.is_empty());
        }
    }

    /// Makes one call to each leader. Returns the failures.
    async fn append_some(
        &self,
        pending: &mut [Appending<'_>],
        links: &BTreeMap<TopicIdPartition, Link>,
    ) -> BTreeMap<TopicIdPartition, Failed> {
        let mut appends = Vec::new();
        let mut counts = Vec::new();
        let mut bytes_by_leader = BTreeMap::<Option<i32>, usize>::new();
        for (index, appending) in pending.iter().enumerate() {
            let link = &links[&appending.run.key];
            let bytes = bytes_by_leader.entry(link.copy.leader).or_default();
            let Some(room) = (FETCH_BYTES_MAX as usize).checked_sub(*bytes) else { continue };

            let (chunk, count) = Chunk::of_first(appending.rest, room);
            let records = chunk.into_records();
            *bytes += records.len();
            counts.push((index, count));
            appends.push(Append { place: link.copy.clone(), source: link.option.clone(), records });
        }

        let acks = requests::append(&self.mirror.clusters.copy, &appends).await;
        let mut failures = BTreeMap::new();
        for (((index, count), append), ack) in counts.into_iter().zip(&appends).zip(acks) {
            let Appending { run, rest } = &mut pending[index];
            match ack {
                Ok(()) => {
                    let end = rest[count - 1].next_offset().0;
                    self.mirror.on_appended(run.key, end, append.records.len());
                    *rest = &rest[count..];
                }
                Err(failed) => _ = failures.insert(run.key, failed),
            }
        }
        failures
    }

    /// The failed call, or another mirror, may have appended some of the batches. Returns whether the
    /// rest may still continue the copy.
    async fn skip_appended(&self, appending: &mut Appending<'_>, link: &Link) -> bool {
        let copy = &self.mirror.clusters.copy;
        let all = Isolation::ReadUncommitted;
        let ends = requests::offsets(copy, Step::ReadCopy, &[&link.copy], LATEST, all).await;
        let base = appending.rest[0].base_offset().0;
        let Some(end) = ends.into_iter().flatten().find(|end| *end > base) else { return true };

        let last = appending.rest.iter().position(|batch| batch.next_offset().0 == end);
        let Some(last) = last else { return false };

        let mut reader = BatchReader::new(Step::ReadCopy);
        let wanted = Wanted { place: &link.copy, offset: end - 1, bytes_max: PARTITION_BYTES_MAX };
        reader.waiting.insert(0, wanted);
        let read = reader.next(copy).await.into_iter().flatten().next();
        let Some(Ok(in_copy)) = read.map(|read| read.batch) else { return true };

        let bytes_max = copy.transport.batch_bytes_max();
        let is_same = in_copy.next_offset().0 == end
            && batches::check_same(&in_copy, &appending.rest[last], bytes_max).is_ok();
        if is_same {
            self.mirror.on_appended(link.key(), end, 0);
            appending.rest = &appending.rest[last + 1..];
        }
        is_same
    }
}

/// While commits wait, asks the source whether it has new partitions, and whether markers are due.
pub(super) async fn question_source(mirror: &Mirror) -> Infallible {
    let source = &mirror.clusters.source;
    let mut hiding_answers = 0;
    loop {
        source.sleep(QUESTION_INTERVAL).await;
        let forced_at = mirror.state().forced_at;
        if mirror.state().held.is_empty() && forced_at.is_none() {
            continue;
        }

        // The copiers and the rounds report a source that does not answer.
        let sent_at = source.now();
        let Ok(topics) = Topics::read(source, Step::ReadSource, &mirror.settings.topics).await
        else {
            continue;
        };
        let producers = {
            let mut state = mirror.state();
            let are_all_known = state.layout.as_ref().is_some_and(|layout| layout.covers(&topics));
            state.wants_layout |= !are_all_known;
            state.held.on_topics(sent_at, are_all_known);
            state.held.producers_to_list(forced_at)
        };

        if !producers.is_empty() {
            let sent_at = source.now();
            let states = transactions::commit_states(source, &producers).await;
            let listing = Listing { sent_at, received_at: source.now() };
            mirror.state().held.on_listed(&states.marked, listing);

            hiding_answers += u64::from(states.has_hidden);
            if states.has_hidden && hiding_answers == HIDING_ANSWERS_MAX {
                let warning = "commits wait until the next transactions of their producers have ended, because \
                               the source does not list those. Allow the user Describe on the transactional ids";
                mirror.report(Event::Warning(warning.to_owned()));
            }
        }
    }
}
