//! A table that transactions update: on its one partition they meet compaction, tombstones and retention.
//!
//! `check/state/contents.rs` knows what the log must hold. The reader here sees it as clients do: it must never
//! get a record of a transaction that nobody commits, and must reach the end.

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::types::Offset;
use ottla_client::aborted::AbortedTransactions;
use ottla_client::consumer::READ_COMMITTED;
use ottla_client::fetch::{EARLIEST, FetchOptions, FetchTarget, LATEST, fetched_partitions};
use ottla_client::fetch_session::request_without_session;
use ottla_client::{CallError, Client};
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::records::record::Header;
use ottla_sim_invariants::Invariant;
use ottla_sim_plan::Plan;
use ottla_sim_plan::clients::BalanceUpdate;

use super::of_run;
use crate::Workload;

/// Small, so that reads begin in the middle of transactions.
const FETCH: FetchOptions = FetchOptions { wait_ms_max: 0, bytes_min: 0, bytes_max: 2000 };
const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;
const NEVER_COMMITTED: &[u8] = b"never committed";

/// `None` if the plan has no such topic.
pub fn topic(plan: &Plan) -> Option<String> {
    let has_topic = plan.transactors.iter().any(|it| !it.balance_configs.is_empty());
    has_topic.then(|| of_run(plan, "balances"))
}

pub fn records(update: &BalanceUpdate, may_commit: bool, timestamp_ms: i64) -> Vec<NewRecord> {
    let mark = Header { key: Bytes::from_static(NEVER_COMMITTED), value: None };
    let record = |key: u32| NewRecord {
        timestamp_ms,
        key: Some(key.to_string().into()),
        value: (!update.are_tombstones).then(|| timestamp_ms.to_string().into()),
        headers: if may_commit { vec![] } else { vec![mark.clone()] },
    };
    (update.first_key..update.first_key + update.count.max(1)).map(record).collect()
}

/// Reads committed records, from the start of the log.
#[derive(Default)]
pub struct BalanceReader {
    /// `None` before the first fetch, and after an error: retention may have deleted the next records.
    pub position: Option<Offset>,
}

impl BalanceReader {
    /// Fetches once. Returns whether the end of the log is reached.
    pub async fn read<E: Env>(
        &mut self,
        client: &mut Client<E>,
        workload: &Workload,
    ) -> Result<bool, CallError> {
        let Some(name) = topic(&workload.plan) else { return Ok(true) };
        let topic = client.topic(&name).await?;
        let mut position = match self.position.take() {
            Some(position) => position,
            None => {
                let start = client.list_offset(&topic, 0, EARLIEST).await?;
                start.ok_or(CallError::IncompleteResponse)?.offset
            }
        };
        let wanted = [FetchTarget::new(&topic, 0, position)];
        let mut request = request_without_session(&wanted, &FETCH);
        request.isolation_level = READ_COMMITTED;
        let response = client.call(topic.leaders.first().copied().flatten(), &request).await?;
        let fetched = fetched_partitions(response, &wanted).pop();
        let fetched = fetched.ok_or(CallError::IncompleteResponse)?.fetched;
        let fetched = fetched.map_err(|code| CallError::ErrorResponse { code })?;
        let (mut aborted, batches) =
            (AbortedTransactions::new(&fetched.aborted), fetched.batches()?);
        for batch in &batches {
            position = position.max(batch.next_offset());
            let mut records = batch.records(DECOMPRESSED_BYTES_MAX).map_while(Result::ok);
            if aborted.is_committed(batch.header())
                && records.any(|it| it.headers.iter().any(|it| it.key == NEVER_COMMITTED))
            {
                let evidence = format!("{name} shows the aborted batch at {}", batch.base_offset());
                workload.broken(Invariant::OnlyCommittedIsRead, evidence);
            }
        }
        self.position = Some(position);
        if !batches.is_empty() {
            return Ok(false);
        }
        let end = client.list_offset(&topic, 0, LATEST).await?;
        Ok(end.ok_or(CallError::IncompleteResponse)?.offset <= position)
    }
}
