//! Drills with requests that are valid, and that ordinary clients seldom send.

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::net::{Conn, Net};
use ottla_base::types::{NodeId, Offset};
use ottla_client::fetch::FetchOptions;
use ottla_client::group::Committer;
use ottla_client::{Client, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{decode_response, encode_request};
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::wire::Text;
use ottla_protocol::wire::writer::Writer;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::net::address_of;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::node_of;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::refusals::Target;
use super::{Drills, Outcome, PATIENCE_MS, PROMPT_MS, batch, expect, expect_code, text};

/// Where the version is in the frame of a request.
const VERSION_BYTES: std::ops::Range<usize> = 6..8;

/// A `key_type` of FindCoordinator.
const TRANSACTIONAL_ID: i8 = 1;

impl Drills {
    pub(super) async fn rare_requests(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create_partitions(2, &[node], &[]).await?;
        self.fetches_that_want_nothing(node).await?;
        self.fetch_that_fills_up(node).await?;
        self.topic_named_twice(node).await?;
        self.refused_batches(node).await?;
        self.api_versions(node).await?;
        self.topic_on_demand(node).await
    }

    async fn fetches_that_want_nothing(&self, node: usize) -> Outcome {
        let mut client = self.client(node);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        for (bytes_min, bytes_max) in [(0, 1000), (1, 0)] {
            let options = FetchOptions { wait_ms_max: 5000, bytes_min, bytes_max };
            within!(self, PROMPT_MS, client.fetch(&topic, 0, Offset(0), &options).await.is_ok());
        }
        Ok(())
    }

    /// A partition is read again while its fetch waits, and what it had before does not count against the limit.
    async fn fetch_that_fills_up(&self, node: usize) -> Outcome {
        let mut client = self.client(node);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        let options = FetchOptions { wait_ms_max: 5000, bytes_min: 2000, bytes_max: 2500 };
        self.set_topic_option(node, "segment.index.bytes", "4096").await?;
        self.fill(node, 1, 1000).await?;
        let fetch = async { client.fetch(&topic, 0, Offset(0), &options).await.map_err(text) };
        let second = async {
            self.sleep(100).await;
            self.fill(node, 1, 1000).await
        };
        let (fetched, ()) = tokio::try_join!(biased; fetch, second)?;
        expect("batches", fetched.batches().map_err(text)?.len(), 2)
    }

    async fn topic_named_twice(&self, node: usize) -> Outcome {
        let mut request = self.produce_request(0, batch(None, 1, 10))?;
        request.topic_data.extend(self.produce_request(1, batch(None, 1, 10))?.topic_data);
        let topics = self.call(node, &request).await?.responses.into_iter();
        let results = topics.map(|topic| {
            topic.partition_responses.iter().map(|it| (it.index, it.error_code)).collect()
        });
        expect("partitions and error codes", results.collect(), vec![vec![(0, 0), (1, 0)]])
    }

    /// Limits of the topic that the simulated producers never come near.
    async fn refused_batches(&self, node: usize) -> Outcome {
        for (option, value) in [
            ("segment.bytes", "1048576"),
            ("max.message.bytes", "2000000"),
            ("message.timestamp.before.max.ms", "10000"),
            ("message.timestamp.after.max.ms", "20000"),
        ] {
            self.set_topic_option(node, option, value).await?;
        }
        for (ahead_ms, bytes, code) in [
            (0, 1 << 20, ErrorCode::RecordListTooLarge),
            (-11_000, 10, ErrorCode::InvalidTimestamp),
            (-9000, 10, ErrorCode::None),
            (19_000, 10, ErrorCode::None),
            (21_000, 10, ErrorCode::InvalidTimestamp),
        ] {
            let batch = batch(None, self.world.clock(node).wall_ms() + ahead_ms, bytes);
            self.expect_error(Target::broker(node), &self.produce_request(0, batch)?, code).await?;
        }
        // Of a partition that is named twice the last batch counts.
        let mut twice = self.produce_request(1, batch(None, 1, 10))?;
        let valid = batch(None, self.world.clock(node).wall_ms(), 10);
        let last = self.produce_request(1, valid)?.topic_data.remove(0).partition_data;
        twice.topic_data[0].partition_data.extend(last);
        let topics = self.expect_ok(Target::broker(node), &twice).await?.responses;
        let offsets = topics.iter().flat_map(|it| &it.partition_responses).map(|it| it.base_offset);
        expect("offsets", offsets.collect(), vec![1])?;
        if let Some(internal) = self.checker.image().topic("__consumer_offsets") {
            twice.topic_data[0].topic_id = internal.id;
            twice.topic_data[0].partition_data.iter_mut().for_each(|it| it.index = 0);
            self.expect_error(Target::broker(node), &twice, ErrorCode::InvalidTopicException)
                .await?;
            let partitions = vec![DeleteRecordsPartition::default()];
            let topics = vec![DeleteRecordsTopic { name: Text::new(&internal.name), partitions }];
            let leader = internal.partition(0).and_then(|it| it.leader).ok_or("no leader")?;
            let request = DeleteRecordsRequest { topics, timeout_ms: 1000 };
            self.expect_error(
                Target::broker(node_of(leader)),
                &request,
                ErrorCode::InvalidTopicException,
            )
            .await?;
        }
        Ok(())
    }

    /// Clients before version 4 fail on a feature that may be off (KAFKA-17011). A client from the future is
    /// answered in version 0 (KIP-511).
    async fn api_versions(&self, node: usize) -> Outcome {
        let request = ApiVersionsRequest {
            client_software_name: "drill".into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        let frame = |version| {
            let frame = encode_request(&mut Writer::new(), version, 1, None, &request);
            frame.expect("it has the fields of its version").to_bytes().to_vec()
        };
        for version in [3, 4] {
            let response = self.exchange(node, &frame(version)).await.map_err(text)?;
            let (_, response) =
                decode_response::<ApiVersionsRequest>(response, version).map_err(text)?;
            let has_zero = response.supported_features.iter().any(|it| it.min_version == 0);
            expect("a feature with the minimum 0", (version, has_zero), (version, version == 4))?;
        }
        self.expect_ok(Target::broker(node).version(0), &ApiVersionsRequest::default()).await?;
        let mut future = frame(3);
        future[VERSION_BYTES].copy_from_slice(&99_i16.to_be_bytes());
        let bytes = self.exchange(node, &future).await.map_err(text)?;
        let (_, response) =
            decode_response::<ApiVersionsRequest>(bytes.clone(), 0).map_err(text)?;
        expect_code("ApiVersions", response.error_code, ErrorCode::UnsupportedVersion)?;
        // The correlation id, the error code, and an array of one API.
        expect("bytes of the response", bytes.len(), 4 + 2 + 4 + 6)
    }

    async fn topic_on_demand(&mut self, node: usize) -> Outcome {
        self.topic = "OnDemand".into();
        let topic = MetadataRequestTopic { name: Some(self.topic.clone()), ..Default::default() };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            allow_auto_topic_creation: true,
            ..Default::default()
        };
        self.call(node, &request).await?;
        within!(self, PROMPT_MS, self.checker.has_topic(&self.topic));
        let partitions = self.checker.image().topic(&self.topic).map(|it| it.partition_count());
        let replicas = self.option("default.replication.factor").unwrap_or(1);
        let found = (partitions, self.partition().replicas.len() as u64);
        expect("partitions and replicas", found, (Some(1), replicas))
    }

    /// A coordinator keeps its offsets and takes new ones when its log has moved to another directory.
    pub(super) async fn coordinator_moves(&mut self) -> Outcome {
        const GROUP: &str = "drill";
        let node = self.any_broker();
        let ((mut client, topic), committer) = (self.open(node).await?, Committer::administrator());
        for (offset, dir) in [(Offset(1), SECOND_DIR), (Offset(2), DATA_DIR)] {
            let offsets = [(topic.clone(), [(0, offset)].into())];
            within!(self, 10_000, client.commit_offsets(GROUP, &committer, &offsets).await.is_ok());
            let coordinator = node_of(client.coordinator(GROUP).await.map_err(text)?);
            self.move_topic(coordinator, "__consumer_offsets", dir).await?;
            within!(self, PATIENCE_MS, {
                let found = client.committed_offsets(GROUP, Some(&topic)).await;
                found.is_ok_and(|found| found.iter().map(|it| &it.1).eq([&offsets[0].1]))
            });
        }
        let offsets = [(topic, [(0, Offset(3))].into())];
        within!(self, 10_000, client.commit_offsets(GROUP, &committer, &offsets).await.is_ok());
        Ok(())
    }

    /// A coordinator that is cut off may have a successor with later offsets. It does not call its own stable.
    pub(super) async fn cut_off_coordinator(&mut self) -> Outcome {
        const GROUP: &str = "cut-off";
        let node = self.any_broker();
        let mut client = self.client(node);
        within!(self, PATIENCE_MS, client.committed_offsets(GROUP, None).await.is_ok());
        within!(self, PATIENCE_MS, self.is_healthy());
        let coordinator = node_of(client.coordinator(GROUP).await.map_err(text)?);
        let groups = vec![OffsetFetchRequestGroup { group_id: GROUP.into(), ..Default::default() }];
        let request = OffsetFetchRequest { groups, require_stable: true, ..Default::default() };
        let is_served = async |drills: &Drills| {
            let response = drills.call(coordinator, &request).await;
            response.is_ok_and(|it| it.groups.iter().all(|group| group.error_code == 0))
        };
        if !self.can_be_replaced(coordinator, "__consumer_offsets") {
            return self.skip("no other broker can replace the coordinator");
        }
        within!(self, PATIENCE_MS, is_served(self).await);
        self.break_links(coordinator, &LinkFault::Cut { port: None }, true);
        expect("stable offsets are served", is_served(self).await, false)?;
        self.heal_links();
        Ok(())
    }

    /// A coordinator that is cut off cannot tell a repeated EndTxn from the end of the next transaction.
    pub(super) async fn cut_off_transaction_coordinator(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[]).await?;
        let mut producer;
        within!(self, PATIENCE_MS, {
            producer = self.init_transactions(node).await.ok();
            producer.is_some() && self.is_healthy()
        });
        let (producer_id, producer_epoch) = producer.unwrap_or_default();
        let (coordinator, transactional_id) =
            (self.transaction_coordinator(node).await?, self.topic.clone());
        if !self.can_be_replaced(coordinator, "__transaction_state") {
            return self.skip("no other broker can replace the coordinator");
        }
        // An empty transaction can be aborted. The second request is a retry.
        let end = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: false };
        let is_confirmed = async |drills: &Drills| {
            drills.call(coordinator, &end).await.is_ok_and(|it| it.error_code == 0)
        };
        for _ in 0..2 {
            within!(self, PATIENCE_MS, is_confirmed(self).await);
        }
        self.break_links(coordinator, &LinkFault::Cut { port: None }, true);
        expect("the end is confirmed", is_confirmed(self).await, false)?;
        self.heal_links();
        Ok(())
    }

    /// Whether another broker can take over the internal topic, and the quorum goes on without this one.
    fn can_be_replaced(&self, coordinator: usize, topic: &str) -> bool {
        let image = self.checker.image();
        let partition = image.topic(topic).and_then(|topic| topic.partition(0));
        partition.is_some_and(|partition| partition.replicas.len() > 1)
            && self.plan.spare_brokers().contains(&coordinator)
    }

    /// A coordinator forgets everything when its topic is deleted, and begins anew with the next request.
    pub(super) async fn internal_topics_deleted(&mut self) -> Outcome {
        let node = self.any_broker();
        let ((mut client, topic), committer) = (self.open(node).await?, Committer::administrator());
        let offsets = [(topic.clone(), [(0, Offset(1))].into())];
        let mut ids = vec![];
        for is_deleted in [false, true] {
            if is_deleted {
                for name in ["__consumer_offsets", "__transaction_state"] {
                    client.delete_topic(name).await.map_err(text)?;
                }
                self.propagate().await?;
            }
            let mut found;
            within!(self, 10_000, {
                found = client.committed_offsets("deleted", Some(&topic)).await.ok();
                found.is_some()
            });
            expect("topics with offsets", found.map(|topics| topics.len()), Some(0))?;
            within!(
                self,
                10_000,
                client.commit_offsets("deleted", &committer, &offsets).await.is_ok()
            );
            let mut producer;
            within!(self, 10_000, {
                producer = self.init_transactions(node).await.ok();
                producer.is_some()
            });
            ids.extend(producer);
        }
        expect(&format!("a new producer in {ids:?}"), ids[0].0 != ids[1].0 && ids[1].1 == 0, true)
    }

    /// Creates the topic on the node, and returns a client that knows it.
    async fn open(&self, node: usize) -> Outcome<(Client<DynEnv>, Topic)> {
        self.create(&[node], &[]).await?;
        let mut client = self.client(node);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        Ok((client, topic))
    }

    /// Returns the id and the epoch of the producer.
    pub(super) async fn init_transactions(&self, node: usize) -> Outcome<(i64, i16)> {
        let request = InitProducerIdRequest {
            transactional_id: Some(self.topic.clone()),
            transaction_timeout_ms: 10_000,
            ..Default::default()
        };
        let response = self.call(self.transaction_coordinator(node).await?, &request).await?;
        expect_code("InitProducerId", response.error_code, ErrorCode::None)?;
        Ok((response.producer_id, response.producer_epoch))
    }

    pub(super) async fn transaction_coordinator(&self, node: usize) -> Outcome<usize> {
        let (key_type, coordinator_keys) = (TRANSACTIONAL_ID, vec![self.topic.clone()]);
        let request = FindCoordinatorRequest { key_type, coordinator_keys, ..Default::default() };
        let found = self.call(node, &request).await?.coordinators.pop().ok_or("no coordinator")?;
        expect_code("FindCoordinator", found.error_code, ErrorCode::None)?;
        Ok(node_of(NodeId(found.node_id)))
    }

    /// Sends a frame as it is, and returns the response without its length.
    async fn exchange(&self, node: usize, frame: &[u8]) -> std::io::Result<Bytes> {
        let connection = self.env.net().connect((address_of(node), BROKER_PORT).into()).await?;
        let (mut reader, mut writer) = connection.split();
        writer.write_all(frame).await?;
        let mut response = vec![0; reader.read_u32().await? as usize];
        reader.read_exact(&mut response).await?;
        Ok(response.into())
    }
}
