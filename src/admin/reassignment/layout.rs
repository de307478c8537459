//! Where the replicas of a cluster are, and the plans that can be made from there.
//!
//! A plan is checked whole, so a mistake in its last partition changes none.
//!
//! A partition without a leader has nobody to copy from. The planner leaves it where it is, and
//! names it, except in the drain of an unregistered broker. It never holds up other partitions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::{ColdCollect, ColdSort};

use super::directories::{self, Places};
use super::file::Assignment;
use super::planner::{self, Aim, Broker, Placement, Role, TooFewBrokers};
use super::{Move, Plan, leaderless, load, running};
use crate::cluster::{self, Partition, PartitionId};
use crate::disks::LogDirs;
use crate::health::replicas::SparseTopics;
use crate::quorum::NO_LEADER;
use crate::survey::Survey;
use crate::visibility::ANY_TOPIC;
use crate::words::{examples, joined, plural};
use crate::{Admin, Error};

pub struct Layout {
    pub survey: Survey,
    /// In the order of topics and indexes. One that is moving has the replicas that it comes from.
    pub partitions: Vec<Partition>,
    /// The moves between brokers that are under way.
    pub running: Vec<Move>,
    /// The racks of the registered brokers, and the brokers that are up. `survey` would search all
    /// brokers for each partition.
    racks: BTreeMap<i32, Option<String>>,
    up: BTreeSet<i32>,
    places: Places,
    dirs: LogDirs,
    /// The topics on the disks that this user may not describe, and `ANY_TOPIC` if there may be more.
    hidden: BTreeSet<String>,
}

/// What a balance may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balanced {
    Leaders,
    ReplicasAndLeaders,
}

impl Layout {
    pub async fn read(admin: &Admin) -> Result<Layout, Error> {
        let survey = Survey::take(admin).await?;
        if survey.is_stale() {
            let why =
                format!("the metadata may be out of date: {NO_LEADER}. See `ottla cluster health`");
            return Err(Error::Unavailable(why));
        }

        let running = running::between_brokers(admin).await?;
        let up: Vec<i32> = survey.up().collect();
        let mut dirs = LogDirs::describe(admin, &up, None).await;
        match dirs.errors.pop_first() {
            Some((node, error)) if error.is_transient() => {
                return Err(Error::Unavailable(format!(
                    "the disk use of broker {node} is unknown: {error}"
                )));
            }
            Some((_, error)) => return Err(error),
            None => {}
        }

        let mut partitions = cluster::partitions(admin, None).await?;
        for change in &running {
            if let Some(position) = position(&partitions, &change.topic, change.partition) {
                partitions[position].replicas.clone_from(&change.from);
            }
        }

        let hidden = dirs.hidden_topics(admin, &partitions, &[ANY_TOPIC]).await?;
        let racks = survey.brokers.iter().map(|broker| (broker.id, broker.rack.clone()));
        Ok(Layout {
            racks: racks.cold_collect(),
            up: up.into_iter().cold_collect(),
            survey,
            partitions,
            running,
            places: Places::of(&dirs),
            dirs,
            hidden,
        })
    }

    pub fn balance(
        &self,
        selected: &BTreeSet<PartitionId>,
        balanced: Balanced,
    ) -> Result<Plan, Error> {
        self.check_idle()?;
        let registered = self.survey.brokers.iter().map(|broker| broker.id);
        let down = joined(registered.clone().filter(|node| !self.up.contains(node)));
        if !down.is_empty() {
            return Err(Error::Conflict(format!(
                "broker {down} is down. Start it, or decommission it"
            )));
        }

        let aim = match balanced {
            Balanced::Leaders => Aim::BalanceLeaders,
            Balanced::ReplicasAndLeaders => Aim::Balance,
        };
        let mut plan =
            self.plan_movable(aim, |partition| selected.contains(&partition.id()), &[])?;
        plan.elected.clone_from(selected);
        // A balance promises no certain move, so it succeeds without these partitions.
        plan.left_out.clear();

        let targets = registered.filter(|&node| !self.dirs.is_cordoned(node)).cold_collect();
        let uneven = load::uneven_topics(self, &plan, &targets);
        if !uneven.is_empty() {
            plan.warnings.push(format!(
                "the leaders of {} stay uneven ({}): no move was found that keeps the racks and the totals as even",
                plural(uneven.len(), "topic"),
                examples(uneven),
            ));
        }
        Ok(plan)
    }

