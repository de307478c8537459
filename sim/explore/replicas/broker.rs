//! One replica of the partition: the production core, a list for its log, and what its driver does.

use std::time::Duration;

use ottla_base::types::{BrokerEpoch, Instant, NodeId, Offset};
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::topic::PartitionRegistration;
use ottla_storage::log::epochs::LeaderEpochs;
use ottla_storage::partition::follower::{ReplicaFetch, ReplicaFetchResult};
use ottla_storage::partition::leader::FollowerState;
use ottla_storage::partition::replica::confirmation::{FollowerLog, LastStop, LogTip};
use ottla_storage::partition::replica::{Effect, IsrProposalResult, LeadershipError, Replica};

use super::messages::{Alter, Body, Fetch, Metadata, NOBODY, Record};
use crate::search::Fingerprint;
use crate::steps::Identity;

#[derive(Clone)]
pub struct Broker {
    pub id: NodeId,
    /// Counts its processes.
    epoch: BrokerEpoch,
    pub replica: Replica,
    now: Instant,
    pub log: Vec<Record>,
    epochs: LeaderEpochs,
    pub durable_len: usize,
    /// The fetch whose response it waits for.
    fetch: Option<ReplicaFetch>,
    /// See `Scope::narrow`.
    pub has_narrow_link: bool,
    pub partition_epoch: i32,
    /// Of all but the partition epoch.
    pub fingerprint: u64,
}

impl Identity for Broker {
    fn identity(&self) -> u64 {
        self.fingerprint ^ self.partition_epoch as u64
    }
}

/// What the others see of an event at a broker.
pub struct Output<M> {
    pub sent: Vec<M>,
    /// The records that consumers may read, if that has changed.
    pub shown: Vec<Record>,
}

/// Fetches that differ only in their numbers are one message.
fn is_equal(one: &ReplicaFetch, other: &ReplicaFetch) -> bool {
    *one == ReplicaFetch { number: one.number, ..*other }
}

pub type Handled = Result<Output<Body>, String>;

impl Broker {
    pub fn new(id: NodeId, config: &TopicConfig) -> Broker {
        let mut broker = Broker {
            id,
            epoch: BrokerEpoch(1),
            replica: Replica::new(id, config, Offset(0), Offset(0)),
            now: Instant::default(),
            log: vec![],
            epochs: LeaderEpochs::default(),
            durable_len: 0,
            fetch: None,
            has_narrow_link: false,
            partition_epoch: -1,
            fingerprint: 0,
        };
        broker.renew_fingerprint();
        broker
    }

    fn end(&self) -> Offset {
        Offset(self.log.len() as i64)
    }

    fn append(&mut self, records: &[Record]) {
        for &(epoch, number) in records {
            self.epochs.assign(epoch, self.end());
            self.log.push((epoch, number));
        }
    }

    fn renew_fingerprint(&mut self) {
        let mut replica = serde_json::to_value(&self.replica).expect("it has only numbers");
        let partition_epoch = replica["partition_epoch"].take().as_i64();
        self.partition_epoch = partition_epoch.expect("a replica has that field") as i32;
        replica["partition_epoch"] = 0.into();
        let replica: Replica = serde_json::from_value(replica).expect("it was one before");
        let epochs: Vec<_> = self.epochs.entries().iter().map(|it| (it.epoch, it.start)).collect();
        let log = (&self.log, self.durable_len, epochs);
        self.fingerprint = Fingerprint::of(&(replica, log, self.epoch, self.now));
    }

    /// `kept`: the number of records that a power loss has left. `None` after a clean stop.
    pub fn restart(&mut self, kept: Option<usize>, config: &TopicConfig) -> Handled {
        let before = std::mem::replace(self, Broker::new(self.id, config));
        let (len, high_watermark) = match kept {
            None => (before.log.len(), before.replica.high_watermark()),
            // The checkpoint may be as old as the log.
            Some(kept) => (kept, Offset(0)),
        };
        self.has_narrow_link = before.has_narrow_link;
        self.append(&before.log[..len]);
        (self.durable_len, self.epoch) = (len, BrokerEpoch(before.epoch.0 + 1));
        self.replica = Replica::new(self.id, config, high_watermark, self.end());
        let is_clean = kept.is_none() && before.replica.unconfirmed() != Some(LastStop::Crash);
        self.replica.on_restarted(if is_clean { LastStop::Clean } else { LastStop::Crash });
        self.run(&[], |_, _| {})
    }

    pub fn read(&mut self, metadata: &Metadata) -> Handled {
        let active = |id| metadata.active.iter().find(|it| it.0 == id).map(|it| it.1);
        self.run(&[], |it, effects| {
            it.replica.on_registration(&metadata.partition, active, it.now, effects);
            it.replica.on_brokers(active, effects);
        })
    }

