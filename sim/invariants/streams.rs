//! What the members of a streams group were told, and what its description says.
//!
//! A member has a task from the response that gives it until the request that says it gave it up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::ColdFromIter;
use ottla_coordinator::group::streams::task::{Role, Task, TaskSet, task_set};
use ottla_protocol::messages::streams_group_describe_response::{Assignment, DescribedGroup};
use ottla_protocol::wire::Text;

use super::{Invariant, Violation};

#[derive(Default)]
pub struct StreamsChecker {
    holders: BTreeMap<String, Holder>,
    /// The first response with each request to shut down. A member asks once, so only one coordinator knows of it.
    shutdowns: BTreeMap<Text, Exchange>,
    /// The last response of each member that had no such request.
    without_shutdown: BTreeMap<String, Exchange>,
}

/// A heartbeat that succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Exchange {
    pub node: i32,
    /// It may be a former coordinator: what it says extends no session, and may be old.
    pub is_excused: bool,
    pub sent: Duration,
    pub answered: Duration,
    pub session: Duration,
}

#[derive(Default)]
struct Holder {
    process: u16,
    tasks: TaskSet,
    /// Its session lasts so long at least, also with the next coordinator.
    until: Duration,
}

impl StreamsChecker {
    /// `assigned`: all that the member has from now on.
    pub fn on_assigned(
        &mut self,
        (member, process): (&str, u16),
        assigned: &TaskSet,
        last: Exchange,
    ) -> Result<(), Violation> {
        let Holder { mut tasks, mut until, .. } = self.holders.remove(member).unwrap_or_default();
        if !last.is_excused {
            // The clock of the coordinator may be a little fast.
            until = last.sent + last.session * 9 / 10;
        }

        let applies = !last.is_excused && until > last.answered;
        for (role, task) in assigned.difference(&tasks).filter(|_| applies) {
            for (other, holder) in self.holders.iter().filter(|it| it.1.until > last.answered) {
                let excludes = |(held_as, held): &(Role, Task)| {
                    held == task
                        && (holder.process == process
                            || (*role, *held_as) == (Role::Active, Role::Active))
                };
                if holder.tasks.iter().any(excludes) {
                    let evidence =
                        format!("{member} gets {task:?} as {role:?} while {other} has it");
                    return Err(Violation::new(Invariant::TaskHasOneOwner, evidence));
                }
            }
        }
        tasks.extend(assigned.iter().cloned());
        self.holders.insert(member.to_string(), Holder { process, tasks, until });
        Ok(())
    }

    /// It is about to say that it has these and no others.
    pub fn on_owned(&mut self, member: &str, owned: &TaskSet) {
        if let Some(holder) = self.holders.get_mut(member) {
            holder.tasks.retain(|task| owned.contains(task));
        }
    }

    /// Between two responses with the same request to shut down, the coordinator stayed and the group had members.
    pub fn on_shutdown_status(
        &mut self,
        member: &str,
        detail: Option<&Text>,
        now: Exchange,
    ) -> Result<(), Violation> {
        let Some(detail) = detail else {
            self.without_shutdown.insert(member.to_string(), now);
            return Ok(());
        };
        let first = *self.shutdowns.entry(detail.clone()).or_insert(now);
        let is_between = |it: &Exchange| {
            it.node == now.node && first.answered < it.sent && it.answered < now.sent
        };
        let Some((other, at)) = self.without_shutdown.iter().find(|it| is_between(it.1)) else {
            return Ok(());
        };
        Err(Violation::new(
            Invariant::ShutdownReachesAll,
            format!("{other} was not told in {at:?}: {detail}"),
        ))
    }
}

pub fn tasks_of(it: &Assignment) -> TaskSet {
    task_set([&it.active_tasks, &it.standby_tasks, &it.warmup_tasks], |it| {
        (&it.subtopology_id, &it.partitions)
    })
}

/// `tasks`: all of the topology, each with the standbys that it should have.
pub fn check_description(
    group: &DescribedGroup,
    tasks: &BTreeMap<Task, usize>,
) -> Result<(), Violation> {
    let broken = |invariant, what: &str| {
        Err(Violation::new(invariant, format!("{what}: {:?}", group.members)))
    };
    let (mut copies, mut counts) = (BTreeSet::new(), BTreeMap::<Task, [usize; 3]>::new());
    for member in &group.members {
        if group.group_state == "NotReady" && !tasks_of(&member.target_assignment).is_empty() {
            return broken(Invariant::NoTasksUnlessReady, "a target has tasks");
        }
        for (role, task) in tasks_of(&member.assignment) {
            let count = counts.entry(task.clone()).or_default();
            count[role as usize] += 1;
            if count[Role::Active as usize] > 1
                || !copies.insert((&member.process_id, task.clone()))
            {
                return broken(Invariant::TaskHasOneOwner, &format!("{task:?} is there twice"));
            }
        }
    }
    let processes = BTreeSet::cold_from_iter(group.members.iter().map(|it| &it.process_id)).len();
    let wanted = tasks
        .iter()
        .map(|(task, &standbys)| (task.clone(), [1, standbys.min(processes.saturating_sub(1)), 0]));
    if group.group_state == "Stable" && !wanted.eq(counts) {
        return broken(Invariant::StableGroupRunsAllTasks, &format!("the tasks are {tasks:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_keeps_its_owner_when_the_coordinator_changes() {
        let task = TaskSet::from([(Role::Active, ("0".into(), 0))]);
        let is_handed_over = |is_excused: [bool; 2], seconds| {
            let mut checker = StreamsChecker::default();
            [0, 1].into_iter().all(|turn: u16| {
                let at = Duration::from_secs(seconds) * turn.into();
                let is_excused = is_excused[usize::from(turn)];
                let session = Duration::from_secs(6);
                let exchange =
                    Exchange { node: turn.into(), is_excused, sent: at, answered: at, session };
                checker.on_assigned((&turn.to_string(), turn), &task, exchange).is_ok()
            })
        };
        assert!(!is_handed_over([false, false], 1));
        assert!(is_handed_over([false, false], 6), "the session is over");
        assert!(is_handed_over([true, false], 1) && is_handed_over([false, true], 1));
    }
}
