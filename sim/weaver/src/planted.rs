//! Planted bugs are built together. A patch changes only the insides of functions, so a copy of the
//! source can hold both versions of each, and a number in the environment says which is in force.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Block, Signature};

use crate::at_path;
use crate::generated::Changes;
use crate::patch::{PATCHES_DIR, Patch};
use crate::weave::{SWITCH, Woven, blamed, blamed_between, weave};
use crate::workshop::{Build, Goal, Workshop};

/// Lower numbers are for generated changes.
const FIRST_NUMBER: u32 = 60_001;

/// Each time the compiler refuses, one change at least is taken out; more rounds than this mean
/// that something else is wrong.
const ROUNDS_MAX: usize = 20;

/// The switch goes into the crate that all others depend on.
const BASE_ROOT: &str = "src/base/lib.rs";
const SWITCH_PATH: &str = "src/base/mutant.rs";

/// The base crate gets its own name too, so that one path leads to the switch from everywhere.
const SWITCH_DECLARATION: &str = "\nextern crate self as ottla_base;\npub mod mutant;\n";

/// Woven files by their paths below the repository.
type Files = BTreeMap<String, Woven>;

/// The number that turns each bug on, by its name. `patches` are all that there are.
pub fn numbers(patches: &[Patch]) -> BTreeMap<String, u32> {
    patches.iter().map(|patch| patch.name.clone()).zip(FIRST_NUMBER..).collect()
}

/// All planted bugs, ready to be woven.
pub struct Bugs {
    pub numbers: BTreeMap<String, u32>,
    files: BTreeMap<String, PatchedFile>,
}

impl Bugs {
    /// The error names every patch that cannot be woven.
    pub fn read(workshop: &Workshop) -> Result<Bugs, String> {
        let patches = workshop.patches()?;
        let mut bugs = Bugs { numbers: numbers(&patches), files: BTreeMap::new() };

        let mut errors = vec![];
        for patch in &patches {
            if let Err(why) = bugs.add(workshop, patch) {
                errors.push(format!("{PATCHES_DIR}/{}.patch cannot be woven: {why}", patch.name));
            }
        }
        if errors.is_empty() { Ok(bugs) } else { Err(errors.join("\n")) }
    }

    /// Weaves the bugs and the generated changes of the core into the copy, and compiles it.
    pub fn compile(&self, workshop: &Workshop, goal: Goal) -> Result<(), String> {
        let core = Changes::of_core(workshop)?;

        // Each round costs a part of a build, so what was refused once is not offered again.
        let known = workshop.refused_in(&core);
        let weave = |refused: &BTreeSet<u32>| core.weave(&(&known | refused));
        let refused = self.compile_with(workshop, goal, &weave)?;
        workshop.keep_refused(&core, &(&known | &refused))
    }

    /// `generated` makes the files of the generated changes, without those that the compiler has
    /// refused so far. Returns all that were refused.
    pub fn compile_with(
        &self,
        workshop: &Workshop,
        goal: Goal,
        generated: &dyn Fn(&BTreeSet<u32>) -> Files,
    ) -> Result<BTreeSet<u32>, String> {
        let mut refused = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            let woven = self.weave(workshop, generated(&refused))?;
            workshop.restore(&woven)?;
            let Build::Refused { places, text } = workshop.compile(goal)? else {
                return Ok(refused);
            };

            // An error in a generated change may point at a planted bug beside it, so those go first.
            let mut blamed = blamed(&woven, &places);
            if blamed.is_empty() {
                blamed = blamed_between(&woven, &places);
            }
            let blamed_bugs = blamed.split_off(&FIRST_NUMBER);
            if blamed.is_empty() {
                return Err(self.refusal(&blamed_bugs, &text));
            }
            refused.extend(blamed);
        }
        Err(format!("the compiler still refuses after {ROUNDS_MAX} rounds"))
    }

    fn add(&mut self, workshop: &Workshop, patch: &Patch) -> Result<(), String> {
        for (path, text) in workshop.patched(&patch.text)? {
            if !self.files.contains_key(&path) {
                let original = Functions::of(workshop.read_text(&path)?).map_err(at_path(&path))?;
                self.files.insert(path.clone(), PatchedFile { original, versions: vec![] });
            }
            let file = self.files.get_mut(&path).expect("it was inserted above");

            let functions = Functions::of(text).map_err(at_path(&path))?;
            if !file.original.has_other_insides(&functions) {
                return Err(format!(
                    "it changes {path} outside the bodies of functions, or in a const fn"
                ));
            }
            file.versions.push(Version { number: self.numbers[&patch.name], functions });
        }
        Ok(())
    }

    /// Adds the bugs and the switch to the files with generated changes.
    fn weave(&self, workshop: &Workshop, mut woven: Files) -> Result<Files, String> {
        for (path, PatchedFile { original, versions }) in &self.files {
            let base = woven.remove(path).unwrap_or_else(|| weave(&original.source, &[]));
            woven.insert(path.clone(), original.woven(versions, &base));
        }

        let root = weave(&workshop.read_text(BASE_ROOT)?, &[]);
        woven.entry(BASE_ROOT.to_string()).or_insert(root).text += SWITCH_DECLARATION;
        woven.insert(SWITCH_PATH.to_string(), weave(SWITCH, &[]));
        Ok(woven)
    }

    fn refusal(&self, blamed: &BTreeSet<u32>, complaint: &str) -> String {
        let mut message = "the woven copy does not compile:\n".to_string();
        for (name, _) in self.numbers.iter().filter(|(_, number)| blamed.contains(number)) {
            message += &format!("the compiler refuses {PATCHES_DIR}/{name}.patch\n");
        }
        message + complaint
    }
}

