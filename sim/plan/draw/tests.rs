//! What the plans of many seeds must have, and which plans are refused.

use super::*;
use crate::clients::ConsumerPlan;

#[test]
fn a_plan_is_a_function_of_its_seed_and_survives_json() {
    for seed in 0..50 {
        let plan = Plan::draw(seed, 60_000);
        assert!(plan == Plan::draw(seed, 60_000));
        let json = serde_json::to_string(&plan).unwrap();
        assert!(serde_json::from_str::<Plan>(&json).unwrap() == plan);
    }
}

#[test]
fn a_plan_with_an_illegal_topic_name_is_refused() {
    let mut plan = Plan::draw(1, 1000);
    plan.topics[0].name.push(' ');
    let json = serde_json::to_string(&plan).unwrap();
    assert!(Plan::parse(&json).err().unwrap().contains("`topics` has the name"));
}

#[test]
fn a_plan_whose_clients_lack_their_topic_is_refused() {
    let json = serde_json::to_string(&Plan { topics: vec![], ..Plan::draw(1, 1000) }).unwrap();
    assert!(Plan::parse(&json).err().unwrap().contains("add it to `topics`"));
}

#[test]
fn a_plan_without_nodes_is_refused() {
    let json = serde_json::to_string(&Plan { nodes: vec![], ..Plan::draw(1, 1000) }).unwrap();
    assert!(Plan::parse(&json).err().unwrap().contains("needs a broker"));
}

#[test]
fn a_cluster_is_broken_between_its_nodes_and_a_majority_is_its_core() {
    let (mut parted, mut controllers_parted, mut all_at_once) = (0, 0, 0);
    let mut read_nearby = 0;
    for seed in 0..100 {
        let plan = Plan::draw_without_story(seed, 60_000, 3);
        let voters: Vec<usize> = plan.controllers().collect();
        let enough = if plan.has_dynamic_voters() { voters.len() } else { voters.len() / 2 + 1 };
        assert_eq!((plan.nodes.len(), plan.core.len()), (3, enough));
        assert!(plan.core.iter().all(|node| voters.contains(node)));
        assert!(plan.last_kill.as_ref().is_some_and(|last| !last.nodes.is_empty()));
        let near = |consumer: &ConsumerPlan| consumer.sessions && consumer.rack.is_some();
        read_nearby += u32::from(plan.consumers.iter().any(near));
        for pair in plan.faults.windows(2) {
            match (&pair[0].fault, &pair[1].fault) {
                (Fault::Cut { from: 0..3, to: 0..3, port: None, .. }, _) => parted += 1,
                (Fault::Cut { from: 0..3, to: 0..3, .. }, _) => controllers_parted += 1,
                (Fault::Kill { node: 0, .. }, Fault::Kill { node: 1, .. }) => {
                    all_at_once += u32::from(pair[0].at_ms == pair[1].at_ms);
                }
                _ => {}
            }
        }
    }
    assert!(parted > 0 && controllers_parted > 0 && all_at_once > 0 && read_nearby > 0);
}

#[test]
fn the_length_of_a_run_changes_no_configuration() {
    let (short, long) = (Plan::draw(5, 10_000), Plan::draw(5, 600_000));
    assert_eq!((&short.nodes, &short.topics), (&long.nodes, &long.topics));
    assert_eq!(short.producers.len(), long.producers.len());
    for (mut less, more) in short.producers.into_iter().zip(long.producers) {
        assert!(more.bursts.starts_with(&less.bursts[..less.bursts.len() - 1]));
        less.bursts = more.bursts.clone();
        assert_eq!(less, more);
    }
    for (mut less, more) in short.consumers.into_iter().zip(long.consumers) {
        less.turns = more.turns.clone();
        assert_eq!(less, more);
    }
}

#[test]
fn a_long_run_has_no_more_records_than_it_is_worth() {
    for seed in 0..100 {
        let plan = Plan::draw(seed, 600_000);
        let bursts = plan.producers.iter().flat_map(|producer| &producer.bursts);
        let records: u32 = bursts.flat_map(|burst| &burst.batches).sum();
        assert!((100..25_000).contains(&records), "{records} records in seed {seed}");
    }
}

#[test]
fn every_kind_of_work_is_drawn() {
    let plans: Vec<_> = (0..100).map(|seed| Plan::draw(seed, 60_000)).collect();
    let mut kinds: BTreeMap<String, u32> = BTreeMap::new();
    let mut count = |kind: String| *kinds.entry(kind).or_default() += 1;
    for plan in &plans {
        for producer in &plan.producers {
            count(format!("acks {}", producer.acks));
            count(format!("idempotent {}", producer.idempotent));
            count(format!("retries {}", producer.retries));
            count(format!("{:?}", producer.shape));
            let sent_again = producer.bursts.iter().any(|burst| burst.resend > 0);
            count(format!("resend {sent_again}"));
            let several = producer.together && producer.partitions.len() > 1;
            count(format!("together {several}"));
        }
        for consumer in &plan.consumers {
            count(format!("sessions {}", consumer.sessions));
            consumer.turns.iter().for_each(|turn| count(word(&turn.to)));
        }
        let steps = plan.admins.iter().flat_map(|admin| &admin.steps);
        steps.for_each(|step| count(word(&step.act)));
        let visits = plan.peers.iter().flat_map(|peer| &peer.visits);
        visits.for_each(|visit| count(visit.manner.name().to_string()));
        let steps = plan.models.iter().flat_map(|model| &model.steps);
        steps.for_each(|step| count(step.action.name().to_string()));
        for index in 0..plan.topics.len() {
            let expected = plan.expected(index);
            count(format!("retention {}", expected.retention));
            count(format!("append_time {}", expected.append_time));
            count(format!("producers_expire {}", expected.producers_expire));
        }
    }
    let wanted = "acks -1, acks 0, acks 1, idempotent true, idempotent false, retries true, \
                  retries false, Full, Bare, Tombstone, Headers, resend true, together true, \
                  sessions true, sessions false, Start, End, Back, Between, Restart, Create, \
                  Delete, Grow, Configure, DeleteRecords, Describe, DescribeConfigs, garbage, \
                  oversized, truncated, half, silent, greedy, break_off, retention true, \
                  retention false, append_time true, producers_expire true, produce, fetch, \
                  fetch_in_session, list_offsets, offset_for_leader_epoch, delete_records, \
                  metadata, configure, create_partitions, recreate";
    for kind in wanted.split(", ") {
        assert!(kinds.contains_key(kind), "{kind} is never drawn: {kinds:?}");
    }
}

/// The variant's name.
fn word(variant: &impl std::fmt::Debug) -> String {
    let text = format!("{variant:?}");
    text.split([' ', '{']).next().unwrap().to_string()
}

#[test]
fn a_plan_with_an_unknown_field_or_another_format_is_refused() {
    let mut edited = serde_json::to_value(Plan::draw(1, 1000)).unwrap();
    edited["nodes"][0]["option"] = serde_json::json!({});
    let refusal = Plan::parse(&edited.to_string()).err().unwrap();
    assert!(refusal.ends_with("unknown fields nodes.0.option"), "{refusal}");

    assert!(Plan::parse(r#"{"format":2}"#).err().unwrap().contains("`format` is 2"));
    assert!(Plan::parse("{}").is_err() && Plan::parse("[]").is_err());
}
