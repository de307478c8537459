use ottla_base::types::{BrokerEpoch, IncarnationId, TopicId};

use super::*;
use crate::topic::LeaderRecoveryState;

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn broker(id: i32) -> BrokerRegistration {
    BrokerRegistration {
        id: NodeId(id),
        epoch: BrokerEpoch(1),
        incarnation: IncarnationId([1; 16]),
        endpoints: vec![],
        features: BTreeMap::new(),
        rack: None,
        fenced: false,
        in_controlled_shutdown: false,
        is_migrating_zk: false,
        directories: vec![],
        cordoned_directories: None,
    }
}

fn partition(leader: i32, isr: &[i32]) -> PartitionRegistration {
    let leader = (leader >= 0).then_some(NodeId(leader));
    PartitionRegistration {
        replicas: nodes(&[1, 2, 3]),
        isr: nodes(isr),
        leader,
        ..Default::default()
    }
}

/// Three brokers, and topics `t0`, `t1` and so on whose partitions are all alike.
fn image(topics: u16, partitions: i32, each: &PartitionRegistration) -> MetadataImage {
    let mut image = MetadataImage::default();
    image.brokers.extend((1..=3).map(|id| (NodeId(id), Arc::new(broker(id)))));
    for nth in 0..topics {
        let id = TopicId((u128::from(nth) + 9).to_be_bytes());
        let mut topic =
            Topic { id, name: format!("t{nth}").into(), partitions: Default::default() };
        (0..partitions).for_each(|index| assert!(topic.set_partition(index, each.clone())));
        image.topic_ids.insert(topic.name.clone(), id);
        image.topics.insert(id, Arc::new(topic));
    }
    image
}

fn with_broker(mut image: MetadataImage, broker: BrokerRegistration) -> MetadataImage {
    image.brokers.insert(broker.id, Arc::new(broker));
    image
}

fn lines(old: &MetadataImage, new: &MetadataImage) -> Vec<String> {
    let line = |event: Event| {
        let Event { what, name, count, from, to, why, .. } = event;
        let [from, to, why] = [from, to, why].map(Option::unwrap_or_default);
        format!("{what}|{name}|{count}|{from}|{to}|{why}")
    };
    between(old, new, 100).into_iter().map(line).collect()
}

#[test]
fn a_failover_names_the_partition_the_brokers_and_the_reason() {
    let old = image(1, 1, &partition(1, &[1, 2, 3]));
    let new = image(1, 1, &partition(2, &[2, 3]));
    let new = with_broker(new, BrokerRegistration { fenced: true, ..broker(1) });
    let expected = [
        "broker fenced|1|1|||it has stopped or is silent",
        "leader changed|t0-0|1|1|2|broker 1 is fenced",
        "ISR shrank|t0-0|1|[1,2,3]|[2,3]|broker 1 is fenced",
    ];
    assert_eq!(lines(&old, &new), expected);
    assert_eq!(lines(&new, &new), [""; 0]);
}

#[test]
fn a_return_is_told_as_registration_catch_up_and_preferred_election() {
    let old = image(1, 1, &partition(2, &[2, 3]));
    let old =
        with_broker(old, BrokerRegistration { fenced: true, epoch: BrokerEpoch(0), ..broker(1) });
    let expected = [
        "broker registered|1|1|||it has restarted",
        "broker unfenced|1|1|||it has the metadata",
        "leader changed|t0-0|1|2|1|preferred leader",
        "ISR expanded|t0-0|1|[2,3]|[2,3,1]|broker 1 has caught up",
    ];
    assert_eq!(lines(&old, &image(1, 1, &partition(1, &[2, 3, 1]))), expected);
}

#[test]
fn an_unclean_election_and_a_lost_partition_are_warnings() {
    let (led, offline) = (image(1, 1, &partition(1, &[1])), image(1, 1, &partition(-1, &[1])));
    let leader_recovery_state = LeaderRecoveryState::Recovering;
    let unclean =
        image(1, 1, &PartitionRegistration { leader_recovery_state, ..partition(2, &[2]) });
    assert!(between(&led, &offline, 100)[0].is_warning);
    assert!(between(&offline, &unclean, 100)[0].is_warning);
    assert!(!between(&offline, &led, 100)[0].is_warning);
}

#[test]
fn ten_thousand_partitions_give_a_summary() {
    for (topics, partitions) in [(1, 10_000), (10_000, 1), (200, 50)] {
        let old = image(topics, partitions, &partition(1, &[1, 2, 3]));
        let events = between(&old, &image(topics, partitions, &partition(1, &[1, 2])), 100);
        let [event] = &events[..] else { panic!("{} lines", events.len()) };
        assert_eq!((event.what, event.count), ("ISR shrank", 10_000));
        assert!(
            event.name.starts_with("t0-0, t") && event.name.ends_with(", ..."),
            "{}",
            event.name
        );
        assert!(event.name.len() < 100);
    }
}

#[test]
fn topics_and_options_are_named_and_unknown_values_are_hidden() {
    let each = partition(1, &[1, 2, 3]);
    let (none, one, mut grown) = (image(0, 0, &each), image(1, 2, &each), image(1, 3, &each));
    let set = |key: &str, value: &str| Arc::new(BTreeMap::from([(key.into(), value.into())]));
    grown.configs.insert(ConfigResource::topic("t0"), set("retention.ms", "5"));
    grown.configs.insert(ConfigResource::all_brokers(), set("plugin.password", "s3cret"));
    assert_eq!(lines(&none, &one), ["topic created|t0|1||2 partitions, replication factor 3|"]);
    let expected = [
        "option changed|retention.ms of topic t0|1|(default)|5|",
        "option changed|plugin.password of all brokers|1|(default)|(hidden)|",
        "partitions added|t0|1|2|3|",
    ];
    assert_eq!(lines(&one, &grown), expected);
    assert_eq!(lines(&one, &none), ["topic deleted|t0|1|||"]);
}

#[test]
fn a_reassignment_is_told_from_its_start_to_its_end() {
    let before = PartitionRegistration { replicas: nodes(&[1, 2]), ..partition(1, &[1, 2]) };
    let during = PartitionRegistration {
        replicas: nodes(&[1, 3, 2]),
        adding_replicas: nodes(&[3]),
        removing_replicas: nodes(&[2]),
        ..before.clone()
    };
    let after = PartitionRegistration { replicas: nodes(&[1, 3]), ..partition(1, &[1, 3]) };
    let [before, during, after] = [before, during, after].map(|it| image(1, 1, &it));
    assert_eq!(lines(&before, &during), ["reassignment started|t0-0|1|[1,2]|[1,3]|"]);
    assert_eq!(lines(&during, &before), ["reassignment cancelled|t0-0|1|[1,3,2]|[1,2]|"]);
    let end = lines(&during, &after);
    assert_eq!(end[0], "reassignment completed|t0-0|1|[1,3,2]|[1,3]|");
    assert_eq!(end[1], "ISR shrank|t0-0|1|[1,2]|[1,3]|broker 2 is no longer a replica");
}
