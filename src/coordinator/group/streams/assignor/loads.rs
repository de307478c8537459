//! How many tasks each member has, and which one has the fewest.

use std::collections::{BTreeMap, BTreeSet};

use super::Candidate;

#[derive(Clone)]
pub(super) struct Loads {
    by_member: Vec<usize>,
    process_of: Vec<usize>,
    processes: Vec<Process>,
    ranks: BTreeSet<Rank>,
}

#[derive(Clone, Default)]
struct Process {
    tasks: usize,
    /// Each after its load.
    members: BTreeSet<(usize, usize)>,
}

/// The lowest one gets the next task.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    load_min: usize,
    /// For each 2^16 members.
    tasks: usize,
    process: usize,
    lightest: usize,
}

impl Loads {
    pub fn new(members: &[Candidate]) -> Loads {
        let mut by_id = BTreeMap::<_, Process>::new();
        for (index, member) in members.iter().enumerate() {
            by_id.entry(&member.process).or_default().members.insert((0, index));
        }

        let mut loads = Loads {
            by_member: vec![0; members.len()],
            process_of: vec![0; members.len()],
            processes: by_id.into_values().collect(),
            ranks: BTreeSet::new(),
        };
        for process in 0..loads.process_count() {
            for &(_, member) in &loads.processes[process].members {
                loads.process_of[member] = process;
            }
            loads.ranks.insert(loads.rank(process));
        }
        loads
    }

    pub fn member_count(&self) -> usize {
        self.by_member.len()
    }

    pub fn process_count(&self) -> usize {
        self.processes.len()
    }

    pub fn process_of(&self, member: usize) -> usize {
        self.process_of[member]
    }

    pub fn processes_of(&self, members: &[usize]) -> Vec<usize> {
        members.iter().map(|&member| self.process_of[member]).collect()
    }

    pub fn of(&self, member: usize) -> usize {
        self.by_member[member]
    }

    /// The loads of its members.
    pub fn in_process(&self, process: usize) -> impl ExactSizeIterator<Item = usize> {
        self.processes[process].members.iter().map(|(load, _)| *load)
    }

    /// Among the members of the eligible processes.
    pub fn lightest(&self, is_eligible: impl Fn(usize) -> bool) -> Option<usize> {
        self.ranks.iter().find(|rank| is_eligible(rank.process)).map(|rank| rank.lightest)
    }

    /// A `preferred` member wins a tie.
    pub fn lightest_in(&self, process: usize, preferred: &[usize]) -> usize {
        let Rank { load_min, lightest, .. } = self.rank(process);
        let is_as_light =
            |&member: &usize| self.processes[process].members.contains(&(load_min, member));
        preferred.iter().copied().find(is_as_light).unwrap_or(lightest)
    }

    pub fn add(&mut self, member: usize) {
        self.set(member, self.of(member) + 1);
    }

    pub fn remove(&mut self, member: usize) {
        self.set(member, self.of(member) - 1);
    }

    fn set(&mut self, member: usize, load: usize) {
        let index = self.process_of[member];
        self.ranks.remove(&self.rank(index));

        let before = std::mem::replace(&mut self.by_member[member], load);
        let process = &mut self.processes[index];
        process.tasks = process.tasks + load - before;
        process.members.remove(&(before, member));
        process.members.insert((load, member));

        self.ranks.insert(self.rank(index));
    }

    fn rank(&self, process: usize) -> Rank {
        let Process { tasks, members } = &self.processes[process];
        let &(load_min, lightest) = members.first().expect("a process has a member");
        Rank { load_min, tasks: (tasks << 16) / members.len(), process, lightest }
    }
}
