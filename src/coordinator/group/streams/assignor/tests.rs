//! The assignor, while members come and go.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn tasks(count: i32) -> Vec<(Task, bool)> {
    let of = |(id, has_state)| (0..count).map(move |i| ((Text::new(id), i), has_state));
    [("0", false), ("1", true)].into_iter().flat_map(of).collect()
}

fn member(process: u8) -> Candidate {
    Candidate { process: process.to_string().into(), ..Candidate::default() }
}

fn active(tasks: &TaskSet) -> TaskSet {
    tasks.iter().filter(|it| it.0 == Role::Active).cloned().collect()
}

#[test]
fn a_task_without_an_owner_goes_to_its_standby_or_else_to_the_newest_state() {
    let (task, mut members) = ((Text::from("1"), 0), [0, 1, 2, 3].map(member));
    let owner = |members: &[Candidate]| {
        let assigned = assign(&tasks(1), members, 0);
        assigned.iter().position(|it| it.contains(&(Role::Active, task.clone())))
    };
    members[0].offsets = vec![(task.clone(), 5)];
    members[2].offsets = vec![(task.clone(), 9)];
    assert_eq!(owner(&members), Some(2));
    members[3].previous.insert((Role::Standby, task.clone()));
    assert_eq!(owner(&members), Some(3));
}

proptest! {
    #[test]
    fn a_new_member_takes_its_share_and_no_process_has_two_copies(
        processes in prop::collection::vec(0..4u8, 1..9), count in 1..9, standbys in 0..3usize,
    ) {
        let (tasks, mut members) = (tasks(count), Vec::new());
        for process in processes {
            members.push(member(process));
            let assigned = assign(&tasks, &members, standbys);
            let (quota, newest) = (tasks.len() / members.len(), members.len() - 1);
            // State is also balanced between processes, which may move it among their older members.
            let has_threads = Loads::new(&members).process_count() < members.len();
            for (at, (member, target)) in members.iter_mut().zip(assigned).enumerate() {
                prop_assert!((quota..=quota + 1).contains(&active(&target).len()));
                prop_assert!(at == newest || has_threads || active(&target).is_subset(&member.previous));
                member.previous = target;
            }
            let all: BTreeSet<_> = members.iter().map(|it| &it.process).collect();
            for (task, has_state) in &tasks {
                let with = |role| -> Vec<_> {
                    let has = |it: &&Candidate| it.previous.contains(&(role, task.clone()));
                    members.iter().filter(has).map(|it| &it.process).collect()
                };
                let (owners, followers) = (with(Role::Active), with(Role::Standby));
                let wanted = if *has_state { standbys.min(all.len() - 1) } else { 0 };
                prop_assert_eq!((owners.len(), followers.len()), (1, wanted));
                prop_assert_eq!(BTreeSet::from_iter([owners, followers].concat()).len(), 1 + wanted);
            }
        }
    }
}

fn reassign(tasks: &[(Task, bool)], members: &mut [Candidate], standbys: usize) {
    let assigned = assign(tasks, members, standbys);
    members.iter_mut().zip(assigned).for_each(|(member, target)| member.previous = target);
}

fn with_state(tasks: &TaskSet) -> TaskSet {
    tasks.iter().filter(|(_, (subtopology, _))| *subtopology == "1").cloned().collect()
}

fn assert_balanced(members: &[Candidate]) {
    for part in [TaskSet::clone, with_state] {
        let loads = members.iter().map(|member| active(&part(&member.previous)).len());
        assert!(loads.clone().max().unwrap() - loads.min().unwrap() <= 1, "{members:?}");
    }
}

/// The active tasks with state of which their process had no copy.
fn restores(before: &[Candidate], after: &[Candidate]) -> usize {
    let mut copies = BTreeSet::new();
    for member in before {
        copies.extend(member.previous.iter().map(|(_, task)| (&member.process, task)));
    }

    let of_member = |member: &Candidate| {
        let tasks = active(&with_state(&member.previous));
        tasks.iter().filter(|(_, task)| !copies.contains(&(&member.process, task))).count()
    };
    after.iter().map(of_member).sum()
}

/// Tries every way.
fn most_placed(choices: &[Vec<usize>], room: &mut Room) -> usize {
    let Some((first, others)) = choices.split_first() else { return 0 };
    let mut most = most_placed(others, room);
    for &process in first {
        if room.has(process) {
            room.take(process);
            most = most.max(1 + most_placed(others, room));
            room.free(process);
        }
    }
    most
}

#[test]
fn a_second_process_gets_half_of_the_state_also_if_there_are_more_members_than_such_tasks() {
    let mut members = Vec::new();
    for process in [0, 0, 0, 0, 1, 1, 1, 1] {
        members.push(member(process));
        reassign(&tasks(4), &mut members, 0);
    }

    let of_second = members[4..].iter().map(|member| with_state(&member.previous).len());
    assert_eq!(of_second.sum::<usize>(), 2);
}

proptest! {
    // The rounds that place standbys are bounded, and not proven to settle. So every run has the same cases.
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn after_the_loss_of_any_process_its_tasks_begin_on_their_standbys(
        threads in prop::collection::vec(1..4usize, 2..7),
        count in 1..32,
        fewer_without_state in 0..32,
        standbys in 1..3usize,
        join_in_turn: bool,
    ) {
        let tasks = &tasks(count)[count.min(fewer_without_state) as usize..];
        let mut members = Vec::new();
        for (process, &size) in threads.iter().enumerate() {
            members.extend(vec![member(process as u8); size]);
            if join_in_turn || process + 1 == threads.len() {
                reassign(tasks, &mut members, standbys);
                assert_balanced(&members);
            }
        }
        let targets = Vec::from_iter(members.iter().map(|member| member.previous.clone()));
        prop_assert_eq!(&assign(tasks, &members, standbys), &targets, "nothing moves without a cause");

        let copies = Vec::from_iter(targets.iter().map(|target| with_state(target).len()));
        let copies_max = 2 * copies.iter().sum::<usize>().div_ceil(members.len());
        let is_any_full = copies.iter().any(|&copies| copies >= copies_max);
        for lost in (0..threads.len() as u8).map(member) {
            let before = Vec::from_iter(members.iter().filter(|other| other.process != lost.process).cloned());
            let mut after = before.clone();
            reassign(tasks, &mut after, standbys);

            assert_balanced(&after);
            prop_assert!(restores(&before, &after) == 0 || is_any_full);
            for (before, after) in before.iter().zip(&after) {
                prop_assert!(active(&with_state(&before.previous)).is_subset(&after.previous));
            }
        }
    }

    #[test]
    fn no_balanced_assignment_has_more_tasks_on_their_state(
        choices in prop::collection::vec(prop::collection::vec(0..4usize, 0..3), 1..9),
    ) {
        let loads = Loads::new(&[0, 1, 2, 3, 3].map(member));
        let room = || Room::for_state(&loads, choices.len(), None);

        let placed = room().take_most(&choices);
        prop_assert_eq!(placed.iter().flatten().count(), most_placed(&choices, &mut room()));
        for (process, choices) in placed.iter().zip(&choices) {
            prop_assert!(process.is_none_or(|process| choices.contains(&process)));
        }
    }
}
