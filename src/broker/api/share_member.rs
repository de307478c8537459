//! What ShareFetch and ShareAcknowledge have in common: the member, its session, and its acknowledgements.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{LeaderEpoch, TopicIdPartition};
use ottla_coordinator::delivery::acknowledgement::Acknowledgement;
use ottla_coordinator::delivery::window::{Window, WriteId};
use ottla_coordinator::share::{FEATURE, ShareKey};
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;
use ottla_storage::partition::Partition;

use crate::Broker;
use crate::api::{RequestContext, error};
use crate::queues::share_partitions::{EndedBy, GroupOptions, Inactive, SharePartition};
use crate::queues::share_sessions::{ConnectionId, Member};
use crate::to_code::ToCode;

/// The length of a UUID with its hyphens.
const MEMBER_ID_CHARS_MAX: usize = 36;

pub(super) type Acknowledgements = BTreeMap<TopicIdPartition, Vec<Acknowledgement>>;
/// A leader's id, host, port and rack.
pub(super) type LeaderEndpoint = (i32, Text, i32, Option<Text>);

/// The error of one partition.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub code: ErrorCode,
    pub message: Option<Text>,
}

/// The sender of a request, which may read its group.
pub(super) struct ShareMember<'a> {
    pub ctx: &'a RequestContext,
    pub member: Member,
    pub options: GroupOptions,
}

/// Ends the share sessions of a connection when it is closed, or dropped.
#[derive(Default)]
pub struct ConnectionSessions(Mutex<Option<(ConnectionId, OnClose)>>);

type OnClose = Box<dyn FnOnce(EndedBy) + Send>;

impl Failure {
    pub fn explained(error: impl fmt::Display + ToCode) -> Failure {
        Failure { code: error.to_code(), message: Some(error.to_string().into()) }
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Failure {
        Failure { code, message: None }
    }
}

impl<'a> ShareMember<'a> {
    pub fn admit(
        ctx: &'a RequestContext,
        access: &Access,
        (group, id): (Option<&str>, Option<&str>),
    ) -> Result<ShareMember<'a>, ErrorCode> {
        if ctx.broker.image().feature(FEATURE) < 1 {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let group = group.ok_or(ErrorCode::InvalidRequest)?;
        access.check_group(Operation::Read, group)?;
        ctx.client.record.on_group(group);
        let id = id.filter(|id| (1..=MEMBER_ID_CHARS_MAX).contains(&id.chars().count()));
        let id = id.ok_or(ErrorCode::InvalidRequest)?;
        let member = Member { group: Text::new(group), id: Text::new(id) };
        Ok(ShareMember { ctx, member, options: GroupOptions::of(ctx.broker.queues(), group) })
    }

    pub fn key(&self, (topic, partition): TopicIdPartition) -> ShareKey {
        ShareKey { group: self.member.group.clone(), topic, partition }
    }

    /// A partition that this broker leads and the member may read, with its leader epoch.
    pub fn find(
        &self,
        access: &Access,
        (topic, index): TopicIdPartition,
    ) -> Result<(Arc<Partition>, LeaderEpoch), ErrorCode> {
        let image = self.ctx.broker.image();
        let topic = image.topic_by_id(topic).ok_or(ErrorCode::UnknownTopicId)?;
        access.check_topic(Operation::Read, &topic.name)?;
        let partition = self.ctx.partition(topic, index)?;
        self.ctx.client.record.on_read([topic.id]);
        let led = topic.partition(index).filter(|it| it.leader == Some(self.ctx.broker.node()));
        Ok((partition, led.ok_or(ErrorCode::NotLeaderOrFollower)?.leader_epoch))
    }

    /// Applies the acknowledgements of all partitions, and then waits for their writes.
    pub async fn acknowledge(
        &self,
        access: &Access,
        all: Acknowledgements,
        may_renew: bool,
        closes_session: bool,
    ) -> Vec<(TopicIdPartition, Result<(), Failure>)> {
        let (rules, env) = (&self.options.rules, self.ctx.broker.env());
        let apply = |id, ranges: &[Acknowledgement]| -> Result<_, Failure> {
            Acknowledgement::check_all(ranges, may_renew).map_err(|it| it.to_code())?;
            let share = self.loaded(access, id)?;
            let applied = share.acknowledge(env, &self.member.id, ranges, rules);
            Ok((share, applied.map_err(Failure::explained)?.map_err(Failure::explained)?))
        };
        let begun = all.iter().map(|(id, ranges)| apply(*id, ranges)).collect();
        // Not after the wait: by then the member may have another session.
        if closes_session {
            self.ctx.broker.share_partitions().sessions().close(&self.member);
            self.release_without_session(EndedBy::Member);
        }
        all.into_keys().zip(self.all_written(begun).await).collect()
    }

