//! A client that runs many short lives under the same few names (`ReusedNameStartsFresh`).
//!
//! In a life it creates a topic unless that is left over, joins a group of a drawn kind, commits,
//! and writes a transaction. Then it deletes some of these, and leaves the rest to expire. It names
//! topics by their ids, so a request that comes late cannot reach the next topic of that name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Offset, ProducerIdAndEpoch, TopicId};
use ottla_client::group::Committer;
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::wire::{Request, Text};
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_world::prng::{Prng, Subsystem};

use super::{RETRY, Workload};

mod membership;
mod transaction;

/// The names of its topics, of its groups, and of its transactional ids.
pub const NAMES: [&str; 2] = ["reused-a", "reused-b"];

/// A broker hears of a new topic within about this time.
const METADATA_WAIT: Duration = Duration::from_millis(20);

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    workload.wait_for_topics(env).await;
    let mut reuser = Reuser {
        workload,
        name,
        client: workload.client(env, name),
        prng: Prng::stream(workload.plan.seed, Subsystem::Workload, u64::MAX - 320, 0),
        deleted_topics: BTreeSet::new(),
        groups: BTreeMap::new(),
        producers: BTreeMap::new(),
        standing: Standing::Unknown,
        last_number: 0,
    };

    // Once all is healed, one more life must succeed.
    let pause_max = Duration::from_millis(workload.plan.lasts_ms / 10 + 1);
    loop {
        let is_last = workload.is_healed();
        match reuser.live().await {
            Ok(()) if is_last => return,
            Ok(()) => env.clock().sleep(reuser.prng.duration(Duration::ZERO..pause_max)).await,
            Err(error) => {
                workload.note(name, format!("gives a life up: {error}"));
                env.clock().sleep(RETRY).await;
            }
        }
    }
}

struct Reuser<'a, E: Env> {
    workload: &'a Workload,
    name: &'a str,
    client: Client<E>,
    prng: Prng,
    /// The topics whose deletion was requested.
    deleted_topics: BTreeSet<TopicId>,
    groups: BTreeMap<&'static str, KnownGroup>,
    /// The producers that are between two transactions, by transactional id.
    producers: BTreeMap<&'static str, ProducerIdAndEpoch>,
    /// The standing of the group coordinator that has responded last.
    standing: Standing,
    /// Each committed offset and each member has a number of its own.
    last_number: i64,
}

#[derive(Debug, Default)]
struct KnownGroup {
    offsets: BTreeMap<TopicId, KnownOffset>,
    /// The group was deleted, and no request has named it since.
    is_deleted: bool,
    /// A change has failed, so it may take effect at any time.
    has_lost_change: bool,
    has_lost_deletion: bool,
}

#[derive(Debug, Default)]
struct KnownOffset {
    acknowledged: Option<Offset>,
    /// When the acknowledged commit was sent.
    sent: u64,
    /// These commits have failed, or are of transactions, and may take effect at any time.
    in_doubt: BTreeSet<Offset>,
}

