//! The fetch session of a follower with its leader (KIP-227): a request names only the partitions that
//! changed.
//!
//! A partition that cannot take records now is removed from the session. Otherwise the leader would send
//! the same records again.

use std::collections::BTreeSet;

use ottla_base::types::partition_map::PartitionMap;
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic,
};

#[derive(Debug, Default)]
pub struct FollowerSession {
    /// The id of the session; 0 if there is none.
    id: i32,
    /// The epoch of the next request; 0 asks for a new session.
    epoch: i32,
    /// The epoch that the second request of a session has in place of 1, or 0.
    pub first_epoch: i32,
    /// The partitions of the session, as the leader knows them.
    remembered: PartitionMap<TopicIdPartition, SessionPartition>,
    /// Those whose last request has not acknowledged all records before its offset.
    unsynced: BTreeSet<TopicIdPartition>,
    /// The process that has this session takes acknowledgements while a request waits.
    pub accepts_durable_ends: bool,
}

#[derive(Debug)]
struct SessionPartition {
    requested: FetchPartition,
    /// The last response of the leader; `None` before the first.
    answered: Option<LeaderOffsets>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderOffsets {
    pub high_watermark: Offset,
    pub epoch_start: Offset,
    pub log_start: Offset,
}

impl FollowerSession {
    /// The id and the epoch of the next request.
    pub fn next_request(&self) -> (i32, i32) {
        (self.id, self.epoch)
    }

    pub fn is_empty(&self) -> bool {
        self.remembered.is_empty()
    }

    pub fn contains(&self, id: TopicIdPartition) -> bool {
        self.remembered.get(&id).is_some()
    }

    /// Whether the leader fetches the partition with these parameters.
    pub fn has(&self, id: TopicIdPartition, params: &FetchPartition) -> bool {
        self.remembered.get(&id).is_some_and(|known| known.requested == *params)
    }

    /// Returns whether it was so in the last request.
    pub fn set_unsynced(&mut self, id: TopicIdPartition, is_unsynced: bool) -> bool {
        if is_unsynced { !self.unsynced.insert(id) } else { self.unsynced.remove(&id) }
    }

    /// Adds the partition to `request`.
    pub fn set(&mut self, topic_id: TopicId, params: FetchPartition, request: &mut FetchRequest) {
        if request.topics.last().is_none_or(|last| last.topic_id != topic_id) {
            request.topics.push(FetchTopic { topic_id, ..FetchTopic::default() });
        }
        request.topics.last_mut().expect("it was just pushed").partitions.push(params.clone());
        let id = (topic_id, params.partition);
        let answered = self.last_answer(id);
        self.remembered.insert(&id, SessionPartition { requested: params, answered });
    }

    /// Has `request` remove the partition, if it is in the session.
    pub fn forget(&mut self, (topic_id, partition): TopicIdPartition, request: &mut FetchRequest) {
        self.unsynced.remove(&(topic_id, partition));
        if self.remembered.remove(&(topic_id, partition)).is_none() {
            return;
        }
        let topics = &mut request.forgotten_topics_data;
        if topics.last().is_none_or(|last| last.topic_id != topic_id) {
            topics.push(ForgottenTopic { topic_id, ..ForgottenTopic::default() });
        }
        topics.last_mut().expect("it was just pushed").partitions.push(partition);
    }

    /// The leader responded with this session id; 0 if it keeps no session.
    pub fn on_response(&mut self, session_id: i32) {
        if session_id == 0 {
            return self.reset();
        }
        self.id = session_id;
        self.epoch = match self.epoch {
            0 => self.first_epoch.max(1),
            i32::MAX => 1,
            epoch => epoch + 1,
        };
    }

    pub fn on_answered(&mut self, id: TopicIdPartition, offsets: LeaderOffsets) {
        if let Some(remembered) = self.remembered.get_mut(&id) {
            remembered.answered = Some(offsets);
        }
    }

    /// The last offsets of a partition that the response leaves out because nothing changed.
    pub fn last_answer(&self, id: TopicIdPartition) -> Option<LeaderOffsets> {
        self.remembered.get(&id)?.answered
    }

    /// The next request names all partitions, and ends the session at the leader.
    pub fn reset(&mut self) {
        self.epoch = 0;
        self.remembered = PartitionMap::new();
        self.unsynced.clear();
        self.accepts_durable_ends = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId([1; 16]);

    fn params(fetch_offset: i64) -> FetchPartition {
        FetchPartition { fetch_offset, ..FetchPartition::default() }
    }

    fn opened() -> FollowerSession {
        let mut session = FollowerSession::default();
        assert_eq!(session.next_request(), (0, 0));
        session.set(TOPIC, params(5), &mut FetchRequest::default());
        session.on_response(77);
        session
    }

    #[test]
    fn it_knows_what_the_leader_knows() {
        let (mut session, mut request) = (opened(), FetchRequest::default());
        assert_eq!(session.next_request(), (77, 1));
        assert!(session.has((TOPIC, 0), &params(5)) && !session.has((TOPIC, 0), &params(6)));
        session.forget((TOPIC, 0), &mut request);
        session.forget((TOPIC, 1), &mut request);
        assert_eq!(request.forgotten_topics_data[0].partitions, [0]);
        assert!(session.is_empty());
    }

    #[test]
    fn after_a_failure_everything_is_named() {
        let (mut failed, mut not_kept) = (opened(), opened());
        failed.reset();
        not_kept.on_response(0);
        assert_eq!(failed.next_request(), (77, 0), "the old one is closed");
        assert!(failed.is_empty() && not_kept.is_empty());
    }

    #[test]
    fn the_epoch_after_the_largest_is_1() {
        let mut session = FollowerSession { epoch: i32::MAX, ..FollowerSession::default() };
        session.on_response(77);
        assert_eq!(session.next_request(), (77, 1));
    }
}
