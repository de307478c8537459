//! The woven programs in `target/mutants/bin`, with a digest of the source that they were built from.
//!
//! They are copies, because a build with generated changes or another patch replaces what Cargo has made.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;

use crate::at_path;
use crate::planted::Bugs;
use crate::workshop::{BROKER, Goal, SIMULATOR, Workshop, install, write};

/// What the programs are made of, beside the patches. Plans and the corpus are read at run time.
const INPUTS: [&str; 6] =
    [".cargo", "Cargo.lock", "Cargo.toml", "src", "sim", ":(exclude)sim/data"];

/// Weaves all planted bugs, and builds both programs. If that fails, no outdated program is left.
pub fn build(workshop: &Workshop) -> Result<(), String> {
    // Taken first, so that an edit during the build makes the programs outdated.
    let digest = digest(workshop)?;
    let bin = workshop.bin();
    if bin.exists() && !are_built_from(workshop, &digest) {
        fs::remove_dir_all(&bin).map_err(at_path(&bin))?;
    }

    Bugs::read(workshop)?.compile(workshop, Goal::Programs)?;

    fs::create_dir_all(&bin).map_err(at_path(&bin))?;
    for name in [BROKER, SIMULATOR] {
        install(&workshop.built(name), &bin.join(name))?;
    }
    write(&digest_file(workshop), digest.as_bytes())
}

/// Whether the programs were built from the source and the patches as they are now.
pub fn are_current(workshop: &Workshop) -> Result<bool, String> {
    Ok(are_built_from(workshop, &digest(workshop)?))
}

fn are_built_from(workshop: &Workshop, digest: &str) -> bool {
    let exist = [BROKER, SIMULATOR].iter().all(|name| workshop.bin().join(name).exists());
    exist && fs::read_to_string(digest_file(workshop)).is_ok_and(|found| found == digest)
}

fn digest_file(workshop: &Workshop) -> PathBuf {
    workshop.bin().join("digest")
}

fn digest(workshop: &Workshop) -> Result<String, String> {
    let mut hasher = DefaultHasher::new();
    workshop.patches()?.hash(&mut hasher);
    for path in workshop.list(&INPUTS)? {
        path.hash(&mut hasher);
        workshop.read(&path)?.hash(&mut hasher);
    }
    Ok(format!("{:016x}\n", hasher.finish()))
}
