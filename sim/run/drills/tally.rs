//! Which drills of a run passed, and which were skipped. A skipped drill has tested nothing.

use std::collections::BTreeMap;

use ottla_sim_plan::Plan;
use ottla_sim_plan::drills::Drill;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub passed: Vec<Drill>,
    /// Each with its reason.
    pub skipped: Vec<(Drill, String)>,
}

impl Tally {
    pub fn record(&mut self, drill: Drill, skip_reason: Option<String>) {
        match skip_reason {
            Some(reason) => self.skipped.push((drill, reason)),
            None => self.passed.push(drill),
        }
    }

    /// Counts as skipped the planned drills that a run without a violation never began.
    pub fn skip_remaining(&mut self, plan: &Plan) {
        for &drill in &plan.drills {
            if !self.passed.contains(&drill) && self.skipped.iter().all(|(it, _)| *it != drill) {
                let reason = match drill.unmet_requirement(plan) {
                    Some(requirement) => format!("it requires {}", requirement.describe()),
                    None => "the faults left no healthy cluster with acknowledged records".into(),
                };
                self.skipped.push((drill, reason));
            }
        }
    }

    /// The totals of some runs, then a line for each reason to skip. `None` if no run had a drill.
    pub fn summary<'a>(tallies: impl IntoIterator<Item = &'a Tally>) -> Option<String> {
        let (mut passed, mut skipped) = (0, 0);
        let mut by_reason: BTreeMap<&str, BTreeMap<Drill, u64>> = BTreeMap::new();
        for tally in tallies {
            passed += tally.passed.len();
            skipped += tally.skipped.len();
            for (drill, reason) in &tally.skipped {
                *by_reason.entry(reason).or_default().entry(*drill).or_default() += 1;
            }
        }
        let mut text = format!("drills: {passed} passed, {skipped} skipped");
        for (reason, counts) in by_reason {
            let counts = counts.iter().map(|(drill, count)| format!("{} {count}", drill.name()));
            text += &format!("\n  skipped because {reason}: {}", Vec::from_iter(counts).join(", "));
        }
        (passed + skipped > 0).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_planned_drill_is_counted_as_passed_or_skipped() {
        let drills = vec![Drill::Options, Drill::Sequences, Drill::Placement, Drill::Restarts];
        let plan = Plan { drills, ..Plan::draw(1, 1000) };
        let mut tally = Tally::default();
        assert_eq!(Tally::summary([&tally]), None);
        tally.record(Drill::Options, None);
        tally.record(Drill::Sequences, Some("it rains".to_string()));
        tally.skip_remaining(&plan);
        let expected = "drills: 2 passed, 6 skipped
  skipped because it rains: sequences 2
  skipped because it requires two brokers that the quorum can do without: placement 2
  skipped because the faults left no healthy cluster with acknowledged records: restarts 2";
        assert_eq!(Tally::summary([&tally, &tally]).unwrap(), expected);
    }
}
