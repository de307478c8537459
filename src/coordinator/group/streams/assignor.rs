//! The `sticky` assignor. The members' numbers of active tasks differ by one at most, and so do their numbers of
//! active tasks with state. Within that a task stays where it is, or else goes where its state is.
//!
//! Tasks with state are placed first, then their `standbys`. The others move at no cost, and fill what remains.
//! Tasks, members and processes are known by their indexes here.

use std::cmp::Reverse;

use ottla_base::types::cold::ColdSort;
use ottla_protocol::wire::Text;

use self::loads::Loads;
use self::room::Room;
use crate::group::streams::task::{Role, Task, TaskSet};

mod loads;
mod room;
mod standbys;
#[cfg(test)]
mod tests;

pub const NAME: &str = "sticky";

/// A member, as the assignor sees it.
#[derive(Clone, Debug, Default)]
pub struct Candidate {
    pub process: Text,
    /// Its last target.
    pub previous: TaskSet,
    /// How far it has the state of tasks.
    pub offsets: Vec<(Task, i64)>,
}

/// A task, and the members that have had it.
struct History<'a> {
    task: &'a Task,
    has_state: bool,
    owner: Option<usize>,
    standbys: Vec<usize>,
    /// Those that have reported state of it, the newest first.
    reporters: Vec<usize>,
}

/// `tasks` are in ascending order, each with whether it has state. Returns the tasks of each member.
pub fn assign(tasks: &[(Task, bool)], members: &[Candidate], standbys: usize) -> Vec<TaskSet> {
    let mut assigned = vec![TaskSet::new(); members.len()];
    if members.is_empty() {
        return assigned;
    }

    let (stateful, stateless): (Vec<_>, Vec<_>) =
        histories(tasks, members).into_iter().partition(|task| task.has_state);
    let mut loads = Loads::new(members);
    let copies = standbys.min(loads.process_count() - 1);

    let mut owners =
        place_active(&stateful, Room::for_state(&loads, stateful.len(), None), &mut loads);
    for (task, holders) in stateful.iter().zip(standbys::place(&stateful, &owners, &loads, copies))
    {
        for member in holders {
            assigned[member].insert((Role::Standby, task.task.clone()));
        }
    }

    owners.extend(place_active(&stateless, Room::for_all(&loads, tasks.len()), &mut loads));
    for (task, owner) in stateful.iter().chain(&stateless).zip(owners) {
        assigned[owner].insert((Role::Active, task.task.clone()));
    }
    assigned
}

fn histories<'a>(tasks: &'a [(Task, bool)], members: &[Candidate]) -> Vec<History<'a>> {
    let find = |task: &Task| tasks.binary_search_by(|(known, _)| known.cmp(task)).ok();
    let mut all = Vec::from_iter(tasks.iter().map(|(task, has_state)| History {
        task,
        has_state: *has_state,
        owner: None,
        standbys: Vec::new(),
        reporters: Vec::new(),
    }));

    let mut reports = Vec::new();
    for (member, Candidate { previous, offsets, .. }) in members.iter().enumerate() {
        for (role, task) in previous {
            match find(task) {
                Some(task) if *role == Role::Active => all[task].owner = Some(member),
                Some(task) => all[task].standbys.push(member),
                None => {}
            }
        }
        reports.extend(
            offsets.iter().filter_map(|(task, at)| Some((Reverse(*at), find(task)?, member))),
        );
    }

    reports.cold_sort();
    for (_, task, member) in reports {
        all[task].reporters.push(member);
    }
    all
}

/// Returns the owner of each task.
fn place_active(tasks: &[History<'_>], mut room: Room, loads: &mut Loads) -> Vec<usize> {
    let mut owners = vec![None; tasks.len()];

    // By partition, so that a member that has too much keeps some of each subtopology.
    let mut unplaced = Vec::from_iter(0..tasks.len());
    unplaced.cold_sort_by_key(|&task| tasks[task].task.1);
    for &task in &unplaced {
        owners[task] = tasks[task].owner.filter(|&owner| room.try_keep(loads, owner));
        owners[task].inspect(|&owner| loads.add(owner));
    }

    // Reported state may be old, so it takes no place that a standby could have.
    for holders in [History::current_holders, History::all_holders] {
        unplaced.retain(|&task| owners[task].is_none());
        let choices =
            Vec::from_iter(unplaced.iter().map(|&task| loads.processes_of(&holders(&tasks[task]))));

        for (&task, process) in unplaced.iter().zip(room.take_most(&choices)) {
            owners[task] = process.map(|process| loads.lightest_in(process, &tasks[task].standbys));
            owners[task].inspect(|&owner| loads.add(owner));
        }
    }

    let mut place_anywhere = || {
        let member = loads.lightest(|process| room.has(process)).expect("each task has a place");
        room.take(loads.process_of(member));
        loads.add(member);
        member
    };
    owners.into_iter().map(|owner| owner.unwrap_or_else(&mut place_anywhere)).collect()
}

impl History<'_> {
    fn current_holders(&self) -> Vec<usize> {
        self.standbys.iter().copied().chain(self.owner).collect()
    }

    fn all_holders(&self) -> Vec<usize> {
        [self.current_holders(), self.reporters.clone()].concat()
    }
}
