//! The error codes that the clients of each API and version know, and what they get instead of the others.
//!
//! Clients end with an "unexpected error" after a code that their handler lacks, even a retriable one. The
//! lists come from the handlers of Java's clients, and from the versions in Kafka's message definitions. A
//! code that Kafka itself sends to all versions counts as known to all. Errors of authorization are
//! known to every API that checks their type of resource. The simulator checks every response against this table.

use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;

use crate::api::table::Api;

/// Any response may have these.
const UNIVERSAL: [ErrorCode; 4] = [
    ErrorCode::None,
    ErrorCode::UnknownServerError,
    ErrorCode::InvalidRequest,
    ErrorCode::UnsupportedVersion,
];

struct Row {
    apis: &'static [ApiKey],
    /// Each with its first version, unless all versions know it.
    codes: &'static [(ErrorCode, &'static [i16])],
}

/// A row reads: APIs, then the codes that they share. An API may have several rows.
macro_rules! known {
    ($($($api:ident)+: $($code:ident $($since:literal)?),+;)+) => {
        const KNOWN: &[Row] = &[$(Row {
            apis: &[$(ApiKey::$api),+],
            codes: &[$((ErrorCode::$code, &[$($since)?])),+],
        }),+];
    };
}

known! {
    // Partitions.
    Produce Fetch ListOffsets OffsetForLeaderEpoch DeleteRecords WriteTxnMarkers DescribeProducers:
        UnknownTopicOrPartition, NotLeaderOrFollower;
    Produce WriteTxnMarkers:
        CorruptMessage, RequestTimedOut, MessageTooLarge, RecordListTooLarge, NotEnoughReplicas,
        NotEnoughReplicasAfterAppend, InvalidProducerEpoch, InvalidTxnState, FencedLeaderEpoch,
        UnknownLeaderEpoch;
    Produce:
        InvalidTopicException, InvalidRequiredAcks, InvalidTimestamp, InvalidRecord,
        UnsupportedCompressionType, OutOfOrderSequenceNumber, InvalidProducerIdMapping,
        TransactionalIdAuthorizationFailed, KafkaStorageError 4, TransactionAbortable 11,
        UnknownTopicId 13;
    Fetch:
        OffsetOutOfRange, CorruptMessage, ReplicaNotAvailable, OffsetNotAvailable,
        UnsupportedCompressionType, TopicAuthorizationFailed, KafkaStorageError 6,
        FetchSessionIdNotFound 7, InvalidFetchSessionEpoch 7, FetchSessionTopicIdError 7,
        FencedLeaderEpoch 9, UnknownLeaderEpoch 9, UnknownTopicId 13, InconsistentTopicId 13,
        OffsetMovedToTieredStorage 14;
    ListOffsets:
        KafkaStorageError, LeaderNotAvailable, ReplicaNotAvailable, RequestTimedOut,
        FencedLeaderEpoch 4, UnknownLeaderEpoch 4, OffsetNotAvailable 5;
    OffsetForLeaderEpoch:
        KafkaStorageError, ReplicaNotAvailable, FencedLeaderEpoch, UnknownLeaderEpoch;
    DeleteRecords:
        OffsetOutOfRange, RequestTimedOut, KafkaStorageError, PolicyViolation, InvalidTopicException;
    WriteTxnMarkers: TransactionCoordinatorFenced, KafkaStorageError;
    DescribeProducers: KafkaStorageError, InvalidTopicException;
    AlterReplicaLogDirs:
        UnknownTopicOrPartition, LogDirNotFound, KafkaStorageError, ReplicaNotAvailable,
        InvalidTopicException;
    DescribeLogDirs: KafkaStorageError;

    // The cluster as clients see it.
    ApiVersions: RebootstrapRequired 5;
    Metadata:
        UnknownTopicOrPartition, InvalidTopicException, LeaderNotAvailable, ReplicaNotAvailable,
        InvalidReplicationFactor, ListenerNotFound 6, UnknownTopicId 12, RebootstrapRequired 13;
    DescribeTopicPartitions:
        UnknownTopicOrPartition, InvalidTopicException, LeaderNotAvailable, ListenerNotFound;
    DescribeCluster: MismatchedEndpointType 1, UnsupportedEndpointType 1;
    DescribeConfigs: UnknownTopicOrPartition, InvalidTopicException;
    FindCoordinator: CoordinatorNotAvailable;

    // Coordinators.
    JoinGroup SyncGroup Heartbeat LeaveGroup OffsetCommit OffsetDelete DescribeGroups ListGroups
    DeleteGroups ConsumerGroupHeartbeat ConsumerGroupDescribe InitProducerId AddPartitionsToTxn
    AddOffsetsToTxn EndTxn TxnOffsetCommit WriteTxnMarkers DescribeTransactions ListTransactions:
        NotCoordinator, CoordinatorNotAvailable;
    JoinGroup LeaveGroup OffsetCommit OffsetFetch OffsetDelete DescribeGroups ListGroups
    DeleteGroups ConsumerGroupHeartbeat ConsumerGroupDescribe InitProducerId AddPartitionsToTxn
    AddOffsetsToTxn EndTxn WriteTxnMarkers DescribeTransactions ListTransactions:
        CoordinatorLoadInProgress;

    // Groups.
    JoinGroup SyncGroup Heartbeat LeaveGroup OffsetCommit OffsetFetch OffsetDelete DescribeGroups
    DeleteGroups ConsumerGroupDescribe TxnOffsetCommit:
        InvalidGroupId;
    JoinGroup:
        UnknownMemberId, InconsistentGroupProtocol, InvalidSessionTimeout, RebalanceInProgress,
        GroupMaxSizeReached, MemberIdRequired 4, FencedInstanceId 5;
    SyncGroup Heartbeat:
        UnknownMemberId, IllegalGeneration, RebalanceInProgress, FencedInstanceId 3;
    SyncGroup: InconsistentGroupProtocol;
    LeaveGroup: UnknownMemberId, FencedInstanceId 3;
    OffsetCommit TxnOffsetCommit:
        UnknownTopicOrPartition, OffsetMetadataTooLarge, InvalidCommitOffsetSize, RequestTimedOut;
    OffsetCommit:
        UnknownMemberId, IllegalGeneration, RebalanceInProgress, FencedInstanceId 7,
        GroupIdNotFound 9, StaleMemberEpoch 9, UnknownTopicId 10;
    OffsetFetch:
        NotCoordinator, UnknownTopicOrPartition, UnstableOffsetCommit 7, UnknownMemberId 9,
        IllegalGeneration 9, StaleMemberEpoch 9, UnknownTopicId 10;
    OffsetDelete DeleteGroups: GroupIdNotFound, NonEmptyGroup;
    OffsetDelete: UnknownTopicOrPartition, GroupSubscribedToTopic;
    DescribeGroups: GroupIdNotFound 6;
    ConsumerGroupHeartbeat ConsumerGroupDescribe: GroupIdNotFound;
    ConsumerGroupHeartbeat:
        UnknownMemberId, FencedMemberEpoch, FencedInstanceId, UnreleasedInstanceId,
        UnsupportedAssignor, GroupMaxSizeReached, InvalidRegularExpression 1;
    ShareGroupHeartbeat ShareGroupDescribe DescribeShareGroupOffsets AlterShareGroupOffsets
    DeleteShareGroupOffsets StreamsGroupHeartbeat StreamsGroupDescribe
    StreamsGroupTopologyDescriptionUpdate:
        NotCoordinator, CoordinatorNotAvailable, CoordinatorLoadInProgress, GroupIdNotFound;
    ShareGroupDescribe StreamsGroupDescribe: InvalidGroupId;
    ShareGroupHeartbeat StreamsGroupHeartbeat:
        UnknownMemberId, FencedMemberEpoch, GroupMaxSizeReached;
    DescribeShareGroupOffsets: LeaderNotAvailable;
    AlterShareGroupOffsets DeleteShareGroupOffsets:
        InvalidGroupId, NonEmptyGroup, UnknownTopicOrPartition;
    StreamsGroupHeartbeat: FencedInstanceId, UnreleasedInstanceId, StreamsInvalidTopology;
    StreamsGroupTopologyDescriptionUpdate: UnknownMemberId, StreamsTopologyDescriptionUpdateFailed;

    // The delivery to share groups.
    ShareFetch ShareAcknowledge:
        ShareSessionNotFound, InvalidShareSessionEpoch, InvalidRecordState, UnknownTopicId,
        UnknownTopicOrPartition, NotLeaderOrFollower, KafkaStorageError, CoordinatorNotAvailable;
    ShareFetch: ShareSessionLimitReached;
    InitializeShareGroupState ReadShareGroupState WriteShareGroupState DeleteShareGroupState
    ReadShareGroupStateSummary:
        NotCoordinator, CoordinatorNotAvailable, CoordinatorLoadInProgress, UnknownTopicOrPartition;
    InitializeShareGroupState WriteShareGroupState: FencedStateEpoch;
    ReadShareGroupState WriteShareGroupState: FencedLeaderEpoch;

    // Transactions.
    InitProducerId AddPartitionsToTxn AddOffsetsToTxn EndTxn: ConcurrentTransactions;
    InitProducerId AddPartitionsToTxn AddOffsetsToTxn EndTxn TxnOffsetCommit: InvalidProducerEpoch;
    AddPartitionsToTxn AddOffsetsToTxn EndTxn TxnOffsetCommit:
        InvalidProducerIdMapping, InvalidTxnState;
    InitProducerId: InvalidTransactionTimeout, ProducerFenced 4, TransactionAbortable 5;
    AddPartitionsToTxn AddOffsetsToTxn EndTxn: ProducerFenced 2, TransactionAbortable 4;
    AddPartitionsToTxn: UnknownTopicOrPartition, OperationNotAttempted;
    TxnOffsetCommit:
        CoordinatorLoadInProgress 2, UnknownMemberId 3, IllegalGeneration 3, FencedInstanceId 3,
        TransactionAbortable 4, GroupIdNotFound 6, StaleMemberEpoch 6, UnknownTopicId 6;
    DescribeTransactions: TransactionalIdNotFound;
    ListTransactions: InvalidRegularExpression 2;

    // The controller.
    CreateTopics DeleteTopics CreatePartitions AlterConfigs IncrementalAlterConfigs ElectLeaders
    AlterPartitionReassignments ListPartitionReassignments UpdateFeatures UnregisterBroker
    UnregisterController AlterPartition BrokerRegistration BrokerHeartbeat AllocateProducerIds
    AssignReplicasToDirs ControllerRegistration Envelope CreateAcls DeleteAcls:
        NotController, RequestTimedOut, KafkaStorageError, PolicyViolation;
    DeleteTopics CreatePartitions AlterConfigs IncrementalAlterConfigs ElectLeaders
    AlterPartitionReassignments AlterPartition AssignReplicasToDirs:
        UnknownTopicOrPartition;
    CreateTopics CreatePartitions AlterPartitionReassignments:
        InvalidReplicationFactor, InvalidReplicaAssignment;
    CreateTopics CreatePartitions: InvalidPartitions;
    CreateTopics AlterConfigs IncrementalAlterConfigs: InvalidConfig, InvalidTopicException;
    DescribeAcls CreateAcls DeleteAcls: SecurityDisabled;
    CreateTopics: TopicAlreadyExists;
    DeleteTopics: InvalidTopicException, TopicDeletionDisabled 3, UnknownTopicId 6;
    ElectLeaders: ElectionNotNeeded, PreferredLeaderNotAvailable, EligibleLeadersNotAvailable;
    AlterPartitionReassignments: NoReassignmentInProgress;
    UpdateFeatures: InvalidUpdateVersion, FeatureUpdateFailed;
    UnregisterBroker BrokerHeartbeat AssignReplicasToDirs: BrokerIdNotRegistered;
    UnregisterController: ControllerIdNotRegistered;
    AlterPartition BrokerHeartbeat AllocateProducerIds AssignReplicasToDirs: StaleBrokerEpoch;
    AlterPartition AssignReplicasToDirs: UnknownTopicId, NotLeaderOrFollower;
    AlterPartition:
        FencedLeaderEpoch, InvalidUpdateVersion, IneligibleReplica, NewLeaderElected,
        OperationNotAttempted;
    BrokerRegistration ControllerRegistration: InvalidRegistration, InconsistentClusterId;
    BrokerRegistration: DuplicateBrokerRegistration;

    // Logins.
    SaslHandshake: UnsupportedSaslMechanism, IllegalSaslState;
    SaslAuthenticate: SaslAuthenticationFailed, IllegalSaslState;
    AlterUserScramCredentials CreateDelegationToken RenewDelegationToken ExpireDelegationToken:
        NotController, RequestTimedOut, KafkaStorageError, PolicyViolation;
    AlterUserScramCredentials DescribeUserScramCredentials: DuplicateResource, ResourceNotFound;
    AlterUserScramCredentials: UnacceptableCredential, UnsupportedSaslMechanism;
    CreateDelegationToken RenewDelegationToken ExpireDelegationToken DescribeDelegationToken:
        DelegationTokenAuthDisabled, DelegationTokenRequestNotAllowed;
    CreateDelegationToken: InvalidPrincipalType;
    RenewDelegationToken ExpireDelegationToken:
        DelegationTokenNotFound, DelegationTokenOwnerMismatch, DelegationTokenExpired;

    // Quotas and telemetry.
    AlterClientQuotas: NotController, RequestTimedOut, KafkaStorageError, PolicyViolation;
    CreateTopics: ThrottlingQuotaExceeded 6;
    CreatePartitions: ThrottlingQuotaExceeded 3;
    DeleteTopics: ThrottlingQuotaExceeded 5;
    GetTelemetrySubscriptions PushTelemetry: ThrottlingQuotaExceeded;
    PushTelemetry:
        UnknownSubscriptionId, UnsupportedCompressionType, TelemetryTooLarge, InvalidRecord;

    // The quorum.
    Fetch: InconsistentClusterId 12, BrokerNotAvailable 12, InconsistentVoterSet 12;
    Vote BeginQuorumEpoch EndQuorumEpoch FetchSnapshot DescribeQuorum AddRaftVoter RemoveRaftVoter
    UpdateRaftVoter:
        NotLeaderOrFollower, UnknownTopicOrPartition, BrokerNotAvailable, RequestTimedOut,
        KafkaStorageError, InconsistentClusterId, FencedLeaderEpoch, UnknownLeaderEpoch;
    Vote BeginQuorumEpoch EndQuorumEpoch: InconsistentVoterSet, InvalidVoterKey;
    FetchSnapshot: SnapshotNotFound, PositionOutOfRange;
    AddRaftVoter: DuplicateVoter;
    RemoveRaftVoter UpdateRaftVoter: VoterNotFound;
}

