//! What a client is told in a fetch session (KIP-227), judged from outside: an answer speaks of what
//! is asked for and has news, of all of that, and of nothing else (`FetchSessionComplete`); it comes when there is
//! something to say, and otherwise after its wait (`FetchWaitsOnlyForNews`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use ottla_protocol::wire::Records;

use super::{Invariant, Violation};

/// Where logs begin, as far as anybody was told: they never begin earlier again.
pub type LogStarts = BTreeMap<TopicIdPartition, i64>;

/// What was known when a request was sent, and how long its answer took.
pub struct SentFetch {
    pub starts: LogStarts,
    /// Topics that are no more.
    pub gone: BTreeSet<TopicId>,
    pub took: Duration,
    /// Only the leader of a tiered log knows its start, and only when the store has answered. Others say -1.
    pub has_store: bool,
}

/// What the client of a session was told last of each partition in it.
#[derive(Default)]
pub struct SessionChecker(BTreeMap<TopicIdPartition, PartitionState>);

#[derive(Clone, Copy, Debug, PartialEq)]
struct PartitionState {
    code: i16,
    high_watermark: i64,
    log_start: i64,
}

impl SessionChecker {
    pub fn on_answer(
        &mut self,
        request: &FetchRequest,
        answer: &FetchResponse,
        sent: &SentFetch,
    ) -> Result<(), Violation> {
        let is_full = request.session_epoch <= 0;
        let mut before = std::mem::take(&mut self.0);
        if is_full {
            before.clear();
        }
        let mut members: BTreeMap<TopicIdPartition, Option<PartitionState>> =
            before.iter().map(|(place, told)| (*place, Some(*told))).cold_collect();
        for topic in &request.forgotten_topics_data {
            for partition in &topic.partitions {
                members.remove(&(topic.topic_id, *partition));
            }
        }
        for topic in &request.topics {
            for partition in &topic.partitions {
                members.entry((topic.topic_id, partition.partition)).or_insert(None);
            }
        }
        let mut has_reason = false;
        for topic in &answer.responses {
            for data in &topic.partitions {
                let place = (topic.topic_id, data.partition_index);
                let Some(told) = members.get_mut(&place) else {
                    return broken(format!("{place:?} is answered, and not asked for"));
                };
                let now = PartitionState::of(data);
                let has_records = matches!(&data.records, Some(Records::Bytes(b)) if !b.is_empty());
                let has_redirect = data.preferred_read_replica >= 0;
                let is_news = has_records || has_redirect || now.code != 0 || *told != Some(now);
                if now.code == 0 && sent.gone.contains(&topic.topic_id) {
                    return broken(format!("{place:?} is gone, and is served: {now:?}"));
                }
                if !is_news {
                    let (id, epoch) = (request.session_id, request.session_epoch);
                    return broken(format!(
                        "{place:?} is answered to request {epoch} of session {id}, and has no news: {data:?}"
                    ));
                }
                // Deleted while the fetch waited, it ends the wait; deleted before, it does not. A topic that the
                // broker has come to know since the last answer has another code when it is deleted.
                let was_unknown =
                    now.is_unknown() && told.is_some_and(|told| told.code == now.code);
                has_reason |= has_records || has_redirect || (now.code != 0 && !was_unknown);
                *told = Some(now);
            }
        }
        for (place, told) in members {
            let Some(told) = told else {
                return broken(format!("{place:?} is asked for, and not answered"));
            };
            let start = sent.starts.get(&place).copied().unwrap_or(0);
            if told.code == 0 && told.log_start < start && !(sent.has_store && told.log_start == -1)
            {
                let evidence = format!(
                    "{place:?} begins at {start}, and the session's client still believes {told:?}"
                );
                return broken(evidence);
            }
            self.0.insert(place, told);
        }
        let wait = Duration::from_millis(request.max_wait_ms.max(0) as u64);
        let wants_nothing = request.min_bytes <= 0 || request.max_bytes <= 0;
        let waits = !wants_nothing && self.0.values().any(|told| !told.is_unknown());
        // The broker's clock may be a twentieth too fast.
        if waits && !has_reason && !is_full && sent.took < wait * 9 / 10 {
            let evidence =
                format!("answered after {:?} of {wait:?}, with nothing: {answer:?}", sent.took);
            return Err(Violation::new(Invariant::FetchWaitsOnlyForNews, evidence));
        }
        Ok(())
    }
}

impl PartitionState {
    fn of(data: &PartitionData) -> PartitionState {
        let (high_watermark, log_start) = (data.high_watermark, data.log_start_offset);
        PartitionState { code: data.error_code, high_watermark, log_start }
    }

    fn is_unknown(&self) -> bool {
        let unknown = [ErrorCode::UnknownTopicOrPartition, ErrorCode::UnknownTopicId];
        unknown.iter().any(|code| code.code() == self.code)
    }
}

