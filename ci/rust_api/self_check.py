"""Shows on small crates that each kind of break is found. A new format of rustdoc could otherwise hide them."""

import os
import subprocess
import tempfile
from pathlib import Path

from breaks import additions, breaks
from promises import Crate

RELEASED = """
pub fn gone() {}
pub fn signature(_: u8) {}
pub const fn constant() {}
pub struct Fields { pub retyped: u8 }
pub enum Variants { Kept, Gone }
pub trait Trait { fn loses_default(&self) {} }
#[derive(Clone)] pub struct Impls(u8);
impl Impls { pub fn method(&self) {} }
impl Upper for Impls {}

// The changes of these break nothing.
#[doc(hidden)] pub mod hidden { pub fn gone() {} }
#[non_exhaustive] pub enum Open { Kept }
pub struct Moved;
pub fn compatible(name: Moved) {}
pub trait Upper {}
impl Upper for Moved {}
pub mod whole { pub struct Opened { shown: u8, hidden: u8 } }
"""

# Today the items are in a lower crate, and the released crate re-exports them.
LOWER = """
pub fn signature(_: u16) {}
pub fn constant() {}
pub struct Fields { pub retyped: i8, pub added: u8 }
pub enum Variants { Kept, Added }
pub trait Trait { fn loses_default(&self); fn added(); fn optional(&self) {} }
pub struct Impls(*const u8);
impl Impls { pub fn method(&mut self) {} }

#[non_exhaustive] pub enum Open { Kept, Added }
pub mod home { #[derive(Clone)] pub struct Moved; }
"""

WHOLE = """
pub struct Opened { pub shown: u8, #[doc(hidden)] pub hidden: u8 }
#[doc(hidden)] pub fn for_another_crate() {}
"""

TODAY = """
pub use lower::*;
pub use lower::home::Moved;
pub use whole;
pub const fn compatible(renamed: home::Moved) {}
pub trait Upper {}
impl Upper for Moved {}
"""

EXPECTED = {
    "changed: exhaustive fields of sample::Fields",
    "changed: exhaustive variants of sample::Variants",
    "changed: field sample::Fields.retyped",
    "changed: function sample::Impls::method",
    "changed: function sample::signature",
    "changed: impl Upper of sample::Upper",
    "newly required: sample::Trait::added",
    "newly required: sample::Trait::loses_default",
    "removed: dyn sample::Trait",
    "removed: exhaustive fields of sample::Variants::Gone",
    "removed: function sample::gone",
    "removed: impl Clone of sample::Impls",
    "removed: impl Send of sample::Impls",
    "removed: impl Sync of sample::Impls",
    "removed: impl Upper of sample::Impls",
    "removed: use of sample::constant in constants",
    "removed: variant sample::Variants::Gone",
}

EXPECTED_ADDITIONS = {
    "sample::Fields.added",
    "sample::Trait::added",
    "sample::Trait::optional",
    "sample::home",
    "sample::whole::Opened.shown",
}


def describe(**sources: str) -> Crate:
    """Describes the crate `sample`. Each crate may use those before it."""
    rustdoc = str(Path(__file__).with_name("rustdoc"))

    with tempfile.TemporaryDirectory() as folder:
        flags = ["-", "--edition=2024", "--crate-type=lib"]
        rustc = ["rustc", "--emit=metadata", "--cap-lints=allow", "--out-dir", folder]
        variables = os.environ | {"OTTLA_API_FOLDER": folder}

        for name, source in sources.items():
            for program in [rustdoc], rustc:
                command = [*program, *flags, "--crate-name", name]
                subprocess.run(command, input=source, text=True, env=variables, check=True)
            flags.append(f"--extern={name}={folder}/lib{name}.rmeta")
        return Crate(Path(folder, "sample.json"))


def expect(found: set[str], expected: set[str]) -> None:
    if found != expected:
        raise SystemExit(f"the comparison misses {sorted(expected - found)}, and invents {sorted(found - expected)}")


def main() -> None:
    released = describe(sample=RELEASED)
    today = describe(lower=LOWER, whole=WHOLE, sample=TODAY)

    expect(set(breaks(released, today)), EXPECTED)
    expect(set(additions(released, today)), EXPECTED_ADDITIONS)


if __name__ == "__main__":
    main()
