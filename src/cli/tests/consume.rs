//! `ottla consume`, and the offsets that commands show: at the end of a log that grows, and behind an open transaction.

use ottla_base::types::ProducerId;
use ottla_client::check_error_code;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::wire::{Records, Text};

use super::*;

/// Appends records to both partitions at the first write: after `consume` has looked up the ends.
struct AppendsOnce(Option<Arc<Broker>>, Handle, Printed);

impl Write for AppendsOnce {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(broker) = self.0.take() {
            for line in ["produce t -p 0", "produce t -p 1"] {
                tokio::task::block_in_place(|| self.1.block_on(broker.write(line, "late\n")));
            }
        }
        self.2.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_commits_only_what_was_printed() {
    let broker = Arc::new(Broker::start().await);
    broker.run("topic create t -p 2").await;
    // These take several fetches, and the last one also returns the late records.
    let early = format!("{}\n", "x".repeat(600_000)).repeat(3);
    broker.write("produce t -p 0", &early).await;
    let printed = Printed::default();
    let output = AppendsOnce(Some(broker.clone()), Handle::current(), printed.clone());
    let line = "consume t -g export -e -f %p:%o,";
    broker.run_with(line, Box::new(io::empty()), Box::new(output)).await.unwrap();
    assert_eq!(printed.text(), "0:0,0:1,0:2,");
    assert!(broker.run("group lag export").await.starts_with("group export  Empty  lag 2\n"));
    assert_eq!(broker.run("consume t -g export -e").await, "late\nlate\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_stops_before_the_end_position() {
    let broker = Broker::start().await;
    broker.write("produce t", "a\nb\nc\nd\n").await;

    assert_eq!(broker.run("consume t -o 1 --until 3").await, "b\nc\n");
    assert_eq!(broker.run("consume t --until @-1h").await, "");
    assert_eq!(broker.run("consume t -g export --until -1").await, "a\nb\nc\n");
    assert_eq!(broker.run("consume t -g export --until 99").await, "d\n");
}

async fn open_transaction(broker: &Broker, topic: &str) {
    let id = Text::from("open");
    let find = FindCoordinatorRequest {
        key_type: 1,
        coordinator_keys: vec![id.clone()],
        ..FindCoordinatorRequest::default()
    };
    let init = InitProducerIdRequest {
        transactional_id: Some(id.clone()),
        transaction_timeout_ms: 900_000,
        ..InitProducerIdRequest::default()
    };
    let mut client = broker.client();
    let identity = client.retry(async |client| {
        check_error_code(client.call(None, &find).await?.coordinators[0].error_code)?;
        let response = client.call(None, &init).await?;
        check_error_code(response.error_code).map(|()| response)
    });
    let identity = identity.await.unwrap();
    let (producer_id, epoch) = (ProducerId(identity.producer_id), identity.producer_epoch);
    let producer = Some(Producer { id: producer_id, epoch, base_sequence: 0 });
    let mut batch = BatchBuilder::new(BatchOptions {
        producer,
        transactional: true,
        ..BatchOptions::default()
    });
    batch.push(NewRecord { value: Some("open".into()), ..NewRecord::default() });
    let records = Some(Records::Bytes(batch.build()));
    let data = TopicProduceData {
        name: Text::new(topic),
        topic_id: client.topic(topic).await.unwrap().id,
        partition_data: vec![PartitionProduceData { index: 0, records }],
    };
    let request = ProduceRequest {
        transactional_id: Some(id),
        acks: -1,
        timeout_ms: 60_000,
        topic_data: vec![data],
    };
    let response = client.call(None, &request).await.unwrap();
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_hides_records_from_committed_reads_only() {
    let broker = Broker::start().await;
    broker.write("produce t", "before\n").await;
    open_transaction(&broker, "t").await;
    broker.write("produce t", "a\nb\n").await;
    for (flags, expected) in
        [("-e -g billing", "before\n"), ("--until 3", "before\n"), ("-e -o 3", "")]
    {
        let (printed, done) = broker.try_run(&format!("consume t {flags}"), "").await;
        assert_eq!((printed.as_str(), done.unwrap_err().code()), (expected, 7), "{flags}");
    }
    assert_eq!(
        broker.run("consume t -e --uncommitted --from-beginning").await,
        "before\nopen\na\nb\n"
    );
    assert_eq!(broker.run("consume t -e --uncommitted -o -1").await, "b\n");
    assert_eq!(broker.run("consume t -e --uncommitted -o -1 -g other").await, "b\n");
    assert!(broker.run("group lag billing").await.starts_with("group billing  Empty  lag 3\n"));
    assert_eq!(broker.json("topic describe t").await[0]["end_offset"], 4);
    for (position, offset) in [("3", 3), ("end", 4)] {
        let moved = broker.json(&format!("group reset-offsets billing --to {position}")).await;
        assert_eq!(moved[0]["to"], offset);
    }
}
