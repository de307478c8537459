//! The last reader: every partition that there is, from end to end, for the record, when all is
//! over.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Offset;
use ottla_client::fetch::{EARLIEST, FetchOptions, FetchTarget, LATEST};
use ottla_client::{CallError, Client, Topic};
use ottla_config::values::store::TIERED;
use ottla_protocol::error::ErrorCode;
use ottla_sim_plan::Plan;
use ottla_sim_world::history::HistoryEvent;

use super::consume::{Position, record_fetched, record_out_of_range, record_position};
use super::{RETRY, SeenTopics, Workload, topic_label, transact};

/// An answer must fit through the narrowest link before its client gives up.
const FETCH: FetchOptions = FetchOptions { wait_ms_max: 100, bytes_min: 1, bytes_max: 64 << 10 };

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    let mut client = workload.client(env, name);
    let ours = |topic: &Topic| workload.plan.topics.iter().any(|ours| ours.name == topic.name);
    let topics = loop {
        match client.topics().await {
            // A broker that was recorded may have others.
            Ok(topics) => break topics.into_iter().filter(ours).collect::<Vec<_>>(),
            Err(error) => workload.back_off(env, name, &error).await,
        }
    };
    let mut seen_topics = SeenTopics::default();
    for topic in &topics {
        seen_topics.note(workload, name, topic);
        for partition in 0..topic.leaders.len() as u32 {
            let mut position = Offset(0);
            while let Err(error) =
                read_rest(workload, name, &mut client, topic, partition, &mut position).await
            {
                let is_refused = matches!(
                    error,
                    CallError::ErrorResponse { code: ErrorCode::NotLeaderOrFollower }
                );
                if is_refused && may_await_store(&workload.plan, &topic.name) {
                    workload.note(name, format!("is told: {error}"));
                    env.clock().sleep(RETRY).await;
                } else {
                    workload.back_off(env, name, &error).await;
                }
            }
        }
    }
    workload.add(name, HistoryEvent::Standing { topics: topics.iter().map(topic_label).collect() });
    if !workload.plan.transactors.is_empty() {
        transact::read::read_last(env, workload, name).await;
    }
}

/// The last kill may have cost a relaxed topic records. If it is tiered, its leader first reads the manifest.
fn may_await_store(plan: &Plan, name: &str) -> bool {
    let Some(topic) = plan.topics.iter().find(|topic| topic.name == name) else { return false };
    let is_tiered = topic.configs.get(TIERED).is_some_and(|value| value == "true");
    let is_relaxed = topic.configs.get("flush.messages").is_some_and(|value| value != "1");
    plan.last_kill.is_some() && is_tiered && is_relaxed
}

/// Goes on from `position` to the end.
async fn read_rest<E: Env>(
    workload: &Workload,
    name: &str,
    client: &mut Client<E>,
    topic: &Topic,
    partition: u32,
    position: &mut Offset,
) -> Result<(), CallError> {
    // Perhaps somebody else leads by now.
    let topic = client.topic(&topic.name).await?;
    let start = list_offset(client, &topic, partition, EARLIEST).await?;
    let mut end = list_offset(client, &topic, partition, LATEST).await?;
    if *position < start {
        // Retention goes on, and may pass this reader.
        *position = start;
        record_position(workload, name, &topic, partition, Position { session: 0, at: start });
    }

    while *position < end {
        let asked = workload.now();
        let wanted = FetchTarget::new(&topic, partition, *position);
        let fetched = client.fetch(&topic, partition, *position, &FETCH).await;
        if let Err(CallError::ErrorResponse { code: ErrorCode::OffsetOutOfRange }) = fetched {
            let refused = Position { session: 0, at: *position };
            record_out_of_range(workload, name, &topic, partition, refused, asked);
        }
        let fetched = fetched?;
        *position = record_fetched(workload, name, &topic, &wanted, &fetched, asked, None);

        // A producer that waits for no replica has ended before its last records are committed.
        if *position > end {
            end = list_offset(client, &topic, partition, LATEST).await?;
        }
    }

    let (topic, start, end) = (topic_label(&topic), start.0, end.0);
    workload.add(name, HistoryEvent::Bounds { topic, partition, start, end });
    Ok(())
}

async fn list_offset<E: Env>(
    client: &mut Client<E>,
    topic: &Topic,
    partition: u32,
    timestamp: i64,
) -> Result<Offset, CallError> {
    let found = client.list_offset(topic, partition, timestamp).await?;
    Ok(found.ok_or(CallError::IncompleteResponse)?.offset)
}
