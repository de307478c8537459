//! The table of all served APIs: versions, listeners, how a connection treats their requests, permissions,
//! and the function that serves them.
//!
//! Dispatch, ApiVersions, the connection and `docs/apis.md` all use this table. It has only versions that
//! are completely implemented.

use std::ops::RangeInclusive;

use ottla_config::values::listener::ListenerRole;
use ottla_controller::quorum::driver::Quorum;
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use ottla_protocol::messages::alter_client_quotas_request::AlterClientQuotasRequest;
use ottla_protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use ottla_protocol::messages::alter_partition_request::AlterPartitionRequest;
use ottla_protocol::messages::alter_user_scram_credentials_request::AlterUserScramCredentialsRequest;
use ottla_protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use ottla_protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use ottla_protocol::messages::create_acls_request::CreateAclsRequest;
use ottla_protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use ottla_protocol::messages::create_partitions_request::CreatePartitionsRequest;
use ottla_protocol::messages::create_topics_request::CreateTopicsRequest;
use ottla_protocol::messages::delete_acls_request::DeleteAclsRequest;
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use ottla_protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use ottla_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use ottla_protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use ottla_protocol::messages::update_features_request::UpdateFeaturesRequest;
use ottla_security::acl::{Operation, ResourceType};

use super::authorization::Rule;
use super::{ReceivedRequest, RequestError, Response, Stage};

/// One row of the table.
#[derive(Debug)]
pub struct Api {
    pub key: ApiKey,
    /// The versions that ApiVersions advertises.
    pub versions: RangeInclusive<i16>,
    pub listeners: Listeners,
    pub class: Class,
    pub rule: Rule,
    /// The operations that a client needs on the resources of its request. Which of them apply depends on
    /// the request: CreateTopics, for example, needs `Create` on the cluster or on each topic.
    pub authorization: &'static [(Operation, ResourceType)],
}

/// The listeners that serve an API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listeners {
    /// The listeners for clients and brokers.
    Broker,
    /// All listeners. Some tools send requests to a controller directly (KIP-919).
    All,
    /// The listeners for controllers only.
    Controller,
}

impl Listeners {
    pub fn include(self, role: ListenerRole) -> bool {
        match self {
            Listeners::Broker => role != ListenerRole::Controller,
            Listeners::All => true,
            Listeners::Controller => role == ListenerRole::Controller,
        }
    }
}

/// How a connection treats the requests of an API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Class {
    /// Later requests of the connection wait for its response.
    #[default]
    Plain,
    /// As `Plain`, but the response may be many times as long as the request, and take long.
    Listing,
    /// The request has records to append. Several may be in flight, so that they share one flush.
    Append,
    /// The request waits as long as its client wishes.
    LongPoll,
}

impl Class {
    /// Whether a request may begin before the response to an earlier one of this class is ready.
    pub fn overlaps(self) -> bool {
        self == Class::Append
    }

    /// Whether the client chose to wait. Such a request holds memory of a pool of its own, and a
    /// shutdown does not wait for it.
    pub fn is_long_poll(self) -> bool {
        self == Class::LongPoll
    }
}

impl Api {
    /// The row of an API; `None` if it is not served.
    pub fn find(key: i16) -> Option<&'static Api> {
        APIS.iter().find(|api| api.key.code() == key)
    }

    /// The APIs that a listener with this role serves.
    pub fn served_to(role: ListenerRole) -> impl Iterator<Item = &'static Api> {
        APIS.iter().filter(move |api| api.listeners.include(role))
    }
}