    /// Makes sure that no window of these partitions is from before a reset of the group. Another session may have
    /// kept it loaded.
    pub async fn refresh(&self, access: &Access, partitions: &[TopicIdPartition]) {
        let request = |id: &TopicIdPartition| -> Result<_, Failure> {
            let share = self.loaded(access, *id)?;
            let write = share.change(&self.options.rules, Window::request_write);
            Ok((share, write.map_err(Failure::explained)?))
        };
        let begun = partitions.iter().map(request).collect();
        self.all_written(begun).await;
    }

    pub fn release_without_session(&self, by: EndedBy) {
        let broker = &self.ctx.broker;
        broker.share_partitions().release(broker.queues(), &self.member, &self.options.rules, by);
    }

    /// Returns the `throttle_time_ms` of the response. The member cannot acknowledge for so long, so its locks stand still.
    pub fn impose_pause(&self, for_bytes: Duration) -> i32 {
        let for_time_ms = self.ctx.meter.as_ref().map_or(0, |meter| meter.throttle_time_ms());
        let pause = for_bytes.max(Duration::from_millis(for_time_ms as u64));
        if !pause.is_zero() {
            self.ctx.broker.share_partitions().extend_locks(
                &self.member,
                pause,
                &self.options.rules,
            );
        }
        pause.as_millis() as i32
    }

    /// The leader and its epoch for a partition with the error `code`; `None` without an error. An
    /// error that is not about leaders gets -1, because clients take the default of 0 for a broker.
    pub fn leader_after(&self, code: i16, (topic, index): TopicIdPartition) -> Option<(i32, i32)> {
        if code == ErrorCode::None.code() {
            return None;
        }

        let image = self.ctx.broker.image();
        let known = image.partition(topic, index).filter(|_| error::includes_current_leader(code));
        Some(known.map_or((-1, -1), |it| (it.leader.map_or(-1, |id| id.0), it.leader_epoch.0)))
    }

    pub fn endpoints(&self, leaders: &BTreeSet<i32>) -> Vec<LeaderEndpoint> {
        let image = self.ctx.broker.image();
        let named = self.ctx.alive_brokers(&image).filter(|(it, _)| leaders.contains(&it.id.0));
        let endpoints = named.map(|(broker, it)| {
            (
                broker.id.0,
                Text::new(&it.host),
                it.port.into(),
                broker.rack.as_deref().map(Text::new),
            )
        });
        endpoints.collect()
    }

    fn loaded(
        &self,
        access: &Access,
        id: TopicIdPartition,
    ) -> Result<Arc<SharePartition>, Failure> {
        let (_, epoch) = self.find(access, id)?;
        let share = self.ctx.broker.share_partitions().get(&self.key(id), epoch);
        share.ok_or_else(|| Failure::explained(Inactive::NotLoaded))
    }

    async fn all_written(
        &self,
        begun: Vec<Result<(Arc<SharePartition>, WriteId), Failure>>,
    ) -> Vec<Result<(), Failure>> {
        let clock = self.ctx.broker.env().clock();
        let deadline = clock.now().after(self.ctx.broker.env().duration(Bound::ShareWriteWait));
        let mut results = Vec::new();
        for begun in begun {
            let written = async {
                let (share, write) = begun?;
                share.written(write).await.map_err(Failure::explained)
            };
            let written = clock.timeout(deadline.since(clock.now()), written).await;
            results.push(written.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable.into())));
        }
        results
    }
}

impl ConnectionSessions {
    pub(super) fn id(&self, broker: &Arc<Broker>) -> ConnectionId {
        let bind = || {
            let id = broker.share_partitions().sessions().new_connection();
            let broker = broker.clone();
            let on_close: OnClose = Box::new(move |by| {
                let members = broker.share_partitions().sessions().on_connection_closed(id);
                for member in &members {
                    let rules = GroupOptions::of(broker.queues(), &member.group).rules;
                    broker.share_partitions().release(broker.queues(), member, &rules, by);
                }
            });
            (id, on_close)
        };
        self.lock().get_or_insert_with(bind).0
    }

    /// To be called when the peer will send nothing more. Its locks need not wait for the end of a long poll.
    pub fn close(&self, by: EndedBy) {
        let bound = self.lock().take();
        if let Some((_, on_close)) = bound {
            on_close(by);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(ConnectionId, OnClose)>> {
        self.0.lock().expect("nothing panics while it holds it")
    }
}

impl Drop for ConnectionSessions {
    fn drop(&mut self) {
        self.close(EndedBy::Broker);
    }
}

impl fmt::Debug for ConnectionSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lock().as_ref().map(|(id, _)| id).fmt(f)
    }
}
