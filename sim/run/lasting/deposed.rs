//! A leader that was replaced finds that out, also if it cannot follow the metadata (`DeposedLeaderStops`).

use std::time::Duration;

use ottla::protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla::protocol::wire::{Records, Text};

use super::{Prober, WRITTEN};
use crate::invariants::{Invariant, Violation};
use crate::plan::fault::Lasting;
use crate::world::id_of;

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
            let acknowledges = self.acknowledges(node, index).await;

            let other_leads = before.leader.is_some_and(|leader| leader != id_of(node))
                && self.partition(WRITTEN, index).leader_epoch == before.leader_epoch;
            // A node that reaches no other cannot tell whether it is the last one, and serves reads.
            let misleads = names_itself && kind != Lasting::CutOff;
            if other_leads && (misleads || acknowledges) {
                let evidence = format!(
                    "for {NOTICED_WITHIN:?} {WRITTEN}-{index} is {before:?}; node {node} names itself: \
                     {names_itself}, and acknowledges: {acknowledges}"
                );
                Violation::new(Invariant::DeposedLeaderStops, evidence).raise();
            }
        }
    }

    async fn acknowledges(&self, node: usize, index: i32) -> bool {
        let records = Some(Records::Bytes(self.batch()));
        let topic_data = vec![TopicProduceData {
            name: Text::new(WRITTEN),
            topic_id: self.scene.checker.image().topic(WRITTEN).expect("it was created").id,
            partition_data: vec![PartitionProduceData { index, records }],
        }];
        let request =
            ProduceRequest { acks: 1, timeout_ms: 2000, topic_data, ..Default::default() };

        let Ok(response) = self.client(node).call(None, &request).await else { return false };
        response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
            .any(|partition| partition.error_code == 0)
    }
}