    /// Balances the partitions over these brokers alone.
    pub fn spread_over(
        &self,
        selected: &BTreeSet<PartitionId>,
        nodes: &[i32],
    ) -> Result<Plan, Error> {
        nodes.iter().try_for_each(|&node| self.check_registered(node))?;

        let others: Vec<i32> =
            self.brokers(&[]).into_keys().filter(|node| !nodes.contains(node)).collect();
        self.plan(Aim::Balance, selected, &others)
    }

    pub fn drain(&self, nodes: &[i32]) -> Result<Plan, Error> {
        self.check_idle()?;
        for &node in nodes {
            // A broker that was unregistered may still have replicas.
            if self.partitions.iter().all(|partition| !partition.replicas.contains(&node)) {
                self.check_registered(node)?;
            }
            self.check_sees_all_on(node)?;
        }

        let drained =
            nodes.iter().copied().filter(|&node| self.check_registered(node).is_ok()).collect();
        let is_hosted = |partition: &Partition| {
            let targets = self.move_of(partition).into_iter().flat_map(|change| &change.to);
            partition.replicas.iter().chain(targets).any(|node| nodes.contains(node))
        };
        Ok(Plan { drained, ..self.plan_movable(Aim::Drain, is_hosted, nodes)? })
    }

    pub fn resize(
        &self,
        selected: &BTreeSet<PartitionId>,
        replication_factor: usize,
    ) -> Result<Plan, Error> {
        self.check_idle()?;

        let differs = |partition: &Partition| {
            selected.contains(&partition.id()) && partition.replicas.len() != replication_factor
        };
        self.plan_movable(Aim::ReplicationFactor(replication_factor), differs, &[])
    }

    /// Gives each topic the replicas that it should have. No partition loses one.
    pub fn add_replicas(&self, sparse: &SparseTopics) -> Result<Plan, Error> {
        self.check_idle()?;

        let mut whole = Plan::default();
        for (wanted, topics) in sparse.lacking() {
            let lacks_replicas = |partition: &Partition| {
                topics.contains(partition.topic.as_str()) && partition.replicas.len() < wanted
            };
            let plan = self.plan_movable(Aim::ReplicationFactor(wanted), lacks_replicas, &[])?;
            whole.changes.extend(plan.changes);
            whole.warnings.extend(plan.warnings);
            whole.left_out.extend(plan.left_out);
        }
        whole.changes.cold_sort_by_key(Move::id);
        Ok(whole)
    }

    /// It may replace moves that are under way: see `check_continues`.
    pub fn assign(&self, assignments: &[Assignment]) -> Result<Plan, Error> {
        let running = super::ids(&self.running);
        let mut plan = Plan::default();

        for Assignment { topic, partition, replicas, log_dirs } in assignments {
            let found = find(&self.partitions, topic, *partition).ok_or_else(|| {
                match self.hidden.contains(topic) {
                    true => {
                        Error::NotAllowed(format!("this user may not describe topic '{topic}'"))
                    }
                    false => Error::NotFound(format!(
                        "there is no partition {topic}-{partition}. See `ottla topic list`"
                    )),
                }
            })?;

            let mut change = self.change(found, replicas.clone())?;
            for (&broker, directory) in log_dirs {
                if !self.places.rests_in(&found.id(), broker, directory) {
                    change.log_dirs.insert(broker, self.usable_directory(broker, directory)?);
                    change.to_copy_bytes +=
                        if change.from.contains(&broker) { self.size(found) } else { 0 };
                }
            }

            if change.from != change.to
                || !change.log_dirs.is_empty()
                || running.contains(&found.id())
            {
                plan.changes.push(change);
            }
        }
        plan.changes.cold_sort_by_key(Move::id);
        plan.warnings = self.shortages(&plan.changes);
        plan.warnings.extend(self.lost_racks(&plan.changes));
        plan.warnings.extend(self.stalled_moves(&plan.changes));

        let added: BTreeSet<i32> = plan.changes.iter().flat_map(Move::added).cold_collect();
        for node in added.into_iter().filter(|node| !self.up.contains(node)) {
            plan.warnings
                .push(format!("broker {node} is down, so the moves to it wait until it is back"));
        }
        Ok(plan)
    }

