//! The clients of the group: dynamic and static members of both protocols.

use std::collections::BTreeSet;

use ottla_base::types::Uuid;
use ottla_client::group::assignor::{RANGE, encode_subscription};
use ottla_coordinator::group::GroupResponse;
use ottla_coordinator::group::assigned::membership::{HeartbeatClient, JOIN, LEAVE};
use ottla_coordinator::group::assigned::reconcile::{
    LEFT_FOR_A_WHILE, PartitionSet, by_topic, partition_set,
};
use ottla_coordinator::group::join::Joiner;
use ottla_coordinator::runtime::RequestId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::leave_group_request::MemberIdentity;
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::wire::Text;
use ottla_sim_world::prng::Prng;

use super::sessions::Described;
use super::{GROUP, REBALANCE_MS, SESSION_MS, TOPICS, Walk};
use crate::aging::{Verdict, ensure};
use crate::groups::assignments;

/// It matches the first topic.
const REGEX: &str = "o.*";

#[derive(Clone, Debug, Default)]
pub struct Client {
    is_classic: bool,
    pub id: Text,
    pub instance: Option<Text>,
    /// Its generation or member epoch.
    pub epoch: i32,
    topics: Vec<&'static str>,
    has_regex: bool,
    /// The coordinator knows its subscription, so a heartbeat need not repeat that.
    is_known: bool,
    phase: Phase,
    assigned: PartitionSet,
    owned: PartitionSet,
}

#[derive(Clone, Debug, Default, PartialEq)]
enum Phase {
    #[default]
    Join,
    /// The leader knows the members.
    Sync(Vec<Text>),
    Wait(RequestId),
    Heartbeat,
}

/// A JoinGroup or SyncGroup without a response.
#[derive(Debug)]
pub struct Waiting {
    member_id: Text,
    sent_ms: i64,
    /// Its sender was a member, and knew the generation.
    was_current: bool,
}

impl Client {
    pub fn revoke(&mut self) {
        self.owned.clone_from(&self.assigned);
    }

    pub fn subscribe(&mut self, prng: &mut Prng) {
        self.topics = prng.pick(&[&TOPICS[..1], &TOPICS[1..], &TOPICS]).to_vec();
        self.has_regex = !self.is_classic && prng.happens(0.15);
        self.is_known = false;
        if self.is_classic {
            self.phase = Phase::Join;
        }
    }

    pub fn on_disconnected(&mut self) {
        if matches!(self.phase, Phase::Wait(_)) {
            self.phase = Phase::Join;
        }
    }

    pub fn is_at_rest_in(&self, group: &Described) -> bool {
        group.members.get(&self.id).is_some_and(|member| {
            let has_topics = member.topics.iter().eq(&self.topics);
            let has_all = self.is_classic || self.owned == member.held;
            self.phase == Phase::Heartbeat && member.epoch == self.epoch && has_topics && has_all
        })
    }

