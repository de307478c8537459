//! The client's side of a fetch session (KIP-227). A request has only the partitions that changed, and a
//! response only those with new records.
//!
//! Pure. After an error a new session begins, because the client does not know whether the broker got the
//! last request.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic,
};
use ottla_protocol::wire::Text;

use super::fetch::{FetchOptions, FetchTarget};

const NO_SESSION: i32 = 0;
const FULL: i32 = 0;
/// The epoch of a request that wants no session.
const FINAL: i32 = -1;

/// What a broker knows of the position in a partition: the offset, the epoch of the leader, and that of the
/// last record.
type Position = (Offset, LeaderEpoch, Option<LeaderEpoch>);

#[derive(Debug)]
pub struct FetchSession {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    /// The partitions of the session, as the broker knows them.
    session_partitions: BTreeMap<(TopicId, u32), Position>,
    requested_partitions: BTreeMap<(TopicId, u32), Position>,
    names: BTreeMap<TopicId, String>,
}

impl Default for FetchSession {
    fn default() -> FetchSession {
        FetchSession {
            id: NO_SESSION,
            epoch: FULL,
            session_partitions: BTreeMap::new(),
            requested_partitions: BTreeMap::new(),
            names: BTreeMap::new(),
        }
    }
}

impl FetchSession {
    /// Builds the request for `wanted`: in the current session, or one that opens a session.
    pub fn request(&mut self, wanted: &[FetchTarget], options: &FetchOptions) -> FetchRequest {
        self.requested_partitions =
            wanted.iter().map(|wanted| (wanted.key(), position(wanted))).cold_collect();
        self.names.extend(wanted.iter().map(|wanted| (wanted.topic_id, wanted.name.clone())));
        let is_full = self.epoch == FULL;
        let news = |wanted: &&FetchTarget| {
            is_full || self.session_partitions.get(&wanted.key()) != Some(&position(wanted))
        };
        let topics = fetch_topics(wanted.iter().filter(news), options);
        let dropped = self
            .session_partitions
            .keys()
            .filter(|key| !is_full && !self.requested_partitions.contains_key(key));
        let mut forgotten: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        for (topic_id, partition) in dropped {
            forgotten.entry(*topic_id).or_default().push(*partition as i32);
        }
        let forgotten = forgotten.into_iter().map(|(topic_id, partitions)| ForgottenTopic {
            topic: self.names.get(&topic_id).map(|name| Text::new(name)).unwrap_or_default(),
            topic_id,
            partitions,
        });
        FetchRequest {
            session_id: self.id,
            session_epoch: self.epoch,
            topics,
            forgotten_topics_data: forgotten.collect(),
            ..base_request(options)
        }
    }

    /// The request that ends the session at the broker.
    pub fn close(&self, options: &FetchOptions) -> FetchRequest {
        FetchRequest { session_id: self.id, session_epoch: FINAL, ..base_request(options) }
    }

    /// The response had no error, and the session `id`; 0 if the broker keeps no session.
    pub fn on_response(&mut self, id: i32) {
        if id == NO_SESSION {
            return self.on_error();
        }
        self.id = id;
        self.epoch = if self.epoch == i32::MAX { 1 } else { self.epoch + 1 };
        self.session_partitions = std::mem::take(&mut self.requested_partitions);
    }

    /// The next request replaces the session by a new one.
    pub fn on_error(&mut self) {
        self.epoch = FULL;
        self.session_partitions.clear();
    }

    /// The broker does not know the session.
    pub fn on_session_not_found(&mut self) {
        self.id = NO_SESSION;
        self.on_error();
    }

    pub fn is_established(&self) -> bool {
        self.id != NO_SESSION && self.epoch != FULL
    }
}

fn position(wanted: &FetchTarget) -> Position {
    (wanted.fetch_offset, wanted.leader_epoch, wanted.last_fetched_epoch)
}

/// The request for `wanted` without a session.
pub fn request_without_session(wanted: &[FetchTarget], options: &FetchOptions) -> FetchRequest {
    FetchRequest {
        session_epoch: FINAL,
        topics: fetch_topics(wanted.iter(), options),
        ..base_request(options)
    }
}

