//! The rehearsal of a restore. Clients must see in the second cluster what they see in the first, and a transactional
//! producer of the first must be fenced there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::erased::DynEnv;
use ottla_client::store::{PointOutcome, backup_now};
use ottla_config::values::store::TIERED;
use ottla_protocol::error::ErrorCode::{
    InvalidProducerEpoch, InvalidProducerIdMapping, ProducerFenced,
};
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use ottla_protocol::messages::describe_acls_request::DescribeAclsRequest;
use ottla_protocol::messages::describe_client_quotas_request::DescribeClientQuotasRequest;
use ottla_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use ottla_protocol::messages::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::list_groups_request::ListGroupsRequest;
use ottla_protocol::wire::{Request, Text};
use ottla_sim_world::env::SimEnv;
use ottla_sim_world::world::{Kill, Running};

use super::refusals::{Target, errors};
use super::{Drills, Outcome, PATIENCE_MS, expect, text};
use crate::broker::source;
use crate::restore::SecondCluster;

/// In a filter of ACLs.
const ANY: i8 = 1;

/// One line for each thing that a restore keeps, beside records.
type Inventory = BTreeSet<String>;

impl Drills {
    pub(super) async fn restored_cluster(&mut self) -> Outcome {
        let Some(planned) = self.plan.store.as_ref().and_then(|store| store.restore.clone()) else {
            return self.skip("the plan has no backup");
        };
        let node = self.any_broker();
        self.create(&[node], &[("max.message.bytes", "54321")]).await?;
        let survivor = self.begin_survivor(node).await?;
        let before = self.wait_for_inventory(node).await?;

        let limit = Duration::from_millis(PATIENCE_MS);
        let mut made = None;
        within!(self, PATIENCE_MS, {
            if let Ok(PointOutcome::Complete { number, .. }) =
                backup_now(&mut self.client(node), limit).await
            {
                made = Some(number);
            }
            made.is_some()
        });
        let number = made.ok_or("no point")?;
        let point = source(&self.env, &self.plan)?.point(number).await.map_err(text)?;
        let objects = self.world.store.with_objects(|all| all.clone());
        if self.wait_for_inventory(node).await? != before {
            return self.skip("the cluster has changed meanwhile");
        }

        let second = SecondCluster::new(&self.world, &self.plan, &planned, objects);
        second.chosen.get_or_init(|| point);
        second.start().await.map_err(|violation| violation.evidence)?;

        let there =
            Drills { world: second.world.clone(), plan: second.plan.clone(), ..self.clone() };
        let program = move |env: SimEnv| -> Running {
            let drills = Drills { env: DynEnv::new(env), ..there.clone() };
            Box::pin(drills.check_restored(before.clone(), survivor.clone()))
        };
        second
            .run_client("survivor", Arc::new(program))
            .await
            .map_err(|violation| violation.evidence)?;
        (0..planned.nodes).for_each(|node| second.world.kill(node, Kill::Process));
        Ok(())
    }