    /// Fails unless all moves under way are a part of `plan`, as after an interruption of the same command.
    pub fn check_continues(&self, plan: &Plan) -> Result<(), Error> {
        let is_planned = |running: &Move| {
            let partition = find(&self.partitions, &running.topic, running.partition);
            partition.is_some_and(|partition| plan.replicas_of(partition) == running.to)
        };

        if self.copying().all(is_planned) { Ok(()) } else { self.check_idle() }
    }

    /// With the directories of its replicas, as far as their brokers are up.
    pub fn assignment_of(&self, partition: &Partition) -> Assignment {
        let mut assignment = Assignment::new(partition, &partition.replicas);
        for &broker in &partition.replicas {
            let directory = self.places.current(&partition.id(), broker);
            assignment.log_dirs.extend(directory.map(|directory| (broker, directory.to_owned())));
        }
        assignment
    }

    /// Of the largest replica.
    pub(super) fn size(&self, partition: &Partition) -> u64 {
        self.dirs.size(&partition.id()).unwrap_or(0)
    }

    /// Plans for the wanted partitions that can move, and names the others.
    fn plan_movable(
        &self,
        aim: Aim,
        is_wanted: impl Fn(&Partition) -> bool,
        drained: &[i32],
    ) -> Result<Plan, Error> {
        let mut movable = BTreeSet::new();
        let mut left_out = Vec::new();
        for partition in self.partitions.iter().filter(|partition| is_wanted(partition)) {
            if self.has_source(partition) || self.is_given_up(partition, drained) {
                movable.insert(partition.id());
            } else {
                left_out.push(partition.name());
            }
        }

        let mut plan = self.plan(aim, &movable, drained)?;
        plan.warnings.extend(leaderless::left_out_warning(&left_out));
        Ok(Plan { left_out, ..plan })
    }

    /// Whether new replicas can copy the partition. A dead broker leads until it is fenced.
    fn has_source(&self, partition: &Partition) -> bool {
        partition.leader.is_some() && partition.isr.iter().any(|node| self.up.contains(node))
    }

    /// Whether the partition leaves an unregistered broker, and no other broker may still come back
    /// with its records.
    fn is_given_up(&self, partition: &Partition, drained: &[i32]) -> bool {
        let is_unregistered = |node: i32| self.check_registered(node).is_err();
        let replicas = || partition.replicas.iter().copied();

        replicas().any(|node| drained.contains(&node) && is_unregistered(node))
            && replicas().all(|node| is_unregistered(node) || self.up.contains(&node))
    }

    fn is_stalled(&self, change: &Move) -> bool {
        find(&self.partitions, &change.topic, change.partition)
            .is_some_and(|partition| !self.has_source(partition))
    }

    fn stalled_moves(&self, changes: &[Move]) -> Option<String> {
        let stalled = changes.iter().filter(|change| self.is_stalled(change));
        leaderless::stalled_warning(&Vec::from_iter(stalled.map(Move::name)))
    }

    /// The moves under way that do not wait for a leader.
    fn copying(&self) -> impl Iterator<Item = &Move> {
        self.running.iter().filter(|change| !self.is_stalled(change))
    }

    fn move_of(&self, partition: &Partition) -> Option<&Move> {
        let position = self.running.binary_search_by_key(&partition.id(), Move::id).ok()?;
        Some(&self.running[position])
    }