impl<E: Env> Reuser<'_, E> {
    async fn live(&mut self) -> Result<(), CallError> {
        let topic_name = *self.prng.pick(&NAMES);
        let group = *self.prng.pick(&NAMES);
        let mut topic = self.ensure_topic(topic_name).await?;
        self.workload.note(self.name, format!("uses {topic_name} {} in {group}", topic.id));
        self.check_offset(group, &topic).await?;

        self.be_member(group, &topic).await?;
        if self.workload.plan.has_transaction_coordinator() && self.prng.happens(0.6) {
            topic = self.transact(group, topic).await?;
        }
        self.check_offset(group, &topic).await?;

        if self.prng.happens(0.3) {
            self.delete_group(group).await?;
        }
        if self.prng.happens(0.4) {
            self.delete_topic(topic.id).await?;
        }
        Ok(())
    }

    /// The topic of this name that is not deleted. A broker may still name an earlier one.
    async fn ensure_topic(&mut self, name: &str) -> Result<Topic, CallError> {
        loop {
            match self.client.topic(name).await {
                Ok(topic) if !self.deleted_topics.contains(&topic.id) => return Ok(topic),
                Ok(topic) => self.delete_topic(topic.id).await?,
                Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition }) => {
                    self.client.create_topic(name, 1, &[]).await?;
                }
                Err(error) => return Err(error),
            }
            self.client.env().clock().sleep(METADATA_WAIT).await;
        }
    }

    async fn delete_topic(&mut self, id: TopicId) -> Result<(), CallError> {
        self.deleted_topics.insert(id);
        self.client.delete_topic_by_id(id).await
    }

    async fn delete_group(&mut self, group: &'static str) -> Result<(), CallError> {
        let request = DeleteGroupsRequest { groups_names: vec![Text::from(group)] };
        let response = self.call(group, &request).await;
        let result = response.and_then(|response| {
            let result = response.results.first().ok_or(CallError::IncompleteResponse)?;
            check_error_code(result.error_code)
        });
        self.workload.note(self.name, format!("deletes {group}: {result:?}"));

        let known = self.groups.entry(group).or_default();
        match result {
            Ok(()) => {
                known.offsets.values_mut().for_each(|offset| offset.acknowledged = None);
                known.is_deleted = true;
            }
            Err(CallError::ErrorResponse {
                code: ErrorCode::NonEmptyGroup | ErrorCode::GroupIdNotFound,
            }) => {}
            Err(error) => {
                known.has_lost_deletion = true;
                return Err(error);
            }
        }
        Ok(())
    }

    async fn commit(
        &mut self,
        group: &'static str,
        committer: &Committer,
        topic: &Topic,
    ) -> Result<(), CallError> {
        let offset = Offset(self.next_number());
        let sent = self.workload.now();
        let offsets = [(topic.clone(), [(0, offset)].into())];
        let result = self.client.commit_offsets(group, committer, &offsets).await;
        self.workload.note(self.name, format!("commits {offset} in {group}: {result:?}"));

        let known = self.groups.entry(group).or_default();
        known.is_deleted = false;
        known.has_lost_change |= result.is_err();
        let known = known.offsets.entry(topic.id).or_default();
        if result.is_ok() {
            known.acknowledged = Some(offset);
            known.sent = sent;
        } else {
            known.in_doubt.insert(offset);
        }
        result
    }

    /// The group has the last offset that was committed for this very topic, unless that has expired.
    async fn check_offset(&mut self, group: &'static str, topic: &Topic) -> Result<(), CallError> {
        let asked = self.workload.now();
        let mut topics = self.client.committed_offsets(group, Some(topic)).await?;
        let standing = self.workload.coordinator_standing(self.name, group, asked);
        let found = topics.pop().and_then(|(_, offsets)| offsets.get(&0).copied());

        let known = self.groups.entry(group).or_default();
        let may_be_deleted = known.has_lost_deletion;
        let known = known.offsets.entry(topic.id).or_default();
        let is_right = match found {
            _ if found == known.acknowledged => true,
            Some(offset) => known.in_doubt.contains(&offset),
            None => {
                may_be_deleted
                    || self.workload.expiries().has_offset_expired(
                        group,
                        &topic.name,
                        0,
                        known.sent,
                    )
            }
        };

        let verdict = is_right.then_some(()).ok_or_else(|| {
            let Topic { name, id, .. } = topic;
            let evidence = format!("{group} has {found:?} for {name} {id}, after {known:?}");
            Violation::new(Invariant::ReusedNameStartsFresh, evidence)
        });
        if let Err(violation) = self.workload.check_offsets(verdict, standing, false) {
            self.workload.harness.broken(violation);
        }
        Ok(())
    }

    /// Sends a request to the coordinator of a group.
    async fn call<R: Request>(
        &mut self,
        group: &str,
        request: &R,
    ) -> Result<R::Response, CallError> {
        let node = self.client.coordinator(group).await?;
        let asked = self.workload.now();
        let response = self.client.call(Some(node), request).await;
        self.standing = self.workload.coordinator_standing(self.name, group, asked);
        response
    }

    fn next_number(&mut self) -> i64 {
        self.last_number += 1;
        self.last_number
    }
}
