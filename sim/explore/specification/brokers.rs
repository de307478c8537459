//! When the controller fences a broker. `elections` says what that means for the partitions.

use std::time::Duration;

use ottla_base::types::{BrokerEpoch, DirectoryId, Instant, NodeId};
use ottla_controller::broker_heartbeat::{self, Suspect};
use ottla_controller::elect_leaders;
use ottla_controller::sessions::Presence;
use ottla_controller::testing::TestController;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_sim_world::prng::Prng;

use self::elections::{Decision, Occasion, TopicOptions};
use super::{Specified, Verdict, expect, require};

mod elections;

const TOPIC: &str = "t";
const BROKERS: [i32; 4] = [1, 2, 3, 4];
const ASSIGNMENTS: [&[i32]; 2] = [&[2, 3, 4], &[3, 1, 2]];
/// This broker runs in the controller's process, so it cannot fail alone.
const LOCAL: i32 = 1;
const SESSION: Duration = Duration::from_secs(9);

pub struct Cluster {
    core: TestController,
    options: TopicOptions,
    brokers: [Broker; BROKERS.len()],
    /// What the latest heartbeat has said of its broker's disk.
    reports_impaired: bool,
}

/// What the specification knows of a broker. It takes nothing of this from the controller.
#[derive(Clone, Copy)]
struct Broker {
    incarnation: u8,
    is_fenced: bool,
    /// In a controlled shutdown: the end of the metadata that tells the others of it.
    leaves_at: Option<i64>,
    /// Its last heartbeat while it served, or else the beginning of its session.
    heard_at: Instant,
    /// Whether this controller has heard it serve.
    was_heard: bool,
    has_session: bool,
    /// When it registered with this controller.
    registered_at: Option<Instant>,
    /// The last record of the metadata that its heartbeats have confirmed.
    metadata_offset: i64,
    /// Its last heartbeat has not confirmed all records.
    lags: bool,
    is_impaired: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Wish {
    Serve,
    Stop,
    Fence,
}

/// The first request of a new process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Start {
    AfterCleanStop,
    AfterCrash,
    /// Its disk tells of a clean stop that was not the last one.
    FromBackup,
    /// It has another address, so the earlier process may still run.
    Elsewhere,
}

/// What a leader's proposal may have an old epoch of.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Flaw {
    LeaderEpoch,
    PartitionEpoch,
    Member,
    Sender,
}

#[derive(Debug)]
pub enum Step {
    Pass {
        ms: u64,
    },
    /// `lag`: the broker has not read so many records of the metadata.
    Heartbeat {
        id: i32,
        wish: Wish,
        lag: i64,
        is_impaired: bool,
    },
    Register {
        id: i32,
        start: Start,
    },
    /// The broker's connection has closed so long ago.
    Suspect {
        id: i32,
        ms_ago: u64,
    },
    /// The leader proposes to add this replica to the ISR, or to remove it.
    Propose {
        partition: i32,
        member: i32,
        flaw: Option<Flaw>,
    },
    ElectMissing,
    Balance,
    NewTerm,
}

impl Broker {
    fn registered(incarnation: u8, now: Instant) -> Broker {
        Broker {
            incarnation,
            is_fenced: true,
            leaves_at: None,
            heard_at: now,
            was_heard: false,
            has_session: true,
            registered_at: Some(now),
            metadata_offset: -1,
            lags: false,
            is_impaired: false,
        }
    }

    fn is_active(&self) -> bool {
        !self.is_fenced && self.leaves_at.is_none()
    }

    fn fence(&mut self) {
        self.is_fenced = true;
        self.has_session = false;
    }
}

impl Specified for Cluster {
    type Step = Step;

