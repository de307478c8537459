//! Options of the model's topics: changed while they are in use, and described.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
};
use ottla_protocol::messages::{
    alter_configs_request as replace, alter_configs_response as replaced,
    incremental_alter_configs_request as alter, incremental_alter_configs_response as altered,
};
use ottla_protocol::wire::Text;
use ottla_sim_world::prng::Prng;

use super::ModelClient;
use super::call::{Failure, check_codes, compare};

/// Of a resource with a configuration, and of where a value comes from.
const TOPIC: i8 = 2;
pub const SOURCE_TOPIC: i8 = 1;

const SET: i8 = 0;
const DELETE: i8 = 1;

/// What a topic may have set; none of it lets go of records.
pub const CONFIGS: [(&str, &[&str]); 9] = [
    ("flush.messages", &["1", "1", "1000", "9223372036854775807"]),
    ("segment.bytes", &["1048576", "1073741824"]),
    ("segment.index.bytes", &["24", "120", "10485760"]),
    ("segment.ms", &["500", "5000", "604800000"]),
    ("index.interval.bytes", &["0", "100", "4096"]),
    ("max.message.bytes", &["16000", "1048588"]),
    ("compression.type", &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("file.delete.delay.ms", &["0", "60000"]),
];

/// Every record counts once it is synced.
const TIGHT: (&str, &[&str]) = ("flush.messages", &["1"]);

impl<E: Env> ModelClient<'_, E> {
    pub async fn configure(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let was_relaxed = self.topic().may_lose_records();
        // Tightened as often as loosened.
        let tightens = was_relaxed && prng.happens(0.5);
        let (name, values) = if tightens { TIGHT } else { *prng.pick(&CONFIGS) };
        let drawn = prng.pick(values).to_string();
        let value = (!prng.happens(0.2)).then_some(drawn);
        let mut configs = self.topic().configs.clone();
        match &value {
            Some(value) => configs.insert(name.to_string(), value.clone()),
            None => configs.remove(name),
        };
        let validate_only = prng.happens(0.1);
        self.is_changing = true;
        if prng.happens(0.7) {
            self.alter(name, value.as_deref(), validate_only, prng).await?;
        } else {
            self.replace(&configs, validate_only, prng).await?;
        }
        self.is_changing = false;
        if !validate_only {
            self.topic.as_mut().expect("it was configured").configs = configs;
        }
        if was_relaxed && !self.topic().may_lose_records() {
            self.check_synced().await?;
        }
        self.describe_configs(prng).await
    }

    async fn alter(
        &mut self,
        name: &str,
        value: Option<&str>,
        validate_only: bool,
        prng: &mut Prng,
    ) -> Result<(), Failure> {
        let resource_name = Text::new(&self.topic().name);
        let version = prng.between(0..2) as i16;
        let config = alter::AlterableConfig {
            name: Text::new(name),
            config_operation: if value.is_some() { SET } else { DELETE },
            value: value.map(Text::new),
        };
        let resource = alter::AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: resource_name.clone(),
            configs: vec![config],
        };
        let request =
            alter::IncrementalAlterConfigsRequest { resources: vec![resource], validate_only };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes(answer.responses.iter().map(|it| it.error_code), &[])?;
        let done = altered::AlterConfigsResourceResponse {
            error_message: None,
            resource_type: TOPIC,
            resource_name,
            ..altered::AlterConfigsResourceResponse::default()
        };
        let wanted = altered::IncrementalAlterConfigsResponse {
            responses: vec![done],
            ..Default::default()
        };
        compare(&request, version, &answer, &wanted)
    }

    /// All options at once: those that are not named go back to their defaults.
    async fn replace(
        &mut self,
        configs: &BTreeMap<String, String>,
        validate_only: bool,
        prng: &mut Prng,
    ) -> Result<(), Failure> {
        let resource_name = Text::new(&self.topic().name);
        let version = prng.between(0..3) as i16;
        let config = |(name, value): (&String, &String)| replace::AlterableConfig {
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        let resource = replace::AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: resource_name.clone(),
            configs: configs.iter().map(config).collect(),
        };
        let request = replace::AlterConfigsRequest { resources: vec![resource], validate_only };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes(answer.responses.iter().map(|it| it.error_code), &[])?;
        let done = replaced::AlterConfigsResourceResponse {
            error_message: None,
            resource_type: TOPIC,
            resource_name,
            ..replaced::AlterConfigsResourceResponse::default()
        };
        let wanted = replaced::AlterConfigsResponse { responses: vec![done], ..Default::default() };
        compare(&request, version, &answer, &wanted)
    }

    /// Nobody is told that a topic is synced before its records are.
    async fn check_synced(&mut self) -> Result<(), Failure> {
        let topic = self.topic();
        let mut logs = (0..topic.logs.len()).map(|partition| format!("{}-{partition}", topic.name));
        let Some(unsynced) = logs.find(|log| !self.workload.harness.is_synced(log)) else {
            return Ok(());
        };
        // Its directory may have failed: then nobody may read it.
        self.is_readable().await?;
        Err(Failure::Wrong(format!("{unsynced} is synced by its options, and not on the disk")))
    }

    async fn describe_configs(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(1..5) as i16;
        let keys = || CONFIGS.iter().take(4).map(|(name, _)| Text::new(name)).collect();
        let resource = DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: Text::new(&self.topic().name),
            configuration_keys: prng.happens(0.5).then(keys),
        };
        let request = DescribeConfigsRequest {
            resources: vec![resource.clone()],
            include_synonyms: prng.happens(0.5),
            include_documentation: version >= 3 && prng.happens(0.5),
        };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes(answer.results.iter().map(|it| it.error_code), &[])?;
        let configs = answer.results.first().map(|it| it.configs.clone()).unwrap_or_default();
        let is_asked = |name: &str| match &resource.configuration_keys {
            Some(keys) => keys.iter().any(|key| key.as_str() == name),
            None => true,
        };
        let topic = self.topic();
        let set = topic.configs.iter().filter(|(name, _)| is_asked(name)).count();
        let wrong = configs.iter().find(|config| match topic.config(&config.name) {
            Some(value) => !is_set_to(config, value, request.include_synonyms),
            None => config.config_source == SOURCE_TOPIC || !is_asked(&config.name),
        });
        let shown = configs.iter().filter(|config| config.config_source == SOURCE_TOPIC).count();
        if wrong.is_some() || shown != set {
            let evidence = format!("{:?} are set, and described is {configs:?}", topic.configs);
            return Err(Failure::Wrong(evidence));
        }
        let result = DescribeConfigsResult {
            error_message: Some(Text::default()),
            resource_type: TOPIC,
            resource_name: resource.resource_name,
            configs,
            ..DescribeConfigsResult::default()
        };
        let wanted = DescribeConfigsResponse { results: vec![result], throttle_time_ms: 0 };
        compare(&request, version, &answer, &wanted)
    }
}

fn is_set_to(config: &DescribeConfigsResourceResult, value: &str, with_synonyms: bool) -> bool {
    let first = config.synonyms.first();
    let is_first = first.is_some_and(|first| {
        first.source == SOURCE_TOPIC && first.name == config.name && first.value == config.value
    });
    config.value.as_deref() == Some(value)
        && config.config_source == SOURCE_TOPIC
        && !config.read_only
        && !config.is_sensitive
        && is_first == with_synonyms
}
