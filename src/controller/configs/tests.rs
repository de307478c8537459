//! Codes and words as a real Kafka 4.4.0 gave them.

use ottla_base::limits::steps;
use ottla_protocol::messages::alter_configs_request as replacing;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;

use super::*;
use crate::testing::TestController;

const TOPIC: i8 = ConfigResource::TOPIC;
const BROKER: i8 = ConfigResource::BROKER;

fn controller() -> TestController {
    let mut controller = TestController::with_broker();
    let topic = |name| CreatableTopic {
        name: Text::new(name),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let topics = vec![topic("a"), topic("b")];
    let request = CreateTopicsRequest { topics, timeout_ms: 1, validate_only: false };
    controller.handle(&request);
    controller
}

type Change<'a> = (&'a str, i8, Option<&'a str>);

fn alter(
    controller: &mut TestController,
    resources: &[(i8, &str, &[Change<'_>])],
) -> Vec<(i16, String)> {
    let config = |&(name, config_operation, value): &Change<'_>| AlterableConfig {
        name: Text::new(name),
        config_operation,
        value: value.map(Text::new),
    };
    let resource = |&(resource_type, name, configs): &(i8, &str, &[Change<'_>])| {
        let configs = configs.iter().map(config).collect();
        AlterConfigsResource { resource_type, resource_name: Text::new(name), configs }
    };
    let resources = resources.iter().map(resource).collect();
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    let response = controller.handle(&request);
    let text = |message: Option<Text>| message.map(|m| m.to_string()).unwrap_or_default();
    response.responses.into_iter().map(|r| (r.error_code, text(r.error_message))).collect()
}

#[test]
fn refuses_with_kafkas_codes_and_words() {
    const MS: &str = "retention.ms";
    let table: &[(i8, &str, &[Change<'_>], i16, &str)] = &[
        (TOPIC, "nope", &[(MS, SET, Some("5"))], 3, "The topic 'nope' does not exist."),
        (TOPIC, "", &[(MS, SET, Some("5"))], 42, "Default topic resources are not allowed."),
        (TOPIC, "a", &[(MS, SET, None)], 42, "Null value not supported for : retention.ms"),
        (TOPIC, "a", &[("nope", SET, Some("1"))], 40, "Unknown topic config name: nope"),
        (
            TOPIC,
            "a",
            &[(MS, SET, Some("x"))],
            40,
            "Invalid value x for configuration retention.ms: Not a number of type LONG",
        ),
        (
            TOPIC,
            "a",
            &[(MS, APPEND, Some("5"))],
            40,
            "Can't APPEND to key retention.ms because its type is not LIST.",
        ),
        (
            TOPIC,
            "a",
            &[(MS, SET, Some("5")), (MS, SET, Some("6"))],
            42,
            "Error due to duplicate config keys",
        ),
        (TOPIC, "a", &[(MS, 9, Some("5"))], -1, ""),
        (BROKER, "abc", &[], 42, "Node id must be an integer, but it is: abc"),
        (BROKER, "2", &[], 42, "Unexpected broker id, expected 1, but received 2"),
        (
            BROKER,
            "",
            &[("node.id", SET, Some("5"))],
            42,
            "Cannot update these configs dynamically: [node.id]",
        ),
        (
            BROKER,
            "1",
            &[("min.insync.replicas", SET, Some("1"))],
            40,
            "Broker-level min.insync.replicas cannot be altered while ELR is enabled.",
        ),
        (
            BROKER,
            "",
            &[("min.insync.replicas", DELETE, None)],
            40,
            "Cluster-level min.insync.replicas cannot be removed while ELR is enabled.",
        ),
        (3, "x", &[], 42, "Unknown resource type 3"),
        (16, "", &[], 42, "Subscription name can't be empty"),
        (32, "", &[], 42, "Default group resources are not allowed."),
        (32, "g", &[("nope", SET, Some("1"))], 40, "Unknown group config name: nope"),
    ];
    for &(kind, name, changes, code, message) in table {
        let mut controller = controller();
        let before = controller.image.clone();
        assert_eq!(alter(&mut controller, &[(kind, name, changes)]), [(code, message.to_owned())]);
        assert_eq!(controller.image, before, "{message}");
    }
}

#[test]
fn a_resource_named_twice_is_refused_both_times_and_others_are_not() {
    let mut controller = controller();
    let set: &[Change<'_>] = &[("retention.ms", SET, Some("5"))];
    let rows = alter(&mut controller, &[(TOPIC, "a", set), (TOPIC, "b", set), (TOPIC, "a", set)]);
    let codes: Vec<i16> = rows.iter().map(|(code, _)| *code).collect();
    assert_eq!(codes, [42, 0, 42]);
    assert_eq!(controller.image.topic_config("a", "retention.ms"), None);
    assert_eq!(controller.image.topic_config("b", "retention.ms"), Some("5"));
}

#[test]
fn lists_grow_and_shrink() {
    let mut controller = controller();
    let steps: &[(i8, &str, &str)] = &[
        (APPEND, "compact", "delete,compact"),
        (APPEND, "compact", "delete,compact"),
        (SUBTRACT, "delete", "compact"),
        (SUBTRACT, "delete", "compact"),
        (SET, "delete", "delete"),
    ];
    for &(operation, value, expected) in steps {
        let change: &[Change<'_>] = &[("cleanup.policy", operation, Some(value))];
        assert_eq!(alter(&mut controller, &[(TOPIC, "a", change)])[0].0, 0);
        assert_eq!(controller.image.topic_config("a", "cleanup.policy"), Some(expected));
    }
    assert_eq!(
        alter(&mut controller, &[(TOPIC, "a", &[("cleanup.policy", DELETE, None)])])[0].0,
        0
    );
    assert_eq!(controller.image.topic_config("a", "cleanup.policy"), None);
    assert_eq!(alter(&mut controller, &[(TOPIC, "a", &[("nope", DELETE, None)])])[0].0, 0);
}

#[test]
fn the_older_request_replaces_everything() {
    let mut controller = controller();
    let set: &[Change<'_>] = &[("retention.ms", SET, Some("5")), ("segment.ms", SET, Some("7"))];
    alter(&mut controller, &[(TOPIC, "a", set)]);
    let config = |name, value| replacing::AlterableConfig {
        name: Text::new(name),
        value: Some(Text::new(value)),
    };
    let resource = replacing::AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: Text::new("a"),
        configs: vec![config("retention.ms", "6")],
    };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
    let response = controller.handle(&request);
    assert_eq!(response.responses[0].error_code, 0);
    assert_eq!(controller.image.topic_config("a", "retention.ms"), Some("6"));
    assert_eq!(controller.image.topic_config("a", "segment.ms"), None);
}

#[test]
fn what_is_not_used_yet_is_stored() {
    let mut controller = controller();
    let metrics: &[Change<'_>] = &[("interval.ms", SET, Some("1000"))];
    let group: &[Change<'_>] = &[("consumer.session.timeout.ms", SET, Some("50000"))];
    let custom: &[Change<'_>] = &[("nope.x", SET, Some("1"))];
    let rows =
        alter(&mut controller, &[(16, "m", metrics), (32, "g", group), (BROKER, "1", custom)]);
    assert!(rows.iter().all(|(code, _)| *code == 0), "{rows:?}");
    assert_eq!(controller.image.configs.len(), 3);
}

#[test]
fn any_registered_broker_has_options_of_its_own() {
    let mut controller = TestController::with_brokers(2);
    let set: &[Change<'_>] = &[("message.max.bytes", SET, Some("5"))];
    assert_eq!(alter(&mut controller, &[(BROKER, "2", set)])[0].0, 0);
    let of = |id| controller.image.broker_config(NodeId(id), "message.max.bytes");
    assert_eq!((of(1), of(2)), (None, Some("5")));
    let threads: &[Change<'_>] = &[("num.io.threads", SET, Some("16"))];
    assert_eq!(alter(&mut controller, &[(BROKER, "2", threads)])[0].0, 0);
    let doubled: &[Change<'_>] = &[("num.io.threads", SET, Some("32"))];
    assert_eq!(alter(&mut controller, &[(BROKER, "2", doubled)])[0].0, 0, "twice what 2 has");
    assert_eq!(alter(&mut controller, &[(BROKER, "1", doubled)])[0].0, 42, "four times what 1 has");
}

#[test]
fn a_change_of_durability_begins_leader_epochs_where_there_are_followers() {
    let mut controller = TestController::with_brokers(2);
    controller.create("a", &[&[1, 2]]);
    controller.create("b", &[&[2, 1]]);
    controller.create("alone", &[&[1]]);
    let mut epochs_after = |kind, resource, name| {
        alter(&mut controller, &[(kind, resource, &[(name, SET, Some("1"))])]);
        ["a", "b", "alone"].map(|topic| controller.partition(topic, 0).leader_epoch.0)
    };
    assert_eq!(epochs_after(TOPIC, "a", "retention.ms"), [0, 0, 0]);
    assert_eq!(epochs_after(TOPIC, "a", "flush.messages"), [1, 0, 0]);
    assert_eq!(epochs_after(BROKER, "", "log.flush.interval.messages"), [1, 1, 0]);
}

#[test]
fn no_record_clears_eligible_replicas_where_there_are_none() {
    let mut controller = controller();
    controller.configure("a", MIN_ISR, "2");
    let before = controller.image.provenance.end;
    alter(&mut controller, &[(TOPIC, "a", &[(MIN_ISR, SET, Some("1"))])]);
    assert_eq!(controller.image.provenance.end.0, before.0 + 1);
}

#[test]
fn a_leader_that_knows_an_older_minimum_of_in_sync_replicas_has_an_older_partition_epoch() {
    let mut controller = TestController::with_brokers(2);
    controller.create("a", &[&[1, 2]]);
    controller.create("b", &[&[2, 1]]);
    let mut epochs_after = |kind, resource| {
        alter(&mut controller, &[(kind, resource, &[(MIN_ISR, SET, Some("2"))])]);
        let partitions = ["a", "b"].map(|topic| controller.partition(topic, 0).clone());
        partitions.map(|partition| (partition.leader_epoch.0, partition.partition_epoch))
    };
    assert_eq!(epochs_after(TOPIC, "a"), [(0, 1), (0, 0)]);
    assert_eq!(epochs_after(BROKER, ""), [(0, 1), (0, 1)]);
}

#[test]
fn a_partition_without_a_leader_keeps_its_candidates_when_the_minimum_changes() {
    let mut controller = TestController::with_brokers(2);
    controller.create("a", &[&[1, 2]]);
    let waiting = PartitionChangeRecord {
        topic_id: controller.topic("a").id,
        partition_id: 0,
        leader: -1,
        isr: Some(vec![]),
        eligible_leader_replicas: Some(vec![2]),
        last_known_elr: Some(vec![1]),
        ..PartitionChangeRecord::default()
    };
    controller.apply(&[waiting.into()]);
    for (kind, resource) in [(TOPIC, "a"), (BROKER, "")] {
        alter(&mut controller, &[(kind, resource, &[(MIN_ISR, SET, Some("2"))])]);
        let partition = controller.partition("a", 0);
        assert_eq!((partition.elr, partition.last_known_elr), (vec![NodeId(2)], vec![NodeId(1)]));
    }
}

#[test]
fn changes_that_no_record_or_no_batch_can_hold_are_refused() {
    let mut controller = controller();
    let name = "leader.replication.throttled.replicas";
    let list = |broker| (0..3000).map(|it| format!("{it}:{broker}")).collect::<Vec<_>>().join(",");
    let codes = [(SET, 1), (APPEND, 2)].map(|(operation, broker)| {
        alter(&mut controller, &[(TOPIC, "a", &[(name, operation, Some(&list(broker)))])])[0].0
    });
    assert_eq!(codes, [0, ErrorCode::InvalidConfig.code()]);
    let names: Vec<String> = (0..200).map(|it| format!("option{it}")).collect();
    let changes: Vec<_> = names.iter().map(|name| (&**name, SET, Some("1"))).collect();
    let broker = format!("{}1", "0".repeat(30_000));
    let refused = alter(&mut controller, &[(BROKER, &broker, &changes)]);
    assert_eq!(refused[0].0, ErrorCode::PolicyViolation.code());
}

#[test]
fn new_epochs_that_need_several_batches_are_one_transaction() {
    use MetadataRecord::{BeginTransaction, Config, EndTransaction};
    let mut controller = TestController::with_brokers(2);
    for topic in ["a", "b"] {
        controller.create(topic, &vec![&[1, 2][..]; BATCH_RECORDS_MAX / 2]);
    }
    let mut decide = |resource_type, resource, option| {
        let (name, value) = (Text::new(option), Some(Text::new("1")));
        let configs = vec![AlterableConfig { name, config_operation: SET, value }];
        let resource_name = Text::new(resource);
        let resources = vec![AlterConfigsResource { resource_type, resource_name, configs }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        controller.with_context(|context| request.decide(context)).records
    };
    assert!(matches!(decide(TOPIC, "a", FLUSH_MESSAGES)[..], [Config(_), ..]));
    let of_all = decide(BROKER, "", "log.flush.interval.messages");
    assert!(matches!(of_all[..], [BeginTransaction(_), Config(_), .., EndTransaction(_)]));
}

#[test]
fn a_change_of_a_topics_minimum_looks_at_no_other_topic() {
    let steps_beside = |others: usize| {
        let mut controller = controller();
        (0..others).for_each(|n| controller.create(&format!("other-{n}"), &[&[1]]));
        let change = [(MIN_ISR, SET, Some("2"))];

        let mut results = Vec::new();
        let steps = steps::measure(|| results = alter(&mut controller, &[(TOPIC, "a", &change)]));
        assert_eq!(results, [(0, String::new())]);
        steps
    };

    assert_eq!(steps_beside(100), steps_beside(10));
}
