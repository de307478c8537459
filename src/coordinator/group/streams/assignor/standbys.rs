//! Places the standbys where the tasks will have to go.
//!
//! After the loss of a process, balance decides how many of its tasks each other one takes. So one standby of each
//! task, its successor, is in a process that will have room for it. Within that the copies are spread evenly, and
//! stay where they are. No process gets two copies of a task.

use super::History;
use super::loads::Loads;
use super::room::Room;

/// A move may allow others. The assignment is valid after any round.
const ROUNDS_MAX: usize = 16;
/// A member with few active tasks is the successor of every process. It gets at most this multiple of the average copies.
const OVERLOAD_MAX: usize = 2;

struct Standbys<'a> {
    owners: &'a [usize],
    /// Of each task.
    wanted: usize,
    holders: Vec<Vec<usize>>,
    /// Active tasks with state, and standbys.
    loads: Loads,
    load_max: usize,
}

/// `active` has the loads by `owners`. Returns the members that have a standby of each task.
pub(super) fn place(
    tasks: &[History<'_>],
    owners: &[usize],
    active: &Loads,
    wanted: usize,
) -> Vec<Vec<usize>> {
    let holders = vec![Vec::new(); tasks.len()];
    if wanted == 0 {
        return holders;
    }

    let load_max = OVERLOAD_MAX * (tasks.len() * (1 + wanted)).div_ceil(active.member_count());
    let mut standbys = Standbys { owners, wanted, holders, loads: active.clone(), load_max };
    let mut by_process = vec![Vec::new(); active.process_count()];
    for (task, history) in tasks.iter().enumerate() {
        by_process[active.process_of(owners[task])].push(task);
        standbys.keep(task, &history.all_holders());
    }

    for round in 0..ROUNDS_MAX {
        let before = standbys.holders.clone();
        for (process, own) in by_process.iter().enumerate().filter(|(_, own)| !own.is_empty()) {
            let mut room = Room::for_state(active, tasks.len(), Some(process));
            let choices = Vec::from_iter(
                own.iter().map(|&task| active.processes_of(&standbys.holders[task])),
            );

            for (&task, successor) in own.iter().zip(room.take_most(&choices)) {
                let successor = successor.or_else(|| standbys.add_successor(task, &mut room));
                // Only then are all copies there, and the loads known.
                if round > 0 {
                    standbys.level(task, successor, &mut room);
                }
            }
        }

        (0..tasks.len()).for_each(|task| standbys.fill(task));
        if round > 0 && standbys.holders == before {
            break;
        }
    }
    standbys.holders
}

impl Standbys<'_> {
    fn keep(&mut self, task: usize, earlier: &[usize]) {
        for &member in earlier {
            if self.holders[task].len() < self.wanted
                && self.lacks(self.loads.process_of(member), task)
            {
                self.add(task, member);
            }
        }
    }

    /// Returns its process.
    fn add_successor(&mut self, task: usize, room: &mut Room) -> Option<usize> {
        let member = self.loads.lightest(|process| room.has(process) && self.lacks(process, task));
        let member = member.filter(|&member| self.loads.of(member) < self.load_max)?;

        if self.holders[task].len() == self.wanted {
            let heaviest = self.holders[task].iter().max_by_key(|&&holder| self.loads.of(holder));
            self.remove(task, *heaviest.expect("a standby is wanted"));
        }
        self.add(task, member);

        let process = self.loads.process_of(member);
        room.take(process);
        Some(process)
    }

    fn fill(&mut self, task: usize) {
        while self.holders[task].len() < self.wanted {
            let member = self.loads.lightest(|process| self.lacks(process, task));
            self.add(task, member.expect("there are no more copies than processes"));
        }
    }

    /// Moves each standby to a member that has at least two copies fewer. The successor remains one.
    fn level(&mut self, task: usize, successor: Option<usize>, room: &mut Room) {
        for holder in self.holders[task].clone() {
            let own = self.loads.process_of(holder);
            let is_successor = successor == Some(own);
            if is_successor {
                room.free(own);
            }

            let is_eligible = |process| {
                process == own
                    || (self.lacks(process, task) && (!is_successor || room.has(process)))
            };
            let lighter = self.loads.lightest(is_eligible);
            let lighter = lighter.filter(|&other| self.loads.of(other) + 1 < self.loads.of(holder));
            if let Some(lighter) = lighter {
                self.remove(task, holder);
                self.add(task, lighter);
            }

            if is_successor {
                room.take(self.loads.process_of(lighter.unwrap_or(holder)));
            }
        }
    }

    fn lacks(&self, process: usize, task: usize) -> bool {
        let mut copies = self.holders[task].iter().chain([&self.owners[task]]);
        copies.all(|&member| self.loads.process_of(member) != process)
    }

    /// In order, so that the next assignment finds the same successors.
    fn add(&mut self, task: usize, member: usize) {
        let holders = &mut self.holders[task];
        holders.insert(holders.partition_point(|&other| other < member), member);
        self.loads.add(member);
    }

    fn remove(&mut self, task: usize, member: usize) {
        self.holders[task].retain(|&other| other != member);
        self.loads.remove(member);
    }
}
