//! Codes and words as a real Kafka 4.4.0 gave them.

use ottla_base::limits::steps;
use ottla_base::types::{DirectoryId, NodeId, TopicId};
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopicConfig,
};

use super::*;
use crate::testing::TestController;

fn topic(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    let name = Text::new(name);
    CreatableTopic { name, num_partitions, replication_factor, ..CreatableTopic::default() }
}

fn assigned(name: &str, counts: (i32, i16), assignments: &[(i32, &[i32])]) -> CreatableTopic {
    let assignment = |&(partition_index, brokers): &(i32, &[i32])| CreatableReplicaAssignment {
        partition_index,
        broker_ids: brokers.to_vec(),
    };
    let assignments = assignments.iter().map(assignment).collect();
    CreatableTopic { assignments, ..topic(name, counts.0, counts.1) }
}

fn configured(name: &str, configs: &[(&str, Option<&str>)]) -> CreatableTopic {
    let config = |&(name, value): &(&str, Option<&str>)| CreatableTopicConfig {
        name: Text::new(name),
        value: value.map(Text::new),
    };
    CreatableTopic { configs: configs.iter().map(config).collect(), ..topic(name, 1, 1) }
}

fn request(topics: Vec<CreatableTopic>) -> CreateTopicsRequest {
    CreateTopicsRequest { topics, timeout_ms: 1000, validate_only: false }
}

/// Name, code and message of each topic.
fn created(
    controller: &mut TestController,
    topics: Vec<CreatableTopic>,
) -> Vec<(String, i16, String)> {
    let request = request(topics);
    let response = controller.handle(&request);
    let row = |topic: CreatableTopicResult| {
        let message = topic.error_message.map(|message| message.to_string());
        (topic.name.to_string(), topic.error_code, message.unwrap_or_default())
    };
    response.topics.into_iter().map(row).collect()
}

fn error(controller: &mut TestController, topic: CreatableTopic) -> (i16, String) {
    let [(_, code, message)] = &created(controller, vec![topic])[..] else { panic!("one answer") };
    (*code, message.clone())
}

#[test]
fn names_are_checked_with_kafkas_words() {
    let long = "a".repeat(250);
    let table = [
        ("", "Topic name is invalid: the empty string is not allowed".to_owned()),
        (".", "Topic name is invalid: '.' is not allowed".to_owned()),
        ("..", "Topic name is invalid: '..' is not allowed".to_owned()),
        (
            &long,
            format!("Topic name is invalid: the length of '{long}' is longer than the max allowed length 249"),
        ),
        (
            "a b",
            "Topic name is invalid: 'a b' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'".to_owned(),
        ),
    ];
    for (name, message) in table {
        assert_eq!(error(&mut TestController::with_broker(), topic(name, 1, 1)), (17, message));
    }
    let (code, message) = error(&mut TestController::with_broker(), topic(METADATA_TOPIC, 1, 1));
    assert_eq!(code, 42, "{message}");
    assert_eq!(error(&mut TestController::with_broker(), topic(&long[1..], 1, 1)).0, 0);
}

#[test]
fn each_topic_of_a_request_stands_for_itself() {
    let mut controller = TestController::with_broker();
    let names = ["a.b", "a_b", "twice", "twice", "plain"];
    let rows = created(&mut controller, names.map(|name| topic(name, 1, 1)).to_vec());
    let codes: Vec<(&str, i16)> = rows.iter().map(|(name, code, _)| (&**name, *code)).collect();
    assert_eq!(codes, [("a.b", 0), ("a_b", 0), ("twice", 42), ("plain", 0)]);
    assert_eq!(
        error(&mut controller, topic("plain", 1, 1)),
        (36, "Topic 'plain' already exists.".into())
    );
    controller.handle(&request(vec![topic("ab.c_d", 1, 1)]));
    let message = "Topic 'ab_c.d' collides with existing topic: ab.c_d";
    assert_eq!(error(&mut controller, topic("ab_c.d", 1, 1)), (17, message.into()));
}

#[test]
fn counts_are_defaults_or_positive() {
    let mut controller = TestController::with_broker();
    for (partitions, replicas, code) in
        [(0, 1, 37), (-2, 1, 37), (1, 0, 38), (1, -2, 38), (0, 0, 38), (1, 2, 38), (-1, -1, 0)]
    {
        let (found, message) = error(&mut controller, topic("counted", partitions, replicas));
        assert_eq!(found, code, "{partitions} {replicas}: {message}");
    }
    assert_eq!(controller.topic("counted").partition_count(), controller.settings.num_partitions);
}

