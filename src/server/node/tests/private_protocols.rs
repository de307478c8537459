//! Who may call each protocol of `api/private_table`. The marks are spelled out, because other
//! releases send these bytes.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use ottla_admin::topics::{Creation, NewTopic};
use ottla_broker::api::private_table::PROTOCOLS;
use ottla_broker::api::{self, ClientInfo, ListenerInfo, Response, Stage, console};
use ottla_client::envelope::{Caller, LENGTH_BYTES};
use ottla_config::values::authorizer::STANDARD_AUTHORIZER;
use ottla_config::values::listener::ListenerRole;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::decode_response;
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::envelope_response::EnvelopeResponse;
use ottla_protocol::mirror::{self, AppendCall, AppendReply, PartitionAppend};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::Text;
use ottla_schema::rest;
use ottla_security::acl::{Operation, PatternType, Permission, ResourceType};
use ottla_security::principal::Principal;

use super::{SECOND, World};

const QUEUE: &[u8] = b"\xff\xffqueue1";
const CLIENTS: &[u8] = b"\xff\xffclients1";
const SCHEMAS: &[u8] = b"\xff\xffschemas1";
/// Its handler checks each topic, so it has a test of its own.
const MIRROR: &[u8] = b"\xff\xffmirror1";

/// A valid call, and the one ACL that it needs.
struct Case {
    mark: &'static [u8],
    body: Vec<u8>,
    operation: Operation,
    resource_type: ResourceType,
    resource_name: &'static str,
}

fn cases() -> [Case; 6] {
    let on_cluster = |mark: &'static [u8], body, operation| Case {
        mark,
        body,
        operation,
        resource_type: ResourceType::Cluster,
        resource_name: "kafka-cluster",
    };
    let samples = vec![3];
    let beginnings_of_no_group = vec![4, 0];
    let query_without_topics = vec![0];
    let versions = rest::Call::get("/subjects/orders-value/versions".to_owned());

    [
        on_cluster(b"\xff\xffconsole1", samples, Operation::ClusterAction),
        on_cluster(b"\xff\xffbroker1", beginnings_of_no_group, Operation::ClusterAction),
        Case {
            mark: SCHEMAS,
            body: postcard::to_vec(&versions).unwrap(),
            operation: Operation::Describe,
            resource_type: ResourceType::Topic,
            resource_name: "orders",
        },
        Case {
            mark: QUEUE,
            body: b"workers".to_vec(),
            operation: Operation::Describe,
            resource_type: ResourceType::Group,
            resource_name: "workers",
        },
        on_cluster(b"\xff\xffbackup1", Vec::new(), Operation::Alter),
        on_cluster(CLIENTS, query_without_topics, Operation::Describe),
    ]
}

impl Case {
    fn acl(&self, user: &str, permission: Permission, operation: Operation) -> AclCreation {
        AclCreation {
            resource_type: self.resource_type.code(),
            resource_name: Text::new(self.resource_name),
            resource_pattern_type: PatternType::Literal.code(),
            principal: format!("User:{user}").into(),
            host: Text::new("*"),
            operation: operation.code(),
            permission_type: permission.code(),
        }
    }

    async fn is_served(&self, world: &World, user: &str) -> bool {
        let response = send(world, user, frame(self.mark, &self.body)).await.unwrap();
        if response.error_code != 0 {
            assert_eq!(response.error_code, self.resource_type.refusal().code(), "{user}");
            assert_eq!(response.response_data, None, "{user}");
            return false;
        }
        if self.mark != SCHEMAS {
            return true;
        }

        // The registry refuses inside its reply. A user who may know learns that there is no subject.
        let reply: rest::Reply = postcard::from_bytes(&response.response_data.unwrap()).unwrap();
        match reply.unwrap_err().status() {
            403 => false,
            404 => true,
            status => panic!("{user}: the registry answers {status}"),
        }
    }
}

pub(super) async fn start() -> World {
    World::start(&[
        ("authorizer.class.name", STANDARD_AUTHORIZER),
        ("super.users", "User:ANONYMOUS"),
    ])
    .await
}

fn super_user() -> Caller {
    Caller::anonymous(Ipv4Addr::LOCALHOST.into(), None)
}

/// The Envelope names a super user, which must not give its sender any right.
pub(super) fn frame(mark: &[u8], body: &[u8]) -> Bytes {
    let envelope = super_user().envelope_of([mark, body].concat().into()).unwrap();
    super_user().encode(&envelope, 0).unwrap()
}