    fn draw(prng: &mut Prng) -> Cluster {
        let options = TopicOptions {
            isr_min: *prng.pick(&[1, 2, 2, 3]),
            allows_unclean: prng.happens(0.3),
            is_relaxed: prng.happens(0.3),
        };

        let mut core = TestController::with_brokers(BROKERS.len() as i32);
        core.create(TOPIC, &ASSIGNMENTS);
        core.configure(TOPIC, "min.insync.replicas", &options.isr_min.to_string());
        let unclean = options.allows_unclean.to_string();
        core.configure(TOPIC, "unclean.leader.election.enable", &unclean);
        if options.is_relaxed {
            core.configure(TOPIC, "flush.messages", "1000");
        }

        let started = Broker { is_fenced: false, ..Broker::registered(1, core.now) };
        let mut cluster =
            Cluster { core, options, brokers: [started; BROKERS.len()], reports_impaired: false };
        for id in BROKERS {
            cluster.heartbeat(id, Wish::Serve, 0, false).expect("nothing has happened yet");
        }
        cluster
    }

    fn draw_step(&self, prng: &mut Prng) -> Step {
        let id = *prng.pick(&BROKERS);
        let broker = self.broker(id);

        match prng.index(40) {
            0..=6 => Step::Pass { ms: *prng.pick(&[100, 750, 1500, 1500, 3000, 4500]) },
            7..=9 if broker.is_fenced || prng.happens(0.4) => {
                use Start::{AfterCleanStop, AfterCrash, Elsewhere, FromBackup};
                let start = *prng.pick(&[AfterCleanStop, AfterCrash, FromBackup, Elsewhere]);
                Step::Register { id, start }
            }
            10 => Step::Suspect { id, ms_ago: *prng.pick(&[0, 1500]) },
            11..=17 => {
                use Flaw::{LeaderEpoch, Member, PartitionEpoch, Sender};
                let flaws = [LeaderEpoch, PartitionEpoch, Member, Sender];
                let drawn = *prng.pick(&flaws);
                let flaw = prng.happens(0.2).then_some(drawn);
                let partition = prng.index(ASSIGNMENTS.len());
                let member = *prng.pick(ASSIGNMENTS[partition]);
                Step::Propose { partition: partition as i32, member, flaw }
            }
            18 => Step::ElectMissing,
            19 => Step::Balance,
            20 if prng.happens(0.5) => Step::NewTerm,
            _ => {
                let wish = match prng.index(30) {
                    0 => Wish::Fence,
                    1..=2 => Wish::Stop,
                    3..=25 if broker.leaves_at.is_some() => Wish::Stop,
                    _ => Wish::Serve,
                };
                let is_impaired = prng.happens(if broker.is_impaired { 0.7 } else { 0.05 });
                Step::Heartbeat { id, wish, lag: *prng.pick(&[0, 0, 0, 1, 4]), is_impaired }
            }
        }
    }

    fn take(&mut self, step: Step) -> Verdict {
        match step {
            Step::Pass { ms } => self.pass(Duration::from_millis(ms))?,
            Step::Heartbeat { id, wish, lag, is_impaired } => {
                self.heartbeat(id, wish, lag, is_impaired)?;
            }
            Step::Register { id, start } => self.register(id, start)?,
            Step::Suspect { id, ms_ago } => self.suspect(id, Duration::from_millis(ms_ago))?,
            Step::Propose { partition, member, flaw } => self.propose(partition, member, flaw)?,
            Step::ElectMissing => self.decide(Occasion::Periodic, |core| {
                let records = core.with_context(|context| elect_leaders::elect_missing(context));
                core.apply(&records);
            })?,
            Step::Balance => self.decide(Occasion::Balance, |core| {
                let records =
                    core.with_context(|context| elect_leaders::balance(context, |_| true));
                core.apply(&records);
            })?,
            Step::NewTerm => self.begin_term(),
        }

        for id in BROKERS {
            let found = &self.core.image.brokers[&NodeId(id)];
            let known = self.broker(id);
            expect(&format!("whether broker {id} is fenced"), found.fenced, known.is_fenced)?;
            let leaves = known.leaves_at.is_some();
            expect(&format!("whether broker {id} leaves"), found.in_controlled_shutdown, leaves)?;
        }

        let due_at = BROKERS.into_iter().filter_map(|id| self.session_end(id)).min();
        expect("the next end of a session", self.core.sessions.next_end(), due_at)
    }

