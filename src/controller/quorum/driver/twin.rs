//! Finds out that another process has the id of a voter.
//!
//! No replica follows itself. So such a twin would wait for ever, and never get as far as the registration that
//! refuses any other twin.

use std::time::Duration;

use ottla_base::error;

use crate::client::pool::Peer;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use crate::protocol::wire::Text;
use crate::quorum::driver::{Quorum, Replica};
use crate::quorum::raft::Role;
use crate::quorum::wire::TOPIC;
use crate::types::Instant;

/// The pause between two checks, in fetch timeouts.
const PERIOD: u32 = 3;
/// So many checks in a row must find the other process. It may be about to stop.
const CHECKS: usize = 3;
/// The address may still be that of a machine that is gone, and each start waits for this.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);

impl Quorum {
    /// Whether another process answers as this voter at its address. To be called before this one listens.
    pub async fn has_twin_at_address(&self) -> bool {
        let id = self.shared.options.me.id;
        let address = self.shared.address_of(&self.shared.replica(), id);
        let is_checked =
            self.shared.options.is_reachable && !self.shared.options.restart_wait.is_zero();
        let Some(address) = address.filter(|_| is_checked) else { return false };

        let voter = Peer { id, address };
        let answer =
            self.shared.env.clock().timeout(ANSWER_WAIT_MAX, self.pool().is_running(&voter));
        answer.await.unwrap_or(false)
    }

    /// Returns when another process keeps leading at the address of this voter.
    pub async fn wait_for_leading_twin(&self) {
        let mut found = 0;
        while found < CHECKS {
            let pause = PERIOD * self.shared.options.raft.fetch_timeout;
            self.shared.env.clock().sleep(pause).await;
            found = if self.has_leading_twin().await { found + 1 } else { 0 };
        }
    }

    async fn has_leading_twin(&self) -> bool {
        let id = self.shared.options.me.id;
        // Usually the address leads to this process.
        let is_leader_here = || self.describe().leader == Some(id);
        let address = self.shared.address_of(&self.shared.replica(), id);
        let Some(address) = address.filter(|_| !is_leader_here()) else { return false };
        let Ok(mut connection) = self.pool().connect(&Peer { id, address }).await else {
            return false;
        };
        let partitions = vec![PartitionData { partition_index: 0 }];
        let topics = vec![TopicData { topic_name: Text::new(TOPIC), partitions }];
        let request = DescribeQuorumRequest { topics };
        let Ok(response) = connection.call(&request, self.shared.options.request_timeout).await
        else {
            return false;
        };
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.any(|it| it.error_code == 0 && it.leader_id == id.0) && !is_leader_here()
    }
}

impl Replica {
    pub(super) fn report_doubled_voters(&mut self, now: Instant) {
        if let Role::Leader { progress, .. } = self.raft.role()
            && let Some(voter) = progress.doubled_voters().first()
            && self.twin_warning.on_failure(now).is_some()
        {
            error!(
                node = voter.0,
                "two processes have fetched with the id of this controller: stop one. Neither \
                counts for a majority before the next election"
            );
        }
    }
}
