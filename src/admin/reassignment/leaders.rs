//! Preferred and unclean elections.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};

use super::{PARTITIONS_PER_REQUEST, POLL_INTERVAL, PROPAGATION_MAX, Report, partitions_of};
use crate::cluster::{self, Partition, PartitionId, by_topic};
use crate::{Admin, Error, check};

/// With the numbers of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    Preferred = 0,
    /// Any replica that runs may lead. The records that it lacks are lost.
    Unclean = 1,
}

impl Election {
    pub fn is_due(self, partition: &Partition) -> bool {
        match self {
            Election::Preferred => partition.leader != partition.replicas.first().copied(),
            Election::Unclean => partition.leader.is_none(),
        }
    }

    pub async fn hold(
        self,
        admin: &Admin,
        partitions: &[Partition],
        report: &mut Report,
    ) -> Result<(), Error> {
        for chunk in partitions.chunks(PARTITIONS_PER_REQUEST) {
            let response = admin.ask(None, &self.request(chunk, admin.timeout_ms())).await?;
            check(response.error_code, None)?;

            for topic in response.replica_election_results {
                for result in topic.partition_result {
                    let outcome = match check(result.error_code, result.error_message.as_ref()) {
                        Err(error) if error.is(ErrorCode::ElectionNotNeeded) => Ok(()),
                        outcome => outcome,
                    };
                    report.add(
                        (topic.topic.to_string(), result.partition_id),
                        "got no new leader",
                        outcome,
                    );
                }
            }
        }
        Ok(())
    }

    fn request(self, partitions: &[Partition], timeout_ms: i32) -> ElectLeadersRequest {
        let topics = by_topic(
            partitions.iter().map(|partition| (partition.topic.as_str(), partition.index)),
        );
        let topics =
            topics.into_iter().map(|(topic, partitions)| TopicPartitions { topic, partitions });
        ElectLeadersRequest {
            election_type: self as i8,
            topic_partitions: Some(topics.collect()),
            timeout_ms,
        }
    }
}

/// The partitions after their election. Its response does not name the leaders, so this waits
/// until a broker shows them.
pub async fn describe(
    admin: &Admin,
    elected: &BTreeSet<PartitionId>,
) -> Result<Vec<Partition>, Error> {
    let deadline = admin.now().after(PROPAGATION_MAX);
    loop {
        let partitions = partitions_of(admin, elected).await?;
        if partitions.iter().all(|partition| partition.leader.is_some()) || admin.now() >= deadline
        {
            return Ok(partitions);
        }
        admin.sleep(POLL_INTERVAL).await;
    }
}

/// Among `ids` or all, where the preferred replica is in sync.
pub(super) async fn elect_preferred(
    admin: &Admin,
    ids: Option<&BTreeSet<PartitionId>>,
    report: &mut Report,
) -> Result<(), Error> {
    let mut due = cluster::partitions(admin, None).await?;
    due.retain(|partition| {
        // The ISR of a partition without a leader keeps its dead members.
        let is_ready = partition.leader.is_some()
            && partition.replicas.first().is_some_and(|first| partition.isr.contains(first));
        is_ready
            && Election::Preferred.is_due(partition)
            && ids.is_none_or(|ids| ids.contains(&partition.id()))
    });

    Election::Preferred.hold(admin, &due, report).await
}