    fn plan(
        &self,
        aim: Aim,
        selected: &BTreeSet<PartitionId>,
        drained: &[i32],
    ) -> Result<Plan, Error> {
        let mut placements = Vec::new();
        for (topic, partitions) in
            self.partitions.chunk_by(|one, other| one.topic == other.topic).enumerate()
        {
            placements.extend(partitions.iter().map(|partition| Placement {
                topic,
                replicas: partition.replicas.clone(),
                bytes: self.size(partition),
                may_change: selected.contains(&partition.id()),
            }));
        }

        let brokers = self.brokers(drained);
        let planned = planner::plan(&placements, &brokers, aim).map_err(|TooFewBrokers { partition }| {
            let targets = brokers.values().filter(|broker| broker.role == Role::Target).count();
            Error::Conflict(format!(
                "{} needs more than the {} that can take replicas. Add a broker, or lower the replication \
                 factor with `ottla cluster reassign`. To replace a dead broker, just start a successor with its id",
                self.partitions[partition].name(),
                plural(targets, "broker"),
            ))
        })?;

        let mut changes = Vec::new();
        for (partition, replicas) in self.partitions.iter().zip(planned) {
            if partition.replicas != replicas {
                changes.push(self.change(partition, replicas)?);
            }
        }

        if let Some(shortage) = self.shortages(&changes).pop() {
            let advice = "Make room there, or leave it out with the option cordoned.log.dirs=*";
            return Err(Error::Conflict(format!("{shortage}. {advice}")));
        }

        let mut warnings = self.omissions(&brokers);
        warnings.extend(self.lost_racks(&changes));
        warnings.extend(self.stalled_moves(&changes));
        let keeps_replication_factors = !matches!(aim, Aim::ReplicationFactor(_));
        Ok(Plan { changes, warnings, keeps_replication_factors, ..Plan::default() })
    }

    /// The brokers that would grow by more than their disks have free. Moves to them would never end.
    fn shortages(&self, changes: &[Move]) -> Vec<String> {
        let mut growth: BTreeMap<i32, i64> = BTreeMap::new();
        for change in changes {
            let bytes = self.dirs.size(&change.id()).unwrap_or(0) as i64;
            for node in change.added() {
                *growth.entry(node).or_default() += bytes;
            }
            for node in change.removed() {
                *growth.entry(node).or_default() -= bytes;
            }
        }

        let shortages = growth.into_iter().filter_map(|(node, bytes)| {
            let usable = self
                .dirs
                .dirs
                .get(&node)?
                .iter()
                .filter(|dir| dir.error_code == 0 && !dir.is_cordoned);
            // Kafka before 3.3 says -1.
            let free: i64 = usable.map(|dir| dir.usable_bytes).sum();
            (0..bytes)
                .contains(&free)
                .then(|| format!("broker {node} would get {bytes} bytes, and has {free} free"))
        });
        shortages.collect()
    }

    fn lost_racks(&self, changes: &[Move]) -> Option<String> {
        let racks = |nodes: &[i32]| {
            let registered = nodes.iter().filter_map(|node| self.racks.get_key_value(node));
            registered
                .map(|(node, rack)| rack.as_ref().ok_or(node))
                .cold_collect::<BTreeSet<_>>()
                .len()
        };

        let crowded = changes
            .iter()
            .filter(|change| racks(&change.to) < racks(&change.from).min(change.to.len()));
        let names = examples(crowded.map(Move::name));
        (!names.is_empty()).then(|| format!("these partitions will be in fewer racks: {names}"))
    }

    /// All that are registered, or have a replica.
    fn brokers(&self, drained: &[i32]) -> BTreeMap<i32, Broker> {
        let role = |node: i32| match node {
            _ if drained.contains(&node) => Role::Drained,
            _ if self.up.contains(&node) && !self.dirs.is_cordoned(node) => Role::Target,
            _ => Role::LeftOut,
        };

        let mut brokers = BTreeMap::new();
        for broker in &self.survey.brokers {
            brokers.insert(broker.id, Broker { rack: broker.rack.clone(), role: role(broker.id) });
        }
        for &node in self.partitions.iter().flat_map(|partition| &partition.replicas) {
            brokers.entry(node).or_insert_with(|| Broker { rack: None, role: role(node) });
        }
        brokers
    }

