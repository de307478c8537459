//! What a coordinator may let expire (`ExpiresOnlyWhenDue`), and what it must (`DueStateExpires`).
//!
//! Both are judged by its log. Ages come from the times of the batches, which are those of the
//! leader's wall clock, and not from the times that the coordinator keeps in its records. A client
//! accepts that something is gone only if this checker has found that it was due.

use std::collections::BTreeMap;

use ottla_base::types::Offset;
use ottla_coordinator::group::assigned::change::Change;
use ottla_coordinator::group::kind::GroupKind;
use ottla_coordinator::group::offsets::CommittedOffset;
use ottla_coordinator::group::record::{self as group_record, GroupRecord};
use ottla_coordinator::group::{Group, Groups};
use ottla_coordinator::transaction::record as transaction_record;
use ottla_coordinator::transaction::state::{Transaction, TransactionState};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::Text;
use ottla_sim_plan::Plan;

use super::coordinators::{name_of, records, replay_batch};
use super::{Invariant, Violation};

type Verdict = Result<(), Violation>;

/// What has expired rightly, with the time of the run at which it did so last.
#[derive(Default)]
pub struct Expiries {
    offsets: BTreeMap<OffsetKey, u64>,
    /// These include the groups that a client has deleted.
    groups: BTreeMap<String, u64>,
    transactional_ids: BTreeMap<String, u64>,
    /// The last deletion in a log that could not be read, because of a flipped bit or the cleaner.
    unjudged_at: Option<u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OffsetKey {
    group: String,
    topic: String,
    partition: i32,
}

/// A batch that a coordinator has just written.
pub struct Written<'a> {
    pub plan: &'a Plan,
    pub image: &'a MetadataImage,
    pub earlier: &'a [Batch],
    pub batch: &'a Batch,
    /// The log may have refused a write, because the disk has failed one, or the ISR was too small.
    pub may_lag: bool,
    /// The time of the run.
    pub at: u64,
}

impl Expiries {
    pub fn has_offset_expired(&self, group: &str, topic: &str, partition: u32, since: u64) -> bool {
        let key =
            OffsetKey { group: group.into(), topic: topic.into(), partition: partition as i32 };
        self.is_since(self.offsets.get(&key), since)
    }

    pub fn has_group_ended(&self, group: &str, since: u64) -> bool {
        self.is_since(self.groups.get(group), since)
    }

    pub fn has_id_expired(&self, transactional_id: &str, since: u64) -> bool {
        self.is_since(self.transactional_ids.get(transactional_id), since)
    }

    pub fn on_unjudged_deletion(&mut self, at: u64) {
        self.unjudged_at = Some(at);
    }

    fn is_since(&self, ended_at: Option<&u64>, since: u64) -> bool {
        ended_at.copied().max(self.unjudged_at).is_some_and(|at| at >= since)
    }

    /// How many offsets, groups and transactional ids have ended, for the coverage of a batch.
    pub fn coverage(&self) -> [(String, u64); 3] {
        [
            ("expired: offset", self.offsets.len()),
            ("expired: group", self.groups.len()),
            ("expired: transactional id", self.transactional_ids.len()),
        ]
        .map(|(name, count)| (name.to_owned(), count as u64))
    }

