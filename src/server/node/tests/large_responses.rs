//! Small requests for large responses wait for their memory, and keep nobody else waiting.

use ottla_protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::offset_fetch_request::OffsetFetchRequest;
use ottla_security::budget::Spender;

use super::*;

const METADATA: i16 = 12;
/// The metadata of so many partitions is a large response.
const PARTITIONS: i32 = 1400;

fn metadata_of(name: Option<&str>) -> MetadataRequest {
    let named = |name| MetadataRequestTopic { name: Some(Text::new(name)), ..Default::default() };
    MetadataRequest { topics: name.map(|name| vec![named(name)]), ..MetadataRequest::default() }
}

/// A node with the topics "t" and "wide". Its pool has room for one response that describes "wide".
async fn node_with_wide_topic() -> World {
    let world = World::start(&[("queued.max.request.bytes", "400000")]).await;
    let mut admin = world.connect().await;
    admin.create("t").await;

    let wide = CreatableTopic {
        name: "wide".into(),
        num_partitions: PARTITIONS,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest { topics: vec![wide], ..CreateTopicsRequest::default() };
    assert_eq!(admin.call(&request, 5).await.topics[0].error_code, 0);
    world
}

impl World {
    /// A new peer that has sent `request` so many times, and has read nothing.
    async fn ask<R: Request>(&self, request: &R, version: i16, times: usize) -> Peer {
        let mut peer = self.connect().await;
        let frame = peer.frame(request, version);
        peer.send(&frame.repeat(times)).await;
        settle().await;
        peer
    }
}

#[tokio::test]
async fn a_large_response_is_built_only_when_it_has_its_memory() {
    let world = node_with_wide_topic().await;
    let fills_socket = PIPE_BYTES / PARTITIONS as usize;
    let mut deaf = world.ask(&metadata_of(None), METADATA, fills_socket).await;

    let all_offsets = OffsetFetchRequest { topics: None, ..OffsetFetchRequest::default() };
    let mut waiting = [
        world.ask(&metadata_of(None), METADATA, 1).await,
        world.ask(&metadata_of(Some("wide")), METADATA, 1).await,
        world.ask(&all_offsets, 7, 1).await,
        world.ask(&ListConfigResourcesRequest::default(), 1, 1).await,
    ];
    for (position, peer) in waiting.iter_mut().enumerate() {
        assert!(peer.try_receive().await.is_none(), "request {position} has not waited");
    }

    let mut producer = world.ask(&metadata_of(Some("t")), METADATA, 1).await;
    assert!(producer.try_receive().await.is_some(), "a small response waits for nothing");
    assert_eq!(producer.call(&produce(1, -1), PRODUCE).await.responses.len(), 1);
    let spender = Spender::at(world.address.ip());
    assert!(world.broker.threads().requests.try_take(&spender).is_some(), "no waiter has a thread");

    world.pass(3 * SECOND).await;
    assert!(deaf.is_closed().await);
    for peer in &mut waiting {
        assert!(peer.try_receive().await.is_some());
    }
}