    fn describe(&self) -> String {
        let partitions = self.partitions().map(|partition| {
            let ids = |ids: &[NodeId]| Vec::from_iter(ids.iter().map(|id| id.0));
            let leader = partition.leader.map_or(-1, |leader| leader.0);
            format!("leader {leader} of {:?} + {:?}", ids(&partition.isr), ids(&partition.elr))
        });
        let presences = BROKERS.map(|id| self.presence(id));
        format!("{:?}, {presences:?}, {}", self.core.now.0, partitions.join(", "))
    }

    fn reached(&self) -> Vec<(&'static str, bool)> {
        let partitions = self.partitions();
        let is_unclean = |partition: &PartitionRegistration| elections::is_recovering(partition);
        vec![
            ("controlled shutdowns", self.brokers.iter().any(|broker| broker.leaves_at.is_some())),
            ("eligible replicas", partitions.iter().any(|partition| !partition.elr.is_empty())),
            ("unclean leaders", partitions.iter().any(is_unclean)),
        ]
    }
}

impl Cluster {
    fn broker(&self, id: i32) -> &Broker {
        &self.brokers[id as usize - 1]
    }

    fn broker_mut(&mut self, id: i32) -> &mut Broker {
        &mut self.brokers[id as usize - 1]
    }

    fn partitions(&self) -> [PartitionRegistration; ASSIGNMENTS.len()] {
        [0, 1].map(|index| self.core.partition(TOPIC, index))
    }

    /// A broker is present while it serves, and was heard within half a session.
    fn presence(&self, id: i32) -> Presence {
        let broker = self.broker(id);
        let is_recent = id == LOCAL || self.core.now.since(broker.heard_at) < SESSION / 2;

        if !broker.has_session || broker.leaves_at.is_some() {
            Presence::Absent
        } else if !broker.is_fenced && broker.was_heard && is_recent {
            Presence::Present
        } else {
            Presence::Expected
        }
    }

    fn session_end(&self, id: i32) -> Option<Instant> {
        let broker = self.broker(id);
        let lives_with_controller = id == LOCAL && broker.was_heard;
        (broker.has_session && !lives_with_controller).then(|| broker.heard_at.after(SESSION))
    }

    /// Lets the controller act, and judges each partition. The specification has taken the step.
    fn decide<R>(
        &mut self,
        occasion: Occasion,
        act: impl FnOnce(&mut TestController) -> R,
    ) -> Result<R, String> {
        let before = self.partitions();
        let result = act(&mut self.core);

        let mut presences = BROKERS.map(|id| self.presence(id));
        if let Occasion::HandOver(id) = occasion {
            presences[id.0 as usize - 1] = Presence::Absent;
        }
        for (old, new) in before.iter().zip(&self.partitions()) {
            let decision = Decision {
                old,
                new,
                occasion: &occasion,
                presences,
                impaired: self.brokers.map(|broker| broker.is_impaired),
                lagging: self.brokers.map(|broker| broker.lags),
                reports_impaired: self.reports_impaired,
                options: self.options,
            };
            decision.check()?;
        }
        Ok(result)
    }

    /// A session ends when its broker has been silent for its whole length.
    fn pass(&mut self, time: Duration) -> Verdict {
        self.core.now = self.core.now.after(time);

        let is_over = |id: &i32| self.session_end(*id).is_some_and(|end| end <= self.core.now);
        let ended = Vec::from_iter(BROKERS.into_iter().filter(is_over).map(NodeId));
        for id in &ended {
            self.broker_mut(id.0).fence();
        }
        self.decide(Occasion::Gone(ended), |core| core.pass(0))
    }

