//! A member of a classic group: its protocols, its pending requests and its session.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::messages::describe_groups_response::DescribedGroupMember;
use ottla_protocol::messages::group_metadata_value::MemberMetadata;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::join_group_response::JoinGroupResponseMember;
use ottla_protocol::wire::Text;

use crate::runtime::{Alarm, RequestId};

#[derive(Clone, Debug)]
pub struct Member {
    /// `group.instance.id` of a static member, which can rejoin with it after a restart.
    pub instance_id: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    /// The supported protocols, the preferred one first. A member that was read from the log has only the
    /// one that the group chose.
    pub protocols: Vec<JoinGroupRequestProtocol>,
    pub assignment: Bytes,
    /// The JoinGroup that waits for the next generation.
    pub joining: Option<RequestId>,
    /// The SyncGroup that waits for the leader's assignment.
    pub syncing: Option<RequestId>,
    /// The member does not know its id yet, so it cannot send heartbeats.
    pub is_new: bool,
    pub session: Alarm,
}

/// Whether all members support one of the `requested` protocols. Each may have thousands.
pub fn have_common_protocol<'a>(
    requested: &'a [JoinGroupRequestProtocol],
    members: impl Iterator<Item = impl Iterator<Item = &'a Text>>,
) -> bool {
    let mut common: BTreeSet<&Text> =
        requested.iter().map(|protocol| &protocol.name).cold_collect();
    for supported in members {
        common = supported.filter(|name| common.contains(name)).cold_collect();
    }
    !common.is_empty()
}

impl Member {
    pub fn new(request: &JoinGroupRequest, client_id: Text, client_host: Text) -> Member {
        let mut member = Member {
            instance_id: request.group_instance_id.as_ref().map(Text::detach),
            client_id,
            client_host,
            rebalance_timeout_ms: 0,
            session_timeout_ms: 0,
            protocols: Vec::new(),
            assignment: Bytes::new(),
            joining: None,
            syncing: None,
            is_new: true,
            session: Alarm::default(),
        };
        member.update(request);
        member
    }

    /// Reads a member from the record of a group that chose `protocol`.
    pub fn from_record(record: MemberMetadata, protocol: Text) -> Member {
        let MemberMetadata { session_timeout, rebalance_timeout, .. } = record;
        Member {
            instance_id: record.group_instance_id.as_ref().map(Text::detach),
            client_id: record.client_id.detach(),
            client_host: record.client_host.detach(),
            rebalance_timeout_ms: match rebalance_timeout {
                -1 => session_timeout,
                known => known,
            },
            session_timeout_ms: session_timeout,
            protocols: vec![JoinGroupRequestProtocol {
                name: protocol,
                metadata: Bytes::copy_from_slice(&record.subscription),
            }],
            assignment: Bytes::copy_from_slice(&record.assignment),
            joining: None,
            syncing: None,
            is_new: false,
            session: Alarm::default(),
        }
    }

    /// Updates the member when it joins again. The fields are copied, because the request shares memory
    /// with its whole frame.
    pub fn update(&mut self, request: &JoinGroupRequest) {
        self.session_timeout_ms = request.session_timeout_ms;
        // Version 0 has one timeout for sessions and rebalances.
        self.rebalance_timeout_ms = match request.rebalance_timeout_ms {
            -1 => request.session_timeout_ms,
            known => known,
        };
        self.protocols.clear();
        let mut names = BTreeSet::new();
        for protocol in &request.protocols {
            if names.insert(&protocol.name) {
                self.protocols.push(JoinGroupRequestProtocol {
                    name: protocol.name.detach(),
                    metadata: Bytes::copy_from_slice(&protocol.metadata),
                });
            }
        }
    }

    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        let known = self.protocols.iter().find(|known| known.name == *protocol);
        known.map(|known| &known.metadata)
    }

    /// Whether the request has the same protocols as before.
    pub fn matches(&self, request: &JoinGroupRequest) -> bool {
        self.protocols == request.protocols
    }

    /// Whether the member waits for a response. Then it need not send heartbeats.
    pub fn is_waiting(&self) -> bool {
        !self.is_new && (self.joining.is_some() || self.syncing.is_some())
    }

    pub fn to_record(&self, id: &Text, protocol: &str) -> MemberMetadata {
        MemberMetadata {
            member_id: id.clone(),
            group_instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout: self.rebalance_timeout_ms,
            session_timeout: self.session_timeout_ms,
            subscription: self.metadata(protocol).cloned().unwrap_or_default(),
            assignment: self.assignment.clone(),
        }
    }

    /// The member in the response to the leader, which assigns.
    pub fn to_joined(&self, id: &Text, protocol: &str) -> JoinGroupResponseMember {
        JoinGroupResponseMember {
            member_id: id.clone(),
            group_instance_id: self.instance_id.clone(),
            metadata: self.metadata(protocol).cloned().unwrap_or_default(),
        }
    }

    /// The member in a description. `protocol` is set for stable groups.
    pub fn to_described(&self, id: &Text, protocol: Option<&Text>) -> DescribedGroupMember {
        let metadata = protocol.and_then(|protocol| self.metadata(protocol));
        DescribedGroupMember {
            member_id: id.clone(),
            group_instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            member_metadata: metadata.cloned().unwrap_or_default(),
            member_assignment: self.assignment.clone(),
        }
    }
}
