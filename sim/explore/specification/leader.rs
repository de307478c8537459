//! When a leader takes a follower out of the ISR or into it, how far it commits, and when it
//! serves after a restart.

use std::time::Duration;

use ottla_base::types::{BrokerEpoch, Instant, LeaderEpoch, NodeId, Offset};
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::topic::PartitionRegistration;
use ottla_sim_world::prng::Prng;
use ottla_storage::partition::leader::FollowerState;
use ottla_storage::partition::replica::confirmation::{FollowerLog, LastStop, LogTip};
use ottla_storage::partition::replica::{Effect, IsrProposalResult, Replica};

use super::{Specified, Verdict, expect, require};

const LEADER: NodeId = NodeId(1);
const FOLLOWERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
const LAG_MAX: Duration = Duration::from_secs(1);

pub struct Partition {
    core: Replica,
    config: TopicConfig,
    now: Instant,
    /// The metadata that the core has read.
    registration: PartitionRegistration,
    end: Offset,
    durable_end: Offset,
    high_watermark: Offset,
    /// The end of the log when the leader was elected.
    epoch_start: Offset,
    followers: [Follower; FOLLOWERS.len()],
    /// The ISR that the controller has not answered for yet.
    proposed: Option<Vec<NodeId>>,
    /// Set from a restart until the leader may serve.
    wait: Option<Wait>,
}

#[derive(Clone, Copy, Default)]
struct Follower {
    process: i64,
    is_fenced: bool,
    fetched: Option<Fetched>,
    /// The last time at which it is known to have had all records.
    caught_up_at: Option<Instant>,
    /// Whether it kept up when the leader last judged that.
    keeps_up: bool,
}

#[derive(Clone, Copy)]
struct Fetched {
    at: Instant,
    process: i64,
    end: Offset,
    durable_end: Offset,
    leader_end: Offset,
}

#[derive(Clone, Copy)]
struct Wait {
    last_stop: LastStop,
    since: Instant,
    /// Some follower has records that the leader lacks.
    is_behind: bool,
    successor: Option<NodeId>,
}

#[derive(Debug)]
pub enum Step {
    Append,
    Sync,
    Pass {
        ms: u64,
    },
    Tick,
    /// The follower lacks so many of the leader's records, and has not synced so many of its own.
    Fetch {
        place: usize,
        lacks: i64,
        unsynced: i64,
        is_of_old_process: bool,
    },
    /// The controller accepts the proposal, refuses it, or does not answer.
    Answer(Option<bool>),
    FenceOrUnfence {
        place: usize,
    },
    RestartFollower {
        place: usize,
    },
    /// The leader gets a new epoch, and perhaps a new process.
    Elect(Option<LastStop>),
}

impl Specified for Partition {
    type Step = Step;

    fn draw(prng: &mut Prng) -> Partition {
        let config = TopicConfig {
            min_insync_replicas: *prng.pick(&[1, 2, 2, 3]),
            flush_messages: *prng.pick(&[1, 1, 1000]),
            unclean_leader_election_enable: prng.happens(0.2),
            ..TopicConfig::default()
        };
        let all = [&[LEADER][..], &FOLLOWERS].concat();

        let mut partition = Partition {
            core: Replica::new(LEADER, &config, Offset(0), Offset(0)),
            config,
            now: Instant::default(),
            registration: PartitionRegistration {
                leader: Some(LEADER),
                replicas: all.clone(),
                isr: all,
                ..PartitionRegistration::default()
            },
            end: Offset(0),
            durable_end: Offset(0),
            high_watermark: Offset(0),
            epoch_start: Offset(0),
            followers: Default::default(),
            proposed: None,
            wait: None,
        };
        partition.elect(None, &mut Vec::new());
        partition
    }

    fn draw_step(&self, prng: &mut Prng) -> Step {
        let place = prng.index(FOLLOWERS.len());
        match prng.index(32) {
            0..=4 if self.wait.is_none() => Step::Append,
            5..=7 => Step::Sync,
            8..=12 => Step::Pass { ms: *prng.pick(&[100, 500, 500, 1000]) },
            13..=16 => Step::Tick,
            17..=19 => Step::Answer(*prng.pick(&[Some(true), Some(true), Some(false), None])),
            20 if self.followers[place].is_fenced || prng.happens(0.5) => {
                Step::FenceOrUnfence { place }
            }
            21 if prng.happens(0.5) => Step::RestartFollower { place },
            22 => Step::Elect(*prng.pick(&[None, Some(LastStop::Clean), Some(LastStop::Crash)])),
            _ => Step::Fetch {
                place,
                lacks: *prng.pick(&[-1, 0, 0, 0, 1, 1, 2, 4]),
                unsynced: *prng.pick(&[0, 0, 0, 1]),
                is_of_old_process: prng.happens(0.05),
            },
        }
    }