    fn heartbeat_request(&self) -> ConsumerGroupHeartbeatRequest {
        let is_full = self.epoch == JOIN || !self.is_known;
        let owned = by_topic(&self.owned).into_iter();
        let owned = owned.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
        let topics = self.topics.iter().map(|topic| Text::from(*topic));

        ConsumerGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance.clone(),
            rebalance_timeout_ms: if is_full { REBALANCE_MS as i32 } else { -1 },
            subscribed_topic_names: is_full.then(|| topics.collect()),
            subscribed_topic_regex: is_full.then(|| if self.has_regex { REGEX } else { "" }.into()),
            topic_partitions: Some(owned.collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    fn on_error(&mut self, code: i16) {
        self.phase = Phase::Join;
        if [ErrorCode::UnknownMemberId, ErrorCode::FencedInstanceId]
            .map(ErrorCode::code)
            .contains(&code)
        {
            self.id = Text::default();
        }
    }
}

impl Walk<'_> {
    /// Another process takes the place of a client. Those at the even places are static members.
    pub(super) fn restart(&mut self, place: usize) {
        let is_classic = self.prng.happens(self.classic_share);
        let id = if is_classic { String::new() } else { format!("member-{}", self.next_serial()) };
        let instance = place.is_multiple_of(2).then(|| Text::from(format!("instance-{place}")));

        self.clients[place] = Client { is_classic, id: id.into(), instance, ..Client::default() };
        self.clients[place].subscribe(self.prng);
    }

    pub(super) fn send(&mut self, place: usize) -> Verdict {
        let mut client = self.clients[place].clone();
        self.former.push(client.clone());
        self.request(&mut client)?;

        self.clients[place] = client;
        Ok(())
    }

    pub(super) fn send_in_full(&mut self, place: usize) -> Verdict {
        let client = &mut self.clients[place];
        client.is_known = false;

        // A stray request may have changed the subscription of a classic member.
        let member = self.described.members.get(&client.id);
        let is_misknown = member.is_some_and(|member| member.topics.iter().ne(&client.topics));
        if client.is_classic && is_misknown && client.phase == Phase::Heartbeat {
            client.phase = Phase::Join;
        }
        self.send(place)
    }

    /// A client as it is now, or as it was a few requests ago.
    pub(super) fn draw_sender(&mut self, place: usize, former_share: f64) -> Client {
        let former = self.former.iter().rev().nth(self.prng.index(12));
        former.filter(|_| self.prng.happens(former_share)).unwrap_or(&self.clients[place]).clone()
    }

    pub(super) fn stray(&mut self, place: usize) -> Verdict {
        let mut client = self.draw_sender(place, 0.5);
        if client.is_classic {
            client.phase =
                self.prng.pick(&[Phase::Join, Phase::Sync(vec![]), Phase::Heartbeat]).clone();
        }
        self.request(&mut client)
    }

    pub(super) fn leave(&mut self, place: usize) -> Verdict {
        let mut client = self.clients[place].clone();
        if client.is_classic {
            self.note(format_args!("{} leaves", client.id));
            let leaving = [MemberIdentity { member_id: client.id.clone(), ..Default::default() }];
            let responses = self.timed.decide(|groups, ctx| groups.on_leave(GROUP, &leaving, ctx));
            if responses[0].error_code == 0 {
                self.on_left(&client.id)?;
            }
        } else {
            let comes_back = client.instance.is_some() && self.prng.happens(0.6);
            client.epoch = if comes_back { LEFT_FOR_A_WHILE } else { LEAVE };
            self.request(&mut client)?;
        }

        self.restart(place);
        Ok(())
    }

    fn request(&mut self, client: &mut Client) -> Verdict {
        if matches!(client.phase, Phase::Wait(_)) {
            return Ok(());
        }

        self.note(&*client);
        self.on_request(&client.id);
        if !client.is_classic {
            return self.consumer_heartbeat(client);
        }

        let number = RequestId(self.next_serial());
        let member = self.described.members.get(&client.id);
        let was_current = member.is_some_and(|member| member.epoch == client.epoch);
        let waiting =
            Waiting { member_id: client.id.clone(), sent_ms: self.timed.wall_ms, was_current };

        match std::mem::replace(&mut client.phase, Phase::Wait(number)) {
            Phase::Sync(members) => self.sync(client, &members, number),
            Phase::Heartbeat => return self.classic_heartbeat(client, was_current),
            Phase::Join | Phase::Wait(_) => self.join(client, number),
        }
        self.waiting.insert(number, waiting);
        Ok(())
    }

    fn join(&mut self, client: &Client, number: RequestId) {
        let topics = Vec::from_iter(client.topics.iter().map(|topic| topic.to_string()));
        let metadata = encode_subscription(&topics).expect("it is short");
        let request = JoinGroupRequest {
            group_id: GROUP.into(),
            member_id: client.id.clone(),
            group_instance_id: client.instance.clone(),
            session_timeout_ms: SESSION_MS as i32,
            rebalance_timeout_ms: REBALANCE_MS as i32,
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol { name: RANGE.into(), metadata }],
            ..JoinGroupRequest::default()
        };
        let joiner = Joiner {
            request: number,
            version: *self.prng.pick(&[3, 5, 9]),
            client_id: "client".into(),
            client_host: "host".into(),
            unique: Uuid(u128::from(number.0).to_be_bytes()),
        };

        self.offsets.joined_ms = self.timed.wall_ms;
        self.on_behind(&client.id);
        self.timed.decide(|groups, ctx| groups.on_join(&request, &joiner, ctx));
    }

