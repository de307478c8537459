//! Fetch sessions (KIP-227): which partitions an answer speaks of, and in which order.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, ForgottenTopic};
use ottla_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use ottla_sim_world::first_values::FirstValues;
use ottla_sim_world::prng::Prng;

use super::call::{Failure, check_codes, compare};
use super::read::{answer_topic, endpoints, expected, fetch_topic, records_match};
use super::{ModelClient, Topic};

const BYTES_MAX: i32 = 1 << 20;

/// Where there is nothing to wait for, an answer must come much sooner than this.
const LONG_WAIT_MS: i32 = 4000;

pub struct Session {
    id: i32,
    /// Of the next request.
    /// As a session counts that starts at 0. `first_values` makes the epoch of a request from it.
    epoch: i32,
    first_values: FirstValues,
    version: i16,
    /// In the order in which they are served.
    members: Vec<Member>,
}

struct Member {
    target: FetchPartition,
    /// High watermark and log start as they were answered last.
    told: Option<(i64, i64)>,
}

impl Session {
    fn set(&mut self, target: FetchPartition) {
        let known = self.members.iter_mut().find(|it| it.target.partition == target.partition);
        match known {
            Some(member) => member.target = target,
            None => self.members.push(Member { target, told: None }),
        }
    }

    fn request(&self, topic: &Topic, changed: Vec<FetchPartition>, gone: Vec<i32>) -> FetchRequest {
        let changed = fetch_topic(topic, self.version, changed);
        let forgotten = ForgottenTopic {
            topic: changed.topic.clone(),
            topic_id: changed.topic_id,
            partitions: gone,
        };
        FetchRequest {
            min_bytes: 1,
            max_bytes: BYTES_MAX,
            session_id: self.id,
            session_epoch: self.first_values.epoch_in_session(self.epoch),
            topics: if changed.partitions.is_empty() { vec![] } else { vec![changed] },
            forgotten_topics_data: if forgotten.partitions.is_empty() {
                vec![]
            } else {
                vec![forgotten]
            },
            ..FetchRequest::default()
        }
    }
}