    fn take(&mut self, step: Step) -> Verdict {
        let effects = &mut Vec::new();
        let proposal_before = self.core.isr_proposal();
        let committed_before = self.high_watermark;

        match step {
            Step::Append => self.append(effects),
            Step::Sync => {
                self.durable_end = self.end;
                self.core.on_durable(self.end, effects);
            }
            Step::Pass { ms } => self.now = self.now.after(Duration::from_millis(ms)),
            Step::Tick => self.tick(effects),
            Step::Fetch { place, lacks, unsynced, is_of_old_process } => {
                let end = Offset((self.end.0 - lacks).max(0));
                let durable_end = Offset((end.0 - unsynced).max(0));
                let process = self.followers[place].process - i64::from(is_of_old_process);
                let fetched =
                    Fetched { at: self.now, process, end, durable_end, leader_end: self.end };
                self.fetch(place, fetched, effects)?;
            }
            Step::Answer(is_accepted) => self.answer(is_accepted, effects)?,
            Step::FenceOrUnfence { place } => {
                self.followers[place].is_fenced ^= true;
                self.on_broker_changed(place, effects);
            }
            Step::RestartFollower { place } => {
                self.followers[place].process += 1;
                self.on_broker_changed(place, effects);
            }
            Step::Elect(last_stop) => self.elect(last_stop, effects),
        }

        self.commit();
        expect("whether the leader serves", self.core.is_leader(), self.wait.is_none())?;
        expect("the high watermark", self.core.high_watermark(), self.high_watermark)?;
        if self.high_watermark > committed_before {
            let shown = Effect::HighWatermark(self.high_watermark);
            let tells = effects.contains(&shown) && effects.contains(&Effect::Wake);
            require(tells, "consumers and producers learn of a commit")?;
        }

        let proposal = self.core.isr_proposal();
        let successor = proposal.as_ref().and_then(|proposal| proposal.successor);
        expect("the proposed successor", successor, self.wait.and_then(|wait| wait.successor))?;
        let members = proposal.as_ref().filter(|_| successor.is_none());
        let members =
            members.map(|proposal| Vec::from_iter(proposal.isr.iter().map(|(id, _)| *id)));
        expect("the proposed ISR", members, self.proposed.clone())?;

        let is_new = proposal.is_some() && proposal_before.is_none();
        require(!is_new || effects.contains(&Effect::AlterPartition), "a proposal is sent")
    }

    fn describe(&self) -> String {
        let isr = Vec::from_iter(self.registration.isr.iter().map(|id| id.0));
        let Partition { now, end, durable_end, high_watermark, .. } = self;
        format!(
            "{:?}, ISR {isr:?}, end {end}, durable {durable_end}, committed {high_watermark}",
            now.0
        )
    }

    fn reached(&self) -> Vec<(&'static str, bool)> {
        vec![
            ("proposals", self.proposed.is_some()),
            ("waits for a peer", self.wait.is_some()),
            ("successors", self.wait.is_some_and(|wait| wait.successor.is_some())),
        ]
    }
}

impl Partition {
    fn is_member(&self, place: usize) -> bool {
        self.registration.isr.contains(&FOLLOWERS[place])
    }

    /// The controller may have accepted the proposal, so a replica that joins counts already.
    fn may_be_member(&self, place: usize) -> bool {
        let joins = self.proposed.as_ref().is_some_and(|isr| isr.contains(&FOLLOWERS[place]));
        self.is_member(place) || joins
    }

    /// Whether the last fetch came from the process that the metadata has as active.
    fn is_eligible(&self, place: usize) -> bool {
        let Follower { process, is_fenced, fetched, .. } = self.followers[place];
        !is_fenced && fetched.is_some_and(|fetched| fetched.process == process)
    }

    fn acked_end(&self, place: usize) -> Offset {
        self.followers[place].fetched.map_or(Offset(0), |fetched| fetched.durable_end)
    }

    /// A follower keeps up if it has synced all records, or has had all within the allowed lag.
    fn keeps_up(&self, place: usize) -> bool {
        let Follower { fetched, caught_up_at, .. } = self.followers[place];
        fetched.is_some_and(|fetched| fetched.durable_end == self.end)
            || caught_up_at.is_some_and(|at| self.now.since(at) <= LAG_MAX)
    }

    fn active_epochs(&self) -> impl Fn(NodeId) -> Option<BrokerEpoch> + use<> {
        let followers = self.followers;
        move |id| {
            let follower = followers[FOLLOWERS.iter().position(|other| *other == id)?];
            (!follower.is_fenced).then_some(BrokerEpoch(follower.process))
        }
    }