/// Serves the frame as on a connection of `user`. Returns `None` if that closes the connection.
pub(super) async fn send(world: &World, user: &str, frame: Bytes) -> Option<EnvelopeResponse> {
    let listener = ListenerInfo { name: "PLAINTEXT".into(), role: ListenerRole::Client };
    let client = ClientInfo::new(world.address, listener, Principal::user(user));

    let mut stage = api::handle(world.broker.clone(), Arc::new(client), frame);
    poll_fn(|cx| stage.poll_answered(cx)).await;

    let Stage::Answered(Response::Send(response)) = stage else { return None };
    let frame = response.encoded.to_bytes().slice(LENGTH_BYTES..);
    Some(decode_response::<EnvelopeRequest>(frame, 0).unwrap().1)
}

#[test]
fn each_row_of_the_table_has_a_case() {
    let marks = Vec::from_iter(PROTOCOLS.iter().map(|protocol| protocol.mark));
    assert_eq!(marks, [&cases().map(|case| case.mark)[..], &[MIRROR]].concat());
}

#[tokio::test]
async fn each_protocol_needs_its_permission_and_no_other() {
    for case in cases() {
        let world = start().await;
        let creations = vec![
            case.acl("only-that", Permission::Allow, case.operation),
            case.acl("all-but-that", Permission::Allow, Operation::All),
            case.acl("all-but-that", Permission::Deny, case.operation),
        ];
        let created = world.connect().await.call(&CreateAclsRequest { creations }, 3).await;
        assert!(created.results.iter().all(|result| result.error_code == 0));

        let mark = case.mark.escape_ascii();
        for user in ["only-that", "all-but-that", "stranger"] {
            assert_eq!(case.is_served(&world, user).await, user == "only-that", "{mark}: {user}");

            // The registry asks the controller at a bounded rate whether its topic exists.
            world.pass(SECOND).await;
        }
    }
}

#[tokio::test]
async fn the_call_of_a_mirror_needs_write_and_alter_configs_on_its_topic() {
    const SOURCE: &str = "old/AAAAAAAAAAAAAAAAAAAAAg";
    let world = start().await;
    let options = [("mirror.source".to_owned(), Some(SOURCE.to_owned()))].into();
    let topic = NewTopic { name: "orders".to_owned(), options, ..NewTopic::default() };
    let creation = Creation::within_ms(5000).request(&[topic]);
    let topic_id = world.connect().await.call(&creation, 7).await.topics[0].topic_id;

    let on_orders = Case { mark: MIRROR, ..cases().into_iter().nth(2).unwrap() };
    let creations = vec![
        on_orders.acl("producer", Permission::Allow, Operation::Write),
        on_orders.acl("admin", Permission::Allow, Operation::AlterConfigs),
        on_orders.acl("mirror", Permission::Allow, Operation::Write),
        on_orders.acl("mirror", Permission::Allow, Operation::AlterConfigs),
    ];
    world.connect().await.call(&CreateAclsRequest { creations }, 3).await;
    world.pass(SECOND).await;

    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord::default());
    let records = batch.build();
    let denied = ErrorCode::TopicAuthorizationFailed;
    for (user, source, expected) in [
        ("stranger", SOURCE, denied),
        ("producer", SOURCE, denied),
        ("admin", SOURCE, denied),
        ("mirror", "other/AAAAAAAAAAAAAAAAAAAAAg", mirror::OTHER_SOURCE),
        ("mirror", SOURCE, ErrorCode::None),
        ("mirror", SOURCE, mirror::NOT_AT_END),
    ] {
        let source = Text::new(source);
        let append = PartitionAppend { topic_id, partition: 0, source, records: records.clone() };
        let call = AppendCall { timeout_ms: 5000, partitions: vec![append] }.encode().unwrap();

        let response = send(&world, user, frame(MIRROR, &call[MIRROR.len()..])).await.unwrap();
        let reply = AppendReply::decode(response.response_data.unwrap()).unwrap();
        assert_eq!(reply.error_codes, [expected.code()], "{user}");
    }
}

#[tokio::test]
async fn a_console_sends_only_the_calls_about_queues_and_clients_in_the_name_of_its_user() {
    let world = start().await;
    for case in cases() {
        let call = console::Call::Kafka(console::Frame(frame(case.mark, &case.body)));
        let refusal = console::serve(&world.broker, &super_user(), call).await.err();

        let is_for_users = [QUEUE, CLIENTS].contains(&case.mark);
        let expected = (!is_for_users).then_some(ErrorCode::InvalidRequest);
        assert_eq!(refusal, expected, "{}", case.mark.escape_ascii());
    }
}

#[tokio::test]
async fn an_unknown_mark_closes_the_connection_and_a_bad_body_gets_an_error() {
    let world = start().await;
    assert_eq!(send(&world, "ANONYMOUS", frame(b"\xff\xffqueue2", b"workers")).await, None);

    for case in cases().iter().filter(|case| !case.body.is_empty()) {
        let response = send(&world, "ANONYMOUS", frame(case.mark, b"\xff")).await.unwrap();
        assert_eq!(response.error_code, ErrorCode::InvalidRequest.code());
    }
}
