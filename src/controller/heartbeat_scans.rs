//! Remembers what heartbeats have found in the partitions of their brokers. Pure.
//!
//! A broker that stops, or has an impaired disk, sends up to 20 heartbeats a second. Each asks the same of every
//! partition, and gets the same answer until the partitions or the brokers change.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::types::{NodeId, TopicId};
use ottla_metadata::image::{BrokerRegistration, ConfigOverrides, ConfigResource, MetadataImage};
use ottla_metadata::map::CowMap;
use ottla_metadata::topic::Topic;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;

use crate::context::Context;
use crate::reports::BrokerReport;
use crate::sessions::Presence;
use crate::topic_index::TopicIndex;

#[derive(Clone, Default)]
pub struct HeartbeatScans {
    /// The other fields hold for these only.
    topics: CowMap<TopicId, Arc<Topic>>,
    /// Whether a broker leads any partition.
    leads: BTreeMap<NodeId, bool>,
    /// The scans that gave no record.
    fruitless: BTreeMap<(NodeId, Scan), Inputs>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scan {
    HandOver,
    Relieve,
}

/// All that an election depends on, beside its partition.
#[derive(Clone, PartialEq)]
struct Inputs {
    features: BTreeMap<Arc<str>, i16>,
    configs: CowMap<ConfigResource, Arc<ConfigOverrides>>,
    brokers: Vec<BrokerInputs>,
    /// By the heartbeat, which is newer than its session.
    own_disks: BrokerReport,
}

#[derive(Clone, PartialEq)]
struct BrokerInputs {
    registration: Arc<BrokerRegistration>,
    presence: Presence,
    disks: Option<BrokerReport>,
}

impl HeartbeatScans {
    /// To be called for each heartbeat, so that no old image stays in memory.
    pub(crate) fn follow(&mut self, image: &MetadataImage) {
        if !self.topics.is_same(&image.topics) {
            *self = HeartbeatScans { topics: image.topics.clone(), ..HeartbeatScans::default() };
        }
    }

    pub(crate) fn leads_any(&mut self, id: NodeId, index: &TopicIndex) -> bool {
        let search = || index.partitions_of([id]).any(|found| found.partition.leader == Some(id));
        *self.leads.entry(id).or_insert_with(search)
    }
}

/// Returns the records of `run`, which is left out if it is known to give none.
pub(crate) fn scan_once(
    context: &mut Context<'_>,
    request: &BrokerHeartbeatRequest,
    scan: Scan,
    run: impl FnOnce(&Context<'_>) -> Vec<MetadataRecord>,
) -> Vec<MetadataRecord> {
    assert!(context.scans.topics.is_same(&context.image.topics), "it follows the image");
    let key = (NodeId(request.broker_id), scan);
    let inputs = Inputs::of(context, request);
    if context.scans.fruitless.get(&key) == Some(&inputs) {
        return Vec::new();
    }

    let records = run(context);
    if records.is_empty() {
        context.scans.fruitless.insert(key, inputs);
    }
    records
}

impl Inputs {
    fn of(context: &Context<'_>, request: &BrokerHeartbeatRequest) -> Inputs {
        let Context { image, sessions, now, .. } = context;
        let brokers = image.brokers.values().map(|broker| BrokerInputs {
            registration: broker.clone(),
            presence: sessions.presence(broker.id, *now),
            disks: sessions.report(broker.id).map(BrokerReport::of_disks_only),
        });
        Inputs {
            features: image.features.clone(),
            configs: image.configs.clone(),
            brokers: brokers.collect(),
            own_disks: BrokerReport::of(request).of_disks_only(),
        }
    }
}