    /// Records are committed when each member has them, and each follower that is about to join.
    fn commit(&mut self) {
        let has_enough = self.registration.isr.len() >= self.config.min_insync_replicas as usize;
        if self.wait.is_some() || !has_enough {
            return;
        }

        let is_awaited = |place: &usize| {
            let joins_soon = self.followers[*place].keeps_up && self.is_eligible(*place);
            self.may_be_member(*place) || joins_soon
        };
        let own_end = if self.config.flush_messages > 1 { self.end } else { self.durable_end };
        let ends = (0..FOLLOWERS.len()).filter(is_awaited).map(|place| self.acked_end(place));
        self.high_watermark = self.high_watermark.max(ends.fold(own_end, Offset::min));
    }

    fn append(&mut self, effects: &mut Vec<Effect>) {
        // A member of an idle partition does not fetch it, and begins to lag only now.
        for place in 0..FOLLOWERS.len() {
            let has_all =
                self.followers[place].fetched.is_some() && self.acked_end(place) == self.end;
            if has_all && self.may_be_member(place) {
                self.followers[place].caught_up_at = Some(self.now);
            }
        }

        self.end = self.end.plus(1);
        self.core.on_appended(self.end, false, self.now, effects);
    }

    fn tick(&mut self, effects: &mut Vec<Effect>) {
        // The driver skips the ticks of a replica that says so.
        if !self.core.ignores_ticks() {
            self.core.on_tick(LAG_MAX, self.now, effects);
        }

        // After a crash the leader waits for a peer without a limit, if the topic keeps its records.
        if let Some(Wait { last_stop, since, is_behind, .. }) = self.wait {
            let keeps_records =
                self.config.min_insync_replicas > 1 && !self.config.unclean_leader_election_enable;
            let is_unbounded = keeps_records && (last_stop == LastStop::Crash || is_behind);
            if is_unbounded || self.now.since(since) < LAG_MAX / 2 {
                return;
            }
            self.begin_serving();
        }

        for place in 0..FOLLOWERS.len() {
            self.followers[place].keeps_up = self.keeps_up(place);
        }
        let mut isr = self.registration.isr.clone();
        let is_late = |id: &NodeId| *id != LEADER && !self.followers[id.0 as usize - 2].keeps_up;
        isr.retain(|id| !is_late(id));
        if isr != self.registration.isr {
            self.proposed.get_or_insert(isr);
        }
    }

    /// No follower could fetch during the wait, so the lag of the members begins now.
    fn begin_serving(&mut self) {
        self.wait = None;
        for follower in &mut self.followers {
            follower.caught_up_at = follower.caught_up_at.map(|_| self.now);
        }
    }

    fn fetch(&mut self, place: usize, fetched: Fetched, effects: &mut Vec<Effect>) -> Verdict {
        let replica = FOLLOWERS[place];
        let broker_epoch = Some(BrokerEpoch(fetched.process));
        let leader_epoch = self.registration.leader_epoch;
        let tip = |end| LogTip { last_epoch: Some(LeaderEpoch(0)), end };

        let log = FollowerLog { replica, broker_epoch, leader_epoch, tip: tip(fetched.end) };
        self.core.on_follower_log(&log, || tip(self.end), self.now, effects);
        let follower = self.followers[place];
        let is_stale = !follower.is_fenced && fetched.process < follower.process;
        if !is_stale {
            self.on_log_compared(place, fetched);
        }

        let is_served = !is_stale && self.wait.is_none();
        let checked = self.core.check_follower(replica, broker_epoch, leader_epoch);
        expect("whether the fetch is served", checked.is_ok(), is_served)?;

        // A follower with more records is told to truncate, which acknowledges nothing.
        if is_served && fetched.end <= self.end {
            let Fetched { end: fetch_offset, durable_end, .. } = fetched;
            let log_start = Offset(0);
            let state =
                FollowerState { replica, broker_epoch, fetch_offset, durable_end, log_start };
            self.core.on_follower_fetch(&state, LAG_MAX, self.now, effects);
            self.on_fetched(place, fetched);
        }
        Ok(())
    }

    fn on_log_compared(&mut self, place: usize, fetched: Fetched) {
        let id = FOLLOWERS[place];
        let is_peer = self.registration.complete_replicas().any(|other| other == id);
        let is_ahead = fetched.end > self.end;

        // Of two complete replicas, the one with the longer log has all committed records.
        if let Some(wait) = &mut self.wait {
            wait.is_behind |= is_ahead;
            let decides = is_peer && wait.successor.is_none();
            if decides && is_ahead && !self.followers[place].is_fenced {
                wait.successor = Some(id);
            }
            if !decides || is_ahead {
                return;
            }
            self.begin_serving();
            self.commit();
        }

        // A member whose new process lacks committed records leaves at once.
        if !self.is_member(place) || fetched.end >= self.high_watermark {
            return;
        }
        let follower = &mut self.followers[place];
        if follower.fetched.is_none_or(|last| last.process != fetched.process) {
            *follower =
                Follower { fetched: None, caught_up_at: None, keeps_up: false, ..*follower };
        }
        if follower.caught_up_at.is_none() {
            let others = self.registration.isr.iter().copied().filter(|member| *member != id);
            self.proposed.get_or_insert(others.collect());
        }
    }

