//! Groups: their members, their lag, and the reset of their offsets.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use self::kinds::{SHARE, reset_share, share_offsets};
use super::Boxed;
use super::cluster::{Cluster, Leaders, Place, leaders_of};
use super::page::{Named, Paging};
use super::problem::{Outcome, Problem, check, only};
use super::records::{position, resolve};
use crate::admin::join_all;
use crate::api::console::{Answer, Call};
use crate::client::group::assignor::decode_assignment;
use crate::client::group::share_offsets::ShareOffsets;
use crate::client::offsets::Position;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use crate::protocol::messages::delete_groups_request::DeleteGroupsRequest;
use crate::protocol::messages::describe_groups_request::DescribeGroupsRequest;
use crate::protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use crate::protocol::messages::list_groups_request::ListGroupsRequest;
use crate::protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use crate::protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup,
};
use crate::protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use crate::protocol::wire::Text;
use crate::types::cold::{ColdCollect, ColdFromIter};

mod kinds;

type Offsets = BTreeMap<Place, i64>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Reset {
    group: String,
    /// Without it, all partitions that have a committed offset.
    topic: Option<String>,
    to: String,
}

struct Group {
    coordinator: i32,
    kind: &'static str,
    state: Text,
    members: Vec<Member>,
}

struct Member {
    id: Text,
    instance_id: Option<Text>,
    client_id: Text,
    host: Text,
    assignment: BTreeMap<Text, Vec<i32>>,
}

fn offsets_request(groups: impl IntoIterator<Item = Text>) -> OffsetFetchRequest {
    let group = |group_id| OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() };
    OffsetFetchRequest { groups: groups.into_iter().map(group).collect(), ..Default::default() }
}

fn offsets_of(group: &OffsetFetchResponseGroup) -> Outcome<Offsets> {
    check(group.error_code, None)?;
    let mut offsets = Offsets::new();
    for topic in &group.topics {
        let valid = topic.partitions.iter().filter(|it| it.committed_offset >= 0);
        offsets.extend(
            valid.map(|it| ((topic.name.clone(), it.partition_index), it.committed_offset)),
        );
    }
    Ok(offsets)
}

