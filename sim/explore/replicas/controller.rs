//! The decisions of the production controller about one partition and its brokers.
//!
//! A broker epoch is an offset in the metadata log, which differs from one order of events to another. Outside of
//! this file it is the number of the broker's process.

use ottla_base::types::{BrokerEpoch, LeaderEpoch, NodeId};
use ottla_config::tables::topic::TopicConfig;
use ottla_controller::broker_heartbeat;
use ottla_controller::testing::TestController;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_sim_invariants::partition_changes::broken_rule;
use ottla_storage::partition::replica::IsrProposalResult;

use super::messages::{Alter, Metadata};
use crate::search::Fingerprint;
use crate::steps::Identity;

const TOPIC: &str = "t";

/// The current process of a broker.
#[derive(Clone, Copy, Default, Hash)]
pub struct Process {
    number: u8,
    /// Its heartbeats ask for a controlled shutdown.
    pub is_stopping: bool,
    pub is_fenced: bool,
    /// This term has not heard it.
    pub is_unheard: bool,
}

#[derive(Clone)]
pub struct Controller {
    core: Box<TestController>,
    pub partition: PartitionRegistration,
    pub processes: Vec<Process>,
    /// Of all but the partition epoch.
    pub fingerprint: u64,
}

impl Identity for Controller {
    fn identity(&self) -> u64 {
        self.fingerprint ^ self.partition.partition_epoch as u64
    }
}

pub fn place(id: NodeId) -> usize {
    id.0 as usize - 1
}

fn partition_of(core: &TestController) -> PartitionRegistration {
    PartitionRegistration::clone(core.topic(TOPIC).partition(0).expect("it has one partition"))
}

impl Controller {
    pub fn new(brokers: u8, config: &TopicConfig) -> Controller {
        let mut core = Box::new(TestController::with_brokers(brokers.into()));
        core.create(TOPIC, &[&Vec::from_iter(1..=brokers.into())]);
        core.configure(TOPIC, "min.insync.replicas", &config.min_insync_replicas.to_string());
        core.configure(TOPIC, "flush.messages", &config.flush_messages.to_string());
        let processes = vec![Process { number: 1, ..Process::default() }; brokers.into()];
        let mut controller =
            Controller { partition: partition_of(&core), core, processes, fingerprint: 0 };
        controller.on_decided().expect("nothing has happened yet");
        controller
    }

    /// For each broker.
    pub fn metadata(&self) -> Vec<Metadata> {
        let ids = self.core.image.brokers.keys().copied();
        let active = ids.clone().filter(|id| self.core.image.active_epoch(*id).is_some());
        let active: Vec<_> = active.map(|id| (id, self.epoch(id))).collect();
        ids.map(|id| Metadata::new(id, &self.partition, &active, self.epoch(id).0 > 1)).collect()
    }

    pub fn epoch(&self, id: NodeId) -> BrokerEpoch {
        BrokerEpoch(self.processes[place(id)].number.into())
    }

    /// To be called after each event. Checks what has changed.
    pub fn on_decided(&mut self) -> Result<(), String> {
        let TestController { image, sessions, now, .. } = &*self.core;
        let old = std::mem::replace(&mut self.partition, partition_of(&self.core));
        if let Some(rule) = broken_rule(image, &old, &self.partition) {
            return Err(rule.to_string());
        }
        // In a controlled shutdown it may still lead, while its successor is expected.
        if let Some(id) = self.partition.leader.filter(|id| image.brokers[id].fenced) {
            return Err(format!("broker {} leads, and is fenced", id.0));
        }
        let mut hash = Fingerprint::default();
        hash.add_debug(&PartitionRegistration { partition_epoch: 0, ..self.partition.clone() });
        for (process, broker) in self.processes.iter_mut().zip(image.brokers.values()) {
            process.is_fenced = broker.fenced;
            let presence = sessions.presence(broker.id, *now) as u8;
            hash.add(Fingerprint::of(&(process, broker.in_controlled_shutdown, presence)));
        }
        self.fingerprint = hash.finish();
        Ok(())
    }

    pub fn alter(&mut self, request: &Alter) -> Result<IsrProposalResult, String> {
        let Alter { from, epoch, proposal } = request;
        let on_wire =
            |id: NodeId, it: BrokerEpoch| self.core.epoch(id.0) - i64::from(it != self.epoch(id));
        let member = |&(id, fetched): &(NodeId, Option<BrokerEpoch>)| {
            let known = if id == *from { Some(*epoch) } else { fetched };
            BrokerState { broker_id: id.0, broker_epoch: known.map_or(-1, |it| on_wire(id, it)) }
        };
        let mut partition = PartitionData {
            leader_epoch: proposal.leader_epoch.0,
            new_isr_with_epochs: proposal.isr.iter().map(member).collect(),
            partition_epoch: proposal.partition_epoch,
            successor_id: proposal.successor.map_or(-1, |successor| successor.0),
            ..PartitionData::default()
        };
        // The order of an in-sync set decides nothing.
        partition.new_isr_with_epochs.sort_by_key(|member| member.broker_id);
        let topic_id = self.core.topic(TOPIC).id;
        let topics = vec![TopicData { topic_id, partitions: vec![partition] }];
        let (broker_id, broker_epoch) = (from.0, on_wire(*from, *epoch));
        let response = self.core.handle(&AlterPartitionRequest { broker_id, broker_epoch, topics });
        let Some(partition) = response.topics.first().map(|topic| &topic.partitions[0]) else {
            assert_eq!(response.error_code, ErrorCode::StaleBrokerEpoch.code());
            return Ok(IsrProposalResult::Unknown);
        };
        Ok(match ErrorCode::from_code(partition.error_code) {
            Some(ErrorCode::None) => IsrProposalResult::Committed {
                leader_epoch: LeaderEpoch(partition.leader_epoch),
                partition_epoch: partition.partition_epoch,
                isr: partition.isr.iter().copied().map(NodeId).collect(),
            },
            Some(ErrorCode::IneligibleReplica | ErrorCode::OperationNotAttempted) => {
                IsrProposalResult::NotApplied
            }
            Some(ErrorCode::NewLeaderElected) => IsrProposalResult::Outdated,
            _ if proposal.partition_epoch < self.partition.partition_epoch => {
                IsrProposalResult::Outdated
            }
            // A pending proposal holds up all later ones until the metadata changes.
            _ => return Err(format!("broker {} waits for ever for {proposal:?}", from.0)),
        })
    }

    pub fn register(&mut self, id: NodeId, was_clean: bool) {
        let process = &mut self.processes[place(id)];
        *process = Process { number: process.number + 1, ..Process::default() };
        let mut request = TestController::registration_of(id.0, process.number);
        if was_clean {
            request.previous_broker_epoch = self.core.epoch(id.0);
        }
        assert_eq!(self.core.handle(&request).error_code, 0, "broker {} may register", id.0);
    }

    /// The broker has read its own registration, and need not have read more.
    pub fn heartbeat(&mut self, id: NodeId, want_shut_down: bool) {
        let process = &mut self.processes[place(id)];
        (process.is_stopping, process.is_unheard) = (want_shut_down, false);
        let request = TestController::heartbeat(self.core.epoch(id.0));
        self.core.handle(&BrokerHeartbeatRequest { broker_id: id.0, want_shut_down, ..request });
    }

    pub fn fence(&mut self, id: NodeId) {
        let records = self.core.with_context(|context| broker_heartbeat::fence(context, &[id]));
        self.core.apply(&records);
    }

    pub fn begin_term(&mut self) {
        self.processes.iter_mut().for_each(|process| process.is_unheard = true);
        self.core.begin_term();
    }
}
