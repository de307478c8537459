//! Sends a node a second copy of requests that it has received, later and on a new connection.
//!
//! A real node meets this when a request is delayed, and its sender has retried it and gone on. Every
//! API is echoed unless `condition` says why the protocol cannot bear that.

use std::io;
use std::time::Duration;

use ottla_base::env::net::{Conn, Net};
use ottla_base::types::TopicId;
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_protocol::messages::produce_request::{ProduceRequest, TopicProduceData};
use ottla_protocol::messages::write_txn_markers_request::WriteTxnMarkersRequest;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::Records;
use ottla_sim_plan::Plan;
use ottla_sim_workload::Role;
use ottla_sim_world::net::SimNet;
use ottla_sim_world::world::World;
use tokio::io::AsyncWriteExt;

use super::Nemesis;
use super::copies::{CopyKind, Received};

/// The node may give a request up when its connection closes.
const CONNECTION_LIFE: Duration = Duration::from_millis(500);

/// The first version of EndTxn that belongs to transaction version 2.
const END_TXN_WITH_OWN_EPOCH: i16 = 5;

pub struct Echo {
    pub condition: Condition,
    request: Received,
    after_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Condition {
    Always,
    /// The client takes an error for final, because it knows of no other copy.
    AfterSuccess,
}

impl Nemesis {
    /// To be called for each request that has arrived.
    pub fn draw_echo(&self, request: &Received) -> Option<Echo> {
        let mut progress = self.progress.lock().unwrap();
        let fault = progress.copying.get_mut(&(CopyKind::Echo, request.node))?;
        if !fault.picks(request.api, self.world.now()) {
            return None;
        }

        let frame = RequestFrame::decode(request.frame.slice(4..)).ok()?;
        // A partition that has let the producer expire takes the echo for a new batch.
        let forgets_producers = self.plan.producers_expire();
        let may_forget_batch =
            |topic: &TopicProduceData| forgets_producers || self.may_be_recreated(topic);
        let condition = condition(frame, &self.plan, &may_forget_batch)?;
        let after_ms_max = *fault.prng.pick(&[10, 1000, 3000, 10_000]);
        let after_ms = fault.prng.between(0..after_ms_max);
        Some(Echo { condition, request: request.clone(), after_ms })
    }

    fn may_be_recreated(&self, topic: &TopicProduceData) -> bool {
        if topic.topic_id == TopicId::ZERO {
            return is_recreated(&self.plan, &topic.name);
        }

        let image = self.checker.image();
        image.topic_by_id(topic.topic_id).is_none_or(|topic| is_recreated(&self.plan, &topic.name))
    }