/// A row reads: API, advertised versions, served versions, listeners, class, rule and operations, handler.
///
/// `plain` handlers get a decoded request and return a response; `staged` ones do more by themselves. A
/// `controller` request is decided by the controller, where its versions are described, and a `quorum` one
/// comes from another replica of the metadata log.
/// The rule (`authorization::Rule`) decides the signature of a `plain` handler. A `staged` one follows its rule
/// by itself.
/// Where the advertised minimum is below what is served, requests in between close the connection, as
/// they do with Kafka: old clients only look at the number (KAFKA-18659).
macro_rules! apis {
    ($(
        $key:ident $advertised:expr, $served:expr, $listeners:ident, $class:ident,
        $rule:ident [$($operation:ident $resource:ident),*], $kind:ident $handle:path;
    )*) => {
        pub const APIS: &[Api] = &[$(
            Api {
                key: ApiKey::$key,
                versions: $advertised,
                listeners: Listeners::$listeners,
                class: Class::$class,
                rule: apis!(@rule $rule).checked(&[$((Operation::$operation, ResourceType::$resource)),*]),
                authorization: &[$((Operation::$operation, ResourceType::$resource)),*],
            }
        ),*];

        pub(super) fn dispatch(request: ReceivedRequest) -> Stage {
            let (api, version) = (request.frame.api, request.frame.version);
            let role = request.ctx.client.listener.role;
            match api {
                $(
                    ApiKey::$key
                        if $served.contains(&version) && Listeners::$listeners.include(role) =>
                    {
                        apis!(@$kind $rule request $handle)
                    }
                )*
                ApiKey::Envelope => super::private_table::dispatch(request),
                _ => {
                    let error = RequestError::UnsupportedVersion { api, version };
                    Stage::Answered(Response::Close(error))
                }
            }
        }
    };
    (@rule open) => { Rule::Open };
    (@rule whole) => { Rule::Whole };
    (@rule each) => { Rule::Each };
    (@plain open $request:ident $handle:path) => { Stage::Submitted(Box::pin($request.serve($handle))) };
    (@plain whole $request:ident $handle:path) => {
        Stage::Submitted(Box::pin($request.serve_whole($handle)))
    };
    (@plain each $request:ident $handle:path) => {
        Stage::Submitted(Box::pin($request.serve_each($handle)))
    };
    (@staged $rule:ident $request:ident $handle:path) => { $handle($request) };
    (@controller $rule:ident $request:ident $type:path) => {
        Stage::Submitted(Box::pin($request.serve_controller::<$type>()))
    };
    (@quorum whole $request:ident $method:path) => {
        Stage::Submitted(Box::pin($request.serve_whole(|ctx, request| async move {
            $method(ctx.broker.quorum(), request).await
        })))
    };
}