    /// `is_administered` names the groups whose offsets a client deletes. That client notices if
    /// one goes without its request.
    pub fn on_group_batch(
        &mut self,
        written: &Written,
        is_administered: impl Fn(&str) -> bool,
    ) -> Verdict {
        let mut log = GroupLog { may_lag: written.may_lag, ..GroupLog::replay(written.earlier)? };
        let now_ms = written.batch.max_timestamp_ms();
        let mut ended = Vec::new();

        for record in group_deletions(written.batch) {
            let key = match record {
                GroupRecord::Offset(key, _) => key,
                GroupRecord::Group(key, _) => {
                    ended.push(key.group);
                    continue;
                }
                GroupRecord::Consumer(id, _)
                | GroupRecord::Share(id, _)
                | GroupRecord::Streams(id, _) => {
                    ended.push(id);
                    continue;
                }
            };
            let Some(group) = log.groups.get(&key.group) else { continue };
            let Some(offset) = group.offsets.get(&key.topic, key.partition) else { continue };
            let has_topic = written.image.topic_by_id(offset.topic_id).is_some();

            let kept_for =
                log.reason_to_keep(written.plan, group, &key.topic, offset, now_ms).or_else(|| {
                    let is_pending = group.pending.contains(&key.topic, key.partition);
                    is_pending.then(|| "an open transaction commits it".to_owned())
                });
            match kept_for {
                None => {
                    let (group, topic) = (key.group.to_string(), key.topic.to_string());
                    self.offsets
                        .insert(OffsetKey { group, topic, partition: key.partition }, written.at);
                }
                Some(_) if !has_topic || is_administered(&key.group) => {}
                Some(reason) => return too_early(format!("{key:?} is deleted, but {reason}")),
            }
        }

        ended.retain(|id| log.groups.get(id).is_some());
        let mut with_members = ended.clone();
        with_members.retain(|id| log.has_members(id) && log.knows_members(id));
        log.add(written.batch)?;

        // A group that changes its kind is deleted and written anew in one batch.
        for id in ended.iter().filter(|id| log.groups.get(id).is_none()) {
            if with_members.contains(id) {
                return too_early(format!("group {id} is deleted, but it has members"));
            }
            self.groups.insert(id.to_string(), written.at);
        }
        Ok(())
    }

    pub fn on_transaction_batch(&mut self, written: &Written) -> Verdict {
        let known = last_transactions(written.earlier);
        let decoded = records(written.batch)
            .filter_map(|(_, record)| transaction_record::decode(record).ok());

        for (id, _) in decoded.filter(|(_, transaction)| transaction.is_none()) {
            let Some(last) = known.get(&id) else { continue };
            let age_ms = written.batch.max_timestamp_ms() - last.written_ms;
            if !last.is_due(written.plan, written.batch.max_timestamp_ms()) {
                let state = last.transaction.state;
                return too_early(format!("{id} is deleted {age_ms} ms after it became {state:?}"));
            }
            self.transactional_ids.insert(id.to_string(), written.at);
        }
        Ok(())
    }
}

/// Whether a batch of `__consumer_offsets` deletes an offset or a group.
pub fn ends_group_state(batch: &Batch) -> bool {
    group_deletions(batch).next().is_some()
}

pub fn has_tombstone(batch: &Batch) -> bool {
    records(batch).any(|(_, record)| record.value.is_none())
}

/// Something in a log of groups that must go, now that all clients have ended.
pub fn due_group_state(plan: &Plan, batches: &[Batch], now_ms: i64) -> Option<String> {
    let log = GroupLog::replay(batches).ok()?;
    log.groups.iter().find_map(|group| {
        let id = &group.id;
        if !group.is_empty() {
            // The library's members have the long sessions of production.
            return plan.library().is_none().then(|| format!("group {id} has silent members"));
        }
        if matches!(group.kind, GroupKind::Share(_)) || !group.pending.is_empty() {
            return None;
        }

        // The coordinator may count from any record of the group, such as one that it wrote late.
        let age_ms = now_ms - log.written_ms.get(id)?;
        let is_due = group.offsets.is_empty() || age_ms >= plan.offsets_lifetime_ms() as i64;
        let count = group.offsets.iter().count();
        is_due.then(|| format!("group {id} has no members and {count} offsets since {age_ms} ms"))
    })
}

/// A transaction that must be aborted, or an id that must expire.
pub fn due_transaction_state(plan: &Plan, batches: &[Batch], now_ms: i64) -> Option<String> {
    last_transactions(batches).into_iter().find_map(|(id, last)| {
        let age_ms = now_ms - last.written_ms;
        let Transaction { state, timeout_ms, .. } = last.transaction;
        let is_late = !last.is_over() && age_ms > timeout_ms.into();
        (is_late || last.is_due(plan, now_ms))
            .then(|| format!("{id} is {state:?} since {age_ms} ms"))
    })
}

