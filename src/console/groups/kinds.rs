//! Share and streams groups, in the form that the pages have for all groups.

use std::collections::BTreeMap;

use super::{Group, Member};
use crate::client::group::share_offsets::{
    ShareOffsets, alter_request, describe_request, read_offsets,
};
use crate::client::group::tasks::Inputs;
use crate::console::cluster::{Cluster, Place};
use crate::console::problem::{Outcome, Problem, check, only};
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use crate::protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use crate::protocol::wire::Text;
use crate::types::cold::ColdCollect;

pub(super) const SHARE: &str = "share";

/// A cluster without the feature of a kind has no such groups.
fn is_found(error_code: i16) -> Outcome<bool> {
    match ErrorCode::from_code(error_code) {
        Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion) => Ok(false),
        _ => check(error_code, None).map(|()| true),
    }
}

pub(super) async fn find(cluster: &Cluster, coordinator: i32, name: &str) -> Outcome<Group> {
    let request =
        ShareGroupDescribeRequest { group_ids: vec![Text::new(name)], ..Default::default() };
    let group = only(cluster.call(Some(coordinator), &request).await?.groups)?;
    if is_found(group.error_code)? {
        let members = group.members.into_iter().map(|it| {
            let topics = it.assignment.topic_partitions.into_iter();
            let assignment = topics.map(|it| (it.topic_name, it.partitions)).cold_collect();
            Member {
                id: it.member_id,
                instance_id: None,
                client_id: it.client_id,
                host: it.client_host,
                assignment,
            }
        });
        return Ok(Group {
            coordinator,
            kind: SHARE,
            state: group.group_state,
            members: members.collect(),
        });
    }
    let request =
        StreamsGroupDescribeRequest { group_ids: request.group_ids, ..Default::default() };
    let group = only(cluster.call(Some(coordinator), &request).await?.groups)?;
    if !is_found(group.error_code)? {
        return Err(Problem::of_code(ErrorCode::GroupIdNotFound, None));
    }
    let inputs = Inputs::of(&group);
    let topics = cluster.metadata(Some(inputs.topics())).await?.topics;
    let members = group.members.iter().cloned().map(|it| Member {
        assignment: inputs.partitions(&it, &topics),
        id: it.member_id,
        instance_id: it.instance_id,
        client_id: it.client_id,
        host: it.client_host,
    });
    Ok(Group {
        coordinator,
        kind: "streams",
        state: group.group_state.clone(),
        members: members.collect(),
    })
}

/// `groups` have their coordinators with them. Those that get no answer are left out.
pub(super) async fn share_offsets(
    cluster: &Cluster,
    groups: Vec<(i32, Text)>,
) -> BTreeMap<Text, ShareOffsets> {
    let mut by_coordinator = BTreeMap::<i32, Vec<Text>>::new();
    groups.into_iter().for_each(|(node, id)| by_coordinator.entry(node).or_default().push(id));
    let requests =
        Vec::from_iter(by_coordinator.into_iter().map(|(node, ids)| (node, describe_request(ids))));
    let groups = cluster.call_each(requests).await.into_iter().flat_map(|(_, it)| it.groups);
    groups.filter_map(|it| Some((it.group_id.clone(), read_offsets(&it).ok()?))).cold_collect()
}

pub(super) async fn reset_share(
    cluster: &Cluster,
    coordinator: i32,
    name: &str,
    targets: &BTreeMap<Place, (i64, i64)>,
) -> Outcome<()> {
    let request = alter_request(
        name,
        targets.iter().map(|((topic, index), (to, _))| (&**topic, *index, *to)),
    );
    let response = cluster.change(Some(coordinator), &request).await?;
    check(response.error_code, None)?;
    response
        .responses
        .iter()
        .flat_map(|it| &it.partitions)
        .try_for_each(|it| check(it.error_code, None))
}