impl<E: Env> ModelClient<'_, E> {
    pub async fn fetch_in_session(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let Some(mut session) = self.session.take() else { return self.open_session(prng).await };
        match prng.between(0..20) {
            0 => {
                let request = session.request(self.topic(), vec![], vec![]);
                // The session must not reach this epoch, or an echo of the request would be valid.
                let request = FetchRequest { session_epoch: session.epoch + 100_000, ..request };
                let refused = ErrorCode::InvalidFetchSessionEpoch;
                self.fetch_refused(&request, session.version, refused).await?;
            }
            1 => return self.close_session(&session).await,
            _ => {}
        }
        let mut gone = vec![];
        session.members.retain(|member| {
            let stays = prng.happens(0.85);
            if !stays {
                gone.push(member.target.partition);
            }
            stays
        });
        let mut changed = vec![];
        for partition in self.some_partitions(prng) {
            if prng.happens(0.5) {
                let target = self.target(partition, session.version, prng);
                session.set(target.clone());
                changed.push(target);
            }
        }
        let request = session.request(self.topic(), changed, gone);
        let max_wait_ms =
            if session.members.is_empty() { LONG_WAIT_MS } else { *prng.pick(&[0, 100]) };
        let request = FetchRequest { max_wait_ms, ..request };
        self.fetch_as_member(session, request).await
    }

    async fn open_session(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(7..19) as i16;
        let first_values = self.workload.plan.first_values.clone();
        let mut session = Session { id: 0, epoch: 0, first_values, version, members: vec![] };
        let partitions = self.some_partitions(prng);
        let targets: Vec<_> = partitions.iter().map(|at| self.target(*at, version, prng)).collect();
        targets.iter().for_each(|target| session.set(target.clone()));
        let request = session.request(self.topic(), targets, vec![]);
        self.fetch_as_member(session, request).await
    }

    /// Asks, compares, and keeps the session as the broker must have it now.
    async fn fetch_as_member(
        &mut self,
        mut session: Session,
        request: FetchRequest,
    ) -> Result<(), Failure> {
        let (version, is_new) = (session.version, session.epoch == 0);
        let (clock, wait_ms) = (self.env.clock().clone(), request.max_wait_ms as u64);
        let asked = clock.now();
        let answer = self.caller.call(self.workload, &request, version, wait_ms).await?;
        let took_ms = clock.now().since(asked).as_millis() as i64;
        let got: Vec<&PartitionData> =
            answer.responses.iter().flat_map(|topic| &topic.partitions).collect();
        check_codes(got.iter().map(|each| each.error_code).chain([answer.error_code]), &[])?;

        let topic = self.topic.as_mut().expect("it was asked for");
        let (mut partitions, mut served, mut quiet, mut bytes) = (vec![], vec![], vec![], 0);
        for mut member in std::mem::take(&mut session.members) {
            let target = &member.target;
            let mut wanted = expected(topic, target, false);
            let has_advice = wanted.diverging_epoch.epoch >= 0;
            let found = got.iter().find(|each| each.partition_index == target.partition);
            let mut len = 0;
            if wanted.error_code == 0 && !has_advice {
                let records = match found {
                    Some(found) => found.records.clone(),
                    None => wanted.records.clone(),
                };
                let log = &mut topic.logs[target.partition as usize];
                let room = (target.partition_max_bytes as usize).min(BYTES_MAX as usize - bytes);
                len = records_match(log, target.fetch_offset, &records, room, bytes == 0)?;
                wanted.records = records;
            }
            bytes += len;
            let now = (wanted.high_watermark, wanted.log_start_offset);
            let has_news = len > 0 || wanted.error_code != 0 || has_advice;
            if has_news || is_new || member.told != Some(now) {
                partitions.push(wanted);
            }
            member.told = Some(now);
            // Those that got records are served after the others from then on.
            if len > 0 && !is_new { served.push(member) } else { quiet.push(member) }
        }
        session.members = quiet;
        session.members.append(&mut served);
        let is_closed = session.members.is_empty();
        if is_closed && self.is_calm && took_ms > i64::from(LONG_WAIT_MS) * 3 / 4 {
            let evidence = format!("{took_ms} ms for an answer to a session without partitions");
            return Err(Failure::Wrong(evidence));
        }
        let node_endpoints = endpoints(&mut partitions, version);
        let responses = match partitions.is_empty() {
            true => vec![],
            false => vec![answer_topic(topic, version, partitions)],
        };
        // Where there are too many sessions, a new one is refused by the id 0.
        session.id = if is_new { answer.session_id } else { session.id };
        let session_id = if is_closed { 0 } else { session.id };
        let wanted =
            FetchResponse { session_id, responses, node_endpoints, ..FetchResponse::default() };
        compare(&request, version, &answer, &wanted)?;
        session.epoch += 1;
        if session_id != 0 {
            self.session = Some(session);
        }
        Ok(())
    }

    async fn close_session(&mut self, session: &Session) -> Result<(), Failure> {
        let request = session.request(self.topic(), vec![], vec![]);
        let close =
            FetchRequest { session_epoch: -1, max_wait_ms: LONG_WAIT_MS, ..request.clone() };
        let clock = self.env.clock().clone();
        let asked = clock.now();
        let wait_ms = LONG_WAIT_MS as u64;
        let answer = self.caller.call(self.workload, &close, session.version, wait_ms).await?;
        compare(&close, session.version, &answer, &FetchResponse::default())?;
        let took_ms = clock.now().since(asked).as_millis() as u64;
        if self.is_calm && took_ms > wait_ms * 3 / 4 {
            return Err(Failure::Wrong(format!("{took_ms} ms to close a fetch session")));
        }
        self.fetch_refused(&request, session.version, ErrorCode::FetchSessionIdNotFound).await
    }

    async fn fetch_refused(
        &mut self,
        request: &FetchRequest,
        version: i16,
        code: ErrorCode,
    ) -> Result<(), Failure> {
        let answer = self.caller.call(self.workload, request, version, 0).await?;
        check_codes([answer.error_code], &[code])?;
        let wanted = FetchResponse { error_code: code.code(), ..FetchResponse::default() };
        compare(request, version, &answer, &wanted)
    }

    /// The topic of a session by ids was deleted: `code` says whether another has its name.
    pub async fn fetch_deleted(&mut self, code: ErrorCode) -> Result<(), Failure> {
        let Some(mut session) = self.session.take().filter(|session| session.version >= 13) else {
            return Ok(());
        };
        let request = session.request(self.topic(), vec![], vec![]);
        let answer = self.caller.call(self.workload, &request, session.version, 0).await?;
        check_codes([answer.error_code], &[])?;
        let codes = answer.responses.iter().flat_map(|topic| &topic.partitions);
        let wrong = codes.clone().find(|partition| partition.error_code != code.code());
        if let Some(wrong) = wrong {
            let evidence = format!("{wrong:?} of a deleted topic, instead of {code}");
            return Err(Failure::Wrong(evidence));
        }
        if codes.count() != session.members.len() {
            let evidence = format!("partitions of a deleted topic are not spoken of: {answer:?}");
            return Err(Failure::Wrong(evidence));
        }
        session.epoch += 1;
        self.session = Some(session);
        Ok(())
    }
}
