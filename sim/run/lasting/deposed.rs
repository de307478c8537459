//! A leader that was replaced finds that out, also if it cannot follow the metadata (`DeposedLeaderStops`).

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::wire::{Records, Text};
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::fault::Lasting;
use ottla_sim_world::world::id_of;

use super::{Prober, WRITTEN};

const NOTICED_WITHIN: Duration = Duration::from_secs(5);

impl Prober {
    pub(super) async fn expect_no_former_leader(&self, node: usize, kind: Lasting) {
        let before = [0, 1, 2].map(|index| self.partition(WRITTEN, index));
        self.scene.world.sleep(NOTICED_WITHIN).await;

        let described = self.client(node).topic(WRITTEN).await;
        for (index, before) in (0..).zip(before) {
            let names_itself = described
                .as_ref()
                .is_ok_and(|topic| topic.leaders[index as usize] == Some(id_of(node)));
            let answers = self.write_to(node, index).await;
            let acknowledges = answers.contains(&ErrorCode::None.code());
            // A timeout may also come from a disk that hangs. After a cut only the append explains it.
            let holds_producer =
                kind == Lasting::CutOff && answers.contains(&ErrorCode::RequestTimedOut.code());

            let other_leads = before.leader.is_some_and(|leader| leader != id_of(node))
                && self.partition(WRITTEN, index).leader_epoch == before.leader_epoch;
            // A node that reaches no other cannot tell whether it is the last one, and serves reads.
            let misleads = names_itself && kind != Lasting::CutOff;
            if other_leads && (misleads || acknowledges || holds_producer) {
                let evidence = format!(
                    "for {NOTICED_WITHIN:?} {WRITTEN}-{index} is {before:?}; node {node} names itself: \
                     {names_itself}, and answers a write with the codes {answers:?}"
                );
                Violation::new(Invariant::DeposedLeaderStops, evidence).raise();
            }
        }
    }

    /// The error codes of the response to one record. None without a response.
    async fn write_to(&self, node: usize, index: i32) -> Vec<i16> {
        let records = Some(Records::Bytes(self.batch()));
        let topic_data = vec![TopicProduceData {
            name: Text::new(WRITTEN),
            topic_id: self.scene.checker.image().topic(WRITTEN).expect("it was created").id,
            partition_data: vec![PartitionProduceData { index, records }],
        }];
        let request =
            ProduceRequest { acks: 1, timeout_ms: 2000, topic_data, ..Default::default() };

        let Ok(response) = self.client(node).call(None, &request).await else { return Vec::new() };
        response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .map(|partition| partition.error_code)
            .collect()
    }
}
