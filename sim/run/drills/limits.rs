//! Drills in which one node runs with small limits, and clients reach them.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::net::{Conn, Net};
use ottla_base::types::Offset;
use ottla_client::ClientOptions;
use ottla_client::connection::Connection;
use ottla_client::fetch::{FetchOptions, FetchTarget};
use ottla_client::fetch_session::request_without_session;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode::{
    FetchSessionIdNotFound, FetchSessionTopicIdError, TopicDeletionDisabled,
    UnknownTopicOrPartition,
};
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::describe_configs_request::DescribeConfigsRequest;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::wire::Text;
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::net::address_of;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::admin::describe;
use super::refusals::Target;
use super::{Drills, Outcome, PATIENCE_MS, PROMPT_MS, expect, text};

/// How long a peer may stall within a request or a response while nobody waits for its memory.
const STALL_MS: u64 = 60_000;
/// After this time a fetch session gives way to a new one.
const SESSION_IDLE_MS: u64 = 120_000;

impl Drills {
    /// Stops one node after the other in order, and starts it with these options on top of those of the plan.
    pub(super) async fn restart_with(&self, options: &[(&'static str, &'static str)]) -> Outcome {
        self.operator.set_options(options);
        for node in 0..self.plan.nodes.len() {
            self.stop(node);
            within!(self, PATIENCE_MS, !self.world.is_running(node));
            self.world.start(node);
            within!(self, PATIENCE_MS, self.is_healthy());
        }
        Ok(())
    }

    pub(super) async fn connection_limits(&mut self) -> Outcome {
        self.create(&[0], &[]).await?;
        for option in ["max.connections", "max.connections.per.ip"] {
            self.restart_with(&[(option, "2")]).await?;
            let (first, _second) = (self.connect().await?, self.connect().await?);
            expect(&format!("a third one with {option}=2"), self.connect().await.is_ok(), false)?;
            drop(first);
            within!(self, PROMPT_MS, self.connect().await.is_ok());
        }
        let limits = [("connections.max.idle.ms", "5000"), ("socket.request.max.bytes", "10000")];
        self.restart_with(&limits).await?;
        for (bytes, is_taken) in [(9000, true), (10_000, false)] {
            expect(&format!("{bytes} bytes"), self.produce(0, bytes).await.is_ok(), is_taken)?;
        }
        let mut idle = self.connect().await?;
        for (idle_ms, is_open) in [(4000, true), (4000, true), (7000, false)] {
            self.sleep(idle_ms).await;
            let answer = idle.call(&MetadataRequest::default(), Duration::from_secs(1)).await;
            expect(&format!("open after {idle_ms} ms"), answer.is_ok(), is_open)?;
        }
        self.restart_with(&[]).await?;
        let begun_ms = self.now_ms();
        self.stall_in_frame(100, 20).await?;
        let waited_ms = self.now_ms() - begun_ms;
        let is_in_time = (STALL_MS * 9 / 10..STALL_MS * 5 / 4).contains(&waited_ms);
        expect(&format!("half a request is dropped after {waited_ms} ms"), is_in_time, true)
    }

    /// Requests wait for memory in turn. Peers that hold it without progress lose their connections.
    pub(super) async fn memory_limits(&mut self) -> Outcome {
        self.restart_with(&[("queued.max.request.bytes", "1048576")]).await?;
        self.create(&[0], &[]).await?;
        let produce = async || {
            self.sleep(200).await;
            self.fill(0, 1, 300_000).await
        };
        // One holds the pool, the other the permit that goes beyond it.
        let stall = || self.stall_in_frame(300_000, 290_000);
        let begun_ms = self.now_ms();
        let producers = async {
            tokio::try_join!(biased; produce(), produce(), produce())?;
            Ok(self.now_ms() - begun_ms)
        };
        // It may be that of a follower, for which producers wait.
        let fetch =
            FetchRequest { rack_id: Text::new(&"r".repeat(5000)), ..FetchRequest::default() };
        let fetcher = async {
            self.sleep(1000).await;
            self.call(0, &fetch).await.map_err(text)?;
            let took_ms = self.now_ms() - begun_ms - 1000;
            expect(&format!("a large fetch is served in {took_ms} ms"), took_ms < 2000, true)
        };
        let (took_ms, ..) = tokio::try_join!(biased; producers, fetcher, stall(), stall())?;
        expect(&format!("large requests are served in {took_ms} ms"), took_ms < 10_000, true)?;
        // Each response has tens of kilobytes, and nobody reads them.
        let all = describe(ConfigResource::BROKER, "1", None);
        let large = DescribeConfigsRequest {
            resources: vec![all.resources[0].clone(); 4],
            include_documentation: true,
            ..all
        };
        let mut deaf = self.connect().await?;
        let mut unread = vec![];
        for _ in 0..8 {
            unread.push(deaf.send(&large).await.map_err(text)?);
        }
        self.sleep(STALL_MS + 10_000).await;
        let mut are_all_read = true;
        for request in unread {
            are_all_read = are_all_read && deaf.receive(request).await.is_ok();
        }
        expect("responses waited for a peer that reads nothing", are_all_read, false)?;
        within!(self, PROMPT_MS, self.call(0, &large).await.is_ok());
        self.restart_with(&[]).await
    }

