//! Tries the partitions of a share session until one has records, or the wait time is over.
//!
//! A waiting fetch tries again only those whose log has grown or whose window has more to give. It holds no lock
//! while it waits: `min_bytes` is compared with what could be acquired.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Instant, TopicIdPartition};
use ottla_coordinator::delivery::window::acquire::Demand;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::share_fetch_request::ShareFetchRequest;
use ottla_security::acl::Operation;
use ottla_storage::partition::watch::{PartitionWatch, Watched};

use super::RECORD_LIMIT;
use crate::api::error;
use crate::api::share_member::{Failure, ShareMember};
use crate::queues::share_partitions::read::{Delivered, Found, ShareRead, ShareReadError};
use crate::queues::share_partitions::{Inactive, SharePartition, WatchedWindow};
use crate::queues::share_sessions::SessionFetch;

/// How long a response waits that would only repeat errors. Clients ask again at once.
const REPEATED_ERROR_WAIT: Duration = Duration::from_secs(1);

pub(super) type Results = Vec<(TopicIdPartition, Result<Delivered, Failure>)>;

struct Fetch<'a> {
    sender: &'a ShareMember<'a>,
    /// This and `bytes_max` fall with each partition that has records.
    demand: Demand,
    bytes_max: u32,
    bytes_min: u32,
    watch: PartitionWatch,
    targets: Vec<Target>,
    results: Results,
    /// A partition has another leader, where its records wait for the client.
    has_moved: bool,
    /// The partitions that had an error in the last response, in order.
    failed_before: Vec<TopicIdPartition>,
    has_new_error: bool,
}

struct Target {
    id: TopicIdPartition,
    share: Option<Arc<SharePartition>>,
    watched: (Option<WatchedWindow>, Option<Watched>),
    /// What the partition has, if that is less than `bytes_min`. `None` while its window gives nothing.
    bytes: Option<u32>,
    has_result: bool,
}

/// Returns the partitions that have records or an error.
pub(super) async fn acquire(
    sender: &ShareMember<'_>,
    request: &ShareFetchRequest,
    mut session: SessionFetch,
    deadline: Instant,
) -> Results {
    let mut fetch = Fetch::new(sender, request, &session);
    let clock = sender.ctx.broker.env().clock();
    let deadline = match session.failed.is_empty() {
        true => deadline,
        false => deadline.min(clock.now().after(REPEATED_ERROR_WAIT)),
    };
    let mut expiry = pin!(clock.sleep_until(deadline));
    let mut changed = Vec::from_iter(0..fetch.targets.len() as u64);
    if session.is_superseded() {
        return Vec::new();
    }
    loop {
        fetch.try_all(changed).await;
        if request.max_wait_ms <= 0 || fetch.can_respond() {
            break;
        }
        changed = tokio::select! {
            biased;
            _ = &mut session.superseded => return fetch.results,
            () = &mut expiry => break,
            changed = poll_fn(|cx| fetch.watch.poll(cx)) => changed,
        };
    }
    let short = (0..).zip(&fetch.targets).filter(|(_, it)| it.bytes.is_some_and(|it| it > 0));
    let short = short.map(|(index, _)| index).collect();
    fetch.bytes_min = 0;
    fetch.try_all(short).await;
    fetch.results
}

