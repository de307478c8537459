//! Weaves planted bugs and generated changes into a copy of the repository, and builds that copy.
//!
//! It knows the broker only as text, so it runs before the broker is compiled. See `sim/data/mutants/README.md`.

mod compiler;
pub mod generated;
pub mod patch;
pub mod planted;
pub mod programs;
pub mod sites;
pub mod weave;
pub mod workshop;

use std::fmt::Display;
use std::path::Path;

/// For `map_err`: puts the path before the error.
fn at_path<E: Display>(path: impl AsRef<Path>) -> impl Fn(E) -> String {
    move |error| format!("{}: {error}", path.as_ref().display())
}