#[test]
fn assignments_by_hand_must_fit() {
    let none: (i32, i16) = (-1, -1);
    type Case = ((i32, i16), &'static [(i32, &'static [i32])], i16, &'static str);
    let table: &[Case] = &[
        (
            (1, -1),
            &[(0, &[1])],
            42,
            "A manual partition assignment was specified, but numPartitions was not set to -1.",
        ),
        (
            (-1, 1),
            &[(0, &[1])],
            42,
            "A manual partition assignment was specified, but replication factor was not set to -1.",
        ),
        (
            none,
            &[(0, &[1]), (2, &[1])],
            39,
            "partitions should be a consecutive 0-based integer sequence",
        ),
        (none, &[(1, &[1])], 39, "partitions should be a consecutive 0-based integer sequence"),
        (
            none,
            &[(0, &[9])],
            39,
            "The manual partition assignment includes broker 9, but no such broker is registered.",
        ),
        (
            none,
            &[(0, &[1, 1])],
            39,
            "The manual partition assignment includes the broker 1 more than once.",
        ),
        (none, &[(0, &[])], 39, "The manual partition assignment includes an empty replica list."),
        (
            none,
            &[(0, &[1]), (0, &[1])],
            39,
            "Found multiple manual partition assignments for partition 0",
        ),
        (none, &[(1, &[1]), (0, &[1])], 0, ""),
    ];
    for &(counts, assignments, code, message) in table {
        let topic = assigned("by-hand", counts, assignments);
        assert_eq!(error(&mut TestController::with_broker(), topic), (code, message.to_owned()));
    }
}

#[test]
fn configurations_are_checked_before_anything_is_made() {
    type Case = (&'static [(&'static str, Option<&'static str>)], i16, &'static str);
    let table: &[Case] = &[
        (&[("nope", Some("1"))], 40, "Unknown topic config name: nope"),
        (
            &[("retention.ms", Some("x"))],
            40,
            "Invalid value x for configuration retention.ms: Not a number of type LONG",
        ),
        (&[("retention.ms", None)], 40, "Null value not supported for topic configs: retention.ms"),
        (
            &[("segment.bytes", Some("1"))],
            40,
            "Invalid value 1 for configuration segment.bytes: Value must be at least 1048576",
        ),
        (
            &[("max.compaction.lag.ms", Some("1")), ("min.compaction.lag.ms", Some("5"))],
            40,
            "conflict topic config setting min.compaction.lag.ms (5) > max.compaction.lag.ms (1)",
        ),
        (&[("retention.ms", Some("1")), ("retention.ms", Some("2"))], 0, ""),
    ];
    for &(configs, code, message) in table {
        let mut controller = TestController::with_broker();
        assert_eq!(error(&mut controller, configured("c", configs)), (code, message.to_owned()));
        assert_eq!(controller.image.topic("c").is_some(), code == 0);
    }
}

#[test]
fn a_new_topic_is_led_and_described() {
    let mut controller = TestController::with_broker();
    let requested = request(vec![CreatableTopic {
        num_partitions: 3,
        ..configured("new", &[("retention.ms", Some("5000"))])
    }]);
    let response = controller.handle(&requested);
    let result = &response.topics[0];
    assert_eq!((result.num_partitions, result.replication_factor), (3, 1));
    let configs = result.configs.as_ref().unwrap();
    let config = |name: &str| configs.iter().find(|config| &*config.name == name).unwrap();
    let retention = config("retention.ms");
    assert_eq!((retention.value.as_deref(), retention.config_source), (Some("5000"), 1));
    assert_eq!(config("segment.bytes").config_source, 5);
    let topic = controller.topic("new").clone();
    assert_eq!(topic.id, result.topic_id);
    for partition in topic.partitions.values() {
        assert_eq!(partition.leader, Some(NodeId(1)));
        assert_eq!(partition.isr, partition.replicas);
        assert_eq!(partition.directories, [DirectoryId([101; 16])], "its only directory");
    }
    assert_eq!(controller.image.topic_config("new", "retention.ms"), Some("5000"));
}

#[test]
fn validation_changes_nothing_and_says_the_same() {
    let mut controller = TestController::with_broker();
    let before = controller.image.clone();
    let requested = CreateTopicsRequest { validate_only: true, ..request(vec![topic("v", 2, 1)]) };
    let response = controller.handle(&requested);
    assert_eq!((response.topics[0].error_code, response.topics[0].num_partitions), (0, 2));
    assert_eq!(controller.image, before);
}