/// Whether a response of this version may have the code.
pub fn is_known(api: ApiKey, version: i16, code: ErrorCode) -> bool {
    let mut codes = KNOWN.iter().filter(|row| row.apis.contains(&api)).flat_map(|row| row.codes);
    let refusals = || Api::find(api.code()).into_iter().flat_map(|row| row.authorization);
    UNIVERSAL.contains(&code)
        || codes.any(|(known, since)| *known == code && since.iter().all(|it| *it <= version))
        || refusals().any(|(_, kind)| kind.refusal() == code)
}

/// The code for a response of this version: `code` if its clients know it, else one after which they do the
/// right thing.
pub(crate) fn for_version(api: ApiKey, version: i16, code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::None || is_known(api, version, code) {
        return code;
    }
    match (api, code) {
        // The member joins again, and JoinGroup knows the code.
        (ApiKey::SyncGroup, ErrorCode::CoordinatorLoadInProgress) => ErrorCode::RebalanceInProgress,
        (_, ErrorCode::CoordinatorLoadInProgress) => ErrorCode::CoordinatorNotAvailable,
        (_, ErrorCode::CoordinatorNotAvailable) => ErrorCode::NotCoordinator,
        (_, ErrorCode::StaleMemberEpoch | ErrorCode::GroupIdNotFound) => {
            ErrorCode::IllegalGeneration
        }
        (_, ErrorCode::FencedInstanceId) => ErrorCode::UnknownMemberId,
        (_, ErrorCode::ProducerFenced) => ErrorCode::InvalidProducerEpoch,
        (_, ErrorCode::TransactionAbortable) => ErrorCode::InvalidTxnState,
        (_, ErrorCode::OffsetNotAvailable | ErrorCode::ListenerNotFound) => {
            ErrorCode::LeaderNotAvailable
        }
        (
            _,
            ErrorCode::KafkaStorageError
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch,
        ) => ErrorCode::NotLeaderOrFollower,
        _ => code,
    }
}

