//! Reads the records of the streams group from its log, and replays them whole and as compactions would leave them.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::fetch::{EARLIEST, FetchOptions};
use ottla_client::{CallError, Client};
use ottla_coordinator::group::kind::GroupKind;
use ottla_coordinator::group::{Groups, TOPIC};
use ottla_coordinator::runtime::{Record, StateMachine, partition_of};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::streams_group_describe_response::{DescribedGroup, Member};
use ottla_sim_invariants::Invariant;

use crate::Workload;

const FETCH: FetchOptions = FetchOptions { wait_ms_max: 0, bytes_min: 1, bytes_max: 64 << 10 };
const COMPACTIONS: usize = 8;
/// In a key: the type of the record, and the length of the group's id.
const ID_AT: usize = 4;

/// Returns whether the log says what `live` says.
pub async fn check<E: Env>(
    workload: &Workload,
    client: &mut Client<E>,
    live: &DescribedGroup,
) -> Result<bool, CallError> {
    let id = &live.group_id;
    let log = read(client, id).await?;
    let state = |groups: &Groups| match groups.get(id).map(|group| &group.kind) {
        Some(GroupKind::Streams(group)) => group.records(),
        _ => vec![],
    };
    let whole = replay(&log, 0, false);
    for step in 1..=COMPACTIONS {
        let end = log.len() * step / COMPACTIONS;
        let (found, wanted) = (state(&replay(&log, end, step % 2 == 0)), state(&whole));
        if found != wanted {
            let evidence = format!("with {end} records compacted: {found:?} instead of {wanted:?}");
            workload.broken(Invariant::CompactedGroupIsSame, evidence);
        }
    }
    let stored = |it: &DescribedGroup| {
        let member =
            |it: &Member| Member { task_offsets: vec![], task_end_offsets: vec![], ..it.clone() };
        (
            it.group_state.clone(),
            it.group_epoch,
            it.assignment_epoch,
            Vec::from_iter(it.members.iter().map(member)),
        )
    };
    Ok(whole
        .describe_streams(id, false, &MetadataImage::default())
        .is_ok_and(|it| stored(&it) == stored(live)))
}

/// The cleaner has come as far as `end`.
fn replay(log: &[Record], end: usize, drops_tombstones: bool) -> Groups {
    let latest: BTreeMap<_, _> = log[..end].iter().map(|it| &it.key).zip(0..).cold_collect();
    let mut groups = Groups::default();
    for (at, record) in log.iter().enumerate() {
        if at >= end || latest[&record.key] == at && (record.value.is_some() || !drops_tombstones) {
            groups.replay(Offset(at as i64), record.clone()).expect("it reads what it wrote");
        }
    }
    groups
}

async fn read<E: Env>(client: &mut Client<E>, id: &str) -> Result<Vec<Record>, CallError> {
    let topic = client.topic(TOPIC).await?;
    let partition = partition_of(id, topic.leaders.len() as i32) as u32;
    let start = client.list_offset(&topic, partition, EARLIEST).await?;
    let (mut next, mut log) = (start.ok_or(CallError::IncompleteResponse)?.offset, vec![]);
    loop {
        let fetched = client.fetch(&topic, partition, next, &FETCH).await?;
        let batches = fetched.batches().map_err(|_| CallError::IncompleteResponse)?;
        for batch in &batches {
            next = batch.header().next_offset();
            for record in batch.records(1 << 30) {
                let record = record.expect("the broker wrote it");
                let key = record.key.filter(|key| key[ID_AT..].starts_with(id.as_bytes()));
                log.extend(key.map(|key| Record { key, value: record.value }));
            }
        }
        if batches.is_empty() || next >= fetched.high_watermark {
            return Ok(log);
        }
    }
}