    fn on_fetched(&mut self, place: usize, fetched: Fetched) {
        let is_committed = self.registration.isr.contains(&FOLLOWERS[place]);

        // Under load a follower is never at the end, but it reaches the end of its last fetch.
        let follower = &mut self.followers[place];
        let reached = [follower.fetched, Some(fetched)].into_iter().flatten();
        let reached = reached.filter(|earlier| fetched.end >= earlier.leader_end);
        follower.caught_up_at = reached.map(|earlier| earlier.at).max().max(follower.caught_up_at);

        // A member may take several fetches, and a quarter of the lag, to reach that end.
        let is_open = |earlier: &Fetched| {
            fetched.end < earlier.leader_end && self.now.since(earlier.at) < LAG_MAX / 4
        };
        let goal = follower.fetched.filter(|earlier| is_committed && is_open(earlier));
        let Fetched { at, leader_end, .. } = goal.unwrap_or(fetched);
        follower.fetched = Some(Fetched { at, leader_end, ..fetched });
        self.followers[place].keeps_up = self.keeps_up(place);

        // An earlier leader may have committed all that this one had at its election.
        let has_committed = fetched.durable_end >= self.high_watermark.max(self.epoch_start);
        if !self.is_member(place) && self.is_eligible(place) && has_committed {
            self.proposed.get_or_insert([&self.registration.isr[..], &[FOLLOWERS[place]]].concat());
        }
    }

    fn answer(&mut self, is_accepted: Option<bool>, effects: &mut Vec<Effect>) -> Verdict {
        let Some(proposal) = self.core.isr_proposal() else { return Ok(()) };

        let result = match (is_accepted, &mut self.wait) {
            (None, _) => IsrProposalResult::Unknown,
            // The election of a successor would end this walk, so the controller refuses it.
            (Some(_), Some(wait)) => {
                wait.successor = None;
                IsrProposalResult::NotApplied
            }
            (Some(false), None) => {
                self.proposed = None;
                IsrProposalResult::NotApplied
            }
            (Some(true), None) => {
                let registration = &mut self.registration;
                registration.isr = self.proposed.take().expect("it was compared after each step");
                registration.partition_epoch += 1;

                let PartitionRegistration { leader_epoch, partition_epoch, .. } = *registration;
                let isr = registration.isr.clone();
                IsrProposalResult::Committed { leader_epoch, partition_epoch, isr }
            }
        };

        self.core.on_isr_proposal_result(&proposal, &result, effects);
        let is_sent_again = effects.contains(&Effect::AlterPartition);
        expect("whether the proposal is sent again", is_sent_again, is_accepted.is_none())
    }

    /// A follower outside the ISR that comes back must catch up again before anybody waits for it.
    fn on_broker_changed(&mut self, place: usize, effects: &mut Vec<Effect>) {
        let follower = self.followers[place];
        if !follower.is_fenced && !self.may_be_member(place) {
            self.followers[place] = Follower { process: follower.process, ..Follower::default() };
        }
        self.core.on_brokers(self.active_epochs(), effects);
    }

    fn elect(&mut self, last_stop: Option<LastStop>, effects: &mut Vec<Effect>) {
        if let Some(last_stop) = last_stop {
            self.durable_end = self.end;
            self.core = Replica::new(LEADER, &self.config, self.high_watermark, self.end);
            self.core.on_restarted(last_stop);
        }

        let last_stop = last_stop.or(self.wait.map(|wait| wait.last_stop));
        let wait =
            |last_stop| Wait { last_stop, since: self.now, is_behind: false, successor: None };
        self.wait = last_stop.filter(|_| self.registration.isr.len() > 1).map(wait);
        self.epoch_start = self.end;
        self.proposed = None;

        // The members get the whole allowed lag for their first fetch.
        for place in 0..FOLLOWERS.len() {
            let keeps_up = self.is_member(place);
            let caught_up_at = keeps_up.then_some(self.now);
            self.followers[place] =
                Follower { fetched: None, caught_up_at, keeps_up, ..self.followers[place] };
        }

        self.registration.leader_epoch.0 += 1;
        self.registration.partition_epoch += 1;
        self.core.on_registration(&self.registration, self.active_epochs(), self.now, effects);
    }
}
