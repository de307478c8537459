//! The builder of partition changes, with every input in every state of a partition that is not being reassigned.
//!
//! The rules are one step of an induction: if the in-sync and the eligible replicas have all committed records
//! before a change, they have them after it (KIP-966). Sets of brokers have a bit for each.

use ottla_base::types::{NodeId, TopicId};
use ottla_controller::partition_change::{Election, PartitionChangeBuilder, Target};
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration};

use super::search::{Fingerprint, World};

scope! {
    pub struct Scope {
        /// Partitions have from one to so many, and at most seven.
        pub replicas: u8,
    }
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct State {
    replicas: u8,
    isr: u8,
    elr: u8,
    leader: u8,
    last_leader: u8,
    isr_min: u32,
    elr_enabled: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Change {
    isr: u8,
    /// Neither fenced nor shutting down, which the builder does not tell apart.
    active: u8,
    /// The replica that may have lost records.
    lost: u8,
    election: Election,
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Begin(State),
    Change(Change),
}

#[derive(Clone)]
pub struct Elections {
    scope: Scope,
    state: Option<State>,
}

fn subsets(set: u8) -> impl Iterator<Item = u8> {
    (0..=set).filter(move |it| it & !set == 0)
}

fn at_most_one_of(set: u8) -> impl Iterator<Item = u8> {
    subsets(set).filter(|it| it.count_ones() <= 1)
}

fn ids(set: u8) -> Vec<NodeId> {
    (0..8).filter(|id| set & 1 << id != 0).map(NodeId).collect()
}

fn bits(ids: &[NodeId]) -> u8 {
    ids.iter().map(|id| 1 << id.0).sum()
}

impl State {
    fn all(count: u8) -> Vec<State> {
        let (replicas, mut states) = ((1 << count) - 1, vec![]);
        // A minimum above the number of replicas counts as that number.
        for isr_min in 1..=u32::from(count) + 1 {
            for (isr, leader) in
                subsets(replicas).flat_map(|isr| at_most_one_of(isr).map(move |it| (isr, it)))
            {
                let state = State { replicas, isr, leader, isr_min, ..State::default() };
                states.extend((isr != 0).then_some(state));
                for elr in subsets(if state.commits() { 0 } else { replicas & !isr }) {
                    let last = at_most_one_of(if leader == 0 { replicas } else { 0 });
                    states.extend(last.map(|last_leader| State {
                        elr,
                        last_leader,
                        elr_enabled: true,
                        ..state
                    }));
                }
            }
        }
        states
    }

    fn has_enough_in_sync(self) -> bool {
        self.isr.count_ones() >= self.isr_min.min(self.replicas.count_ones())
    }

    fn commits(self) -> bool {
        self.leader != 0 && self.has_enough_in_sync()
    }

    fn changes(self) -> Vec<Change> {
        // Only a leader adds members, when they have caught up.
        let members = if self.leader == 0 { self.isr } else { self.replicas };
        let mut changes = vec![];
        for election in [Election::Online, Election::Preferred, Election::Unclean] {
            for lost in at_most_one_of(self.replicas) {
                for isr in subsets(members & !lost) {
                    changes.extend(subsets(self.replicas).map(|active| Change {
                        isr,
                        active,
                        lost,
                        election,
                    }));
                }
            }
        }
        changes
    }

    fn after(self, change: Change) -> Result<State, String> {
        let mut partition = PartitionRegistration {
            replicas: ids(self.replicas),
            isr: ids(self.isr),
            elr: ids(self.elr),
            last_known_elr: ids(self.last_leader),
            leader: ids(self.leader).pop(),
            ..PartitionRegistration::default()
        };
        partition.directories.resize(partition.replicas.len(), Default::default());
        let is_active = |id| change.active & bits(&[id]) != 0;
        let builder = PartitionChangeBuilder {
            partition: &partition,
            target: Target::with_isr(&partition, ids(change.isr)),
            election: change.election,
            is_acceptable_leader: &is_active,
            is_live: &is_active,
            isr_min: self.isr_min as usize,
            elr_enabled: self.elr_enabled,
            shrink_bumps_epoch: false,
            unclean_shutdown_replica: ids(change.lost).pop(),
        };
        if let Some(record) = builder.build(TopicId::ZERO, 0).expect("no replica is removed") {
            partition.change(&record).map_err(|error| error.to_string())?;
        }
        let (isr, elr) = (bits(&partition.isr), bits(&partition.elr));
        let (leader, last_leader) =
            (bits(partition.leader.as_slice()), bits(&partition.last_known_elr));
        let new = State { isr, elr, leader, last_leader, ..self };
        match self.broken_rule(change, new, &partition) {
            Some(rule) => Err(format!("{rule}, but the result is {new:?}")),
            None => Ok(new),
        }
    }

    fn broken_rule(
        self,
        change: Change,
        new: State,
        partition: &PartitionRegistration,
    ) -> Option<&'static str> {
        let is_clean = partition.leader_recovery_state == LeaderRecoveryState::Recovered;
        let complete = match self.elr_enabled || change.isr != 0 {
            true => (self.isr | self.elr | change.isr) & !change.lost,
            // As in Kafka, the last in-sync set stays then, whatever has happened to its members.
            false => self.isr,
        };
        let candidates = change.active & if change.isr == 0 { complete } else { change.isr };
        let is_last_resort = complete == 0 && new.leader == self.last_leader;
        let may_forget = !is_clean || !self.elr_enabled || new.has_enough_in_sync();
        let (known, has_new_epoch) = (new.isr | new.elr, partition.leader_epoch.0 > 0);
        let rules = [
            (new.leader & !(new.isr & change.active) == 0, "a leader is active and in sync"),
            (has_new_epoch == (new.leader != self.leader), "each leader has an epoch of its own"),
            (!is_clean || known & !complete == 0, "only complete replicas may be elected"),
            (!new.commits() || new.elr == 0, "nobody stays eligible while records are committed"),
            (may_forget || known == complete, "complete replicas are known while they are few"),
            (candidates == 0 || (is_clean && new.leader != 0), "a complete replica is elected"),
            (
                is_clean || change.election == Election::Unclean || is_last_resort,
                "an unclean election is asked for, or the last resort",
            ),
            (is_clean || known == new.leader, "after an unclean election all others may diverge"),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
    }
}

impl Elections {
    pub fn new(scope: Scope) -> Elections {
        Elections { scope, state: None }
    }
}

impl World for Elections {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        match self.state {
            None => (1..=self.scope.replicas).flat_map(State::all).map(Event::Begin).collect(),
            Some(state) => state.changes().into_iter().map(Event::Change).collect(),
        }
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        self.state = Some(match event {
            Event::Begin(state) => state,
            Event::Change(change) => self.state.expect("it has begun").after(change)?,
        });
        Ok(true)
    }

    fn fingerprint(&self, _: &mut Vec<u32>) -> u64 {
        Fingerprint::of(&self.state)
    }
}