fn broken(evidence: String) -> Result<(), Violation> {
    Err(Violation::new(Invariant::FetchSessionComplete, evidence))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
    use ottla_protocol::messages::fetch_response::FetchableTopicResponse;

    use super::*;

    const TOPIC: TopicId = TopicId([7; 16]);
    const UNKNOWN: i16 = 3;

    fn request(epoch: i32, asked: &[i32], forgotten: &[i32]) -> FetchRequest {
        let partition = |&partition| FetchPartition { partition, ..Default::default() };
        let partitions = asked.iter().map(partition).collect();
        let topic = FetchTopic { topic_id: TOPIC, partitions, ..Default::default() };
        let partitions = forgotten.to_vec();
        let gone = ForgottenTopic { topic_id: TOPIC, partitions, ..Default::default() };
        FetchRequest {
            session_epoch: epoch,
            max_wait_ms: 1000,
            min_bytes: 1,
            max_bytes: 1000,
            topics: vec![topic],
            forgotten_topics_data: vec![gone],
            ..Default::default()
        }
    }

    /// Of each partition its error, high watermark and start.
    fn answer(told: &[(i32, i16, i64, i64)]) -> FetchResponse {
        let data = |&(partition_index, error_code, high_watermark, log_start_offset)| {
            let told = (error_code, high_watermark, log_start_offset);
            let (error_code, high_watermark, log_start_offset) = told;
            PartitionData {
                partition_index,
                error_code,
                high_watermark,
                log_start_offset,
                ..Default::default()
            }
        };
        let partitions = told.iter().map(data).collect();
        let topic = FetchableTopicResponse { topic_id: TOPIC, partitions, ..Default::default() };
        FetchResponse { responses: vec![topic], ..Default::default() }
    }

    /// What a second request and its answer break, after 0 and 1 were asked for and told.
    fn then(
        asked: &[i32],
        forgotten: &[i32],
        told: &[(i32, i16, i64, i64)],
        took_ms: u64,
    ) -> Option<Invariant> {
        let (mut session, starts) = (SessionChecker::default(), LogStarts::from([((TOPIC, 2), 2)]));
        let mut sent =
            SentFetch { starts, gone: BTreeSet::new(), took: Duration::ZERO, has_store: false };
        let first = answer(&[(0, 0, 5, 0), (1, UNKNOWN, -1, -1)]);
        session.on_answer(&request(0, &[0, 1], &[]), &first, &sent).unwrap();
        let (request, answer) = (request(1, asked, forgotten), answer(told));
        sent.took = Duration::from_millis(took_ms);
        session.on_answer(&request, &answer, &sent).err().map(|broken| broken.invariant)
    }

    #[test]
    fn an_answer_speaks_of_what_has_news() {
        let gone = (1, UNKNOWN, -1, -1);
        assert_eq!(then(&[], &[], &[gone], 1000), None);
        assert_eq!(then(&[], &[], &[gone, (0, 0, 6, 0)], 1000), None);
        assert_eq!(
            then(&[], &[], &[gone, (0, 0, 5, 0)], 1000),
            Some(Invariant::FetchSessionComplete),
            "no news"
        );
        assert_eq!(
            then(&[], &[], &[gone, (2, 0, 5, 0)], 1000),
            Some(Invariant::FetchSessionComplete),
            "unasked"
        );
        assert_eq!(
            then(&[], &[1], &[gone], 1000),
            Some(Invariant::FetchSessionComplete),
            "forgotten"
        );
        assert_eq!(
            then(&[2], &[1], &[], 1000),
            Some(Invariant::FetchSessionComplete),
            "new, and left out"
        );
        assert_eq!(then(&[2], &[1], &[(2, 0, 5, 2)], 1000), None);
    }

    #[test]
    fn a_new_session_knows_nothing_of_the_last_one() {
        let (starts, gone, took) = (LogStarts::new(), BTreeSet::new(), Duration::from_secs(1));
        let (mut session, sent) =
            (SessionChecker::default(), SentFetch { starts, gone, took, has_store: false });
        let both = answer(&[(0, 0, 5, 0), (1, 0, 5, 0)]);
        session.on_answer(&request(0, &[0, 1], &[]), &both, &sent).unwrap();
        session.on_answer(&request(0, &[0], &[]), &answer(&[(0, 0, 5, 0)]), &sent).unwrap();
        session.on_answer(&request(1, &[1], &[]), &answer(&[(1, 0, 5, 0)]), &sent).unwrap();
    }

    #[test]
    fn what_is_gone_is_not_served() {
        let answer = answer(&[(0, 0, 5, 0)]);
        let served = |gone: &[TopicId]| {
            let gone = gone.iter().copied().collect();
            let sent = SentFetch {
                starts: LogStarts::new(),
                gone,
                took: Duration::ZERO,
                has_store: false,
            };
            SessionChecker::default().on_answer(&request(0, &[0], &[]), &answer, &sent).is_ok()
        };
        assert!(served(&[]) && served(&[TopicId::ZERO]) && !served(&[TOPIC]));
    }

    #[test]
    fn a_start_that_moved_is_news() {
        let gone = (1, UNKNOWN, -1, -1);
        let start = |start| then(&[2], &[], &[gone, (2, 0, 5, start)], 1000);
        assert_eq!((start(3), start(1)), (None, Some(Invariant::FetchSessionComplete)));
    }

    #[test]
    fn an_answer_without_a_reason_comes_after_its_wait() {
        let gone = (1, UNKNOWN, -1, -1);
        assert_eq!(
            then(&[], &[], &[gone], 10),
            Some(Invariant::FetchWaitsOnlyForNews),
            "it was gone before"
        );
        assert_eq!(then(&[], &[], &[gone, (0, UNKNOWN, -1, -1)], 10), None, "deleted meanwhile");
        assert_eq!(then(&[], &[0], &[gone], 10), None, "nothing else is asked for");
        assert_eq!(then(&[], &[], &[(1, 6, -1, -1)], 10), None, "an error");
    }
}
