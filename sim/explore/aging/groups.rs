//! The group coordinator with one group, two topics, and clients of both protocols.
//!
//! `clients` sends the requests of members, `sessions` knows who must stay and who must go, and
//! `offsets` knows each offset and when it expires. At the end the clients behave, and the group
//! must come to rest. Then they fall silent, and nothing of the group may remain.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ottla_base::types::TopicId;
use ottla_coordinator::group::assigned::settings::MembershipConfig;
use ottla_coordinator::group::consumer::record::ConsumerRecord;
use ottla_coordinator::group::consumer::settings::ConsumerConfig;
use ottla_coordinator::group::job::Job;
use ottla_coordinator::group::kind::GroupKind;
use ottla_coordinator::group::{GroupConfig, Groups, record};
use ottla_coordinator::runtime::{Record, RequestId, StateMachine};
use ottla_metadata::map::CowMap;
use ottla_metadata::topic::Topic;
use ottla_protocol::messages::group_metadata_value::GroupMetadataValue;
use ottla_protocol::wire::Text;
use ottla_sim_world::prng::Prng;

use self::clients::{Client, Waiting};
use self::offsets::KnownOffsets;
use self::sessions::{Described, Session};
use super::{REFUSES, Timed, Trace, Verdict, draw_weighted, ensure, expect_equal};
use crate::groups::CONFIG as TIMELESS;

mod clients;
mod offsets;
mod sessions;

const STEPS: usize = 300;
const GROUP: &str = "group";
const TOPICS: [&str; 2] = ["orders", "refunds"];
const CLIENTS: usize = 4;

const SESSION_MS: i64 = 10_000;
const REBALANCE_MS: i64 = 6000;
/// The coordinator repeats so late a record that the log has refused.
const RETRY_MS: i64 = 1000;
/// The clients get so many turns, a second apart, to come to rest.
const ROUNDS_MAX: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// A client sends the request that is next for it.
    Send,
    /// A client sends any request, also one of an earlier state, and ignores the response.
    Stray,
    Revoke,
    Subscribe,
    Leave,
    Restart,
    Commit,
    EndTransaction,
    DeleteOffset,
    DeleteGroup,
    ChangeTopic,
    FinishJobs,
    Replicate,
    Pass,
    Leap,
    Compact,
    FailOver,
}

const WEIGHTS: [(Step, Range<u64>); 17] = [
    (Step::Send, 15..80),
    (Step::Stray, 0..8),
    (Step::Revoke, 0..10),
    (Step::Subscribe, 0..3),
    (Step::Leave, 0..5),
    (Step::Restart, 0..4),
    (Step::Commit, 2..15),
    (Step::EndTransaction, 1..4),
    (Step::DeleteOffset, 0..2),
    (Step::DeleteGroup, 0..2),
    (Step::ChangeTopic, 0..3),
    (Step::FinishJobs, 1..8),
    (Step::Replicate, 1..4),
    (Step::Pass, 2..15),
    (Step::Leap, 0..3),
    (Step::Compact, 1..3),
    (Step::FailOver, 0..4),
];

struct Walk<'a> {
    timed: Timed<Groups>,
    prng: &'a mut Prng,
    trace: &'a mut Trace,
    /// The share of the clients that speak the classic protocol.
    classic_share: f64,
    clients: [Client; CLIENTS],
    /// Earlier states of the clients.
    former: Vec<Client>,
    /// Makes each request, member id, topic id and committed offset unique.
    serial: u64,
    waiting: BTreeMap<RequestId, Waiting>,
    jobs: Vec<Job>,
    /// The group after the last event.
    described: Described,
    sessions: BTreeMap<Text, Session>,
    offsets: KnownOffsets,
    /// Until then the log may lack the record that says that a classic group is empty.
    lags_until_ms: i64,
}

pub(super) fn walk(prng: &mut Prng, trace: &mut Trace) -> Verdict {
    let steps = draw_weighted(&WEIGHTS, prng);
    let mut walk = Walk {
        timed: Timed::new(draw_config(prng), draw_old_group(prng)),
        classic_share: *prng.pick(&[0.0, 0.5, 0.5, 1.0]),
        prng,
        trace,
        clients: Default::default(),
        former: Vec::new(),
        serial: 0,
        waiting: BTreeMap::new(),
        jobs: Vec::new(),
        described: Described::default(),
        sessions: BTreeMap::new(),
        offsets: KnownOffsets::default(),
        lags_until_ms: 0,
    };
    for topic in TOPICS {
        walk.change_topic(topic);
    }
    (0..CLIENTS).for_each(|place| walk.restart(place));
    walk.fail_over()?;

    for _ in 0..STEPS {
        let step = *walk.prng.pick(&steps);
        let place = walk.prng.index(CLIENTS);
        walk.take(step, place)?;
        walk.compare_reloaded()?;
    }
    walk.settle()?;
    walk.fall_silent()
}

