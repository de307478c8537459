//! Many changes in one copy of the source, each behind a number that the environment names when a
//! program starts: all of them are compiled at once. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::sites::Change;

/// Names the change that is in force; none when it is not set.
pub const VARIABLE: &str = "OTTLA_MUTANT";

/// Names a file: a process writes down the changes that it comes by, in force or not.
pub const REACHED_VARIABLE: &str = "OTTLA_MUTANTS_REACHED";

/// The module that the copy gets, beside its own ones.
pub const SWITCH: &str = include_str!("switch.rs");

/// A change with its number and its file.
#[derive(Clone, Debug)]
pub struct Numbered {
    pub number: u32,
    /// Below the repository.
    pub path: String,
    pub change: Change,
}

/// A file with changes woven in, and where each of them is now.
#[derive(Debug, Default)]
pub struct Woven {
    pub text: String,
    pub places: Vec<(u32, Range<usize>)>,
}

impl Woven {
    pub fn push(&mut self, number: u32, change: &str) {
        self.places.push((number, self.text.len()..self.text.len() + change.len()));
        self.text += change;
    }

    /// Appends these bytes of another file, with the changes that are in them.
    pub fn extend(&mut self, other: &Woven, bytes: Range<usize>) {
        let moved = |at: usize| at - bytes.start + self.text.len();
        let within = other.places.iter().filter(|(_, place)| bytes.contains(&place.start));
        self.places.extend(within.map(|(number, at)| (*number, moved(at.start)..moved(at.end))));
        self.text += &other.text[bytes];
    }
}

/// Whether two changes cannot stand in one copy, because one replaces what the other changes.
fn collide(a: &Change, b: &Change) -> bool {
    match (a.at.is_empty(), b.at.is_empty()) {
        (true, true) => a.at == b.at,
        (true, false) => b.at.contains(&a.at.start),
        (false, true) => a.at.contains(&b.at.start),
        (false, false) => a.at.start < b.at.end && b.at.start < a.at.end,
    }
}

/// Takes changes in their order, as long as they do not collide, up to `count`, and numbers them
/// from 1 on.
pub fn choose(candidates: impl Iterator<Item = (String, Change)>, count: usize) -> Vec<Numbered> {
    let mut chosen: Vec<Numbered> = vec![];
    for (path, change) in candidates {
        if chosen.len() == count {
            break;
        }
        let is_free =
            !chosen.iter().any(|other| other.path == path && collide(&other.change, &change));
        if is_free {
            chosen.push(Numbered { number: chosen.len() as u32 + 1, path, change });
        }
    }
    chosen
}

/// Weaves `changes`, all of one file, into its `source`.
pub fn weave(source: &str, changes: &[&Numbered]) -> Woven {
    let mut changes = changes.to_vec();
    changes.sort_by_key(|numbered| numbered.change.at.start);
    let (mut woven, mut copied) = (Woven::default(), 0);
    for Numbered { number, change, .. } in changes {
        assert!(change.at.start >= copied, "changes that collide are not chosen");
        woven.text += &source[copied..change.at.start];
        woven.push(*number, &change.woven(&format!("ottla_base::mutant::is({number})")));
        copied = change.at.end;
    }
    woven.text += &source[copied..];
    woven
}

/// The changes that the compiler complains of, by the bytes of the files that it names.
pub fn blamed(
    woven: &BTreeMap<String, Woven>,
    complaints: &[(String, Range<usize>)],
) -> BTreeSet<u32> {
    let mut numbers = BTreeSet::new();
    for (path, at) in complaints {
        let Some(file) = woven.get(path) else { continue };
        let touches = |place: &Range<usize>| place.start <= at.end && at.start <= place.end;
        numbers.extend(file.places.iter().filter(|(_, place)| touches(place)).map(|(n, _)| n));
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sites::find;

    const SOURCE: &str = "fn f(a: u32) -> bool { go(); a < 7 }";

    fn candidates() -> impl Iterator<Item = (String, Change)> {
        find(SOURCE).unwrap().into_iter().map(|change| ("src/a.rs".to_string(), change))
    }

    #[test]
    fn changes_that_collide_are_not_chosen_together() {
        let chosen = choose(candidates(), 100);
        // Of the two return values one, the statement, and the comparison or its constant.
        assert_eq!(chosen.len(), 3, "{chosen:#?}");
        assert_eq!(chosen.iter().map(|each| each.number).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(choose(candidates(), 1).len(), 1);
    }

    #[test]
    fn all_that_is_woven_is_code_and_is_found_again() {
        let chosen = choose(candidates(), 100);
        let woven = weave(SOURCE, &chosen.iter().collect::<Vec<_>>());
        syn::parse_file(&woven.text).unwrap();
        for (number, place) in &woven.places {
            assert!(woven.text[place.clone()].contains(&format!("is({number})")));
        }
        let at = woven.places[1].1.clone();
        let file = BTreeMap::from([("src/a.rs".to_string(), woven)]);
        let middle = at.start + 3..at.start + 4;
        let blamed = blamed(&file, &[("src/a.rs".to_string(), middle), ("src/b.rs".into(), 0..9)]);
        assert_eq!(blamed.len(), 1);
    }

    #[test]
    fn the_switch_is_code() {
        syn::parse_file(SWITCH).unwrap();
        assert!(SWITCH.contains(VARIABLE) && SWITCH.contains(REACHED_VARIABLE));
    }
}
