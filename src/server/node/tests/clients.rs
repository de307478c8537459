//! What the requests of a connection leave in the broker's report of its clients.

use ottla_admin::clients::report::{CLIENTS_MARK, Entry, Query, Report};
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_security::acl::{Operation, PatternType, Permission, ResourceType};

use super::private_protocols::{frame, send, start};
use super::*;

/// The report has only the entries of `Peer`s.
async fn report_for(world: &World, user: &str) -> Report {
    let query = postcard::to_vec(&Query::default()).unwrap();
    let response = send(world, user, frame(CLIENTS_MARK, &query)).await.unwrap();
    let mut report: Report = postcard::from_bytes(&response.response_data.unwrap()).unwrap();
    report.entries.retain(|entry| !entry.is_node);
    report
}

async fn only_entry(world: &World) -> Entry {
    let [entry] = report_for(world, "ANONYMOUS").await.entries.try_into().unwrap();
    entry
}

fn describe_acl(user: &str, kind: ResourceType, name: &str) -> AclCreation {
    AclCreation {
        resource_type: kind.code(),
        resource_name: Text::new(name),
        resource_pattern_type: PatternType::Literal.code(),
        principal: format!("User:{user}").into(),
        host: Text::new("*"),
        operation: Operation::Describe.code(),
        permission_type: Permission::Allow.code(),
    }
}

#[tokio::test]
async fn a_connection_shows_its_topics_and_groups_also_after_it_has_closed() {
    let world = World::start(&[]).await;
    let mut peer = world.connect().await;
    peer.create("t").await;

    peer.call(&fetch(), 12).await;
    let entry = only_entry(&world).await;
    assert_eq!((entry.writes, entry.reads), (vec![], vec![0]), "a topic without records is read");

    peer.call(&produce(10, -1), PRODUCE).await;
    peer.call(&HeartbeatRequest { group_id: Text::new("g"), ..Default::default() }, 4).await;
    drop(peer);
    world.pass(3 * SECOND).await;

    let entry = only_entry(&world).await;
    assert_eq!((&*entry.client_id, &*entry.user, entry.port), ("test", "ANONYMOUS", None));
    assert_eq!((entry.writes, entry.reads), (vec![0], vec![0]));
    assert_eq!(entry.groups, ["g"]);
    assert!(entry.received.bytes > 1000 && entry.sent.bytes > 0 && entry.idle_ms >= 3000);
    assert_eq!(entry.refusal, None);
}

#[tokio::test]
async fn a_refused_batch_a_refused_fetch_and_a_rejected_frame_are_each_the_last_refusal() {
    let world = World::start(&[("message.max.bytes", "500")]).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    let last_refusal = async || only_entry(&world).await.refusal.unwrap().to_string();

    peer.call(&produce(10, -1), PRODUCE).await;
    assert_eq!(last_refusal().await, "Produce on Topic t-0: MESSAGE_TOO_LARGE");
    assert!(only_entry(&world).await.writes.is_empty());

    let mut beyond_end = fetch();
    beyond_end.topics[0].partitions[0].fetch_offset = 99;
    peer.call(&beyond_end, 12).await;
    assert_eq!(last_refusal().await, "Fetch on Topic t-0: OFFSET_OUT_OF_RANGE");

    peer.send(&i32::MAX.to_be_bytes()).await;
    assert!(peer.is_closed().await);
    assert!(last_refusal().await.starts_with("disconnected: a frame of 2147483647 bytes"));
}

#[tokio::test]
async fn a_report_names_no_topic_that_its_user_may_not_describe() {
    let world = start().await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    let creations = vec![
        describe_acl("operator", ResourceType::Cluster, "kafka-cluster"),
        describe_acl("owner", ResourceType::Cluster, "kafka-cluster"),
        describe_acl("owner", ResourceType::Topic, "t"),
    ];
    peer.call(&CreateAclsRequest { creations }, 3).await;

    peer.call(&produce(1, -1), PRODUCE).await;
    peer.call(&produce(1, 7), PRODUCE).await;

    let of_owner = report_for(&world, "owner").await;
    let refusal = of_owner.entries[0].refusal.as_ref().unwrap();
    assert_eq!(of_owner.topics, ["t"]);
    assert_eq!(refusal.to_string(), "Produce on Topic t-0: INVALID_REQUIRED_ACKS");

    let of_operator = report_for(&world, "operator").await;
    let entry = &of_operator.entries[0];
    let refusal = entry.refusal.as_ref().unwrap();
    assert!(of_operator.topics.is_empty() && entry.writes.is_empty() && entry.has_hidden_topics);
    assert_eq!(refusal.to_string(), "Produce on a hidden Topic: INVALID_REQUIRED_ACKS");
}