fn draw_config(prng: &mut Prng) -> GroupConfig {
    let membership = MembershipConfig {
        session_timeout_ms: SESSION_MS as i32,
        assignment_interval_ms: *prng.pick(&[0, 1000]),
        ..TIMELESS.consumer.membership
    };

    GroupConfig {
        initial_rebalance_delay_ms: *prng.pick(&[0, 1000]),
        offset_metadata_max: 100,
        offsets_retention_ms: *prng.pick(&[3000, 20_000]),
        expiration_interval_ms: *prng.pick(&[2000, 7000]),
        consumer: ConsumerConfig { membership, ..TIMELESS.consumer },
        ..TIMELESS
    }
}

/// The records of an empty group whose generations or epochs are nearly used up, or of no group.
fn draw_old_group(prng: &mut Prng) -> Vec<Record> {
    let id = Text::from(GROUP);
    let generation = i32::MAX - prng.index(6) as i32;
    let records = match prng.index(4) {
        0 => vec![record::group(&id, &GroupMetadataValue { generation, ..Default::default() })],
        1 => vec![
            ConsumerRecord::Epoch(Some((generation, 0))).encode(&id),
            ConsumerRecord::target_epoch(generation, super::FIRST_WALL_MS).encode(&id),
        ],
        _ => Vec::new(),
    };
    records.into_iter().map(|record| record.expect("it is short")).collect()
}

