//! The fetch session of a follower with its leader (KIP-227): a request names only the partitions that
//! changed.
//!
//! A partition that cannot take records now is removed from the session. Otherwise the leader would send
//! the same records again.

use std::collections::BTreeMap;

use crate::protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic,
};
use crate::types::{Offset, TopicIdPartition};

pub type Requested = BTreeMap<TopicIdPartition, FetchPartition>;

#[derive(Debug, Default)]
pub struct FollowerSession {
    /// The id of the session; 0 if there is none.
    id: i32,
    /// The epoch of the next request; 0 asks for a new session.
    epoch: i32,
    /// The partitions of the session, as the leader knows them.
    remembered: BTreeMap<TopicIdPartition, SessionPartition>,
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
    pub log_start: Offset,
}

impl FollowerSession {
    /// Adds the changes since the last request to `request`.
    pub fn begin(&mut self, mut requested: Requested, request: &mut FetchRequest) {
        (request.session_id, request.session_epoch) = (self.id, self.epoch);
        let is_requested = |id: &TopicIdPartition| requested.contains_key(id);
        let forgotten: Vec<_> =
            self.remembered.keys().copied().filter(|id| !is_requested(id)).collect();
        for (topic_id, partition) in forgotten {
            self.remembered.remove(&(topic_id, partition));
            let topics = &mut request.forgotten_topics_data;
            if topics.last().is_none_or(|last| last.topic_id != topic_id) {
                topics.push(ForgottenTopic { topic_id, ..ForgottenTopic::default() });
            }
            topics.last_mut().expect("it was just pushed").partitions.push(partition);
        }
        requested
            .retain(|id, params| self.remembered.get(id).is_none_or(|it| it.requested != *params));
        for ((topic_id, partition), params) in requested {
            if request.topics.last().is_none_or(|last| last.topic_id != topic_id) {
                request.topics.push(FetchTopic { topic_id, ..FetchTopic::default() });
            }
            let topic = request.topics.last_mut().expect("it was just pushed");
            topic.partitions.push(params.clone());
            let answered =
                self.remembered.remove(&(topic_id, partition)).and_then(|it| it.answered);
            self.remembered
                .insert((topic_id, partition), SessionPartition { requested: params, answered });
        }
    }

    /// The leader responded with this session id; 0 if it keeps no session.
    pub fn on_response(&mut self, session_id: i32) {
        if session_id == 0 {
            return self.reset();
        }
        self.id = session_id;
        self.epoch = if self.epoch == i32::MAX { 1 } else { self.epoch + 1 };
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
        self.remembered.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TopicId;

    const A: TopicId = TopicId([1; 16]);
    const B: TopicId = TopicId([2; 16]);

    fn begin(session: &mut FollowerSession, offsets: &[(TopicId, i32, i64)]) -> FetchRequest {
        let partition = |&(topic, partition, fetch_offset): &(TopicId, i32, i64)| {
            ((topic, partition), FetchPartition { partition, fetch_offset, ..Default::default() })
        };
        let mut request = FetchRequest::default();
        session.begin(offsets.iter().map(partition).collect(), &mut request);
        request
    }

    fn named(request: &FetchRequest) -> Vec<(TopicId, i32)> {
        let ids = |topic: &FetchTopic| {
            let id = topic.topic_id;
            topic.partitions.iter().map(|it| (id, it.partition)).collect::<Vec<_>>()
        };
        request.topics.iter().flat_map(ids).collect()
    }

    #[test]
    fn only_what_changed_is_named_again() {
        let mut session = FollowerSession::default();
        let first = begin(&mut session, &[(A, 0, 5), (A, 1, 5), (B, 0, 5)]);
        assert_eq!((first.session_id, first.session_epoch), (0, 0));
        assert_eq!(named(&first), [(A, 0), (A, 1), (B, 0)]);
        session.on_response(77);
        let second = begin(&mut session, &[(A, 0, 5), (A, 1, 6)]);
        assert_eq!((second.session_id, second.session_epoch), (77, 1));
        assert_eq!(named(&second), [(A, 1)]);
        assert_eq!(second.forgotten_topics_data[0].topic_id, B);
        session.on_response(77);
        let third = begin(&mut session, &[(A, 0, 5), (A, 1, 6), (B, 0, 5)]);
        assert_eq!((third.session_epoch, named(&third)), (2, vec![(B, 0)]));
    }

    #[test]
    fn after_a_failure_everything_is_named() {
        let mut session = FollowerSession::default();
        begin(&mut session, &[(A, 0, 5)]);
        session.on_response(77);
        session.reset();
        let again = begin(&mut session, &[(A, 0, 5)]);
        assert_eq!((again.session_id, again.session_epoch), (77, 0), "the old one is closed");
        assert_eq!(named(&again), [(A, 0)]);
        session.on_response(0);
        assert_eq!(named(&begin(&mut session, &[(A, 0, 5)])), [(A, 0)], "the leader keeps none");
    }

    #[test]
    fn the_epoch_after_the_largest_is_1() {
        let mut session = FollowerSession { epoch: i32::MAX, ..FollowerSession::default() };
        session.on_response(77);
        assert_eq!(begin(&mut session, &[]).session_epoch, 1);
    }
}