/// The groups of a log, and when they changed.
#[derive(Default)]
struct GroupLog {
    groups: Groups,
    /// The time of each record's batch, by the offset of the record.
    times_ms: BTreeMap<Offset, i64>,
    /// When each group lost its last member.
    emptied_ms: BTreeMap<Text, i64>,
    /// The latest time of a record with a value, for each group.
    written_ms: BTreeMap<Text, i64>,
    may_lag: bool,
}

impl GroupLog {
    fn replay(batches: &[Batch]) -> Result<GroupLog, Violation> {
        let mut log = GroupLog::default();
        batches.iter().try_for_each(|batch| log.add(batch))?;
        Ok(log)
    }

    fn add(&mut self, batch: &Batch) -> Verdict {
        let time_ms = batch.max_timestamp_ms();
        let mut with_members = Vec::new();
        for (at, record) in records(batch) {
            let Some(id) = name_of(&record) else { continue };
            self.times_ms.insert(at, time_ms);
            if record.value.is_some() {
                let written_ms = self.written_ms.entry(id.clone()).or_insert(time_ms);
                *written_ms = time_ms.max(*written_ms);
            }
            with_members.extend(self.has_members(&id).then_some(id));
        }

        replay_batch(&mut self.groups, batch)?;
        with_members.retain(|id| !self.has_members(id));
        self.emptied_ms.extend(with_members.into_iter().map(|id| (id, time_ms)));
        Ok(())
    }

    fn has_members(&self, id: &str) -> bool {
        self.groups.get(id).is_some_and(|group| !group.is_empty())
    }

    /// A classic group loses its last member even if the log refuses that, and is stored later.
    fn knows_members(&self, id: &str) -> bool {
        !self.may_lag || self.groups.get(id).is_none_or(|group| group.classic().is_none())
    }

    fn reason_to_keep(
        &self,
        plan: &Plan,
        group: &Group,
        topic: &str,
        offset: &CommittedOffset,
        now_ms: i64,
    ) -> Option<String> {
        // All members that commit for the first topic subscribe to it, whatever the broker thinks.
        let is_subscribed = topic == plan.topics[0].name || group.is_subscribed(topic);
        let knows_members = self.knows_members(&group.id);
        if knows_members && !group.is_empty() && is_subscribed {
            return Some("a member subscribes to its topic".to_owned());
        }

        let lifetime_ms = plan.offsets_lifetime_ms() as i64;
        let age_ms = now_ms - self.times_ms[&offset.at];
        if offset.expires_ms.map_or(age_ms < lifetime_ms, |expires_ms| now_ms < expires_ms) {
            return Some(format!("it was committed {age_ms} ms ago"));
        }

        let has_default_lifetime = offset.expires_ms.is_none();
        let emptied_ms =
            self.emptied_ms.get(&group.id).filter(|_| knows_members && group.is_empty())?;
        let empty_ms = now_ms - emptied_ms;
        (has_default_lifetime && empty_ms < lifetime_ms)
            .then(|| format!("the last member left {empty_ms} ms ago"))
    }
}

fn group_deletions(batch: &Batch) -> impl Iterator<Item = GroupRecord> + '_ {
    let tombstones = records(batch).filter(|(_, record)| record.value.is_none());
    let decoded = tombstones.filter_map(|(_, record)| group_record::decode(record).ok());
    decoded.filter(|record| match record {
        // A coordinator that has nothing to write deletes an offset without a name.
        GroupRecord::Offset(key, _) => !key.group.is_empty(),
        GroupRecord::Group(..) => true,
        GroupRecord::Consumer(_, change) => matches!(change, Change::Epoch(None)),
        GroupRecord::Share(_, change) => matches!(change, Change::Epoch(None)),
        GroupRecord::Streams(_, change) => matches!(change, Change::Epoch(None)),
    })
}

