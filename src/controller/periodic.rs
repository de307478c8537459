//! The periodic tasks of the active controller. It gives partitions back to their preferred leaders, looks
//! for leaders of partitions without one, and writes a record when the log was idle for long. Pure.
//!
//! A single node only removes expired delegation tokens, so that it can sleep while it has no clients.

use std::time::Duration;

use ottla_base::limits::bound::Bound;
use ottla_base::types::Instant;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::no_op_record::NoOpRecord;
use ottla_security::sasl::delegation::TokenSettings;

use crate::context::{Context, Settings};
use crate::elect_leaders::{self, BALANCED_AT_ONCE_MAX};
use crate::tokens;

pub struct PeriodicTasks {
    balance_at: Option<Instant>,
    elect_at: Instant,
    last_append: Instant,
    /// How often expired delegation tokens are removed, and when next.
    expiry: Option<(Duration, Instant)>,
    election_interval: Duration,
    election_retry: Duration,
    preferred_leader_delay: Duration,
}

impl PeriodicTasks {
    pub fn new(
        settings: &Settings,
        duration: impl Fn(Bound) -> Duration,
        now: Instant,
    ) -> PeriodicTasks {
        let election_retry = duration(Bound::ElectionRetry);
        let tokens = TokenSettings::of(&settings.layers).ok().flatten();
        let interval = tokens.map(|tokens| Duration::from_millis(tokens.check_interval_ms as u64));
        PeriodicTasks {
            expiry: interval.map(|interval| (interval, now.after(interval))),
            balance_at: settings.balance_interval.map(|interval| now.after(interval)),
            // The last controller may have written only a part of its elections.
            elect_at: now.after(election_retry),
            last_append: now,
            election_interval: duration(Bound::ElectionInterval),
            election_retry,
            preferred_leader_delay: duration(Bound::PreferredLeaderDelay),
        }
    }

    pub fn on_appended(&mut self, now: Instant) {
        self.last_append = now;
    }

    /// To be called when elections may not have been written, as those of a heartbeat. Later heartbeats cause none.
    pub fn on_elections_lost(&mut self, now: Instant) {
        self.elect_at = self.elect_at.min(now.after(self.election_retry));
    }

    /// When `run` has something to do next.
    pub fn next(&self, image: &MetadataImage, settings: &Settings) -> Option<Instant> {
        let expire_at =
            self.expiry.map(|(_, at)| at).filter(|_| !image.credentials.tokens.is_empty());
        if is_alone(image, settings) {
            return expire_at;
        }
        let idle = settings.idle_interval.map(|interval| self.last_append.after(interval));
        [Some(self.elect_at), self.balance_at, idle, expire_at].into_iter().flatten().min()
    }

    pub fn run(&mut self, context: &Context<'_>) -> Vec<MetadataRecord> {
        let (now, settings) = (context.now, context.settings);
        let mut records = Vec::new();
        if let Some((interval, at)) = self.expiry.as_mut().filter(|(_, at)| *at <= now) {
            *at = now.after(*interval);
            records = tokens::remove_expired(context);
        }
        if is_alone(context.image, settings) {
            return records;
        }
        if let Some(interval) = settings.balance_interval
            && self.balance_at.is_some_and(|at| at <= now)
        {
            let delay = self.preferred_leader_delay;
            let ready_at = |id| context.sessions.serves_since(id).map(|at| at.after(delay));
            let is_ready = |id| ready_at(id).is_some_and(|at| at <= now);
            records.extend(elect_leaders::balance(context, is_ready));
            let brokers = context.image.brokers.keys();
            let waiting = brokers.filter_map(|id| ready_at(*id)).filter(|at| *at > now);
            let next = waiting.fold(now.after(interval), Instant::min);
            let is_done = records.len() < BALANCED_AT_ONCE_MAX;
            self.balance_at = Some(if is_done { next } else { now });
        }
        if self.elect_at <= now {
            records.extend(elect_leaders::elect_missing(context));
            self.elect_at = now.after(self.election_interval);
        }
        let is_idle = |interval| self.last_append.after(interval) <= now;
        if records.is_empty() && settings.idle_interval.is_some_and(is_idle) {
            // With these records brokers can see that they still follow the log.
            records.push(NoOpRecord {}.into());
        }
        records
    }
}

fn is_alone(image: &MetadataImage, settings: &Settings) -> bool {
    let mut nodes = image.brokers.keys().chain(image.controllers.keys());
    nodes.all(|&id| id == settings.node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestController;

    #[test]
    fn a_node_that_is_alone_sleeps() {
        let controller = TestController::with_broker();
        let tasks =
            PeriodicTasks::new(&controller.settings, Bound::production_duration, controller.now);
        assert_eq!(tasks.next(&controller.image, &controller.settings), None);
    }

    #[test]
    fn an_idle_log_moves_while_others_follow_it() {
        let mut controller = TestController::with_brokers(2);
        let mut tasks =
            PeriodicTasks::new(&controller.settings, Bound::production_duration, controller.now);
        let idle = controller.settings.idle_interval.unwrap();
        let next = tasks.next(&controller.image, &controller.settings);
        assert_eq!(next, Some(controller.now.after(idle)));
        assert_eq!(controller.with_context(|context| tasks.run(context)), []);
        controller.now = next.unwrap();
        let written = controller.with_context(|context| tasks.run(context));
        assert_eq!(written, [NoOpRecord {}.into()]);
        tasks.on_appended(controller.now);
        assert!(tasks.next(&controller.image, &controller.settings) > next);
    }

    #[test]
    fn a_broker_that_has_just_returned_gets_its_partitions_back_thirty_seconds_later() {
        use ottla_base::types::NodeId;
        use ottla_protocol::messages::partition_change_record::PartitionChangeRecord;

        let mut controller = TestController::with_brokers(2);
        controller.settings.idle_interval = None;
        controller.create("t", &[&[2, 1]]);
        let mut tasks =
            PeriodicTasks::new(&controller.settings, Bound::production_duration, controller.now);
        // The search for leaders at the start of a term.
        controller.pass(5);
        assert_eq!(tasks.next(&controller.image, &controller.settings), Some(controller.now));
        assert_eq!(controller.with_context(|context| tasks.run(context)), []);
        controller.pass(290);
        controller.start(2, 2);
        let (topic_id, isr) = (controller.topic("t").id, Some(vec![1, 2]));
        controller.apply(&[PartitionChangeRecord {
            topic_id,
            partition_id: 0,
            isr,
            ..Default::default()
        }
        .into()]);
        let returned = controller.now;
        for (seconds, leader) in [(5, 1), (10, 1), (30, 2)] {
            controller.now = tasks.next(&controller.image, &controller.settings).unwrap();
            assert_eq!(controller.now.since(returned), Duration::from_secs(seconds));
            controller.beat_all(&[1, 2]);
            let records = controller.with_context(|context| tasks.run(context));
            controller.apply(&records);
            assert_eq!(controller.partition("t", 0).leader, Some(NodeId(leader)));
        }
    }
}