#[test]
fn one_request_has_a_limit() {
    let mut controller = TestController::with_broker();
    let message = "Unable to perform excessively large batch operation.";
    assert_eq!(error(&mut controller, topic("big", 10_000, 1)), (44, message.into()));
    let rows = created(&mut controller, vec![topic("b1", 6000, 1), topic("b2", 6000, 1)]);
    let message = "Excessively large number of partitions per request.";
    assert!(rows.iter().all(|(_, code, text)| (*code, &**text) == (44, message)), "{rows:?}");
    assert_eq!(error(&mut controller, topic("big", 9_999, 1)).0, 0);
    assert_eq!(controller.image.partition_count, 9_999);
}

fn deleted(
    controller: &mut TestController,
    topics: &[(Option<&str>, TopicId)],
) -> Vec<(i16, String)> {
    let state = |&(name, topic_id): &(Option<&str>, TopicId)| DeleteTopicState {
        name: name.map(Text::new),
        topic_id,
    };
    let topics = topics.iter().map(state).collect();
    let request = DeleteTopicsRequest { topics, timeout_ms: 1000, ..Default::default() };
    let response = controller.handle(&request);
    let text = |message: Option<Text>| message.map(|m| m.to_string()).unwrap_or_default();
    response.responses.into_iter().map(|r| (r.error_code, text(r.error_message))).collect()
}

#[test]
fn deletion_is_by_name_or_by_id() {
    let mut controller = TestController::with_broker();
    created(
        &mut controller,
        vec![configured("a", &[("retention.ms", Some("1"))]), topic("b", 1, 1)],
    );
    let (a, unknown) = (controller.topic("a").id, TopicId([9; 16]));
    let rows = deleted(
        &mut controller,
        &[
            (None, TopicId::ZERO),
            (Some("b"), unknown),
            (Some("nope"), TopicId::ZERO),
            (None, unknown),
            (Some("b"), TopicId::ZERO),
            (Some("b"), TopicId::ZERO),
            (None, a),
        ],
    );
    let codes: Vec<i16> = rows.iter().map(|(code, _)| *code).collect();
    assert_eq!(codes, [42, 42, 3, 100, 42, 0], "{rows:?}");
    assert!(controller.image.topic("a").is_none());
    assert_eq!(
        controller.image.topic_config("a", "retention.ms"),
        None,
        "its overrides go with it"
    );
    assert!(controller.image.topic("b").is_some());

    let b = controller.topic("b").id;
    let rows = deleted(&mut controller, &[(None, b), (Some("b"), TopicId::ZERO)]);
    assert_eq!(rows.iter().map(|(code, _)| *code).collect::<Vec<_>>(), [42], "{rows:?}");
    assert!(controller.image.topic("b").is_some(), "named and identified at once, it stays");

    created(&mut controller, vec![topic("a", 1, 1)]);
    assert_ne!(controller.topic("a").id, a, "created again, it is another topic");
    controller.settings.delete_topics = false;
    assert_eq!(deleted(&mut controller, &[(Some("a"), TopicId::ZERO)])[0].0, 73);
}

/// Topic, count, assignments by hand.
type Growth<'a> = (&'a str, i32, Option<&'a [&'a [i32]]>);

fn grown(controller: &mut TestController, requested: &[Growth<'_>]) -> Vec<(i16, String)> {
    let assignment = |brokers: &&[i32]| CreatePartitionsAssignment { broker_ids: brokers.to_vec() };
    let topic = |&(name, count, by_hand): &Growth<'_>| CreatePartitionsTopic {
        name: Text::new(name),
        count,
        assignments: by_hand.map(|by_hand| by_hand.iter().map(assignment).collect()),
    };
    let topics = requested.iter().map(topic).collect();
    let request = CreatePartitionsRequest { topics, timeout_ms: 1000, validate_only: false };
    let response = controller.handle(&request);
    let text = |message: Option<Text>| message.map(|m| m.to_string()).unwrap_or_default();
    response.results.into_iter().map(|r| (r.error_code, text(r.error_message))).collect()
}

