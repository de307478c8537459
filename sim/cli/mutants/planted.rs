//! The simulator that holds all planted bugs, and how one of them is turned on.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use ottla_weaver::generated::Changes;
use ottla_weaver::planted;
use ottla_weaver::programs;
use ottla_weaver::weave::VARIABLE;
use ottla_weaver::workshop::{SIMULATOR, Workshop};

use super::Mutant;
use crate::commands::process::Program;

pub struct Planted {
    pub path: PathBuf,
    /// The numbers of the generated changes that do not compile.
    pub refused: BTreeSet<u32>,
    numbers: BTreeMap<String, u32>,
}

impl Planted {
    /// The simulator of `cargo weave`. It is built only if it is missing or outdated.
    pub fn current(workshop: &Workshop) -> Result<Planted, String> {
        let numbers = planted::numbers(&workshop.patches()?);
        if !programs::are_current(workshop)? {
            let _lock = workshop.lock()?;
            programs::build(workshop)?;
        }

        let refused = workshop.refused_in(&Changes::of_core(workshop)?);
        Ok(Planted { path: workshop.bin().join(SIMULATOR), refused, numbers })
    }

    /// `None`: this simulator does not hold it.
    pub fn program(&self, mutant: &Mutant) -> Option<Program> {
        let number = self.numbers.get(&mutant.name)?;
        let variables = vec![(VARIABLE, number.to_string())];
        Some(Program { variables, ..Program::at(self.path.clone()) })
    }
}

/// Refuses if this process is an outdated woven simulator. A new build would not help: this process
/// still judges the runs, and repeats them without the bug.
pub fn open_workshop() -> Result<Workshop, String> {
    let workshop = Workshop::open()?;
    let program = std::env::current_exe().map_err(|error| format!("no program: {error}"))?;
    if program.starts_with(workshop.bin()) && !programs::are_current(&workshop)? {
        let program = program.display();
        return Err(format!("the source or a patch is newer than {program}: run `cargo weave`"));
    }
    Ok(workshop)
}