async fn leaders(cluster: &Cluster, places: BTreeSet<&Place>) -> Outcome<Leaders> {
    let topics = BTreeSet::cold_from_iter(places.iter().map(|(topic, _)| topic.clone()));
    let mut leaders = leaders_of(&cluster.metadata(Some(Vec::from_iter(topics))).await?.topics);
    leaders.retain(|place, _| places.contains(place));
    Ok(leaders)
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Value> {
    let requests = Vec::from_iter(
        cluster.brokers().await?.into_iter().map(|it| (it, ListGroupsRequest::default())),
    );
    let (mut all, mut warnings) = (BTreeMap::new(), Vec::new());
    for (node, response) in cluster.call_each(requests).await {
        warnings.extend(
            (response.error_code != 0)
                .then(|| format!("broker {node} is still loading its groups")),
        );
        let shown = response.groups.into_iter().filter(|it| paging.matches(&it.group_id));
        all.extend(shown.map(|it| (it.group_id.clone(), (node, it))));
    }
    let page = paging.cut(Vec::from_iter(all.into_values()));
    let mut by_coordinator = BTreeMap::<i32, Vec<Text>>::new();
    page.items
        .iter()
        .for_each(|(node, it)| by_coordinator.entry(*node).or_default().push(it.group_id.clone()));
    let requests = Vec::from_iter(
        by_coordinator.into_iter().map(|(node, groups)| (node, offsets_request(groups))),
    );
    let fetched = cluster.call_each(requests).await.into_iter().flat_map(|(_, it)| it.groups);
    let committed = BTreeMap::cold_from_iter(
        fetched.filter_map(|it| Some((it.group_id.clone(), offsets_of(&it).ok()?))),
    );
    let leaders =
        leaders(cluster, committed.values().flat_map(Offsets::keys).cold_collect()).await?;
    let bounds = resolve(cluster, &leaders, Position::Start, false).await;
    let shares = page.items.iter().filter(|(_, it)| it.group_type.eq_ignore_ascii_case(SHARE));
    let shares = shares.map(|(node, it)| (*node, it.group_id.clone())).collect();
    let shares = share_offsets(cluster, shares).await;
    warnings.extend(cluster.warnings());
    Ok(page.to_json(&warnings, |(node, group)| {
        let offsets = committed.get(&group.group_id);
        let lag = |(place, offset): (&Place, &i64)| Some((bounds.get(place)?.1 - offset).max(0));
        let lags: BTreeMap<&Place, Option<i64>> = match shares.get(&group.group_id) {
            Some(share) => share.iter().map(|(place, it)| (place, it.lag)).cold_collect(),
            None => offsets.into_iter().flatten().map(|it| (it.0, lag(it))).cold_collect(),
        };
        let topics = BTreeSet::cold_from_iter(lags.keys().map(|(topic, _)| &**topic));
        json!({
            "name": &*group.group_id,
            "kind": group.group_type.to_lowercase(),
            "state": &*group.group_state,
            "coordinator": node,
            "topics": topics,
            "lag": lags.values().copied().sum::<Option<i64>>().filter(|_| !lags.is_empty()),
        })
    }))
}

async fn coordinator(cluster: &Cluster, name: &str) -> Outcome<i32> {
    let request =
        FindCoordinatorRequest { coordinator_keys: vec![Text::new(name)], ..Default::default() };
    let found = only(cluster.call(None, &request).await?.coordinators)?;
    check(found.error_code, None).map(|()| found.node_id)
}

async fn find(cluster: &Cluster, name: &str) -> Outcome<Group> {
    let (coordinator, names) = (coordinator(cluster, name).await?, vec![Text::new(name)]);
    let request = ConsumerGroupDescribeRequest { group_ids: names.clone(), ..Default::default() };
    let group = only(cluster.call(Some(coordinator), &request).await?.groups)?;
    if group.error_code == ErrorCode::None.code() {
        let members = group.members.into_iter().map(|it| Member {
            id: it.member_id,
            instance_id: it.instance_id,
            client_id: it.client_id,
            host: it.client_host,
            assignment: it
                .assignment
                .topic_partitions
                .into_iter()
                .map(|it| (it.topic_name, it.partitions))
                .cold_collect(),
        });
        return Ok(Group {
            coordinator,
            kind: "consumer",
            state: group.group_state,
            members: members.collect(),
        });
    }
    let request = DescribeGroupsRequest { groups: names, ..Default::default() };
    let group = only(cluster.call(Some(coordinator), &request).await?.groups)?;
    if group.error_code == ErrorCode::GroupIdNotFound.code() {
        return kinds::find(cluster, coordinator, name).await;
    }
    check(group.error_code, None)?;
    let members = group.members.into_iter().map(|it| {
        // Other protocols, such as that of Connect, have assignments of their own.
        let assignment = decode_assignment(&it.member_assignment)
            .ok()
            .filter(|_| group.protocol_type == "consumer");
        let topic = |(name, indexes): (String, Vec<u32>)| {
            (name.into(), indexes.iter().map(|it| *it as i32).collect())
        };
        let assignment = assignment.into_iter().flatten().map(topic).cold_collect();
        Member {
            id: it.member_id,
            instance_id: it.group_instance_id,
            client_id: it.client_id,
            host: it.client_host,
            assignment,
        }
    });
    Ok(Group { coordinator, kind: "classic", members: members.collect(), state: group.group_state })
}

/// Of a share group: its start offsets, and also all its partitions with their lags.
async fn committed(
    cluster: &Cluster,
    group: &Group,
    name: &str,
) -> Outcome<(Offsets, ShareOffsets)> {
    if group.kind == SHARE {
        let found =
            share_offsets(cluster, vec![(group.coordinator, Text::new(name))]).await.remove(name);
        let share =
            found.ok_or_else(|| Problem::of_code(ErrorCode::CoordinatorNotAvailable, None))?;
        let starts = share.iter().filter_map(|(place, it)| Some((place.clone(), it.start_offset?)));
        return Ok((starts.cold_collect(), share));
    }
    let response =
        cluster.call(Some(group.coordinator), &offsets_request([Text::new(name)])).await?;
    Ok((offsets_of(&only(response.groups)?)?, ShareOffsets::new()))
}

pub(super) async fn members(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Value> {
    Ok(paging.cut(find(cluster, &name).await?.members).to_json(&[], |it| {
        let topic = |(topic, partitions): (&Text, _)| json!({ "topic": &**topic, "partitions": partitions });
        json!({
            "id": &*it.id,
            "instance_id": it.instance_id.as_deref(),
            "client_id": &*it.client_id,
            "host": it.host.trim_start_matches('/'),
            "assignment": Vec::from_iter(it.assignment.iter().map(topic)),
        })
    }))
}

/// The lag of an assigned partition without a committed offset counts from the start of its log.
pub(super) async fn describe(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Value> {
    let group = find(cluster, &name).await?;
    let (committed, share) = committed(cluster, &group, &name).await?;
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for (topic, indexes) in &member.assignment {
            owners
                .extend(indexes.iter().map(|index| ((topic.clone(), *index), &*member.client_id)));
        }
    }
    let leaders =
        leaders(cluster, committed.keys().chain(share.keys()).chain(owners.keys()).cold_collect())
            .await?;
    let bounds = resolve(cluster, &leaders, Position::Start, false).await;
    let lag = |place: &Place| {
        if group.kind == SHARE {
            return share.get(place)?.lag;
        }
        bounds.get(place).map(|(start, end)| (end - committed.get(place).unwrap_or(start)).max(0))
    };
    let page =
        paging.cut(Vec::from_iter(leaders.keys().filter(|(topic, _)| paging.matches(topic))));
    let behind =
        page.items.iter().filter(|place| lag(place) > Some(0) && bounds.contains_key(place));
    let unread = behind
        .map(|&place| (place, bounds[place].0.max(committed.get(place).copied().unwrap_or(0))));
    let times = times(cluster, &leaders, unread.collect()).await;
    let now_ms = cluster.backend.now_ms();
    let partitions = page.to_json(&cluster.warnings(), |&place| {
        let lag_ms = times.get(place).map(|time| (now_ms - time).max(0));
        json!({
            "topic": &*place.0,
            "partition": place.1,
            "committed": committed.get(place),
            "end": bounds.get(place).map(|(_, end)| end),
            "lag": lag(place),
            "lag_ms": if lag(place) == Some(0) { Some(0) } else { lag_ms },
            "client_id": owners.get(place),
        })
    });
    Ok(json!({
        "kind": group.kind,
        "state": &*group.state,
        "coordinator": group.coordinator,
        "members": group.members.len(),
        "lag": leaders.keys().map(lag).sum::<Option<i64>>(),
        "topics": BTreeSet::cold_from_iter(leaders.keys().map(|(topic, _)| &**topic)),
        "partitions": partitions,
    }))
}

/// The timestamps of the batches at these offsets.
async fn times(
    cluster: &Cluster,
    leaders: &Leaders,
    offsets: Vec<(&Place, i64)>,
) -> BTreeMap<Place, i64> {
    let mut by_leader = BTreeMap::<i32, Vec<(&Place, i64)>>::new();
    offsets.into_iter().for_each(|it| by_leader.entry(leaders[it.0]).or_default().push(it));
    let mut calls: Vec<Boxed<'_, _>> = Vec::new();
    for (leader, offsets) in &by_leader {
        let places =
            offsets.iter().map(|((topic, index), offset)| (topic.to_string(), *index, *offset));
        calls.push(Box::pin(cluster.send(Some(*leader), Call::Times(places.collect()))));
    }
    let mut found = BTreeMap::new();
    for (answer, offsets) in join_all(calls).await.into_iter().zip(by_leader.values()) {
        if let Ok(Answer::Times(times)) = answer {
            found.extend(
                offsets
                    .iter()
                    .zip(times)
                    .filter_map(|((place, _), time)| Some(((*place).clone(), time?))),
            );
        }
    }
    found
}

pub(super) async fn reset(cluster: &Cluster, reset: Reset, commits: bool) -> Outcome<Value> {
    let (to, group) = (position(&reset.to)?, find(cluster, &reset.group).await?);
    if !group.members.is_empty() {
        return Err(Problem::of_code(ErrorCode::NonEmptyGroup, None));
    }
    let (committed, share) = committed(cluster, &group, &reset.group).await?;
    let leaders = match &reset.topic {
        Some(topic) => leaders_of(&[cluster.topic(topic).await?]),
        None => leaders(cluster, committed.keys().chain(share.keys()).cold_collect()).await?,
    };
    let targets = resolve(cluster, &leaders, to, false).await;
    if let Some((topic, index)) = leaders.keys().find(|place| !targets.contains_key(place)) {
        return Err(Problem::unavailable(format!(
            "nothing was reset: no leader of {topic}-{index} answers"
        )));
    }
    if commits && group.kind == SHARE {
        reset_share(cluster, group.coordinator, &reset.group, &targets).await?;
    } else if commits {
        let mut topics = BTreeMap::<&Text, Vec<_>>::new();
        for ((topic, partition_index), (committed_offset, _)) in &targets {
            let (partition_index, committed_offset) = (*partition_index, *committed_offset);
            let partition = OffsetCommitRequestPartition {
                partition_index,
                committed_offset,
                ..Default::default()
            };
            topics.entry(topic).or_default().push(partition);
        }
        let topic = |(name, partitions): (&Text, _)| OffsetCommitRequestTopic {
            name: name.clone(),
            partitions,
            ..Default::default()
        };
        let (group_id, topics) = (Text::new(&reset.group), topics.into_iter().map(topic).collect());
        let request = OffsetCommitRequest { group_id, topics, ..Default::default() };
        let response = cluster.change(Some(group.coordinator), &request).await?;
        response
            .topics
            .iter()
            .flat_map(|it| &it.partitions)
            .try_for_each(|it| check(it.error_code, None))?;
    }
    Ok(Paging::default().cut(Vec::from_iter(&targets)).to_json(&[], |(place, (to, end))| {
        json!({ "topic": &*place.0, "partition": place.1, "from": committed.get(place), "to": to, "lag": end - to })
    }))
}

pub(super) async fn delete(cluster: &Cluster, Named { name }: Named) -> Outcome<Value> {
    let request = DeleteGroupsRequest { groups_names: vec![Text::new(&name)] };
    let result =
        only(cluster.change(Some(coordinator(cluster, &name).await?), &request).await?.results)?;
    check(result.error_code, None).map(|()| json!({}))
}
