//! The changes that are being judged, and group testing for them (Dorfman, 1943).
//!
//! A change that has passed some runs will probably pass the next one. So many of these are in force in one
//! run, and only a group that fails is halved. A change counts as noticed only when it fails alone. One change
//! may hide another, so the groups are others in each run.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use ottla_sim_world::prng::{Prng, Subsystem};

use super::reached::Reached;
use super::report::{Judged, Noticed};

/// A change runs alone at first, because a group may fail where none of its members does. Its
/// group doubles with every so many runs that it has passed.
const RUNS_PER_DOUBLING: u32 = 2;
const GROUP_LEN_MAX: usize = 64;

pub struct Pool(Mutex<Vec<Judged>>);

impl Pool {
    pub fn new(judged: Vec<Judged>) -> Pool {
        Pool(Mutex::new(judged))
    }

    pub fn into_judged(self) -> Vec<Judged> {
        self.0.into_inner().expect("nobody panicked with it")
    }

    pub fn unnoticed(&self) -> usize {
        self.lock().iter().filter(|judged| judged.noticed.is_none()).count()
    }

    /// The numbers and the names of the changes that nothing has noticed yet.
    pub fn unnoticed_keys(&self) -> Vec<(u32, String)> {
        let all = self.lock();
        let unnoticed = all.iter().filter(|judged| judged.noticed.is_none());
        unnoticed.map(|judged| (judged.number, judged.key.clone())).collect()
    }

    /// The names of the changes that the simulator has noticed, each with its command.
    pub fn catches(&self) -> Vec<(String, String)> {
        let catch =
            |judged: &Judged| Some((judged.key.clone(), judged.noticed.as_ref()?.command.clone()));
        self.lock().iter().filter_map(catch).filter(|(_, command)| !command.is_empty()).collect()
    }

    /// Tries the unnoticed changes that a seed comes by. `run` gets the numbers of those that are to
    /// be in force, with commas between them. No further run begins after the deadline.
    pub fn judge_until(
        &self,
        reached: &Reached,
        shuffle: u64,
        deadline: Option<Instant>,
        run: impl Fn(&str) -> Option<Noticed>,
    ) {
        let has_time = || deadline.is_none_or(|deadline| Instant::now() < deadline);
        let mut groups = self.groups(reached, shuffle);
        while let Some(mut group) = groups.pop().filter(|_| has_time()) {
            // Another job may have noticed some meanwhile.
            group.retain(|&at| self.lock()[at].noticed.is_none());
            if group.is_empty() {
                continue;
            }
            let numbers = group.iter().map(|&at| self.lock()[at].number.to_string());
            match (run(&numbers.collect::<Vec<_>>().join(",")), &group[..]) {
                (None, _) => group.iter().for_each(|&at| self.lock()[at].runs += 1),
                (Some(noticed), &[at]) => {
                    let judged = &mut self.lock()[at];
                    judged.noticed = Some(noticed);
                    println!("{}", judged.line());
                }
                (Some(_), _) => groups.extend([group.split_off(group.len() / 2), group]),
            }
        }
    }

    fn groups(&self, reached: &Reached, shuffle: u64) -> Vec<Vec<usize>> {
        let mut prng = Prng::stream(shuffle, Subsystem::Plan, u64::MAX, 0);
        let mut open = vec![];
        for (at, judged) in self.lock().iter().enumerate() {
            if judged.noticed.is_none() && reached.has(judged.number) {
                let len_max =
                    2usize.saturating_pow(judged.runs / RUNS_PER_DOUBLING).min(GROUP_LEN_MAX);
                open.push((len_max, prng.next_u64(), at));
            }
        }
        open.sort_unstable();
        let mut groups = vec![];
        while let Some(&(len_max, ..)) = open.first() {
            groups.push(open.drain(..len_max.min(open.len())).map(|(.., at)| at).collect());
        }
        groups
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Judged>> {
        self.0.lock().expect("nobody panics with it")
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::report::tests::judged;
    use super::*;

    /// The changes of a hundred that are noticed, and the runs that this took.
    fn noticed(fails: impl Fn(&[&str]) -> bool) -> (Vec<u32>, u32) {
        let all = (1..=100).map(|number| Judged { number, runs: 12, ..judged("src/log.rs", None) });
        let (pool, runs) = (Pool::new(all.collect()), Cell::new(0));
        pool.judge_until(&Reached((1..=60).collect()), 1, None, |numbers| {
            runs.set(runs.get() + 1);
            let numbers: Vec<&str> = numbers.split(',').collect();
            fails(&numbers).then(super::super::report::tests::noticed)
        });
        let noticed = pool.into_judged().into_iter().filter(|judged| judged.noticed.is_some());
        (noticed.map(|judged| judged.number).collect(), runs.get())
    }

    #[test]
    fn few_runs_find_the_changes_that_fail() {
        assert_eq!(noticed(|_| false), (vec![], 1));
        let (found, runs) = noticed(|all| all.contains(&"7") || all.contains(&"42"));
        assert!(found == [7, 42] && runs < 25, "{found:?} in {runs} runs");
    }

    #[test]
    fn changes_that_fail_only_together_are_not_noticed() {
        assert!(noticed(|all| all.contains(&"7") && all.contains(&"42")).0.is_empty());
    }
}