    /// Returns the request that begins its transaction, which it may have sent.
    async fn begin_survivor(&mut self, node: usize) -> Outcome<AddPartitionsToTxnRequest> {
        within!(self, PATIENCE_MS, self.init_transactions(node).await.is_ok());
        let (id, epoch) = self.init_transactions(node).await?;
        let begin = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.topic.clone(),
            v3_and_below_producer_id: id,
            v3_and_below_producer_epoch: epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: self.topic.clone(),
                partitions: vec![0],
            }],
            ..Default::default()
        };

        if self.prng.happens(0.5) {
            let coordinator = self.transaction_coordinator(node).await?;
            self.expect_ok(Target::broker(coordinator).version(3), &begin).await?;
        }
        Ok(begin)
    }

    async fn check_restored(self, before: Inventory, begin: AddPartitionsToTxnRequest) -> Outcome {
        let commit = EndTxnRequest {
            transactional_id: self.topic.clone(),
            producer_id: begin.v3_and_below_producer_id,
            producer_epoch: begin.v3_and_below_producer_epoch,
            committed: true,
        };
        within!(self, PATIENCE_MS, self.is_fenced(&commit).await? & self.is_fenced(&begin).await?);
        within!(self, PATIENCE_MS, self.init_transactions(0).await.is_ok());

        let after = self.wait_for_inventory(0).await?;
        expect(
            "restored",
            Vec::from_iter(after.difference(&before)),
            Vec::from_iter(before.difference(&after)),
        )
    }

    /// Fails if the request succeeds.
    async fn is_fenced<R: Request>(&self, request: &R) -> Outcome<bool> {
        let Ok(coordinator) = self.transaction_coordinator(0).await else { return Ok(false) };
        let response = self.call_at(Target::broker(coordinator).version(3), request).await?;
        let error = errors(&response).pop().ok_or("a producer of the old cluster goes on")?;
        Ok([ProducerFenced, InvalidProducerEpoch, InvalidProducerIdMapping].contains(&error))
    }

    async fn wait_for_inventory(&self, node: usize) -> Outcome<Inventory> {
        let until_ms = self.now_ms() + PATIENCE_MS;
        loop {
            match Box::pin(self.inventory(node)).await {
                Err(_) if self.now_ms() < until_ms => self.sleep(500).await,
                taken => return taken,
            }
        }
    }

    async fn inventory(&self, node: usize) -> Outcome<Inventory> {
        let mut all = Inventory::new();
        let mut client = self.client(node);
        for topic in client.topics().await.map_err(text)? {
            // A broker would not list the groups of a partition that it does not lead yet.
            expect("a partition without a leader", topic.leaders.contains(&None), false)?;
            let mut options = client.topic_configs(&topic.name).await.map_err(text)?;
            options.retain(|name, _| name != TIERED && !name.ends_with("throttled.replicas"));
            all.insert(format!("{} {} {} {options:?}", topic.name, topic.id, topic.leaders.len()));
        }

        let acls = DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        for resource in self.call(node, &acls).await?.resources {
            all.extend(
                resource.acls.iter().map(|acl| format!("{} {acl:?}", resource.resource_name)),
            );
        }
        let users = self.call(node, &DescribeUserScramCredentialsRequest { users: None }).await?;
        all.extend(users.results.iter().map(|user| format!("{user:?}")));
        let quotas = self.call(node, &DescribeClientQuotasRequest::default()).await?;
        all.extend(quotas.entries.iter().flatten().map(|quota| format!("{quota:?}")));

        let brokers: Vec<usize> = self.plan.brokers().collect();
        for broker in brokers {
            let listed =
                self.expect_ok(Target::broker(broker), &ListGroupsRequest::default()).await?;
            for group in listed.groups {
                let offsets = match group.group_type.eq_ignore_ascii_case("share") {
                    true => self.share_starts(broker, &group.group_id).await?,
                    false => self.group_offsets(broker, &group.group_id).await?,
                };
                all.extend(offsets.iter().map(|line| format!("{} {line}", group.group_id)));
            }
        }
        Ok(all)
    }

    async fn group_offsets(&self, node: usize, group: &str) -> Outcome<Vec<String>> {
        let topics = self.client(node).committed_offsets(group, None).await.map_err(text)?;
        Ok(topics.iter().map(|(topic, offsets)| format!("{} {offsets:?}", topic.name)).collect())
    }

    async fn share_starts(&self, node: usize, group: &Text) -> Outcome<Vec<String>> {
        let groups =
            vec![DescribeShareGroupOffsetsRequestGroup { group_id: group.clone(), topics: None }];
        let response = self
            .expect_ok(Target::broker(node), &DescribeShareGroupOffsetsRequest { groups })
            .await?;

        let mut lines = Vec::new();
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            lines.extend(topic.partitions.iter().map(|partition| {
                format!(
                    "{} {} {}",
                    topic.topic_name, partition.partition_index, partition.start_offset
                )
            }));
        }
        Ok(lines)
    }
}