    /// A full cache gives no new fetch sessions, until one has been idle for long (KIP-227).
    pub(super) async fn session_limits(&mut self) -> Outcome {
        self.restart_with(&[("max.incremental.fetch.session.cache.slots", "1")]).await?;
        self.create(&[0], &[]).await?;
        let topic = self.client(0).topic(&self.topic).await.map_err(text)?;
        let options = FetchOptions { wait_ms_max: 0, ..FetchOptions::default() };
        let full = request_without_session(&[FetchTarget::new(&topic, 0, Offset(0))], &options);
        let (to, full) = (Target::broker(0), FetchRequest { session_epoch: 0, ..full });
        let open = async || self.expect_ok(to, &full).await.map(|response| response.session_id);
        let session_id = open().await?;
        let next = |session_epoch| FetchRequest { session_id, session_epoch, ..Default::default() };
        self.expect_ok(to, &next(1)).await?;
        self.sleep(SESSION_IDLE_MS * 9 / 10).await;
        expect("a session in a full cache", open().await?, 0)?;
        self.sleep(SESSION_IDLE_MS / 5).await;
        let second = open().await?;
        expect("a session instead of an idle one", second != 0, true)?;
        self.expect_error(to, &next(2), FetchSessionIdNotFound).await?;
        let by_name = FetchRequest { session_id: second, ..next(1) };
        self.expect_error(to.version(12), &by_name, FetchSessionTopicIdError).await?;
        self.restart_with(&[]).await
    }

    /// The options that say which topics come and go.
    pub(super) async fn topic_policy(&mut self) -> Outcome {
        let policy = [
            ("auto.create.topics.enable", "false"),
            ("delete.topic.enable", "false"),
            ("num.partitions", "3"),
        ];
        self.restart_with(&policy).await?;
        let (to, name) = (Target::broker(0), self.topic.clone());
        let topic = MetadataRequestTopic { name: Some(name.clone()), ..Default::default() };
        let metadata = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
        self.expect_error(to, &metadata, UnknownTopicOrPartition).await?;
        self.sleep(PROMPT_MS).await;
        let (num_partitions, replication_factor) = (-1, -1);
        let topic =
            CreatableTopic { name, num_partitions, replication_factor, ..Default::default() };
        expect("error of CreateTopics", self.try_create(0, topic).await?, 0)?;
        let topic_names = vec![self.topic.clone()];
        let deletion = DeleteTopicsRequest { topic_names, timeout_ms: 5000, ..Default::default() };
        self.expect_error(to.version(5), &deletion, TopicDeletionDisabled).await?;
        let partitions = self.checker.image().topic(&self.topic).map(|it| it.partition_count());
        expect("partitions", partitions, Some(3))?;
        self.restart_with(&[]).await
    }

    pub(super) async fn connect(&self) -> Outcome<Connection<DynEnv>> {
        let address = [(address_of(0).to_string(), BROKER_PORT)];
        Connection::connect(&self.env, &address, &ClientOptions::default()).await.map_err(text)
    }

    /// Sends a part of a frame, and returns when the node has closed the connection.
    async fn stall_in_frame(&self, announced: u32, sent: usize) -> Outcome {
        let connected = self.env.net().connect((address_of(0), BROKER_PORT).into()).await;
        let (mut reader, mut writer) = connected.map_err(text)?.split();
        let begun = [&announced.to_be_bytes()[..], &vec![0; sent]].concat();
        writer.write_all(&begun).await.map_err(text)?;
        expect("a response to half a request", reader.read_u8().await.ok(), None)
    }
}
