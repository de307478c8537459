//! Tells the rare steps of a broker's work on its disk from the common ones.
//!
//! Nearly all syncs are those of appends and checkpoints, so a fault that waits for the next sync hardly ever meets a
//! truncation, a move, or the start that completes one. Here a step is a sync with the changes of its directory before
//! it. Steps that differ only in topics and numbers are of one kind, and each kind is chosen a few times in a run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::prng::Prng;

/// Calls, each with the kind of its file.
type Step = BTreeSet<(&'static str, String)>;

#[derive(Default)]
pub struct Steps {
    /// By directory, the calls since the last sync there.
    begun: BTreeMap<PathBuf, Step>,
    counts: BTreeMap<Step, u32>,
}

impl Steps {
    pub fn on_call(&mut self, call: &'static str, path: &Path) {
        let dir = path.parent().unwrap_or(path).to_owned();
        self.begun.entry(dir).or_default().insert((call, kind_of(path)));
    }

    /// A sync of `dir` begins, or of a file in it. Returns whether a fault should strike now.
    pub fn on_sync(&mut self, dir: &Path, prng: &mut Prng) -> bool {
        let mut step = self.begun.remove(dir).unwrap_or_default();
        step.insert(("in", kind_of(dir)));
        let count = self.counts.entry(step).or_default();
        *count += 1;
        // The sum over all counts is 1.6.
        let nth = f64::from(*count + 1);
        prng.happens(1.0 / (nth * nth.sqrt()))
    }
}

/// The name without topics and numbers.
fn kind_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match name.rfind(|it: char| it.is_ascii_digit()) {
        Some(at) if !name.starts_with("__cluster_metadata") => {
            name[at..].trim_start_matches(|it: char| it.is_ascii_hexdigit()).to_string()
        }
        _ => name.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Subsystem;

    #[test]
    fn a_step_that_is_a_hundred_times_as_rare_is_chosen_about_as_often() {
        let (mut prng, mut chosen) = (Prng::stream(1, Subsystem::Disk, 0, 0), [0; 2]);
        for _ in 0..50 {
            let mut steps = Steps::default();
            for n in 0..1000 {
                let (dir, is_rare) = (PathBuf::from(format!("/data/orders-{n}")), n % 100 == 0);
                steps.on_call(
                    if is_rare { "remove" } else { "create" },
                    &dir.join(format!("{n}.log")),
                );
                chosen[usize::from(is_rare)] += u32::from(steps.on_sync(&dir, &mut prng));
            }
        }
        assert!(chosen[0] < 3 * chosen[1], "{chosen:?}");
    }
}