    fn heartbeat(&mut self, id: i32, wish: Wish, lag: i64, is_impaired: bool) -> Verdict {
        let directory = DirectoryId([100 + id as u8; 16]);
        let impaired = Vec::from_iter(is_impaired.then_some(directory));
        let mut request = BrokerHeartbeatRequest {
            want_shut_down: wish == Wish::Stop,
            want_fence: wish == Wish::Fence,
            suspect_log_dirs: Some(impaired.clone()),
            impaired_log_dirs: impaired,
            ..self.core.heartbeat_of(id)
        };
        request.current_metadata_offset -= lag;
        self.broker_mut(id).lags = lag > 0;

        let occasion = self.on_heartbeat(id, wish, &request);
        self.reports_impaired = is_impaired;
        let hands_over = matches!(occasion, Occasion::HandOver(_));
        let response = self.decide(occasion, |core| core.handle(&request))?;

        let end = self.core.image.provenance.end.0;
        let broker = self.broker_mut(id);
        // An election counts only the reports of earlier heartbeats.
        broker.is_impaired = is_impaired;
        if hands_over {
            broker.leaves_at.get_or_insert(end);
        }
        expect(
            "whether the broker is told that it is fenced",
            response.is_fenced,
            broker.is_fenced,
        )?;
        let may_stop = wish == Wish::Stop && broker.is_fenced;
        expect("whether the broker is told to stop", response.should_shut_down, may_stop)
    }

    /// The rules for a heartbeat.
    fn on_heartbeat(&mut self, id: i32, wish: Wish, request: &BrokerHeartbeatRequest) -> Occasion {
        let now = self.core.now;
        let node = NodeId(id);
        let was_expected = self.presence(id) == Presence::Expected;
        let leads = self.partitions().iter().any(|partition| partition.leader == Some(node));

        let others = || BROKERS.iter().filter(|other| **other != id).map(|id| self.broker(*id));
        let has_successor = others().any(Broker::is_active);
        let all_know = self.broker(id).leaves_at.is_none_or(|end| {
            others().all(|other| !other.is_active() || other.metadata_offset + 1 >= end)
        });

        let broker = self.broker_mut(id);
        broker.metadata_offset = request.current_metadata_offset;

        // A fenced broker serves when it asks for that, and has read its own registration.
        let was_fenced = broker.is_fenced;
        let may_serve =
            broker.leaves_at.is_none() && broker.metadata_offset >= request.broker_epoch;
        if was_fenced && !(wish == Wish::Serve && may_serve) {
            return Occasion::Report(node);
        }

        *broker = Broker { is_fenced: false, heard_at: now, was_heard: true, ..*broker };
        broker.has_session = true;
        match wish {
            Wish::Serve if was_fenced || was_expected => Occasion::Returned(node),
            Wish::Serve => Occasion::Report(node),
            // A leader stops in two steps, so that the others learn of its successors first.
            Wish::Stop if leads && has_successor => Occasion::HandOver(node),
            Wish::Stop if !leads && !all_know => Occasion::Report(node),
            Wish::Stop | Wish::Fence => {
                broker.fence();
                Occasion::Gone(vec![node])
            }
        }
    }

    fn register(&mut self, id: i32, start: Start) -> Verdict {
        let now = self.core.now;
        let old = *self.broker(id);
        let mut request = TestController::registration_of(id, old.incarnation + 1);
        let address = &self.core.image.brokers[&NodeId(id)].endpoints[0];
        request.listeners[0].port = address.port + u16::from(start == Start::Elsewhere);
        request.previous_broker_epoch = match start {
            Start::AfterCleanStop => self.core.epoch(id),
            Start::FromBackup => self.core.epoch(id) - 1,
            Start::AfterCrash | Start::Elsewhere => -1,
        };

        // A new controller has heard each live broker within a quarter of a session.
        let silence_max = if old.was_heard { SESSION } else { SESSION / 4 };
        let may_live =
            if id == LOCAL { old.was_heard } else { now.since(old.heard_at) < silence_max };
        let is_refused = start == Start::Elsewhere && !old.is_fenced && may_live;

        let mut occasion = Occasion::Nothing;
        if !is_refused {
            *self.broker_mut(id) = Broker::registered(old.incarnation + 1, now);
            occasion = Occasion::Restarted {
                id: NodeId(id),
                has_crashed: request.previous_broker_epoch != self.core.epoch(id),
                has_old_disk: start == Start::FromBackup && request.previous_broker_epoch >= 0,
            };
        }
        let response = self.decide(occasion, |core| core.handle(&request))?;
        expect("whether the registration is refused", response.error_code != 0, is_refused)
    }

