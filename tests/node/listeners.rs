//! Who is served by which listener: clients, other brokers, controllers.

use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::fetch_snapshot_request::{
    FetchSnapshotRequest, PartitionSnapshot, TopicSnapshot,
};
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::messages::metadata_request::MetadataRequest;

use super::harness::calls::{FETCH, METADATA, batch, code, fetch_request, only_partition};
use super::harness::node::Node;
use super::harness::wire::Wire;

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

fn describe_cluster(endpoint_type: i8) -> DescribeClusterRequest {
    DescribeClusterRequest { endpoint_type, ..DescribeClusterRequest::default() }
}

#[test]
fn a_controller_listener_serves_what_controllers_do_and_no_more() {
    let dir = tempfile::tempdir().unwrap();
    let listeners = "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0";
    let node = Node::start(dir.path(), &[("listeners", listeners)]);
    let (name, address) = &node.ready.bound[1];
    assert_eq!(name, "CONTROLLER");
    let (mut client, mut controller) = (node.connect(), Wire::connect(*address));

    let apis = controller.call(&ApiVersionsRequest::default(), 0).api_keys;
    let is_served = |key: ApiKey| apis.iter().any(|api| api.api_key == key.code());
    assert!(is_served(ApiKey::CreateTopics) && !is_served(ApiKey::Produce));

    let described = controller.call(&describe_cluster(CONTROLLERS), 1);
    assert_eq!((described.error_code, described.controller_id), (0, 1));
    let nodes = described.brokers.iter().map(|node| (node.broker_id, node.port));
    assert_eq!(nodes.collect::<Vec<_>>(), [(1, i32::from(address.port()))]);
    for (wire, endpoint_type) in [(&mut controller, BROKERS), (&mut client, CONTROLLERS)] {
        let refused = wire.call(&describe_cluster(endpoint_type), 1);
        assert_eq!(code(refused.error_code), ErrorCode::MismatchedEndpointType);
    }

    controller.create("made-at-the-controller", 1, &[]);
    // The broker follows the controller a moment later.
    let too_early = [ErrorCode::UnknownTopicOrPartition, ErrorCode::NotLeaderOrFollower];
    let produced = loop {
        let produced = client.produce("made-at-the-controller", batch(&["a"]));
        if !too_early.contains(&code(produced.error_code)) {
            break produced;
        }
    };
    assert_eq!((code(produced.error_code), produced.base_offset), (ErrorCode::None, 0));
    controller.send(&MetadataRequest::default(), METADATA);
    controller.expect_closed();
}

#[test]
fn only_the_listener_of_the_brokers_takes_a_fetch_for_a_replica() {
    let dir = tempfile::tempdir().unwrap();
    let options = [
        ("listeners", "OUTSIDE://127.0.0.1:0,INSIDE://127.0.0.1:0"),
        ("listener.security.protocol.map", "OUTSIDE:PLAINTEXT,INSIDE:PLAINTEXT"),
        ("inter.broker.listener.name", "INSIDE"),
    ];
    let node = Node::start(dir.path(), &options);
    node.connect().create("t", 1, &[]);
    let mut request = fetch_request("t", 0);
    request.replica_id = 2;
    let expected = [ErrorCode::TopicAuthorizationFailed, ErrorCode::NotLeaderOrFollower];
    for ((_, address), expected) in node.ready.bound.iter().zip(expected) {
        let partition = only_partition(Wire::connect(*address).call(&request, FETCH));
        assert_eq!(code(partition.error_code), expected);
    }
}

/// A node, and a connection to its listener for controllers.
fn at_controller(dir: &std::path::Path) -> (Node, Wire) {
    let node =
        Node::start(dir, &[("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0")]);
    let wire = Wire::connect(node.ready.bound[1].1);
    (node, wire)
}

#[test]
fn an_envelope_holds_only_what_brokers_forward() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut controller) = at_controller(dir.path());
    let mut client = node.connect();
    for (frame, expected) in [
        (client.frame(&ListPartitionReassignmentsRequest::default(), 0), ErrorCode::None),
        (client.frame(&describe_cluster(CONTROLLERS), 1), ErrorCode::InvalidRequest),
        (client.frame(&MetadataRequest::default(), METADATA), ErrorCode::InvalidRequest),
        (client.frame(&EnvelopeRequest::default(), 0), ErrorCode::InvalidRequest),
    ] {
        let request = EnvelopeRequest {
            request_data: frame[4..].to_vec().into(),
            request_principal: Some(b"\0\0\x05User\x06alice\0\0"[..].into()),
            client_host_address: vec![127, 0, 0, 1].into(),
        };
        assert_eq!(code(controller.call(&request, 0).error_code), expected);
    }
}

#[test]
fn a_snapshot_is_served_only_in_the_epoch_of_the_leader() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, mut controller) = at_controller(dir.path());
    for (epoch, expected) in
        [(0, ErrorCode::FencedLeaderEpoch), (99, ErrorCode::UnknownLeaderEpoch)]
    {
        let partitions =
            vec![PartitionSnapshot { current_leader_epoch: epoch, ..Default::default() }];
        let topics = vec![TopicSnapshot { name: "__cluster_metadata".into(), partitions }];
        let response = controller.call(&FetchSnapshotRequest { topics, ..Default::default() }, 0);
        assert_eq!(code(response.topics[0].partitions[0].error_code), expected);
    }
}
