//! How many more active tasks each process may take in a balanced assignment.
//!
//! Every member gets the quota. The remainder of the division are the extras, of which a member may get one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::loads::Loads;

pub(super) struct Room {
    quota: usize,
    /// That nobody has yet.
    extras: usize,
    places: Vec<Places>,
}

/// Of one process. Those within the quota are taken first.
#[derive(Clone, Copy, Default)]
struct Places {
    within_quota: usize,
    extra: usize,
    taken: usize,
}

/// Tasks on processes that they may choose.
struct Matching<'a> {
    choices: &'a [Vec<usize>],
    process_of: Vec<Option<usize>>,
    tasks_of: BTreeMap<usize, BTreeSet<usize>>,
    /// No chain of moves frees a place in these processes.
    blocked: BTreeSet<usize>,
}

impl Room {
    /// For `total` tasks with state, perhaps after the loss of a process. Members share the disk of their process, so
    /// that gets no more than its share of the extras.
    pub fn for_state(loads: &Loads, total: usize, lost: Option<usize>) -> Room {
        let members = loads.member_count() - lost.map_or(0, |lost| loads.in_process(lost).len());
        Room::new(loads, total, lost, |size| (total % members * size).div_ceil(members))
    }

    pub fn for_all(loads: &Loads, total: usize) -> Room {
        Room::new(loads, total, None, |size| size)
    }

    /// `extras_max` is for a process with so many members. `total` includes the tasks in `loads`.
    fn new(
        loads: &Loads,
        total: usize,
        lost: Option<usize>,
        extras_max: impl Fn(usize) -> usize,
    ) -> Room {
        let processes = (0..loads.process_count()).filter(|&process| Some(process) != lost);
        let members: usize = processes.clone().map(|process| loads.in_process(process).len()).sum();
        let quota = total / members;

        let mut extras = total % members;
        let mut places = vec![Places::default(); loads.process_count()];
        for process in processes {
            let above = loads.in_process(process).filter(|&load| load > quota).count();
            let extra = extras_max(loads.in_process(process).len());
            assert!(above <= extras.min(extra), "the tasks so far are balanced");

            let within_quota =
                loads.in_process(process).map(|load| quota.saturating_sub(load)).sum();
            places[process] = Places { within_quota, extra: extra - above, taken: 0 };
            extras -= above;
        }
        Room { quota, extras, places }
    }

    /// Takes a place of this very member, if it has one.
    pub fn try_keep(&mut self, loads: &Loads, member: usize) -> bool {
        let places = &mut self.places[loads.process_of(member)];
        assert_eq!(places.taken, 0, "members keep their tasks before others are placed");

        if loads.of(member) < self.quota {
            places.within_quota -= 1;
            return true;
        }
        let gets_extra = loads.of(member) == self.quota && places.extra > 0 && self.extras > 0;
        if gets_extra {
            places.extra -= 1;
            self.extras -= 1;
        }
        gets_extra
    }

    pub fn has(&self, process: usize) -> bool {
        let Places { within_quota, extra, taken } = self.places[process];
        taken < within_quota + if self.extras > 0 { extra } else { 0 }
    }

    /// The task must go to the lightest member of the process.
    pub fn take(&mut self, process: usize) {
        assert!(self.has(process), "a place is taken once");
        self.extras -= usize::from(!self.has_within_quota(process));
        self.places[process].taken += 1;
    }

    pub fn free(&mut self, process: usize) {
        self.places[process].taken -= 1;
        self.extras += usize::from(!self.has_within_quota(process));
    }

    /// Takes a place for as many tasks as possible, each in one of its `choices`. Returns their processes.
    pub fn take_most(&mut self, choices: &[Vec<usize>]) -> Vec<Option<usize>> {
        let mut matching = Matching {
            choices,
            process_of: vec![None; choices.len()],
            tasks_of: BTreeMap::new(),
            blocked: BTreeSet::new(),
        };

        // All processes compete for the extras, so none is used where a place within the quota will do.
        for has_place in [Room::has_within_quota, Room::has] {
            matching.blocked.clear();
            for task in 0..choices.len() {
                if matching.process_of[task].is_none()
                    && let Some(process) =
                        matching.augment(task, |process| has_place(self, process))
                {
                    self.take(process);
                }
            }
        }
        matching.process_of
    }

    fn has_within_quota(&self, process: usize) -> bool {
        self.places[process].taken < self.places[process].within_quota
    }
}

impl Matching<'_> {
    /// Places a task, if need be by moving others on. Returns the process that has one more.
    fn augment(&mut self, new: usize, has_place: impl Fn(usize) -> bool) -> Option<usize> {
        // For each process that the search has reached, the task that would move there.
        let mut entering = BTreeMap::new();
        let first = BTreeSet::from([new]);
        let mut movable = VecDeque::from([&first]);

        let end = 'search: loop {
            let Some(tasks) = movable.pop_front() else {
                self.blocked.extend(entering.into_keys());
                return None;
            };
            for &task in tasks {
                for &process in &self.choices[task] {
                    if self.blocked.contains(&process) || entering.contains_key(&process) {
                        continue;
                    }
                    entering.insert(process, task);
                    if has_place(process) {
                        break 'search process;
                    }
                    movable.extend(self.tasks_of.get(&process));
                }
            }
        };

        let mut to = end;
        loop {
            let task = entering[&to];
            self.tasks_of.entry(to).or_default().insert(task);
            let Some(from) = self.process_of[task].replace(to) else { return Some(end) };
            self.tasks_of.entry(from).or_default().remove(&task);
            to = from;
        }
    }
}