/// As `for_version`, for a field of a finished response.
pub(crate) fn translate(api: ApiKey, version: i16, field: &mut i16) {
    if let Some(code) = ErrorCode::from_code(*field) {
        *field = for_version(api, version, code).code();
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::error::ErrorCode as Code;

    use super::*;
    use crate::api::table::APIS;

    #[test]
    fn an_older_version_gets_another_code_and_the_first_newer_one_does_not() {
        for (api, since, code, instead) in [
            (ApiKey::TxnOffsetCommit, 6, Code::StaleMemberEpoch, Code::IllegalGeneration),
            (ApiKey::TxnOffsetCommit, 6, Code::GroupIdNotFound, Code::IllegalGeneration),
            (ApiKey::TxnOffsetCommit, 4, Code::TransactionAbortable, Code::InvalidTxnState),
            (
                ApiKey::TxnOffsetCommit,
                2,
                Code::CoordinatorLoadInProgress,
                Code::CoordinatorNotAvailable,
            ),
            (ApiKey::OffsetCommit, 9, Code::StaleMemberEpoch, Code::IllegalGeneration),
            (ApiKey::SyncGroup, 3, Code::FencedInstanceId, Code::UnknownMemberId),
            (ApiKey::InitProducerId, 4, Code::ProducerFenced, Code::InvalidProducerEpoch),
            (ApiKey::EndTxn, 2, Code::ProducerFenced, Code::InvalidProducerEpoch),
            (ApiKey::Produce, 4, Code::KafkaStorageError, Code::NotLeaderOrFollower),
            (ApiKey::Fetch, 6, Code::KafkaStorageError, Code::NotLeaderOrFollower),
            (ApiKey::ListOffsets, 5, Code::OffsetNotAvailable, Code::LeaderNotAvailable),
            (ApiKey::Metadata, 6, Code::ListenerNotFound, Code::LeaderNotAvailable),
        ] {
            assert_eq!(for_version(api, since - 1, code), instead, "{api}");
            assert_eq!(for_version(api, since, code), code, "{api}");
            assert!(is_known(api, since - 1, instead), "{api}: {instead}");
        }
    }

    #[test]
    fn each_version_of_a_coordinator_api_retries_while_the_coordinator_is_away() {
        let coordinated = APIS.iter().filter(|it| is_known(it.key, 0, Code::NotCoordinator));
        for api in coordinated.filter(|api| api.key != ApiKey::Heartbeat) {
            for version in api.versions.clone() {
                for code in [Code::CoordinatorLoadInProgress, Code::CoordinatorNotAvailable] {
                    let sent = for_version(api.key, version, code);
                    assert!(is_known(api.key, version, sent), "{} {version}: {sent}", api.key);
                    assert!(sent.is_retriable() || sent == Code::RebalanceInProgress, "{sent}");
                }
            }
        }
    }

    #[test]
    fn the_table_has_only_versions_that_are_served() {
        for row in KNOWN {
            for key in row.apis {
                let api = APIS.iter().find(|api| api.key == *key).unwrap();
                let mut firsts = row.codes.iter().flat_map(|(_, since)| *since);
                assert!(firsts.all(|since| api.versions.contains(since)), "{key}");
            }
        }
    }
}