    pub fn send_later(&self, echo: Echo) {
        self.run_after(echo.after_ms, move |world| {
            let Echo { request: Received { api, node, .. }, after_ms, .. } = echo;
            world
                .record("nemesis", format!("node {node} gets its {api} again after {after_ms} ms"));

            // Nobody waits for the result: the node may be down.
            madsim::task::spawn(send(world.clone(), echo.request));
        });
    }
}

/// The echo comes from the node's own host, so it also arrives when its sender has died.
async fn send(world: World, echo: Received) -> io::Result<()> {
    let connection = SimNet::new(&world.network, echo.node).connect(echo.to).await?;
    let (_reader, mut writer) = connection.split();

    writer.write_all(&echo.frame).await?;
    world.sleep(CONNECTION_LIFE).await;
    Ok(())
}

/// `None` if no broker could tell the echo from a new request.
fn condition(
    request: RequestFrame,
    plan: &Plan,
    may_forget_batch: &dyn Fn(&TopicProduceData) -> bool,
) -> Option<Condition> {
    match request.api {
        ApiKey::Produce => {
            let request: ProduceRequest = request.body().ok()?;
            // A new topic of the same name knows nothing of the batch.
            let is_known = !request.topic_data.iter().any(may_forget_batch);
            (is_known && is_idempotent(request)).then_some(Condition::AfterSuccess)
        }

        ApiKey::Metadata => {
            let request: MetadataRequest = request.body().ok()?;
            (!may_create_deleted_topic(plan, &request)).then_some(Condition::Always)
        }

        // Before transaction version 2, all transactions of a producer have the same epoch.
        ApiKey::EndTxn => {
            (request.version >= END_TXN_WITH_OWN_EPOCH).then_some(Condition::AfterSuccess)
        }
        ApiKey::WriteTxnMarkers => {
            let WriteTxnMarkersRequest { markers, .. } = request.body().ok()?;
            markers
                .iter()
                .all(|marker| marker.transaction_version >= 2)
                .then_some(Condition::Always)
        }
        ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn => None,

        // These begin or end the life of a producer, a member or a session.
        ApiKey::InitProducerId
        | ApiKey::JoinGroup
        | ApiKey::LeaveGroup
        | ApiKey::ConsumerGroupHeartbeat
        | ApiKey::ShareGroupHeartbeat
        | ApiKey::StreamsGroupHeartbeat
        | ApiKey::ShareFetch
        | ApiKey::ShareAcknowledge => None,

        // These name no version of what they change, so the last one wins.
        ApiKey::OffsetCommit
        | ApiKey::TxnOffsetCommit
        | ApiKey::OffsetDelete
        | ApiKey::DeleteGroups
        | ApiKey::AlterShareGroupOffsets
        | ApiKey::DeleteShareGroupOffsets
        | ApiKey::DeleteShareGroupState
        | ApiKey::CreateTopics
        | ApiKey::DeleteTopics
        | ApiKey::CreatePartitions
        | ApiKey::DeleteRecords
        | ApiKey::AlterPartitionReassignments
        | ApiKey::AlterConfigs
        | ApiKey::IncrementalAlterConfigs
        | ApiKey::CreateAcls
        | ApiKey::DeleteAcls
        | ApiKey::AlterClientQuotas
        | ApiKey::AlterUserScramCredentials => None,

        // A broker forwards such changes in an Envelope, to a controller or to the registry.
        ApiKey::Envelope => None,

        _ => Some(Condition::Always),
    }
}

/// A model names its topics after itself, and deletes them.
fn is_recreated(plan: &Plan, name: &str) -> bool {
    let of_model = |index| name.starts_with(&format!("{}-", Role::Model(index)));
    let planned = plan.topics.iter().position(|topic| topic.name == name);

    (0..plan.models.len()).any(of_model) || planned.is_some_and(|topic| plan.is_deleted(topic))
}

/// Whether a late copy of `request` could create a topic again that its owner has deleted since.
fn may_create_deleted_topic(plan: &Plan, request: &MetadataRequest) -> bool {
    let mut names = request.topics.iter().flatten().filter_map(|topic| topic.name.as_ref());
    request.allow_auto_topic_creation && names.any(|name| is_recreated(plan, name))
}

fn is_idempotent(request: ProduceRequest) -> bool {
    let has_producer = |records: Records| {
        let Records::Bytes(mut bytes) = records else { return false };
        matches!(Batch::split(&mut bytes), Ok(Some(batch)) if batch.producer_id().is_some())
    };
    let mut partitions = request.topic_data.into_iter().flat_map(|topic| topic.partition_data);

    request.acks == -1 && partitions.all(|partition| partition.records.is_some_and(has_producer))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
    use ottla_protocol::wire::Text;

    use super::*;

    fn plan_with_model() -> Plan {
        let mut plans = (0..100).map(|seed| Plan::draw_without_story(seed, 4000, 1));
        plans.find(|plan| !plan.models.is_empty() && !plan.is_deleted(0)).unwrap()
    }

    #[test]
    fn metadata_is_echoed_unless_it_may_create_a_deleted_topic() {
        let plan = plan_with_model();
        let may_create = |name: &str, allow_auto_topic_creation| {
            let topic = MetadataRequestTopic { name: Some(Text::new(name)), ..Default::default() };
            let topics = Some(vec![topic]);
            let request =
                MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() };
            may_create_deleted_topic(&plan, &request)
        };

        assert!(may_create("model-0-1", true));
        assert!(!may_create("model-0-1", false));
        assert!(!may_create(&plan.topics[0].name, true));
    }

    #[test]
    fn a_model_keeps_echoes_only_from_its_own_topics() {
        let plan = plan_with_model();

        assert!(is_recreated(&plan, "model-0-1"));
        assert!(!is_recreated(&plan, &plan.topics[0].name));
    }
}
