//! Makes the rounds of a running mirror, and decides which topics they no longer wait for.
//!
//! A round waits as long as a copy is behind: with newer ends, a mirror that lags would never finish
//! one. But one topic's lasting trouble must not keep the offsets in all others back.
//!
//! **Invariant.** A round leaves a topic out only if the source has answered it after the trouble had
//! lasted. So the loss of the whole source, which troubles every topic, moves no offset.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use ottla_base::types::Instant;

use super::{Event, Job, Mirror, Warnings};
use crate::mirror::group_options::GroupOptions;
use crate::mirror::groups;
use crate::mirror::layout::{Link, Place};
use crate::mirror::rounds::{Purpose, Round, Stability, TROUBLE_PATIENCE, not_yet};
use crate::mirror::trouble::Failed;

/// How often a round looks whether the copy has reached its ends.
const ROUND_POLL: Duration = Duration::from_secs(1);
/// Far below `offsets.retention.minutes`, which is a week by default.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);
/// A transaction that is open for longer hangs. By default, Kafka aborts one after 15 minutes.
const TRANSACTION_PATIENCE: Duration = Duration::from_secs(20 * 60);

pub(super) struct RoundMaker<'a> {
    mirror: &'a Mirror,
    /// By topic, since when each cause has held it up without a break, also in earlier rounds.
    held_up: BTreeMap<(String, Cause), Instant>,
    /// The topics that the last round has left out.
    left_out: BTreeSet<String>,
    /// The groups that the last round has found ahead of the source.
    ahead: Vec<String>,
    group_options: GroupOptions,
    uncopied_options: Warnings,
    omissions: Warnings,
    resets: Warnings,
}

/// Why a round cannot be committed yet.
struct Obstacle {
    topic: String,
    cause: Cause,
    /// Whether only a round with newer ends can get past it.
    needs_new_round: bool,
    failed: Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Trouble,
    /// The last stable offset of a partition is before the round's end.
    Unstable {
        index: i32,
        offset: i64,
    },
    /// No fetch has come back since the round began.
    Unconfirmed,
}

impl Obstacle {
    fn new(place: &Place, cause: Cause, failed: Failed) -> Obstacle {
        let topic = place.topic.to_string();
        Obstacle { topic, cause, needs_new_round: false, failed: failed.of(place) }
    }

    fn outdated(place: &Place, why: &str) -> Obstacle {
        let obstacle = Obstacle::new(place, Cause::Trouble, not_yet(why.to_owned()));
        Obstacle { needs_new_round: true, ..obstacle }
    }
}