    /// A broker whose process has ended is fenced at once, unless most brokers may be restarting.
    fn suspect(&mut self, id: i32, ago: Duration) -> Verdict {
        let now = self.core.now;
        let since = Instant(now.0.saturating_sub(ago));
        let broker = self.broker(id);
        let was_heard_since = broker.was_heard && broker.heard_at > since;
        let is_dead = !broker.is_fenced && !was_heard_since;

        let is_settled = |other: &i32| {
            let registered_at = self.broker(*other).registered_at;
            let is_new = registered_at.is_some_and(|at| now.since(at) < SESSION / 3);
            *other != id && !is_new && self.presence(*other) == Presence::Present
        };
        let settled = BROKERS.into_iter().filter(is_settled).count();
        let serving = self.brokers.iter().filter(|broker| !broker.is_fenced).count();

        let mut gone = Vec::new();
        if is_dead && 2 * settled >= serving {
            self.broker_mut(id).fence();
            gone.push(NodeId(id));
        }
        let suspect =
            Suspect { broker: NodeId(id), epoch: BrokerEpoch(self.core.epoch(id)), since };
        self.decide(Occasion::Gone(gone), |core| {
            let records =
                core.with_context(|context| broker_heartbeat::fence_dead(context, &[suspect]));
            core.apply(&records);
        })
    }

    /// A proposal counts if all its epochs are current, and a new member is active.
    fn propose(&mut self, index: i32, member: i32, flaw: Option<Flaw>) -> Verdict {
        let old = self.core.partition(TOPIC, index);
        let Some(leader) = old.leader.filter(|leader| leader.0 != member) else { return Ok(()) };

        let joins = !old.isr.contains(&NodeId(member));
        let mut isr = old.isr.clone();
        isr.retain(|id| id.0 != member);
        isr.extend(joins.then_some(NodeId(member)));

        let minus = |kind| i32::from(flaw == Some(kind));
        let state = |id: &NodeId| BrokerState {
            broker_id: id.0,
            // No epoch is -1, which would stand for any.
            broker_epoch: self.core.epoch(id.0) - 1000 * i64::from(minus(Flaw::Member)),
        };
        let partitions = vec![PartitionData {
            partition_index: index,
            leader_epoch: old.leader_epoch.0 - minus(Flaw::LeaderEpoch),
            partition_epoch: old.partition_epoch - minus(Flaw::PartitionEpoch),
            new_isr_with_epochs: isr.iter().map(state).collect(),
            ..PartitionData::default()
        }];
        self.core.handle(&AlterPartitionRequest {
            broker_id: leader.0,
            broker_epoch: self.core.epoch(leader.0) - i64::from(minus(Flaw::Sender)),
            topics: vec![TopicData { topic_id: self.core.topic(TOPIC).id, partitions }],
        });

        let counts = match flaw {
            None => !joins || self.broker(member).is_active(),
            Some(Flaw::Member) => !joins,
            Some(_) => false,
        };
        let new = self.core.partition(TOPIC, index);
        expect("the ISR after a proposal", &new.isr, if counts { &isr } else { &old.isr })?;
        require(new.leader == old.leader, "a proposal elects nobody")?;
        elections::check_eligible(&old, &new, None, self.options)
    }

    /// A new controller has heard nobody, and gives each broker a whole session.
    fn begin_term(&mut self) {
        self.core.begin_term();

        let end = self.core.image.provenance.end.0;
        for broker in &mut self.brokers {
            *broker = Broker {
                is_fenced: broker.is_fenced,
                leaves_at: broker.leaves_at.map(|_| end),
                registered_at: None,
                ..Broker::registered(broker.incarnation, self.core.now)
            };
        }
    }
}