    fn sync(&mut self, client: &Client, members: &[Text], number: RequestId) {
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            member_id: client.id.clone(),
            group_instance_id: client.instance.clone(),
            generation_id: client.epoch,
            assignments: assignments(TOPICS[0], members, client.epoch % 100),
            ..SyncGroupRequest::default()
        };
        self.timed.decide(|groups, ctx| groups.on_sync(&request, number, ctx));
    }

    fn classic_heartbeat(&mut self, client: &mut Client, is_current: bool) -> Verdict {
        let request = HeartbeatRequest {
            group_id: GROUP.into(),
            member_id: client.id.clone(),
            group_instance_id: client.instance.clone(),
            generation_id: client.epoch,
        };
        let result = self.timed.decide(|groups, ctx| groups.on_heartbeat(&request, ctx));

        let is_heard = matches!(result, Ok(()) | Err(ErrorCode::RebalanceInProgress));
        ensure(is_heard == is_current, || format!("a heartbeat gets {result:?}"))?;

        client.phase = Phase::Heartbeat;
        if is_heard {
            self.on_heard(&client.id);
        }
        if let Err(code) = result {
            self.on_behind(&client.id);
            client.on_error(code.code());
        }
        Ok(())
    }

    fn consumer_heartbeat(&mut self, client: &mut Client) -> Verdict {
        let request = client.heartbeat_request();
        let [client_id, client_host, new_member_id] = ["client", "host", ""].map(Text::from);
        let sender = HeartbeatClient { version: 1, client_id, client_host, new_member_id };

        let image = self.timed.image.clone();
        let result = self
            .timed
            .decide(|groups, ctx| groups.on_consumer_heartbeat(&request, &sender, &image, ctx));
        let known_epoch = self.described.members.get(&client.id).map(|member| member.epoch);
        let is_current = client.epoch > JOIN && known_epoch == Some(client.epoch);

        let is_fenced = client.epoch > JOIN && !self.may_have_epoch(&client.id, client.epoch);
        ensure(!is_fenced || result.is_err(), || "a wrong epoch is accepted".to_owned())?;

        match result {
            Ok(_) if client.epoch == LEAVE => return self.on_left(&client.id),
            Ok(_) if client.epoch == LEFT_FOR_A_WHILE => {
                self.on_assigned(&client.id, &BTreeSet::new(), None)
            }
            Ok(response) => {
                if let Some(assignment) = &response.assignment {
                    let topics = assignment.topic_partitions.iter();
                    client.assigned =
                        partition_set(topics.map(|topic| (topic.topic_id, &topic.partitions)));
                }
                let told = response.assignment.is_some().then_some(&client.assigned);
                self.on_heard(&client.id);
                self.on_assigned(&client.id, &client.owned, told);

                client.owned.extend(&client.assigned);
                client.epoch = response.member_epoch;
                client.is_known = true;
                client.phase = Phase::Heartbeat;
            }
            Err(_) if self.timed.log.has_refused => {}
            Err(error) => {
                ensure(!is_current, || format!("a member with the right epoch gets: {error}"))?;
                client.epoch = JOIN;
                client.assigned.clear();
                client.owned.clear();
            }
        }
        Ok(())
    }

    /// Each JoinGroup and SyncGroup gets one response, before a rebalance has timed out.
    pub(super) fn on_responses(&mut self) -> Verdict {
        for (number, response) in std::mem::take(&mut self.timed.responses) {
            let waiting = self.waiting.remove(&number).ok_or("a request is answered twice")?;
            self.on_request(&waiting.member_id);
            if matches!(&response, GroupResponse::Sync(synced) if synced.error_code == 0) {
                ensure(waiting.was_current, || format!("{waiting:?} gets an assignment"))?;
                self.on_synced(&waiting.member_id);
            }

            let client = self.clients.iter_mut().find(|client| client.phase == Phase::Wait(number));
            let Some(client) = client else { continue };
            match response {
                GroupResponse::Join(joined) if joined.error_code == 0 => {
                    let members = joined.members.into_iter().map(|member| member.member_id);
                    client.id = joined.member_id;
                    client.epoch = joined.generation_id;
                    client.phase = Phase::Sync(members.collect());
                }
                GroupResponse::Join(joined)
                    if joined.error_code == ErrorCode::MemberIdRequired.code() =>
                {
                    client.id = joined.member_id;
                    client.phase = Phase::Join;
                }
                GroupResponse::Join(joined) => client.on_error(joined.error_code),
                GroupResponse::Sync(synced) if synced.error_code == 0 => {
                    client.phase = Phase::Heartbeat
                }
                GroupResponse::Sync(synced) => client.on_error(synced.error_code),
            }
        }

        let wait_ms_max = REBALANCE_MS + self.timed.config.initial_rebalance_delay_ms as i64;
        let late = self
            .waiting
            .values()
            .find(|waiting| self.timed.wall_ms - waiting.sent_ms > wait_ms_max);
        ensure(late.is_none(), || format!("{late:?} gets no response"))
    }
}