struct PatchedFile {
    original: Functions,
    versions: Vec<Version>,
}

/// A whole file as a patch makes it.
struct Version {
    number: u32,
    functions: Functions,
}

/// A file, and where the bodies of its functions are. Those inside of functions do not count.
struct Functions {
    source: String,
    bodies: Vec<Range<usize>>,
}

impl Functions {
    fn of(source: String) -> Result<Functions, syn::Error> {
        let mut finder = Finder(vec![]);
        finder.visit_file(&syn::parse_file(&source)?);
        Ok(Functions { source, bodies: finder.0 })
    }

    fn texts(&self) -> impl Iterator<Item = &str> {
        self.bodies.iter().map(|at| &self.source[at.clone()])
    }

    /// What stands between the bodies.
    fn outside(&self) -> Vec<&str> {
        let starts = std::iter::once(0).chain(self.bodies.iter().map(|at| at.end));
        let ends = self.bodies.iter().map(|at| at.start).chain([self.source.len()]);
        starts.zip(ends).map(|(start, end)| &self.source[start..end]).collect()
    }

    /// Whether `other` is this file with other bodies of functions.
    fn has_other_insides(&self, other: &Functions) -> bool {
        other.outside() == self.outside()
    }

    /// The file with all versions of each body. Where no version is in force, that of `base` runs: it is this
    /// file with generated changes.
    fn woven(&self, versions: &[Version], base: &Woven) -> Woven {
        let bodies_in_base = match base.places.is_empty() {
            true => self.bodies.clone(),
            false => Functions::of(base.text.clone()).expect("it is code").bodies,
        };
        let (mut woven, mut copied) = (Woven::default(), 0);
        for (at, (body, in_base)) in self.texts().zip(bodies_in_base).enumerate() {
            let others = versions.iter().filter_map(|Version { number, functions }| {
                let other = functions.texts().nth(at)?;
                (other != body).then_some((*number, other))
            });
            let others: Vec<(u32, &str)> = others.collect();
            if others.is_empty() {
                continue;
            }
            woven.extend(base, copied..in_base.start);
            woven.text += "{ ";
            for (number, other) in others {
                woven.push(number, &format!("if ottla_base::mutant::is({number}) {other}"));
                woven.text += " else ";
            }
            copied = in_base.end;
            woven.extend(base, in_base);
            woven.text += " }";
        }
        woven.extend(base, copied..base.text.len());
        woven
    }
}

struct Finder(Vec<Range<usize>>);

impl Finder {
    fn function(&mut self, signature: &Signature, block: &Block) {
        // The environment cannot be asked while the compiler works.
        if signature.constness.is_none() {
            self.0.push(block.span().byte_range());
        }
    }
}

impl<'ast> Visit<'ast> for Finder {
    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.function(&item.sig, &item.block);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.function(&item.sig, &item.block);
    }

    fn visit_trait_item_fn(&mut self, item: &'ast syn::TraitItemFn) {
        match &item.default {
            Some(block) => self.function(&item.sig, block),
            None => visit::visit_trait_item_fn(self, item),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::weave::all_changes;

    const SOURCE: &str = "const A: u8 = 1;\nfn f() -> u8 { A }\nfn g() { f(); }\nfn h() { g(); }\n";

    fn version(number: u32, from: &str, to: &str) -> Version {
        Version { number, functions: Functions::of(SOURCE.replace(from, to)).unwrap() }
    }

    #[test]
    fn all_versions_of_a_function_stand_side_by_side() {
        let source = Functions::of(SOURCE.to_string()).unwrap();
        let (a, b) = (version(1, "{ A }", "{ 7 }"), version(2, "{ A }", "{ 8 }"));
        let c = version(3, "f(); }", "}");
        let woven = source.woven(&[a, b, c], &weave(SOURCE, &[]));
        let expected = "fn f() -> u8 { if ottla_base::mutant::is(1) { 7 } else if ottla_base::mutant::is(2) { 8 } else { A } }";
        assert!(woven.text.contains(expected), "{}", woven.text);
        assert!(woven.text.contains("fn g() { if ottla_base::mutant::is(3) { } else { f(); } }"));
        syn::parse_file(&woven.text).unwrap();
        for (number, place) in &woven.places {
            assert!(
                woven.text[place.clone()]
                    .starts_with(&format!("if ottla_base::mutant::is({number})"))
            );
        }
        assert_eq!(source.woven(&[], &weave(SOURCE, &[])).text, SOURCE);
    }

    #[test]
    fn generated_changes_stay_in_the_version_without_a_planted_bug() {
        let changes = all_changes(SOURCE);
        let base = weave(SOURCE, &changes.iter().collect::<Vec<_>>());
        let bug = version(FIRST_NUMBER, "f(); }", "}");
        let woven = Functions::of(SOURCE.to_string()).unwrap().woven(&[bug], &base);
        syn::parse_file(&woven.text).unwrap();
        assert_eq!((woven.places.len(), changes.len() > 1), (base.places.len() + 1, true));
        let moved = woven.places.iter().filter(|(number, _)| *number != FIRST_NUMBER);
        for ((_, place), (_, moved)) in base.places.iter().zip(moved) {
            assert_eq!(woven.text[moved.clone()], base.text[place.clone()]);
        }
    }

    #[test]
    fn what_changes_more_than_insides_cannot_be_woven() {
        let source = Functions::of(SOURCE.to_string()).unwrap();
        assert!(source.has_other_insides(&version(1, "f();", "f(); f();").functions));
        for (from, to) in
            [("u8 = 1", "u8 = 2"), ("fn g()", "fn g(_: u8)"), ("fn g", "fn h() {} fn g")]
        {
            assert!(!source.has_other_insides(&version(1, from, to).functions), "{to}");
        }
    }
}
