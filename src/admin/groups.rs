//! Groups of every type: lists and deletes them, and removes their members.

use ottla_base::types::cold::ColdSort;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::list_groups_request::ListGroupsRequest;
use ottla_protocol::messages::list_groups_response::ListGroupsResponse;
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use ottla_protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use ottla_protocol::wire::Text;
use serde::Serialize;

use self::description::{Group, Member};
use super::coordinators::{Coordinators, Listing};
use super::{Admin, Error, check, only};

pub mod description;
pub mod lag;
pub mod progress;
pub mod reset;

const COORDINATORS: Coordinators = Coordinators::Groups;

/// The rebalance protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    #[default]
    Classic,
    /// KIP-848.
    Consumer,
    Share,
    Streams,
}

#[derive(Clone, Debug, Serialize)]
pub struct Listed {
    #[serde(rename = "group")]
    pub name: String,
    pub state: String,
    /// Such as `consumer` or `connect`. Empty for a group that only has offsets.
    pub protocol: String,
    pub coordinator: i32,
    #[serde(rename = "type")]
    pub kind: Kind,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Classic => "classic",
            Kind::Consumer => "consumer",
            Kind::Share => "share",
            Kind::Streams => "streams",
        }
    }

    /// Brokers that do not say the type have classic groups only.
    fn parse(name: &str) -> Kind {
        let mut newer = [Kind::Consumer, Kind::Share, Kind::Streams].into_iter();
        newer.find(|kind| kind.name().eq_ignore_ascii_case(name)).unwrap_or_default()
    }
}

/// In the order of their names.
pub async fn list(admin: &Admin) -> Result<Listing<Listed>, Error> {
    let mut listing = COORDINATORS.list(admin, &ListGroupsRequest::default(), read_list).await?;
    listing.items.cold_sort_by(|one, other| one.name.cmp(&other.name));
    // A group that moves may be listed twice.
    listing.items.dedup_by(|one, other| one.name == other.name);
    Ok(listing)
}

fn read_list(coordinator: i32, response: ListGroupsResponse) -> Result<Vec<Listed>, Error> {
    check(response.error_code, None)?;
    let groups = response.groups.into_iter().map(|group| Listed {
        name: group.group_id.to_string(),
        state: group.group_state.to_string(),
        protocol: group.protocol_type.to_string(),
        coordinator,
        kind: Kind::parse(&group.group_type),
    });
    Ok(groups.collect())
}

/// Deletes a group without members, and its offsets.
pub async fn delete(admin: &Admin, name: &str) -> Result<(), Error> {
    // This also waits for a coordinator that responds, so that the deletion is rarely left in doubt.
    let existed = match description::describe(admin, name).await {
        Err(error) if error.is_transient() => return Err(error),
        described => described.is_ok(),
    };

    let request = DeleteGroupsRequest { groups_names: vec![Text::new(name)] };
    let deleted = COORDINATORS.submit(admin, name, &request, |response| {
        let result = only(response.results)?;
        check(result.error_code, result.error_message.as_ref())
    });
    match deleted.await {
        // An earlier attempt has deleted it.
        Err(error) if existed && error.is(ErrorCode::GroupIdNotFound) => Ok(()),
        deleted => deleted,
    }
}

/// Share and streams groups know no LeaveGroup, so this sends the last heartbeat of their member.
pub async fn remove_member(admin: &Admin, group: &Group, member: &Member) -> Result<(), Error> {
    let name = &group.name;
    let group_id = Text::new(name);
    let member_id = member.id.clone();

    macro_rules! send_last_heartbeat {
        ($request:ident) => {{
            let request = $request { group_id, member_id, member_epoch: -1, ..Default::default() };
            COORDINATORS.submit(admin, name, &request, |reply| check(reply.error_code, None)).await
        }};
    }
    match group.kind {
        Kind::Share => send_last_heartbeat!(ShareGroupHeartbeatRequest),
        Kind::Streams => send_last_heartbeat!(StreamsGroupHeartbeatRequest),
        Kind::Classic | Kind::Consumer => {
            let members = vec![MemberIdentity {
                member_id,
                group_instance_id: member.instance_id.clone(),
                reason: Some("an administrator removed it".into()),
            }];
            let request = LeaveGroupRequest { group_id, members, ..Default::default() };
            let removed = COORDINATORS.submit(admin, name, &request, |response| {
                check(response.error_code, None)?;
                check(only(response.members)?.error_code, None)
            });
            removed.await
        }
    }
}