impl<'a> RoundMaker<'a> {
    pub(super) fn new(mirror: &'a Mirror) -> RoundMaker<'a> {
        RoundMaker {
            mirror,
            held_up: BTreeMap::new(),
            left_out: BTreeSet::new(),
            ahead: Vec::new(),
            group_options: GroupOptions::default(),
            uncopied_options: Warnings::default(),
            omissions: Warnings::default(),
            resets: Warnings::default(),
        }
    }

    pub(super) async fn run(mut self) -> Infallible {
        let Mirror { clusters, settings, .. } = self.mirror;
        let copy = &clusters.copy;
        let mut renew_at = copy.now();
        loop {
            let began = copy.now();
            let purpose = if began >= renew_at { Purpose::Renewal } else { Purpose::Ordinary };

            let made = self.make_round(purpose).await;
            if made.is_ok() && purpose == Purpose::Renewal {
                renew_at = began.after(RENEWAL_INTERVAL);
            }
            self.mirror.on_job(Job::Rounds, made);

            let pause = settings.round_interval.saturating_sub(copy.now().since(began));
            copy.sleep(pause.max(settings.round_interval / 5)).await;
        }
    }

    async fn make_round(&mut self, purpose: Purpose) -> Result<(), Failed> {
        let Mirror { clusters, settings, .. } = self.mirror;
        let begun = Round::begin(clusters, settings, purpose).await;
        let mut round = begun.inspect_err(|_| self.held_up.clear())?;
        self.omissions.report(self.mirror, round.omissions.iter().cloned().collect());

        round.begin_queues(&clusters.copy, settings).await;
        let uncopied = self.group_options.follow(clusters, settings, &round).await?;
        self.uncopied_options.report(self.mirror, uncopied.into_iter().collect());

        let mut left_out = self.wait_for_copy(&mut round).await?;
        let is_whole = left_out.is_empty();

        let deleted = round.layout.deleted();
        left_out.extend(deleted.map(|name| (name.clone(), "the source has deleted it".to_owned())));
        let before = std::mem::replace(&mut self.left_out, left_out.keys().cloned().collect());
        for (topic, why) in left_out.into_iter().filter(|(topic, _)| !before.contains(topic)) {
            self.mirror.report(Event::LeftOut { topic, why });
        }

        let outcomes = round.commit(&clusters.copy, settings, purpose).await?;
        self.on_ahead(outcomes.ahead);
        if is_whole {
            self.mirror.state().round_ms = Some(round.began_ms);
        }
        Ok(())
    }

    /// A second mirror may have overtaken one round, so a group counts only if it stays ahead.
    fn on_ahead(&mut self, ahead: Vec<String>) {
        let lasting = ahead.iter().filter(|group| self.ahead.contains(group));
        self.resets
            .report(self.mirror, lasting.map(|group| groups::ahead_of_source(group)).collect());
        self.ahead = ahead;
    }

    /// Returns the topics that it has left out of the round, with the reasons.
    async fn wait_for_copy(
        &mut self,
        round: &mut Round,
    ) -> Result<BTreeMap<String, String>, Failed> {
        let copy = &self.mirror.clusters.copy;
        let read_at = copy.now();
        let mut left_out = BTreeMap::new();
        loop {
            copy.sleep(ROUND_POLL.min(self.mirror.settings.round_interval / 2)).await;
            let mut obstacles = self.obstacles(round, read_at).await;
            let is_ready = obstacles.is_empty();

            self.on_obstacles(&obstacles, &left_out);
            for obstacle in &obstacles {
                let is_lasting = self.lasting_from(obstacle).is_some_and(|at| at <= read_at);
                if is_lasting && !left_out.contains_key(&obstacle.topic) {
                    round.leave_out(&obstacle.topic);
                    left_out.insert(obstacle.topic.clone(), obstacle.failed.to_string());
                }
            }
            if is_ready {
                return Ok(left_out);
            }

            obstacles.retain(|obstacle| !left_out.contains_key(&obstacle.topic));
            let now = copy.now();
            let ends_round = |obstacle: &&Obstacle| {
                obstacle.needs_new_round || self.lasting_from(obstacle).is_some_and(|at| at <= now)
            };
            if let Some(obstacle) = obstacles.iter().find(ends_round) {
                return Err(obstacle.failed.clone());
            }
            if let Some(obstacle) = obstacles.first() {
                self.mirror.on_job(Job::Rounds, Err(obstacle.failed.clone()));
            }
        }
    }

    /// The topics in `left_out` have not been looked at, so their times go on.
    fn on_obstacles(&mut self, obstacles: &[Obstacle], left_out: &BTreeMap<String, String>) {
        let now = self.mirror.clusters.copy.now();
        let mut before = std::mem::take(&mut self.held_up);

        for obstacle in obstacles {
            let key = (obstacle.topic.clone(), obstacle.cause);
            self.held_up.insert(key.clone(), before.get(&key).copied().unwrap_or(now));
        }
        before.retain(|(topic, _), _| left_out.contains_key(topic));
        self.held_up.append(&mut before);
    }

    /// The rounds that begin from this time on leave the obstacle's topic out.
    fn lasting_from(&self, obstacle: &Obstacle) -> Option<Instant> {
        let since = self.held_up[&(obstacle.topic.clone(), obstacle.cause)];
        match obstacle.cause {
            Cause::Trouble => Some(since.after(TROUBLE_PATIENCE)),
            Cause::Unstable { .. } => Some(since.after(TRANSACTION_PATIENCE)),
            Cause::Unconfirmed => None,
        }
    }

    async fn obstacles(&self, round: &Round, read_at: Instant) -> Vec<Obstacle> {
        let mut obstacles = Vec::from_iter(round.unread.iter().map(|(topic, failed)| Obstacle {
            topic: topic.clone(),
            cause: Cause::Trouble,
            needs_new_round: true,
            failed: failed.clone(),
        }));

        // The copies may have other leaders by now.
        let layout = self.mirror.state().layout.clone();
        let published = layout.iter().flat_map(|layout| &layout.links);
        let published: BTreeMap<_, _> = published.map(|link| (link.key(), link)).collect();

        let mut links = Vec::new();
        for link in &round.layout.links {
            let Some(end) = round.ends.get(&link.source.id()) else { continue };
            match published.get(&link.key()) {
                Some(link) => {
                    obstacles.extend(self.unconfirmed(link, *end, read_at));
                    links.push(*link);
                }
                None => obstacles.push(Obstacle::outdated(&link.copy, "it is not being copied")),
            }
        }

        let copies = Vec::from_iter(links.iter().map(|link| &link.copy));
        let stability = round.stability(&self.mirror.clusters.copy, &copies).await;
        for (link, stability) in links.iter().zip(stability) {
            match stability {
                Ok(Stability::Stable) => {}
                Ok(Stability::Until(offset)) => {
                    let cause = Cause::Unstable { index: link.copy.index, offset };
                    obstacles.push(self.waiting(
                        link,
                        cause,
                        "it is behind, or has an open transaction",
                    ));
                }
                Err(failed) => obstacles.push(Obstacle::new(&link.copy, Cause::Trouble, failed)),
            }
        }
        obstacles
    }

    /// A copy may reach the round's `end` with records that the source has lost. Only a fetch after
    /// `read_at`, when the ends were known, rules that out.
    fn unconfirmed(&self, link: &Link, end: i64, read_at: Instant) -> Option<Obstacle> {
        let confirmed =
            self.mirror.state().partitions.get(&link.key()).and_then(|known| known.confirmed);
        match confirmed.filter(|confirmed| confirmed.sent_at >= read_at) {
            Some(confirmed) if confirmed.source_end < end => {
                Some(Obstacle::outdated(&link.copy, "its end at the source has moved back"))
            }
            Some(_) => None,
            None => Some(self.waiting(link, Cause::Unconfirmed, "it is not being copied")),
        }
    }

    /// The trouble of the partition's copier, if it has any, is the real cause.
    fn waiting(&self, link: &Link, cause: Cause, why: &str) -> Obstacle {
        let state = self.mirror.state();
        match state.partitions.get(&link.key()).and_then(|known| known.trouble.as_ref()) {
            Some(last) => {
                Obstacle::new(&link.copy, Cause::Trouble, last.trouble.clone().into_failed())
            }
            None => Obstacle::new(&link.copy, cause, not_yet(why.to_owned())),
        }
    }
}