    fn omissions(&self, brokers: &BTreeMap<i32, Broker>) -> Vec<String> {
        let mut warnings = Vec::new();
        for (&node, _) in brokers.iter().filter(|(_, broker)| broker.role == Role::LeftOut) {
            warnings.push(match self.up.contains(&node) {
                true => cordoned(node),
                false => format!("broker {node} is down, and gets no replicas"),
            });
        }

        let hidden = self.hidden.iter().filter(|topic| *topic != ANY_TOPIC).count();
        if hidden > 0 {
            warnings.push(format!(
                "the plan leaves out {} that this user may not describe",
                plural(hidden, "topic")
            ));
        }
        warnings
    }

    fn change(&self, partition: &Partition, to: Vec<i32>) -> Result<Move, Error> {
        let mut change = Move { to, ..unmoved(partition) };

        for node in change.added() {
            self.check_registered(node)?;
            if self.dirs.is_cordoned(node) {
                return Err(Error::Conflict(cordoned(node)));
            }
            change.to_copy_bytes += self.size(partition);
        }
        Ok(change)
    }

    /// Its path, as the broker spells it.
    fn usable_directory(&self, node: i32, path: &str) -> Result<String, Error> {
        let Some(dirs) = self.dirs.dirs.get(&node) else {
            return Err(Error::Unavailable(format!(
                "broker {node} is down, so nothing moves to its {path}"
            )));
        };

        match dirs.iter().find(|dir| directories::is_same(&dir.log_dir, path)) {
            Some(dir) if dir.error_code == 0 && !dir.is_cordoned => Ok(dir.log_dir.to_string()),
            Some(_) => {
                Err(Error::Conflict(format!("{path} of broker {node} is offline or cordoned")))
            }
            None => {
                let known = joined(dirs.iter().map(|dir| &dir.log_dir));
                Err(Error::NotFound(format!(
                    "broker {node} has no log directory '{path}', only {known}"
                )))
            }
        }
    }

    fn check_idle(&self) -> Result<(), Error> {
        let copying = self.copying().count();
        if copying == 0 {
            return Ok(());
        }

        let count = plural(copying, "reassignment");
        Err(Error::Conflict(format!(
            "{count} under way. `ottla cluster moves` has --wait, --throttle and --cancel"
        )))
    }

    fn check_registered(&self, node: i32) -> Result<(), Error> {
        if self.racks.contains_key(&node) {
            return Ok(());
        }
        Err(Error::NotFound(format!(
            "the cluster has no broker {node}. See `ottla cluster describe`"
        )))
    }

    /// Otherwise a drain would call a broker empty that is not.
    fn check_sees_all_on(&self, node: i32) -> Result<(), Error> {
        let may_have_hidden = match self.dirs.dirs.get(&node) {
            Some(dirs) => dirs
                .iter()
                .flat_map(|dir| &dir.topics)
                .any(|topic| self.hidden.contains(topic.name.as_str())),
            None => !self.hidden.is_empty(),
        };

        if may_have_hidden {
            let why = format!(
                "broker {node} may have topics that this user cannot see. A drain needs Describe on all topics"
            );
            return Err(Error::NotAllowed(why));
        }
        Ok(())
    }
}

fn cordoned(node: i32) -> String {
    format!(
        "broker {node} is cordoned, and gets no replicas until `ottla config unset --broker {node} cordoned.log.dirs`"
    )
}

/// `partitions` are in the order of topics and indexes.
pub fn find<'a>(partitions: &'a [Partition], topic: &str, index: i32) -> Option<&'a Partition> {
    position(partitions, topic, index).map(|position| &partitions[position])
}

fn position(partitions: &[Partition], topic: &str, index: i32) -> Option<usize> {
    partitions
        .binary_search_by(|other| (other.topic.as_str(), other.index).cmp(&(topic, index)))
        .ok()
}

pub(super) fn unmoved(partition: &Partition) -> Move {
    Move {
        topic: partition.topic.clone(),
        partition: partition.index,
        from: partition.replicas.clone(),
        to: partition.replicas.clone(),
        ..Move::default()
    }
}