    /// Reads metadata in which it has the same leader.
    pub fn read_other(&mut self) -> Handled {
        let partition = PartitionRegistration {
            leader: self.replica.followed_leader(),
            leader_epoch: self.replica.leader_epoch(),
            partition_epoch: self.partition_epoch,
            isr: vec![self.id, NOBODY],
            ..PartitionRegistration::default()
        };
        self.read(&Metadata::new(self.id, &partition, &[], true))
    }

    pub fn write(&mut self, number: u8) -> Handled {
        self.append(&[(self.replica.leader_epoch(), number)]);
        self.run(&[], |it, effects| it.replica.on_appended(it.end(), false, it.now, effects))
    }

    pub fn sync(&mut self) -> Handled {
        self.durable_len = self.log.len();
        self.run(&[], |it, effects| it.replica.on_durable(it.end(), effects))
    }

    pub fn look_for_lag(&mut self) -> Handled {
        self.now = self.now.after(Duration::from_millis(1));
        let output =
            self.run(&[], |it, effects| it.replica.on_tick(Duration::ZERO, it.now, effects))?;

        // No further record may come, so each follower that holds a commit up must be on its way out.
        let replica = &self.replica;
        if replica.high_watermark() < replica.acked_end()
            && replica.check_isr().is_ok()
            && replica.is_isr_settled(self.partition_epoch)
        {
            return Err(format!("broker {} neither commits nor shrinks the ISR", self.id.0));
        }
        Ok(output)
    }

    pub fn receive(&mut self, body: &Body) -> Handled {
        match body {
            Body::Fetch(request) => self.on_fetch(request),
            Body::Parked(request) => Ok(self.answer(request)),
            Body::Fetched { request, result, records } if request.epoch == self.epoch => {
                // A replica that has restarted may have to compare its log first.
                let must_gain = self.awaits(request) && self.replica.unconfirmed().is_none();
                let expected_len = self.log.len() + records.len();

                let fetch =
                    self.fetch.take_if(|it| is_equal(it, &request.fetch)).unwrap_or(request.fetch);
                let output = self.run(records, |it, effects| {
                    it.replica.on_fetch_response(&fetch, result, &it.epochs, it.now, effects);
                })?;

                if must_gain && !records.is_empty() && self.log.len() != expected_len {
                    return Err(format!("broker {} gets records, and its lag stays", self.id.0));
                }
                Ok(output)
            }
            Body::Altered { request, result } if request.epoch == self.epoch => {
                self.run(&[], |it, effects| {
                    it.replica.on_isr_proposal_result(&request.proposal, result, effects);
                })
            }
            // What was sent to the process before does not reach this one.
            _ => self.run(&[], |_, _| {}),
        }
    }

    pub fn awaits(&self, request: &Fetch) -> bool {
        request.epoch == self.epoch && self.fetch.is_some_and(|it| is_equal(&it, &request.fetch))
    }

    fn on_fetch(&mut self, request: &Fetch) -> Handled {
        let ReplicaFetch { fetch_offset, durable_end, log_start, leader_epoch, .. } = request.fetch;
        let (replica, broker_epoch) = (request.from, Some(request.epoch));
        let tip = LogTip { last_epoch: request.fetch.last_fetched_epoch, end: fetch_offset };
        let follower = FollowerLog { replica, broker_epoch, leader_epoch, tip };
        let own = LogTip::of(Offset(0), self.end(), &self.epochs);
        let compared = self.run(&[], |it, effects| {
            it.replica.on_follower_log(&follower, || own, it.now, effects);
        })?;
        let mut output = if self.refusal(request).is_some() {
            self.answer(request)
        } else {
            let state =
                FollowerState { replica, broker_epoch, fetch_offset, durable_end, log_start };
            let mut output = self.run(&[], |it, effects| {
                it.replica.on_follower_fetch(&state, Duration::ZERO, it.now, effects);
            })?;
            output.sent.push(Body::Parked(*request));
            output
        };
        output.sent.extend(compared.sent);
        if output.shown.is_empty() {
            output.shown = compared.shown;
        }
        Ok(output)
    }