fn base_request(options: &FetchOptions) -> FetchRequest {
    FetchRequest {
        max_wait_ms: options.wait_ms_max as i32,
        min_bytes: options.bytes_min as i32,
        max_bytes: options.bytes_max as i32,
        ..FetchRequest::default()
    }
}

fn fetch_topics<'a>(
    wanted: impl Iterator<Item = &'a FetchTarget>,
    options: &FetchOptions,
) -> Vec<FetchTopic> {
    let mut topics: Vec<FetchTopic> = vec![];
    for wanted in wanted {
        let partition = FetchPartition {
            partition: wanted.partition as i32,
            current_leader_epoch: wanted.leader_epoch.0,
            fetch_offset: wanted.fetch_offset.0,
            last_fetched_epoch: wanted.last_fetched_epoch.map_or(-1, |epoch| epoch.0),
            partition_max_bytes: options.bytes_max as i32,
            ..FetchPartition::default()
        };
        let is_known = |topic: &&mut FetchTopic| {
            topic.topic_id == wanted.topic_id && topic.topic.as_str() == wanted.name
        };
        match topics.iter_mut().find(is_known) {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(FetchTopic {
                topic: Text::new(&wanted.name),
                topic_id: wanted.topic_id,
                partitions: vec![partition],
            }),
        }
    }
    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: FetchOptions = FetchOptions { wait_ms_max: 1, bytes_min: 1, bytes_max: 100 };

    fn wanted(partition: u32, from: i64) -> FetchTarget {
        let topic_id = TopicId([7; 16]);
        FetchTarget {
            name: "t".to_string(),
            topic_id,
            partition,
            fetch_offset: Offset(from),
            leader_epoch: LeaderEpoch(3),
            last_fetched_epoch: None,
        }
    }

    fn requested(request: &FetchRequest) -> Vec<(i32, i64)> {
        let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|requested| (requested.partition, requested.fetch_offset)).collect()
    }

    #[test]
    fn a_session_says_only_what_is_new() {
        let mut session = FetchSession::default();
        let first = session.request(&[wanted(0, 5), wanted(1, 6)], &OPTIONS);
        assert_eq!((first.session_id, first.session_epoch), (0, 0));
        assert_eq!(requested(&first), [(0, 5), (1, 6)]);
        session.on_response(77);
        let second = session.request(&[wanted(0, 9), wanted(1, 6)], &OPTIONS);
        assert_eq!((second.session_id, second.session_epoch), (77, 1));
        assert_eq!(requested(&second), [(0, 9)]);
        session.on_response(77);
        let third = session.request(&[wanted(1, 6), wanted(2, 0)], &OPTIONS);
        assert_eq!(third.session_epoch, 2);
        assert_eq!(requested(&third), [(2, 0)]);
        assert_eq!(third.forgotten_topics_data[0].partitions, [0]);
    }

    #[test]
    fn a_partition_with_a_new_leader_epoch_is_said_again() {
        let mut session = FetchSession::default();
        session.request(&[wanted(0, 5), wanted(1, 6)], &OPTIONS);
        session.on_response(77);
        let moved = FetchTarget { leader_epoch: LeaderEpoch(4), ..wanted(1, 6) };
        let next = session.request(&[wanted(0, 5), moved], &OPTIONS);
        assert_eq!(requested(&next), [(1, 6)]);
        assert_eq!(next.topics[0].partitions[0].current_leader_epoch, 4);
    }

    #[test]
    fn after_trouble_everything_is_said_again() {
        let mut session = FetchSession::default();
        session.request(&[wanted(0, 5)], &OPTIONS);
        session.on_response(77);
        session.on_error();
        let again = session.request(&[wanted(0, 5)], &OPTIONS);
        assert_eq!((again.session_id, again.session_epoch), (77, 0));
        assert_eq!(requested(&again), [(0, 5)]);
        session.on_session_not_found();
        assert_eq!(session.request(&[wanted(0, 5)], &OPTIONS).session_id, 0);
    }

    #[test]
    fn a_broker_that_keeps_no_session_is_asked_in_full_each_time() {
        let mut session = FetchSession::default();
        for _ in 0..2 {
            let request = session.request(&[wanted(0, 5)], &OPTIONS);
            assert_eq!((request.session_epoch, requested(&request)), (0, vec![(0, 5)]));
            session.on_response(0);
            assert!(!session.is_established());
        }
    }
}
