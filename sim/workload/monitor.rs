//! Looks at the cluster during the faults, as an operator's tools do, and holds it to what they show.
//!
//! It has a topic of its own, which it writes to and searches.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_admin::Admin;
use ottla_admin::health::Health;
use ottla_admin::survey::Survey;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_client::{CallError, Client, ClientOptions, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::{Records, Text};
use ottla_sim_invariants::Invariant;
use ottla_sim_invariants::cases::Rule;
use ottla_sim_world::net::address_of;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::world::id_of;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{BROKER_PORT, RETRY, Workload, http, topic_label};

const PARTITIONS: u32 = 3;
const CALL_MS_MAX: u64 = 2000;
/// Health names lasting trouble, so a partition may refuse writes for so long before it does.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(8);
const SEARCH_STEPS_MAX: usize = 50;
const PAGES: [&str; 9] = [
    "overview",
    "overview/lag",
    "brokers",
    "topics?sort=-size_bytes",
    "groups?sort=-lag",
    "queues",
    "transactions",
    "tiers",
    "backup",
];

struct Monitor<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    client: Client<E>,
    /// With the time of the response.
    acknowledged: BTreeMap<RecordId, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct RecordId {
    partition: u32,
    offset: i64,
}

/// One response of a search.
#[derive(Deserialize)]
struct SearchStep {
    records: Vec<RecordId>,
    warnings: Vec<String>,
    cursor: Option<Value>,
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    let plan = &workload.plan;
    let pause_ms = plan.monitor.as_ref().expect("only such plans have this client").pause_ms;
    let brokers: Vec<usize> = plan.brokers().collect();
    let mut prng = Prng::stream(plan.seed, Subsystem::Workload, u64::MAX - 2, 0);
    let client = workload.client(env, name);
    let mut monitor = Monitor { env, workload, name, client, acknowledged: BTreeMap::new() };

    workload.wait_for_topics(env).await;
    while !workload.is_healed() {
        let broker = *prng.pick(&brokers);
        let node = prng.index(plan.nodes.len());
        match prng.index(8) {
            0 => _ = monitor.check_scrape(node).await,
            1 => monitor.load_page(node, PAGES[prng.index(PAGES.len())]).await,
            2 => monitor.check_search(broker, prng.happens(0.5)).await,
            3 | 4 => monitor.check_health(prng.index(PARTITIONS as usize) as u32).await,
            _ => monitor.check_readiness(broker).await,
        }
        env.clock().sleep(Duration::from_millis(prng.between(0..2 * pause_ms + 1))).await;
    }

    // During the faults silence is excused. Now a run fails if this client does not end.
    for node in brokers.into_iter().filter(|_| plan.heals_all_nodes()) {
        while !(monitor.is_ready(node).await && monitor.check_scrape(node).await) {
            env.clock().sleep(5 * RETRY).await;
        }
    }
}

impl<E: Env> Monitor<'_, E> {
    /// A broker that is ready before and after a request accepts its connection, and names itself.
    async fn check_readiness(&self, node: usize) {
        let harness = &self.workload.harness;
        let process = harness.incarnation(node);
        let published = harness.published(node);
        if !self.is_ready(node).await {
            return;
        }

        let options = ClientOptions {
            bootstrap: vec![(address_of(node).to_string(), BROKER_PORT)],
            request_timeout_ms: CALL_MS_MAX,
            ..ClientOptions::default()
        };
        let mut client = Client::new(self.env.clone(), options);
        let described = client.topics().await;

        let is_unchanged = self.is_ready(node).await
            && harness.incarnation(node) == process
            && harness.published(node) == published;
        let serves = match &described {
            Ok(_) => client.brokers().contains_key(&id_of(node)),
            Err(error) => !error.is_refused_connection(),
        };
        let is_silent = described.is_err() && serves;
        if self.workload.judges(Rule::Readiness, !is_unchanged || is_silent) && !serves {
            let brokers = described.map(|_| client.brokers());
            let evidence = format!("broker-{node} is ready, and its brokers are {brokers:?}");
            self.workload.broken(Invariant::ReadyNodeServes, evidence);
        }
    }

    async fn is_ready(&self, node: usize) -> bool {
        let response = http::call(self.env, node, "/readyz", None).await;
        response.is_some_and(|response| response.status == 200)
    }

    /// While the partition refuses writes, it keeps asking for the health.
    async fn check_health(&mut self, partition: u32) {
        let mut first_refusal = None;
        while self.is_healthy().await {
            let written = self.write(partition).await;
            let refusal = match written {
                Err(CallError::ErrorResponse { code }) if code != ErrorCode::RequestTimedOut => {
                    code
                }
                // No node can tell a slow link from a broken one before its timeout.
                _ => {
                    self.workload.judges(Rule::Health, written.is_err());
                    return;
                }
            };

            // The first write may have had to create the topic, which refused nothing meanwhile.
            let now = self.env.clock().now();
            if now.since(*first_refusal.get_or_insert(now)) > REFUSAL_TIME_MAX {
                let evidence = format!(
                    "the cluster is healthy, and {}-{partition} has refused writes for {REFUSAL_TIME_MAX:?}: {refusal}",
                    self.name
                );
                return self.workload.broken(Invariant::HealthyClusterTakesWrites, evidence);
            }
            self.env.clock().sleep(5 * RETRY).await;
        }
    }

    async fn is_healthy(&self) -> bool {
        let admin = Admin::new(&self.client).within(Duration::from_millis(CALL_MS_MAX));
        let Ok(survey) = Box::pin(Survey::take(&admin)).await else { return false };
        let health = Box::pin(Health::check(&admin, survey)).await;
        health.is_ok_and(|health| health.troubles.is_empty())
    }

    async fn write(&mut self, partition: u32) -> Result<(), CallError> {
        let topic = self.topic().await?;
        let leaderless = CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable };
        let leader = topic.leaders[partition as usize].ok_or(leaderless)?;

        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(NewRecord {
            timestamp_ms: -1,
            value: Some("look".into()),
            ..NewRecord::default()
        });
        let records = Some(Records::Bytes(batch.build()));
        let data = TopicProduceData {
            name: Text::new(&topic.name),
            topic_id: topic.id,
            partition_data: vec![PartitionProduceData { index: partition as i32, records }],
        };
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: CALL_MS_MAX as i32,
            topic_data: vec![data],
            ..ProduceRequest::default()
        };

        let response = self.client.call(Some(leader), &request).await?;
        let response = &response.responses[0].partition_responses[0];
        check_error_code(response.error_code)?;
        let record = RecordId { partition, offset: response.base_offset };
        self.acknowledged.insert(record, self.workload.now());
        Ok(())
    }

    /// A creation that fails is no refusal of a write.
    async fn topic(&mut self) -> Result<Topic, CallError> {
        if self.acknowledged.is_empty() {
            let configs =
                [("retention.ms", "-1"), ("retention.bytes", "-1"), ("cleanup.policy", "delete")];
            let _ = self.client.create_topic(self.name, PARTITIONS as i32, &configs).await;
            return self.client.topic(self.name).await.map_err(|_| CallError::IncompleteResponse);
        }
        self.client.topic(self.name).await
    }

    /// A search that gives no warning finds each acknowledged record once. A former leader lacks only those that came
    /// after its term.
    async fn check_search(&mut self, node: usize, is_forward: bool) {
        if self.acknowledged.is_empty() {
            return;
        }
        let Ok(topic) = self.client.topic(self.name).await else { return };
        let begun = self.workload.now();
        let Some(mut found) = self.search(node, is_forward).await else {
            self.workload.judges(Rule::ConsoleSearch, true);
            return;
        };

        let label = topic_label(&topic);
        let mut missing = vec![];
        let mut is_excused = false;
        for (record, acknowledged_at) in
            self.acknowledged.iter().filter(|(id, _)| !found.contains(id))
        {
            match self.workload.first_handover((&label, record.partition), begun) {
                Some(at) if at <= *acknowledged_at => is_excused = true,
                _ => missing.push(record),
            }
        }
        self.workload.judges(Rule::ConsoleSearch, is_excused);

        found.cold_sort();
        let doubled = found.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]);
        let doubled: Vec<RecordId> = doubled.collect();
        if !missing.is_empty() || !doubled.is_empty() {
            let evidence = format!(
                "a search of {label} at broker-{node} gives no warning; it misses {missing:?}, and repeats {doubled:?}"
            );
            self.workload.broken(Invariant::ResultsWhole, evidence);
        }
    }

    /// `None` if it has failed, or has said what it left out.
    async fn search(&self, node: usize, is_forward: bool) -> Option<Vec<RecordId>> {
        let from = if is_forward { "&from=start" } else { "" };
        let path = format!("/api/search?topic={}&limit=1000{from}", self.name);
        let mut found = Vec::new();
        let mut cursor = None;
        for _ in 0..SEARCH_STEPS_MAX {
            let body = json!({ "cursor": cursor }).to_string();
            let response = http::call(self.env, node, &path, Some(&body)).await;
            let response = response.filter(|response| response.status == 200)?;
            let step: SearchStep = serde_json::from_str(&response.body).expect("it is a step");
            if !step.warnings.is_empty() {
                return None;
            }

            found.extend(step.records);
            cursor = step.cursor;
            if cursor.is_none() {
                return Some(found);
            }
        }
        None
    }

    /// Prometheus refuses a whole scrape for one series that stands twice. Returns whether there was one.
    async fn check_scrape(&self, node: usize) -> bool {
        let response = http::call(self.env, node, "/metrics", None).await;
        let response = response.filter(|response| response.status == 200);
        self.workload.judges(Rule::Scrape, response.is_none());
        let Some(http::Response { body, .. }) = response else { return false };

        let samples = body.lines().filter(|line| !line.starts_with('#'));
        let series: Vec<&str> = samples.filter_map(|line| Some(line.rsplit_once(' ')?.0)).collect();
        let distinct: BTreeSet<&str> = series.iter().copied().cold_collect();
        if distinct.len() < series.len() || !distinct.contains("ottla_ready") {
            let evidence = format!(
                "the metrics of broker-{node} repeat a series, or lack ottla_ready:\n{body}"
            );
            self.workload.broken(Invariant::ResultsWhole, evidence);
        }
        true
    }

    /// Any page may fail during a fault, but it must say why.
    async fn load_page(&self, node: usize, page: &str) {
        let Some(response) = http::call(self.env, node, &format!("/api/{page}"), None).await else {
            return;
        };
        let json = serde_json::from_str::<Value>(&response.body);
        if !json.is_ok_and(|json| response.status == 200 || json["error"].is_string()) {
            let evidence = format!(
                "/api/{page} of broker-{node} is neither a page nor an error: {response:?}"
            );
            self.workload.broken(Invariant::ResultsWhole, evidence);
        }
    }
}