impl<'a> Fetch<'a> {
    fn new(
        sender: &'a ShareMember<'a>,
        request: &ShareFetchRequest,
        session: &SessionFetch,
    ) -> Fetch<'a> {
        let bytes_max = request.max_bytes.min(sender.ctx.broker.settings().config.fetch_max_bytes);
        let target =
            |&id| Target { id, share: None, watched: (None, None), bytes: None, has_result: false };
        Fetch {
            sender,
            demand: Demand {
                member: sender.member.id.clone(),
                records_max: request.max_records.into(),
                is_exact: request.share_acquire_mode == RECORD_LIMIT,
                range_records: request.batch_size.into(),
                has_others: false,
            },
            bytes_max: bytes_max.max(0) as u32,
            bytes_min: request.min_bytes.min(bytes_max).max(0) as u32,
            watch: PartitionWatch::default(),
            targets: session.partitions.iter().map(target).collect(),
            results: Vec::new(),
            has_moved: false,
            failed_before: session.failed.clone(),
            has_new_error: false,
        }
    }

    fn can_respond(&self) -> bool {
        let bytes = || self.targets.iter().filter_map(|it| it.bytes).reduce(u32::saturating_add);
        self.demand.has_others
            || self.has_moved
            || self.demand.records_max <= 0
            || self.targets.is_empty()
            || (self.has_new_error && self.results.len() == self.targets.len())
            || bytes().is_some_and(|bytes| bytes >= self.bytes_min)
    }

    async fn try_all(&mut self, indexes: Vec<u64>) {
        // The ACLs may have changed while the fetch waited.
        let access = self.sender.ctx.access(ApiKey::ShareFetch);
        if access.check_group(Operation::Read, &self.sender.member.group).is_err() {
            return;
        }

        let misfits_max = self.sender.ctx.broker.env().bound(Bound::ShareFetchMisfits);
        let mut misfits = 0;
        for index in indexes {
            let Target { id, has_result, .. } = self.targets[index as usize];
            let is_full = self.demand.records_max <= 0 || misfits >= misfits_max;
            if has_result || (self.demand.has_others && is_full) {
                continue;
            }
            let Some(result) = self.try_one(&access, index).await.transpose() else {
                let has_records = self.targets[index as usize].bytes.is_some_and(|bytes| bytes > 0);
                misfits += usize::from(self.demand.has_others && has_records);
                continue;
            };
            match &result {
                Ok(Delivered { ranges, bytes, .. }) => {
                    let records = ranges.iter().map(|it| it.offsets.end - it.offsets.start);
                    self.demand.records_max -= records.sum::<i64>();
                    self.bytes_max =
                        self.bytes_max.saturating_sub((bytes.end - bytes.start) as u32);
                    self.bytes_min = 0;
                    self.demand.has_others = true;
                    if ranges.iter().any(|range| range.is_suspect(&self.sender.options.rules)) {
                        self.demand.records_max = 0;
                    }
                }
                Err(_) if self.failed_before.binary_search(&id).is_ok() => {}
                Err(failure) => {
                    self.has_new_error = true;
                    self.has_moved |= error::includes_current_leader(failure.code.code());
                }
            }
            self.targets[index as usize].has_result = true;
            self.results.push((id, result));
        }
    }

    async fn try_one(&mut self, access: &Access, index: u64) -> Result<Option<Delivered>, Failure> {
        let (sender, target) = (self.sender, &mut self.targets[index as usize]);
        let (broker, (partition, epoch)) = (&sender.ctx.broker, sender.find(access, target.id)?);
        if target.share.is_none() {
            let key = sender.key(target.id);
            target.share = broker.share_partitions().get_or_load(broker.queues(), &key, epoch);
        }
        let Some(share) = target.share.clone() else { return Ok(None) };
        let waker = self.watch.waker(index);
        (target.watched, target.bytes) = ((Some(share.watch(&waker)), None), None);
        let read = ShareRead {
            env: broker.env(),
            tiering: broker.tiering(),
            partition: &partition,
            options: &sender.options,
            demand: &self.demand,
            bytes_max: self.bytes_max,
            bytes_min: self.bytes_min,
            at_least_one: !self.demand.has_others,
        };
        match share.fetch(&read).await {
            Ok(Found::Records(delivered)) => return Ok(Some(delivered)),
            Ok(Found::TooLittle { bytes, version }) => {
                target.watched.1 = Some(self.watch.add(index, &partition, version));
                target.bytes = Some(bytes);
            }
            Ok(Found::WindowFull) | Err(ShareReadError::Inactive(Inactive::NotLoaded)) => {}
            Err(ShareReadError::Inactive(Inactive::Replaced)) => {
                target.share = None;
                waker.wake();
            }
            Err(error) => return Err(Failure::explained(error)),
        }
        Ok(None)
    }
}