    /// Sends nothing while there are no records and no high watermark to tell.
    fn answer(&self, request: &Fetch) -> Output<Body> {
        let fetched = |result, records| Body::Fetched { request: *request, result, records };
        if let Some(result) = self.refusal(request) {
            return Output { sent: vec![fetched(result, vec![])], shown: vec![] };
        }
        let (high_watermark, log_start) = (self.replica.high_watermark(), Offset(0));
        let epoch_start = self.replica.uncommitted_epoch_start().unwrap_or_default();
        let with = |records: &[Record]| {
            let is_empty = records.is_empty();
            let result =
                ReplicaFetchResult::Records { high_watermark, epoch_start, log_start, is_empty };
            fetched(result, records.to_vec())
        };
        let (offset, mut sent) = (request.fetch.fetch_offset, vec![]);
        let is_ahead = request.fetch.durable_end < offset;
        if offset < self.end() || high_watermark > log_start || is_ahead {
            let rest = &self.log[offset.0 as usize..];
            let len = if self.has_narrow_link { rest.len().min(1) } else { rest.len() };
            sent.push(with(&rest[..len]));
        }
        // Other partitions may fill the response. That matters only to a follower that has restarted.
        if offset < self.end() && request.epoch > BrokerEpoch(1) {
            sent.push(with(&[]));
        }
        Output { sent, shown: vec![] }
    }

    /// The response to a follower that may not fetch, or whose log does not agree with this one.
    fn refusal(&self, Fetch { from, epoch, fetch }: &Fetch) -> Option<ReplicaFetchResult> {
        match self.replica.check_follower(*from, Some(*epoch), fetch.leader_epoch) {
            Ok(()) => {}
            Err(LeadershipError::FencedEpoch { .. }) => {
                return Some(ReplicaFetchResult::FencedEpoch);
            }
            Err(_) => return Some(ReplicaFetchResult::Failed { retry_after: Duration::ZERO }),
        }
        let (log_start, log_end) = (Offset(0), self.end());
        let out_of_range = Some(ReplicaFetchResult::OutOfRange { log_start, log_end });
        if let Some(epoch) = fetch.last_fetched_epoch {
            let Some(epoch_end) = self.epochs.end_offset_for(epoch, log_end) else {
                return out_of_range;
            };
            if epoch_end.epoch < epoch || epoch_end.end < fetch.fetch_offset {
                return Some(ReplicaFetchResult::Diverging { epoch_end, log_start });
            }
        }
        out_of_range.filter(|_| fetch.fetch_offset > log_end)
    }

    /// Carries out what follows from an event, as the driver does it.
    fn run(
        &mut self,
        received: &[Record],
        event: impl FnOnce(&mut Broker, &mut Vec<Effect>),
    ) -> Handled {
        let (mut effects, mut output) = (vec![], Output { sent: vec![], shown: vec![] });
        let mut is_proposal_sent = self.replica.isr_proposal().is_some();
        event(self, &mut effects);
        let mut done = 0;
        while let Some(&effect) = effects.get(done) {
            done += 1;
            let end = self.end();
            match effect {
                Effect::BeginEpoch(epoch) => drop(self.epochs.assign(epoch, end)),
                Effect::ForgetEmptyEpoch => drop(self.epochs.truncate_end(end)),
                Effect::Append => {
                    self.append(received);
                    self.replica.on_appended(self.end(), false, self.now, &mut effects);
                }
                Effect::Truncate(to) => {
                    self.log.truncate(to.0 as usize);
                    self.epochs.truncate_end(to);
                    self.durable_len = self.durable_len.min(self.log.len());
                    self.replica.on_truncated(Offset(0), to, &mut effects);
                }
                Effect::HighWatermark(end) => output.shown = self.log[..end.0 as usize].to_vec(),
                Effect::AlterPartition => is_proposal_sent = true,
                Effect::Flush | Effect::FlushWithin(_) | Effect::Wake => {}
                Effect::RaiseLogStart(_) | Effect::TruncateFullyAndStartAt(_) => {
                    return Err("records are deleted, and nobody asked for it".into());
                }
            }
        }
        let (from, epoch) = (self.id, self.epoch);
        if let Some(proposal) = self.replica.isr_proposal() {
            // An attempt may time out at any moment, so the next one may leave now.
            effects.clear();
            self.replica.on_isr_proposal_result(
                &proposal,
                &IsrProposalResult::Unknown,
                &mut effects,
            );
            if !is_proposal_sent || effects != [Effect::AlterPartition] {
                return Err(format!("broker {} does not keep sending {proposal:?}", from.0));
            }
            output.sent.push(Body::Alter(Alter { from, epoch, proposal }));
        }
        self.fetch.take_if(|fetch| fetch.leader_epoch != self.replica.leader_epoch());
        // The driver sends the next fetch as soon as it may.
        let is_ahead = self.has_narrow_link && !received.is_empty();
        if let Some(fetch) =
            self.replica.begin_fetch_with(is_ahead, Offset(0), &self.epochs, self.now)
        {
            self.fetch = Some(fetch);
            output.sent.push(Body::Fetch(Fetch { from, epoch, fetch }));
        }
        self.renew_fingerprint();
        Ok(output)
    }
}
