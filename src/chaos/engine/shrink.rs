//! The smaller plans that may fail like a plan that has failed. Pure.

use super::plan::Plan;

/// In the order in which they are tried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Faults,
    Instances,
    Input,
}

pub const PARTS: [Part; 3] = [Part::Faults, Part::Instances, Part::Input];

/// The smallest first.
pub fn candidates(plan: &Plan, part: Part) -> Vec<Plan> {
    let changed = |change: &dyn Fn(&mut Plan)| {
        let mut smaller = plan.clone();
        change(&mut smaller);
        smaller
    };
    let count = plan.faults.len();

    match part {
        Part::Faults => {
            let alone = (0..count).filter(|_| count > 1);
            let alone = alone
                .map(|index| changed(&|smaller| smaller.faults = vec![plan.faults[index].clone()]));
            let without = (0..count).filter(|_| count > 2);
            alone
                .chain(without.map(|index| changed(&|smaller| drop(smaller.faults.remove(index)))))
                .collect()
        }
        Part::Instances if plan.setup.instances > 1 => {
            vec![changed(&|smaller| smaller.setup.instances = 1)]
        }
        // The user's check knows only the whole input.
        Part::Input if plan.setup.check.is_none() => {
            let smaller = changed(&keep_waves_of_faults);
            Vec::from_iter((smaller.setup.waves.len() < plan.setup.waves.len()).then_some(smaller))
        }
        Part::Instances | Part::Input => Vec::new(),
    }
}

/// And the last one.
fn keep_waves_of_faults(plan: &mut Plan) {
    let waves = std::mem::take(&mut plan.setup.waves);
    let last = waves.len().saturating_sub(1);
    let old_waves: Vec<usize> = plan.faults.iter().map(|planned| planned.wave).collect();

    for (index, wave) in waves.into_iter().enumerate() {
        if index == last || old_waves.contains(&index) {
            let moved = plan.faults.iter_mut().zip(&old_waves).filter(|(_, old)| **old == index);
            moved.for_each(|(planned, _)| planned.wave = plan.setup.waves.len());
            plan.setup.waves.push(wave);
        }
    }
}
