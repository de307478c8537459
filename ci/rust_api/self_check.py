"""Shows on a small crate that each kind of break is found. A new format of rustdoc could otherwise hide them."""

import subprocess
import tempfile
from pathlib import Path

from breaks import breaks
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

// The changes of these break nothing.
#[doc(hidden)] pub mod hidden { pub fn gone() {} }
#[non_exhaustive] pub enum Open { Kept }
pub struct Moved;
pub fn compatible(name: Moved) {}
"""

TODAY = """
pub fn signature(_: u16) {}
pub fn constant() {}
pub struct Fields { pub retyped: i8, pub added: u8 }
pub enum Variants { Kept, Added }
pub trait Trait { fn loses_default(&self); fn added(); fn optional(&self) {} }
pub struct Impls(*const u8);
impl Impls { pub fn method(&mut self) {} }

#[non_exhaustive] pub enum Open { Kept, Added }
pub mod home { #[derive(Clone)] pub struct Moved; }
pub use home::Moved;
pub const fn compatible(renamed: home::Moved) {}
"""

EXPECTED = {
    "changed: exhaustive fields of sample::Fields",
    "changed: exhaustive variants of sample::Variants",
    "changed: field sample::Fields.retyped",
    "changed: function sample::Impls::method",
    "changed: function sample::signature",
    "newly required: sample::Trait::added",
    "newly required: sample::Trait::loses_default",
    "removed: dyn sample::Trait",
    "removed: exhaustive fields of sample::Variants::Gone",
    "removed: function sample::gone",
    "removed: impl Clone of sample::Impls",
    "removed: impl Send of sample::Impls",
    "removed: impl Sync of sample::Impls",
    "removed: use of sample::constant in constants",
    "removed: variant sample::Variants::Gone",
}


def describe(source: str) -> Crate:
    rustdoc = Path(__file__).with_name("rustdoc")
    flags = ["-Zunstable-options", "--output-format=json", "--document-hidden-items", "--crate-name=sample"]

    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([rustdoc, "-", "--edition=2024", *flags, "-o", folder], input=source, text=True, check=True)
        return Crate(Path(folder, "sample.json"))


def main() -> None:
    found = set(breaks(describe(RELEASED), describe(TODAY)))
    if found != EXPECTED:
        raise SystemExit(f"the comparison misses {sorted(EXPECTED - found)}, and invents {sorted(found - EXPECTED)}")


if __name__ == "__main__":
    main()