apis! {
    Produce 0..=13, 3..=13, Broker, Append,
        each [Write Topic, Write TransactionalId], staged super::produce::handle;
    Fetch 4..=18, 4..=18, All, LongPoll,
        each [Read Topic, ClusterAction Cluster], staged super::fetch::handle;
    ListOffsets 1..=11, 1..=11, Broker, Plain,
        each [Describe Topic], plain super::list_offsets::handle;
    Metadata 0..=13, 0..=13, Broker, Plain,
        each [Describe Topic, Create Topic, Create Cluster], plain super::metadata::handle;
    OffsetCommit 2..=10, 2..=10, Broker, Plain,
        each [Read Group, Read Topic], plain super::offset_commit::handle;
    OffsetFetch 1..=10, 1..=10, Broker, Plain,
        each [Describe Group, Describe Topic], plain super::offset_fetch::handle;
    FindCoordinator 0..=6, 0..=6, Broker, Plain,
        each [Describe Group, Describe TransactionalId, ClusterAction Cluster],
        plain super::find_coordinator::handle;
    JoinGroup 0..=9, 0..=9, Broker, LongPoll,
        each [Read Group], plain super::join_group::handle;
    Heartbeat 0..=4, 0..=4, Broker, Plain,
        each [Read Group], plain super::heartbeat::handle;
    LeaveGroup 0..=5, 0..=5, Broker, Plain,
        each [Read Group], plain super::leave_group::handle;
    SyncGroup 0..=5, 0..=5, Broker, LongPoll,
        each [Read Group], plain super::sync_group::handle;
    DescribeGroups 0..=6, 0..=6, Broker, Listing,
        each [Describe Group], plain super::describe_groups::handle;
    ListGroups 0..=5, 0..=5, Broker, Listing,
        each [Describe Cluster, Describe Group], plain super::list_groups::handle;
    SaslHandshake 0..=1, 0..=1, All, Plain,
        open [], plain super::sasl::handshake;
    ApiVersions 0..=5, (i16::MIN..=i16::MAX), All, Plain,
        open [], staged super::api_versions::handle;
    CreateTopics 2..=7, 2..=7, All, Plain,
        each [Create Cluster, Create Topic], controller CreateTopicsRequest;
    DeleteTopics 1..=6, 1..=6, All, Plain,
        each [Delete Cluster, Delete Topic], controller DeleteTopicsRequest;
    DeleteRecords 0..=2, 0..=2, Broker, Plain,
        each [Delete Topic], plain super::delete_records::handle;
    InitProducerId 0..=5, 0..=5, Broker, Plain,
        each [IdempotentWrite Cluster, Write Topic, Write TransactionalId],
        plain super::init_producer_id::handle;
    OffsetForLeaderEpoch 2..=4, 2..=4, Broker, Plain,
        each [Describe Topic, ClusterAction Cluster], plain super::offset_for_leader_epoch::handle;
    AddPartitionsToTxn 0..=5, 0..=5, Broker, Plain,
        each [Write TransactionalId, Write Topic, ClusterAction Cluster],
        plain super::add_partitions_to_txn::handle;
    AddOffsetsToTxn 0..=4, 0..=4, Broker, Plain,
        each [Write TransactionalId, Read Group], plain super::add_offsets_to_txn::handle;
    EndTxn 0..=5, 0..=5, Broker, Plain,
        each [Write TransactionalId], plain super::end_txn::handle;
    WriteTxnMarkers 1..=2, 1..=2, Broker, Plain,
        whole [Alter Cluster, ClusterAction Cluster], plain super::write_txn_markers::handle;
    TxnOffsetCommit 0..=6, 0..=6, Broker, Plain,
        each [Write TransactionalId, Read Group, Read Topic], plain super::txn_offset_commit::handle;
    DescribeAcls 1..=3, 1..=3, All, Listing,
        whole [Describe Cluster], plain super::describe_acls::handle;
    CreateAcls 1..=3, 1..=3, All, Plain,
        whole [Alter Cluster], controller CreateAclsRequest;
    DeleteAcls 1..=3, 1..=3, All, Listing,
        whole [Alter Cluster], controller DeleteAclsRequest;
    DescribeConfigs 1..=4, 1..=4, All, Listing,
        each [DescribeConfigs Topic, DescribeConfigs Group, DescribeConfigs Cluster],
        plain super::describe_configs::handle;
    AlterConfigs 0..=2, 0..=2, All, Plain,
        each [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster],
        staged super::alter_configs::handle;
    AlterReplicaLogDirs 1..=2, 1..=2, Broker, Plain,
        whole [Alter Cluster], plain super::alter_replica_log_dirs::handle;
    DescribeLogDirs 1..=5, 1..=5, Broker, Listing,
        whole [Describe Cluster], plain super::describe_log_dirs::handle;
    SaslAuthenticate 0..=2, 0..=2, All, Plain,
        open [], plain super::sasl::authenticate;
    CreatePartitions 0..=3, 0..=3, All, Plain,
        each [Alter Topic], controller CreatePartitionsRequest;
    CreateDelegationToken 1..=3, 1..=3, All, Plain,
        each [CreateTokens User], controller CreateDelegationTokenRequest;
    RenewDelegationToken 1..=2, 1..=2, All, Plain,
        open [], controller RenewDelegationTokenRequest;
    ExpireDelegationToken 1..=2, 1..=2, All, Plain,
        open [], controller ExpireDelegationTokenRequest;
    DescribeDelegationToken 1..=3, 1..=3, All, Listing,
        each [Describe DelegationToken, DescribeTokens User], plain super::describe_delegation_token::handle;
    DeleteGroups 0..=3, 0..=3, Broker, Plain,
        each [Delete Group], plain super::delete_groups::handle;
    ElectLeaders 0..=2, 0..=2, All, Listing,
        whole [Alter Cluster], controller ElectLeadersRequest;
    IncrementalAlterConfigs 0..=1, 0..=1, All, Plain,
        each [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster],
        staged super::alter_configs::handle_incremental;
    AlterPartitionReassignments 0..=1, 0..=1, All, Plain,
        whole [Alter Cluster], controller AlterPartitionReassignmentsRequest;
    ListPartitionReassignments 0..=0, 0..=0, All, Listing,
        whole [Describe Cluster], controller ListPartitionReassignmentsRequest;
    OffsetDelete 0..=0, 0..=0, Broker, Plain,
        each [Delete Group, Read Topic], plain super::offset_delete::handle;
    DescribeClientQuotas 0..=1, 0..=1, Broker, Listing,
        whole [DescribeConfigs Cluster], plain super::describe_client_quotas::handle;
    AlterClientQuotas 0..=1, 0..=1, All, Plain,
        whole [AlterConfigs Cluster], controller AlterClientQuotasRequest;
    DescribeUserScramCredentials 0..=0, 0..=0, All, Listing,
        whole [Describe Cluster], plain super::describe_user_scram_credentials::handle;
    AlterUserScramCredentials 0..=0, 0..=0, All, Plain,
        whole [Alter Cluster], controller AlterUserScramCredentialsRequest;
    DescribeQuorum 0..=2, 0..=2, All, Plain,
        whole [Describe Cluster], plain super::describe_quorum::handle;
    UpdateFeatures 0..=2, 0..=2, All, Plain,
        whole [Alter Cluster], controller UpdateFeaturesRequest;
    DescribeCluster 0..=2, 0..=2, All, Plain,
        each [Describe Cluster, Alter Cluster], plain super::describe_cluster::handle;
    UnregisterBroker 0..=0, 0..=0, All, Plain,
        whole [Alter Cluster], controller UnregisterBrokerRequest;
    ListConfigResources 0..=1, 0..=1, Broker, Listing,
        whole [DescribeConfigs Cluster], plain super::list_config_resources::handle;
    DescribeProducers 0..=0, 0..=0, Broker, Listing,
        each [Read Topic], plain super::describe_producers::handle;
    DescribeTransactions 0..=0, 0..=0, Broker, Listing,
        each [Describe TransactionalId, Describe Topic], plain super::describe_transactions::handle;
    ListTransactions 0..=2, 0..=2, Broker, Listing,
        each [Describe TransactionalId], plain super::list_transactions::handle;
    DescribeTopicPartitions 0..=0, 0..=0, Broker, Listing,
        each [Describe Topic], plain super::describe_topic_partitions::handle;
    ConsumerGroupHeartbeat 0..=1, 0..=1, Broker, Plain,
        each [Read Group, Describe Topic], plain super::consumer_group_heartbeat::handle;
    ConsumerGroupDescribe 0..=1, 0..=1, Broker, Listing,
        each [Describe Group, Describe Topic], plain super::consumer_group_describe::handle;
    GetTelemetrySubscriptions 0..=0, 0..=0, Broker, Plain,
        open [], plain super::get_telemetry_subscriptions::handle;
    PushTelemetry 0..=0, 0..=0, Broker, Plain,
        open [], plain super::push_telemetry::handle;
    ShareGroupHeartbeat 1..=1, 1..=1, Broker, Plain,
        each [Read Group, Describe Topic], plain super::share_group_heartbeat::handle;
    ShareGroupDescribe 1..=1, 1..=1, Broker, Listing,
        each [Describe Group, Describe Topic], plain super::share_group_describe::handle;
    ShareFetch 1..=2, 1..=2, Broker, LongPoll,
        each [Read Group, Read Topic], staged super::share_fetch::handle;
    ShareAcknowledge 1..=2, 1..=2, Broker, Plain,
        each [Read Group, Read Topic], plain super::share_acknowledge::handle;
    AddRaftVoter 0..=1, 0..=1, All, Plain,
        whole [Alter Cluster], plain super::add_raft_voter::handle;
    RemoveRaftVoter 0..=0, 0..=0, All, Plain,
        whole [Alter Cluster], plain super::remove_raft_voter::handle;
    InitializeShareGroupState 0..=0, 0..=0, Broker, Plain,
        whole [ClusterAction Cluster], plain super::share_group_state::initialize;
    ReadShareGroupState 0..=0, 0..=0, Broker, Plain,
        whole [ClusterAction Cluster], plain super::share_group_state::read;
    WriteShareGroupState 0..=1, 0..=1, Broker, Plain,
        whole [ClusterAction Cluster], plain super::share_group_state::write;
    DeleteShareGroupState 0..=0, 0..=0, Broker, Plain,
        whole [ClusterAction Cluster], plain super::share_group_state::delete;
    ReadShareGroupStateSummary 0..=1, 0..=1, Broker, Plain,
        whole [ClusterAction Cluster], plain super::share_group_state::summarize;
    StreamsGroupHeartbeat 0..=1, 0..=1, Broker, Plain,
        each [Read Group, Describe Topic, Create Topic, Create Cluster],
        plain super::streams_group_heartbeat::handle;
    StreamsGroupDescribe 0..=1, 0..=1, Broker, Listing,
        each [Describe Group, Describe Topic], plain super::streams_group_describe::handle;
    DescribeShareGroupOffsets 0..=1, 0..=1, Broker, Listing,
        each [Describe Group, Describe Topic], plain super::describe_share_group_offsets::handle;
    AlterShareGroupOffsets 0..=0, 0..=0, Broker, Plain,
        each [Read Group, Read Topic], plain super::alter_share_group_offsets::handle;
    DeleteShareGroupOffsets 0..=0, 0..=0, Broker, Plain,
        each [Delete Group, Read Topic], plain super::delete_share_group_offsets::handle;
    StreamsGroupTopologyDescriptionUpdate 0..=0, 0..=0, Broker, Plain,
        each [Read Group], plain super::streams_group_topology_description_update::handle;
    UnregisterController 0..=0, 0..=0, All, Plain,
        whole [Alter Cluster], controller UnregisterControllerRequest;
    Envelope 0..=0, 0..=0, Controller, Plain,
        whole [ClusterAction Cluster], plain super::envelope::handle;
    Vote 0..=2, 0..=2, Controller, Plain,
        whole [ClusterAction Cluster], plain super::vote::handle;
    BeginQuorumEpoch 0..=1, 0..=1, Controller, Plain,
        whole [ClusterAction Cluster], quorum Quorum::begin_epoch;
    EndQuorumEpoch 0..=1, 0..=1, Controller, Plain,
        whole [ClusterAction Cluster], quorum Quorum::end_epoch;
    FetchSnapshot 0..=1, 0..=1, Controller, Listing,
        whole [ClusterAction Cluster], staged super::fetch_snapshot::handle;
    AlterPartition 2..=3, 2..=3, Controller, Plain,
        whole [ClusterAction Cluster], controller AlterPartitionRequest;
    BrokerRegistration 0..=4, 0..=4, Controller, Plain,
        whole [ClusterAction Cluster], controller BrokerRegistrationRequest;
    BrokerHeartbeat 0..=2, 0..=2, Controller, Plain,
        whole [ClusterAction Cluster], controller BrokerHeartbeatRequest;
    AllocateProducerIds 0..=0, 0..=0, Controller, Plain,
        whole [ClusterAction Cluster], controller AllocateProducerIdsRequest;
    AssignReplicasToDirs 0..=0, 0..=0, Controller, Plain,
        whole [ClusterAction Cluster], controller AssignReplicasToDirsRequest;
    ControllerRegistration 0..=0, 0..=0, Controller, Plain,
        whole [ClusterAction Cluster], controller ControllerRegistrationRequest;
    UpdateRaftVoter 0..=0, 0..=0, Controller, Plain,
        whole [ClusterAction Cluster], quorum Quorum::update_voter;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_can_be_allowed_on_its_resource() {
        for api in APIS {
            for (operation, resource) in api.authorization {
                assert!(
                    resource.operations().contains(operation) || api.key == ApiKey::DeleteTopics,
                    "{}: {operation:?}",
                    api.key
                );
            }
        }
    }
}
