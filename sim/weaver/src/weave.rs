//! Many changes in one copy of the source, each behind a number that the environment names when a
//! program starts: all of them are compiled at once. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::sites::{Change, Wrapping};

/// Names the change that is in force; none when it is not set.
pub const VARIABLE: &str = "OTTLA_MUTANT";

/// Names a file: a process writes down the changes that would make a difference to it.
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

/// All changes of `source`, numbered from 1 on.
#[cfg(test)]
pub fn all_changes(source: &str) -> Vec<Numbered> {
    let numbered = |(number, change)| Numbered { number, path: "src/a.rs".to_string(), change };
    (1..).zip(crate::sites::find(source).unwrap()).map(numbered).collect()
}

/// Weaves `changes`, all of one file, into its `source`.
pub fn weave(source: &str, changes: &[&Numbered]) -> Woven {
    // Outer changes come first. A comparison is split into two arguments, so it is the innermost.
    let mut changes = changes.to_vec();
    changes.sort_by_key(|Numbered { change, .. }| {
        (change.at.start, Reverse(change.at.end), change.moves_bound())
    });

    let mut edits = Vec::new();
    for (depth, Numbered { number, change, .. }) in (1..).zip(&changes) {
        let Wrapping { before, within, after } = change.wrapping(*number);
        let Range { start, end } = change.at;
        let mut edit = |replaced, order, text: &str| {
            edits.push(Edit { replaced, order, number: *number, text: text.to_owned() });
        };

        edit(start..start, depth, &before);
        if let Some((operator, comma)) = within {
            edit(operator, 0, comma);
        }
        edit(end..end, -depth, after);
    }
    edits.sort_by_key(|edit| (edit.replaced.start, edit.order));

    let mut woven = Woven::default();
    let mut copied = 0;
    for Edit { replaced, number, text, .. } in edits {
        woven.text += &source[copied..replaced.start];
        woven.push(number, &text);
        copied = replaced.end;
    }
    woven.text += &source[copied..];

    // The compiler's complaint about a missing statement points into that statement.
    let is_left_out = |each: &&&Numbered| each.change.mutated.is_empty();
    for Numbered { number, .. } in changes.iter().filter(is_left_out) {
        let mut pieces = woven.places.iter_mut().filter(|(owner, _)| owner == number);
        if let (Some((_, first)), Some((_, last))) = (pieces.next(), pieces.next()) {
            first.end = last.start;
        }
    }
    woven
}

/// One piece of a change's wrapping.
struct Edit {
    replaced: Range<usize>,
    /// Among the edits at one place. Inner wrappings end first, and outer ones begin first.
    order: i32,
    number: u32,
    text: String,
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

/// The changes between two neighbouring places of the complaints. The borrow checker names where a
/// borrow begins and where it hurts, and not the missing statement that would have ended it.
pub fn blamed_between(
    woven: &BTreeMap<String, Woven>,
    complaints: &[(String, Range<usize>)],
) -> BTreeSet<u32> {
    let pairs = complaints.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    let between = pairs.map(|pair| {
        let [(path, one), (_, other)] = pair else { unreachable!("a window has two") };
        (path.clone(), one.start.min(other.start)..one.end.max(other.end))
    });
    blamed(woven, &Vec::from_iter(between))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "fn f(a: u32) -> bool { go(); a < 7 }";

    #[test]
    fn changes_nest() {
        let source = "fn f() { if a < b { go(); } }";
        let chosen = all_changes(source);

        let woven = weave(source, &Vec::from_iter(&chosen));

        let expected = "fn f() { if (is(1) != (dropped(2, true, less(3, &(a ), &( b))))) \
                        { if is(4) {  } else { go(); } } }";
        assert_eq!(woven.text.replace("ottla_base::mutant::", ""), expected);
    }

    #[test]
    fn all_that_is_woven_is_code_and_is_found_again() {
        let chosen = all_changes(SOURCE);
        let woven = weave(SOURCE, &chosen.iter().collect::<Vec<_>>());
        syn::parse_file(&woven.text).unwrap();

        let (number, at) = woven.places[0].clone();
        assert!(woven.text[at.clone()].contains(&format!("is({number})")));
        let file = BTreeMap::from([("src/a.rs".to_string(), woven)]);
        let middle = at.start + 3..at.start + 4;
        let blamed = blamed(&file, &[("src/a.rs".to_string(), middle), ("src/b.rs".into(), 0..9)]);
        assert_eq!(blamed, BTreeSet::from([number]));
    }

    #[test]
    fn the_switch_is_code() {
        syn::parse_file(SWITCH).unwrap();
        assert!(SWITCH.contains(VARIABLE) && SWITCH.contains(REACHED_VARIABLE));
    }
}