#[test]
fn partitions_only_grow() {
    let mut controller = TestController::with_broker();
    created(&mut controller, vec![topic("t", 1, 1)]);
    type Case = (&'static str, i32, Option<&'static [&'static [i32]]>, i16, &'static str);
    let table: &[Case] = &[
        ("t", 1, None, 37, "Topic already has 1 partition(s)."),
        (
            "t",
            -1,
            None,
            37,
            "The topic t currently has 1 partition(s); -1 would not be an increase.",
        ),
        ("nope", 3, None, 3, ""),
        (
            "t",
            3,
            Some(&[&[1]]),
            39,
            "Attempted to add 2 additional partition(s), but only 1 assignment(s) were specified.",
        ),
        (
            "t",
            2,
            Some(&[&[9]]),
            39,
            "The manual partition assignment includes broker 9, but no such broker is registered.",
        ),
        ("t", 3, Some(&[&[1], &[1]]), 0, ""),
        ("t", 5, None, 0, ""),
    ];
    for &(name, count, by_hand, code, message) in table {
        assert_eq!(grown(&mut controller, &[(name, count, by_hand)]), [(code, message.to_owned())]);
    }
    assert_eq!(controller.topic("t").partition_count(), 5);
    assert_eq!(grown(&mut controller, &[("t", 6, None), ("t", 7, None)]).len(), 1, "answered once");
}

#[test]
fn replicas_lie_on_different_brokers_and_begin_in_sync_where_they_serve() {
    let mut controller = TestController::with_brokers(3);
    controller.pass(5);
    controller.beat_all(&[1, 3]);
    controller.pass(4);
    assert_eq!(error(&mut controller, topic("wide", 4, 3)), (0, String::new()));
    assert_eq!(error(&mut controller, topic("too-wide", 1, 4)).0, 38);
    for partition in controller.topic("wide").partitions.values() {
        assert_eq!(partition.replicas.iter().collect::<BTreeSet<_>>().len(), 3);
        let mut isr = partition.isr.clone();
        isr.sort_unstable();
        assert_eq!(isr, [NodeId(1), NodeId(3)], "2 is fenced");
        assert_eq!(partition.leader, partition.isr.first().copied());
    }
    let fenced = assigned("by-hand", (-1, -1), &[(0, &[1]), (1, &[2])]);
    let message = "All brokers specified in the manual partition assignment for partition 1 are fenced or in \
                   controlled shutdown.";
    assert_eq!(error(&mut controller, fenced), (39, message.into()));
    let uneven = assigned("by-hand", (-1, -1), &[(0, &[1, 2]), (1, &[3])]);
    assert_eq!(error(&mut controller, uneven).0, 39);
    assert_eq!(
        grown(&mut controller, &[("wide", 5, Some(&[&[1, 3]]))])[0].0,
        39,
        "it has 3 replicas"
    );
    assert_eq!(grown(&mut controller, &[("wide", 5, None)])[0].0, 0);
    assert_eq!(controller.partition("wide", 4).replicas.len(), 3);
}

#[test]
fn a_name_collides_only_while_the_other_topic_exists() {
    let mut controller = TestController::with_broker();
    controller.create("a.b", &[&[1]]);
    assert_eq!(error(&mut controller, topic("a_b", 1, 1)).0, 17);
    assert_eq!(error(&mut controller, topic("a_", 1, 1)).0, 0);

    let topic_id = controller.topic("a.b").id;
    controller.apply(&[RemoveTopicRecord { topic_id }.into()]);
    assert_eq!(error(&mut controller, topic("a_b", 1, 1)).0, 0);
}

#[test]
fn a_name_with_dots_is_not_compared_with_all_others() {
    let steps_beside = |existing: usize| {
        let dotted = |prefix: &str, count| {
            request((0..count).map(|n| topic(&format!("{prefix}.{n}"), 1, 1)).collect())
        };
        let mut controller = TestController::with_broker();
        controller.handle(&dotted("old", existing));

        controller.with_context(|context| steps::measure(|| _ = dotted("new", 10).decide(context)))
    };

    assert_eq!(steps_beside(200), steps_beside(20));
}

#[test]
fn a_request_looks_at_each_broker_once_for_its_cordon_and_once_for_its_rack() {
    let creation = request((0..10).map(|n| topic(&format!("t{n}"), 1, 1)).collect());
    let steps_among = |brokers| {
        let mut controller = TestController::with_brokers(brokers);
        controller.with_context(|context| steps::measure(|| _ = creation.decide(context)))
    };

    assert_eq!(steps_among(30) - steps_among(3), 2 * 27);
}