impl Walk<'_> {
    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn note(&mut self, what: impl std::fmt::Debug) {
        self.trace.note(self.timed.wall_ms, what);
    }

    fn take(&mut self, step: Step, place: usize) -> Verdict {
        let may_fail =
            !matches!(step, Step::Pass | Step::Leap | Step::ChangeTopic | Step::FailOver);
        let refuses = may_fail && self.prng.happens(REFUSES);
        self.timed.log.set_refusing(refuses);
        if refuses {
            self.note("the log refuses the next step");
        }

        let topic = *self.prng.pick(&TOPICS);
        match step {
            Step::Send => self.send(place)?,
            Step::Stray => self.stray(place)?,
            Step::Revoke => self.clients[place].revoke(),
            Step::Subscribe => self.clients[place].subscribe(self.prng),
            Step::Leave => self.leave(place)?,
            Step::Restart => self.restart(place),
            Step::Commit => self.commit(place, topic)?,
            Step::EndTransaction => self.end_transaction(place % 2),
            Step::DeleteOffset => self.delete_offset(topic)?,
            Step::DeleteGroup => self.delete_group()?,
            Step::ChangeTopic => self.change_topic(topic),
            Step::FinishJobs => self.finish_jobs(),
            Step::Replicate => self.replicate(),
            Step::Pass => return self.pass([1, 500, 1000, 3000][place]),
            Step::Leap => return self.pass(SESSION_MS * (1 + place as i64) / 2),
            Step::Compact if self.offsets.has_open_transactions() => {}
            Step::Compact => self.timed.log.compact(self.prng.happens(0.5)),
            Step::FailOver if self.timed.wall_ms < self.lags_until_ms => {}
            Step::FailOver => return self.fail_over(),
        }

        if self.timed.log.has_refused {
            self.lags_until_ms = self.timed.wall_ms + RETRY_MS;
        }
        self.timed.log.set_refusing(false);
        self.after_event()
    }

    fn after_event(&mut self) -> Verdict {
        self.on_responses()?;
        self.jobs.extend(self.timed.decide(|groups, ctx| groups.take_jobs(ctx)));
        self.compare_members()?;
        self.compare_offsets()
    }

    /// Deletes the topic, adds a partition to it, or creates it.
    fn change_topic(&mut self, name: &'static str) {
        let fresh = TopicId(u128::from(self.next_serial()).to_be_bytes());
        let image = Arc::make_mut(&mut self.timed.image);
        image.provenance.end.0 += 1;

        let known = image.topic(name).map(|topic| (topic.id, topic.partition_count()));
        let (id, count) = known.unwrap_or((fresh, 1));
        let is_deleted = count > 3 || known.is_some() && self.prng.happens(0.5);
        if is_deleted {
            image.topics.remove(&id);
            image.topic_ids.remove(name);
        } else {
            let mut partitions = CowMap::default();
            for index in 0..=count {
                partitions.insert(index, Arc::default());
            }
            image.topics.insert(id, Arc::new(Topic { id, name: name.into(), partitions }));
            image.topic_ids.insert(name.into(), id);
        }

        let image = self.timed.image.clone();
        self.note(format_args!("{name} changes; deleted: {is_deleted}"));
        self.timed.decide(|groups, _| groups.on_metadata(&image));
        if is_deleted {
            self.timed.decide(|groups, ctx| groups.on_topics_deleted(&[name.into()], ctx));
            self.offsets.remove(|(topic, _)| *topic == name);
        }
    }

    fn finish_jobs(&mut self) {
        for job in std::mem::take(&mut self.jobs) {
            self.note("a job ends");
            self.timed.decide(|groups, ctx| groups.on_job_finished(job.run(), ctx));
        }
    }

    fn pass(&mut self, duration_ms: i64) -> Verdict {
        let end_ms = self.timed.wall_ms + duration_ms;
        let interval_ms = self.timed.config.expiration_interval_ms;
        self.note(format_args!("{duration_ms} ms pass"));

        loop {
            let before_ms = self.timed.wall_ms;
            self.timed.advance(end_ms, interval_ms);
            self.on_responses()?;
            self.compare_members()?;

            if self.timed.wall_ms > before_ms && self.timed.is_due(interval_ms) {
                self.expire_offsets()?;
            }
            self.compare_offsets()?;
            if self.timed.wall_ms == end_ms {
                return Ok(());
            }
        }
    }

    fn fail_over(&mut self) -> Verdict {
        self.note("failover");
        self.timed.fail_over();
        self.jobs.clear();
        self.waiting.clear();
        self.clients.iter_mut().for_each(Client::on_disconnected);

        self.on_loaded();
        self.after_event()
    }

    fn compare_reloaded(&mut self) -> Verdict {
        if self.timed.log.entries.len() > 40 && !self.offsets.has_open_transactions() {
            self.timed.log.compact(true);
        }

        let replayed = self.timed.replayed();
        let live = self.timed.machine().get(GROUP);
        let reloaded = replayed.machine().get(GROUP);

        let [live_offsets, reloaded_offsets] = [live, reloaded].map(|group| {
            let group =
                group.filter(|group| !group.offsets.is_empty() || !group.pending.is_empty());
            group.map(|group| (&group.offsets, &group.pending))
        });
        expect_equal("the offsets after a reload", reloaded_offsets, live_offsets)?;

        match (live.map(|group| &group.kind), reloaded.map(|group| &group.kind)) {
            (Some(GroupKind::Consumer(live)), Some(GroupKind::Consumer(reloaded))) => {
                expect_equal("the group after a reload", reloaded.records(), live.records())
            }
            (Some(GroupKind::Consumer(_)), _) | (_, Some(GroupKind::Consumer(_))) => {
                Err("the group is of another type after a reload".to_owned())
            }
            // The log has only the stable and the empty states of a classic group.
            _ if self.described.is_rebalancing() => Ok(()),
            _ if self.described.is_empty && self.timed.wall_ms < self.lags_until_ms => Ok(()),
            (live, reloaded) => expect_equal(
                "the group after a reload",
                classic_record(reloaded),
                classic_record(live),
            ),
        }
    }

    /// With clients that behave, each partition of the subscribed topics gets one owner.
    fn settle(&mut self) -> Verdict {
        self.note("the clients behave");
        self.timed.log.set_refusing(false);

        for _ in 0..ROUNDS_MAX {
            self.finish_jobs();
            for place in 0..CLIENTS {
                self.clients[place].revoke();
                self.send_in_full(place)?;
                self.after_event()?;
            }

            if self.is_at_rest() {
                return Ok(());
            }
            self.pass(1000)?;
        }
        Err(format!("the group does not come to rest: {:?} {:?}", self.described, self.clients))
    }

    fn is_at_rest(&self) -> bool {
        let Described { is_consumer, state, members, .. } = &self.described;
        let are_members = self.clients.iter().all(|client| client.is_at_rest_in(&self.described));
        if !are_members || members.len() > CLIENTS || *state != "Stable" {
            return false;
        }

        let names = members.values().flat_map(|member| member.wanted_topics());
        let topics = names.filter_map(|name| self.timed.image.topic(name));
        let wanted =
            topics.flat_map(|topic| (0..topic.partition_count()).map(|index| (topic.id, index)));
        let owned = members.values().flat_map(|member| member.held.iter().copied());
        !is_consumer || BTreeSet::from_iter(owned) == BTreeSet::from_iter(wanted)
    }

    fn fall_silent(&mut self) -> Verdict {
        (0..2).for_each(|producer| self.end_transaction(producer));
        self.after_event()?;
        if self.prng.happens(0.5) && self.timed.wall_ms >= self.lags_until_ms {
            self.fail_over()?;
        }

        let GroupConfig { offsets_retention_ms, expiration_interval_ms, .. } = self.timed.config;
        self.pass(3 * SESSION_MS + offsets_retention_ms + expiration_interval_ms as i64)?;
        self.compare_reloaded()?;
        ensure(self.timed.machine().get(GROUP).is_none(), || {
            format!("the group outlives its retention: {:?}", self.described)
        })
    }
}

/// `None` for a group that has never had members, which needs no record.
fn classic_record(kind: Option<&GroupKind>) -> Option<GroupMetadataValue> {
    let Some(GroupKind::Classic(classic)) = kind else { return None };
    Some(classic.to_record()).filter(|record| !record.protocol_type.is_empty())
}