struct LastTransaction {
    transaction: Transaction,
    written_ms: i64,
}

impl LastTransaction {
    fn is_over(&self) -> bool {
        self.transaction.state != TransactionState::Ongoing && !self.transaction.state.is_prepared()
    }

    fn is_due(&self, plan: &Plan, now_ms: i64) -> bool {
        self.is_over() && now_ms - self.written_ms >= plan.transactional_ids_lifetime_ms() as i64
    }
}

fn last_transactions(batches: &[Batch]) -> BTreeMap<Text, LastTransaction> {
    let mut known = BTreeMap::new();
    for batch in batches {
        let written_ms = batch.max_timestamp_ms();
        for (_, record) in records(batch) {
            match transaction_record::decode(record) {
                Ok((id, Some(transaction))) => {
                    known.insert(id, LastTransaction { transaction, written_ms });
                }
                Ok((id, None)) => drop(known.remove(&id)),
                Err(_) => {}
            }
        }
    }
    known
}

fn too_early(evidence: String) -> Verdict {
    Err(Violation::new(Invariant::ExpiresOnlyWhenDue, evidence))
}

#[cfg(test)]
mod tests {
    use ottla_base::types::ProducerId;
    use ottla_coordinator::runtime::Record;
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    const WEEK_MS: i64 = 7 * 86_400_000;

    fn batch(Record { key, value }: Record, timestamp_ms: i64) -> Batch {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(NewRecord { timestamp_ms, key: Some(key), value, ..NewRecord::default() });
        batch.build_batch()
    }

    fn plan_with_defaults() -> Plan {
        Plan { options: BTreeMap::new(), ..Plan::draw(1, 1000) }
    }

    #[test]
    fn an_id_expires_after_its_lifetime_and_never_in_a_transaction() {
        let plan = &plan_with_defaults();
        let id = Text::from("id");
        let is_due = |state, at_ms| {
            let transaction = Transaction { state, ..Transaction::new(ProducerId(1), i32::MAX, 0) };
            let earlier =
                &[batch(transaction_record::transaction(&id, &transaction, 2).unwrap(), 0)];
            let batch = &batch(transaction_record::deletion(&id).unwrap(), at_ms);
            let written = Written {
                plan,
                image: &MetadataImage::default(),
                earlier,
                batch,
                may_lag: false,
                at: 0,
            };

            let may_go = Expiries::default().on_transaction_batch(&written).is_ok();
            assert_eq!(due_transaction_state(plan, earlier, at_ms).is_some(), may_go);
            may_go
        };

        assert!(is_due(TransactionState::CompleteCommit, WEEK_MS));
        assert!(!is_due(TransactionState::CompleteCommit, WEEK_MS - 1));
        assert!(!is_due(TransactionState::Ongoing, WEEK_MS));
    }

    #[test]
    fn an_offset_counts_as_expired_only_after_its_lifetime() {
        let plan = &plan_with_defaults();
        let (group, topic) = (Text::from("group"), Text::from("topic"));
        let is_due = |at_ms| {
            let commit = group_record::offset(&group, &topic, 0, &Default::default()).unwrap();
            let batch_of_deletion = batch(Record { value: None, ..commit.clone() }, at_ms);
            let earlier = &[batch(commit, 0)];
            let image = &MetadataImage::default();
            let written =
                Written { plan, image, earlier, batch: &batch_of_deletion, may_lag: false, at: 0 };

            let mut expiries = Expiries::default();
            expiries.on_group_batch(&written, |_| true).unwrap();
            let has_expired = expiries.has_offset_expired(&group, &topic, 0, 0);
            assert_eq!(due_group_state(plan, earlier, at_ms).is_some(), has_expired);
            has_expired
        };

        assert!(is_due(WEEK_MS) && !is_due(WEEK_MS - 1));
    }
}
