//! Compares what the registry serves with a replay of its log, as compaction has left that.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::types::Offset;
use ottla_config::values::schemas::TOPIC;
use ottla_coordinator::schemas::Registry;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::records::batch::Batch;
use ottla_schema::rest::Call;
use ottla_sim_invariants::Invariant;
use ottla_sim_invariants::cases::Rule;
use serde_json::Value;

use super::Actor;

const ALL_VERSIONS: &str = "/schemas?deleted=true";
const EAGER_COMPACTION: [(&str, &str); 2] =
    [("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0")];

impl<E: Env> Actor<'_, E> {
    pub(super) async fn audit(&mut self) {
        let Ok(topics) = self.client.topics().await else { return };
        let Some(topic) = topics.iter().find(|topic| topic.name == TOPIC) else { return };
        if !self.is_compacting {
            self.is_compacting = self.client.call(None, &eager_compaction()).await.is_ok();
        }
        let Some(leader) = topic.leaders[0] else { return };
        let harness = &self.workload.harness;
        let Some(log) = harness.replica_log(leader, (topic.id, 0), Offset(0)) else { return };

        let served = self.send(leader.0 as usize - 1, "GET", ALL_VERSIONS, &Value::Null).await.ok();
        let is_unchanged =
            harness.replica_log(leader, (topic.id, 0), log.end).is_some_and(|later| {
                let mut added = later.batches.iter().filter(|batch| batch.base_offset() >= log.end);
                Arc::ptr_eq(&later.image, &log.image) && added.all(only_confirms)
            });
        let leads =
            log.image.topic(TOPIC).and_then(|topic| topic.partition(0)?.leader) == Some(leader);
        if !self.workload.judges(Rule::RegistryReplay, served.is_none() || !is_unchanged || !leads)
        {
            return;
        }

        let registry: Registry = log.replay().expect("it skips what it cannot read");
        let replayed =
            registry.read_offline(&Call::get(ALL_VERSIONS.to_string())).expect("it is a list");
        let replayed: Value = serde_json::from_str(&replayed).expect("it is JSON");
        let live = registry.read_offline(&Call::get("/schemas".to_string())).expect("it is a list");
        let live: Vec<Value> = serde_json::from_str(&live).expect("it is JSON");
        self.compare(served.expect("it is judged"), &replayed, &live);
    }

    fn compare(&self, served: Value, replayed: &Value, live: &[Value]) {
        let is_same_version = |one: &Value, other: &Value| {
            one["subject"] == other["subject"] && one["version"] == other["version"]
        };
        let is_live = |version: &Value| live.iter().any(|entry| is_same_version(entry, version));

        let mut entries = served.as_array().into_iter().flatten();
        let agrees = entries.all(|entry| entry["deleted"].is_null() == is_live(entry));
        if !agrees || served != *replayed {
            let evidence = format!(
                "the registry serves {served}, and its log has {replayed}, of which {live:?} are live"
            );
            return self.workload.broken(Invariant::RegistryMatchesLog, evidence);
        }

        let mut references =
            live.iter().filter_map(|entry| entry["references"].as_array()).flatten();
        if let Some(dangling) = references.find(|reference| !is_live(reference)) {
            self.workload.broken(
                Invariant::SchemaRulesHold,
                format!("a live schema refers to {dangling}, which is deleted"),
            );
        }
    }
}

/// A read appends a record without a value.
fn only_confirms(batch: &Batch) -> bool {
    let is_noop = |key: &[u8]| key == br#"{"keytype":"NOOP","magic":0}"#;
    batch
        .records(1 << 20)
        .all(|record| record.is_ok_and(|record| record.key.is_some_and(|key| is_noop(&key))))
}

fn eager_compaction() -> IncrementalAlterConfigsRequest {
    let set = |(name, value): (&'static str, &'static str)| AlterableConfig {
        name: name.into(),
        config_operation: 0,
        value: Some(value.into()),
    };
    let topic = AlterConfigsResource {
        resource_type: 2,
        resource_name: TOPIC.into(),
        configs: EAGER_COMPACTION.map(set).into(),
    };
    IncrementalAlterConfigsRequest { resources: vec![topic], validate_only: false }
}
