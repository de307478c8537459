//! Planted bugs that are built together. Where a patch changes only the insides of functions, a copy of
//! the source holds both versions of each, and a number in the environment says which is in force.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Block, Signature};

use super::Mutant;
use super::generated::Sample;
use super::weave::{VARIABLE, Woven, weave};
use super::workshop::{PATCHES_DIR, Workshop, read_all};
use crate::commands::process::Program;

/// Lower numbers are for generated changes.
const FIRST_NUMBER: u32 = 60_001;

/// The simulator with all bugs that can stand in one copy, and with a sample of generated changes.
pub struct Planted {
    pub path: PathBuf,
    /// The numbers of the changes that do not compile.
    pub refused: BTreeSet<u32>,
    numbers: BTreeMap<String, u32>,
}

impl Planted {
    /// All bugs are built, also those that will not run: then the next choice needs no other build.
    pub fn build(workshop: &Workshop, sample: &Sample) -> Result<Planted, String> {
        let begun = Instant::now();
        workshop.restore().map_err(|error| format!("the tree cannot be copied: {error}"))?;
        let mut numbers = BTreeMap::new();
        let mut files: BTreeMap<String, Vec<Version>> = BTreeMap::new();
        for (number, mutant) in (FIRST_NUMBER..).zip(read_all(Path::new(PATCHES_DIR))?) {
            // One that no longer applies is reported when it is built alone.
            let Ok(patched) = workshop.patched(&mutant.patch) else { continue };
            numbers.insert(mutant.name.clone(), number);
            for (path, text) in patched {
                files.entry(path).or_default().push(Version { number, text });
            }
        }
        let mut alone = BTreeSet::new();
        let mut sources = BTreeMap::new();
        for (path, versions) in &files {
            let source =
                std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
            let source = Functions::of(source).map_err(|error| format!("{path}: {error}"))?;
            alone.extend(versions.iter().filter(|it| !source.has_other_insides(&it.text)));
            sources.insert(path.clone(), source);
        }
        let alone: BTreeSet<u32> = alone.into_iter().map(|version| version.number).collect();
        let weave_all = |refused: &BTreeSet<u32>| {
            let is_in =
                |it: &&Version| !refused.contains(&it.number) && !alone.contains(&it.number);
            let mut woven = sample.weave(refused);
            for (path, source) in &sources {
                let versions: Vec<&Version> = files[path].iter().filter(is_in).collect();
                let base = woven.remove(path).unwrap_or_else(|| weave(&source.source, &[]));
                woven.insert(path.clone(), source.woven(&versions, &base));
            }
            woven
        };
        let (built, refused) = workshop.compile_woven(weave_all)?;
        numbers.retain(|_, number| !refused.contains(number) && !alone.contains(number));
        // The next build of a single one would replace it.
        let path = workshop.runs().join("planted");
        std::fs::copy(&built, &path).map_err(|error| format!("{}: {error}", built.display()))?;
        println!("{} bugs are built together, in {} s", numbers.len(), begun.elapsed().as_secs());
        Ok(Planted { path, refused, numbers })
    }

    /// `None`: this one needs a copy of its own.
    pub fn program(&self, mutant: &Mutant) -> Option<Program> {
        let number = self.numbers.get(&mutant.name)?;
        let variables = vec![(VARIABLE, number.to_string())];
        Some(Program { variables, ..Program::at(self.path.clone()) })
    }
}

/// A whole file as a patch makes it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    number: u32,
    text: String,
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

    /// Whether `text` is this file with other bodies of functions.
    fn has_other_insides(&self, text: &str) -> bool {
        Functions::of(text.to_string()).is_ok_and(|other| other.outside() == self.outside())
    }

    /// The file with all versions of each body. Where no version is in force, that of `base` runs: it is this
    /// file with generated changes.
    fn woven(&self, versions: &[&Version], base: &Woven) -> Woven {
        let parse = |text: &str| Functions::of(text.to_string()).expect("it is code");
        let versions: Vec<_> = versions.iter().map(|it| (it.number, parse(&it.text))).collect();
        let (mut woven, mut copied) = (Woven::default(), 0);
        for (at, (body, in_base)) in self.texts().zip(parse(&base.text).bodies).enumerate() {
            let others = versions.iter().filter_map(|(number, functions)| {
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
                woven.push(number, &format!("if crate::mutant::is({number}) {other}"));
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
    use super::super::generated::sites::find;
    use super::super::weave::choose;
    use super::*;

    const SOURCE: &str = "const A: u8 = 1;\nfn f() -> u8 { A }\nfn g() { f(); }\n";

    fn version(number: u32, from: &str, to: &str) -> Version {
        Version { number, text: SOURCE.replace(from, to) }
    }

    #[test]
    fn all_versions_of_a_function_stand_side_by_side() {
        let source = Functions::of(SOURCE.to_string()).unwrap();
        let (a, b) = (version(1, "{ A }", "{ 7 }"), version(2, "{ A }", "{ 8 }"));
        let c = version(3, "f(); }", "}");
        let woven = source.woven(&[&a, &b, &c], &weave(SOURCE, &[]));
        let expected = "fn f() -> u8 { if crate::mutant::is(1) { 7 } else if crate::mutant::is(2) { 8 } else { A } }";
        assert!(woven.text.contains(expected), "{}", woven.text);
        assert!(woven.text.contains("fn g() { if crate::mutant::is(3) { } else { f(); } }"));
        syn::parse_file(&woven.text).unwrap();
        for (number, place) in &woven.places {
            assert!(
                woven.text[place.clone()].starts_with(&format!("if crate::mutant::is({number})"))
            );
        }
        assert_eq!(source.woven(&[], &weave(SOURCE, &[])).text, SOURCE);
    }

    #[test]
    fn generated_changes_stay_in_the_version_without_a_planted_bug() {
        let changes = find(SOURCE).unwrap().into_iter().map(|change| (String::new(), change));
        let changes = choose(changes, 100);
        let base = weave(SOURCE, &changes.iter().collect::<Vec<_>>());
        let bug = version(FIRST_NUMBER, "{ A }", "{ 7 }");
        let woven = Functions::of(SOURCE.to_string()).unwrap().woven(&[&bug], &base);
        syn::parse_file(&woven.text).unwrap();
        assert_eq!((woven.places.len(), changes.len() > 1), (changes.len() + 1, true));
        for (number, place) in &base.places {
            let (_, moved) = woven.places.iter().find(|(it, _)| it == number).unwrap();
            assert_eq!(woven.text[moved.clone()], base.text[place.clone()]);
        }
    }

    #[test]
    fn what_changes_more_than_insides_needs_a_copy_of_its_own() {
        let source = Functions::of(SOURCE.to_string()).unwrap();
        assert!(source.has_other_insides(&version(1, "f();", "f(); f();").text));
        for (from, to) in
            [("u8 = 1", "u8 = 2"), ("fn g()", "fn g(_: u8)"), ("fn g", "fn h() {} fn g")]
        {
            assert!(!source.has_other_insides(&version(1, from, to).text), "{to}");
        }
    }
}
