//! Finds the record that each dead letter stands for. A letter may look like an output, be a copy
//! of its input, or quote that input. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::baseline::{Baseline, Mark};
use super::plan::Setup;
use super::run::Output;
use crate::ids::Ids;

#[derive(Default)]
pub struct Letters {
    counts: BTreeMap<String, usize>,
    /// The number of letters that do not show which outputs they stand for.
    unknown: usize,
    /// Whether there is any letter that the run without faults lacks.
    has_new: bool,
}

/// The records that a letter may stand for.
struct Owners<'a> {
    input_topics: BTreeSet<&'a str>,
    ids: Ids,
    inputs: Vec<Original>,
    output_ids: BTreeSet<&'a String>,
}

struct Original {
    id: String,
    key: Option<Bytes>,
    words: BTreeSet<String>,
}

impl Letters {
    /// The letters among `actual` that the run without faults lacks.
    pub fn beyond(setup: &Setup, baseline: &Baseline, actual: &[Output]) -> Letters {
        let has_matched_ids = !baseline.matched_ids.is_empty();
        let mut letters = Letters::default();
        let Some(topic) = &setup.dead_letters else { return letters };
        let is_letter = |output: &&Output| output.topic == *topic;
        let mark = |letter: &Output| Mark::of(letter, &baseline.stable_part);
        let mut owners = Owners::new(setup, baseline);

        let usual = Vec::from_iter(baseline.outputs.iter().filter(is_letter));
        let usual_marks = BTreeSet::from_iter(usual.iter().map(|letter| mark(letter)));
        let mut unseen = Vec::from_iter(usual.iter().map(|letter| owners.of(letter)));
        let usual_owners = BTreeSet::from_iter(unseen.iter().flatten().cloned());

        for letter in actual.iter().filter(is_letter) {
            let owner = owners.of(letter);

            // A restart writes the usual letters again. Only their values identify them.
            let is_usual = match baseline.stable_part.has_values(topic) {
                true => usual_marks.contains(&mark(letter)),
                false => unseen.extract_if(.., |usual| *usual == owner).next().is_some(),
            };
            letters.has_new |= !is_usual;
            match owner {
                _ if is_usual => {}
                Some(id) if owners.output_ids.contains(&id) => {
                    *letters.counts.entry(id).or_default() += 1;
                }
                // This input has no output that could be missing.
                Some(id) if usual_owners.contains(&id) || has_matched_ids => {}
                _ => letters.unknown += 1,
            }
        }
        letters
    }

    pub fn of(&self, id: &str) -> usize {
        self.counts.get(id).copied().unwrap_or(0)
    }

    /// Whether the letters could stand for the outputs with these ids, which none of them names.
    pub fn may_stand_for(&self, baseline: &Baseline, ids: &BTreeSet<&String>) -> bool {
        if baseline.matched_ids.is_empty() {
            return !ids.is_empty() && self.unknown > 0;
        }

        // An output with the id of its input needs a letter of its own. Any other output may belong
        // to the input of any letter.
        let matched = ids.iter().filter(|id| baseline.matched_ids.contains_key(**id)).count();
        !ids.is_empty() && self.has_new && matched <= self.unknown
    }

    pub fn is_empty(&self) -> bool {
        self.counts.is_empty() && self.unknown == 0
    }
}

impl<'a> Owners<'a> {
    fn new(setup: &'a Setup, baseline: &'a Baseline) -> Owners<'a> {
        let mut ids = setup.ids();
        let mut inputs = Vec::new();
        for input in setup.inputs() {
            let record = input.record();
            let id = ids.of(&input.topic, &record);
            inputs.push(Original { id, key: record.key, words: words(record.value) });
        }

        let outputs =
            baseline.outputs.iter().filter(|output| setup.outputs.contains(&output.topic));
        let output_ids = outputs.map(|output| &output.id).collect();
        Owners { input_topics: setup.input_topics(), ids, inputs, output_ids }
    }

    /// The id of an output if the letter names one, or else that of an input.
    fn of(&mut self, letter: &Output) -> Option<String> {
        let record = &letter.record;
        let mut named = vec![letter.id.clone()];
        named.extend(self.input_topics.iter().filter_map(|topic| self.ids.try_of(topic, record)));
        named.extend(self.only_input(&|input| input.key.is_some() && input.key == record.key));

        let of_output = named.iter().find(|id| self.output_ids.contains(id));
        let of_input = named.iter().find(|id| self.inputs.iter().any(|input| input.id == **id));
        of_output.or(of_input).cloned().or_else(|| self.quoted_in(letter))
    }

    fn quoted_in(&self, letter: &Output) -> Option<String> {
        let headers = letter.record.headers.iter().filter_map(|header| header.value);
        let quoted = words(headers.chain(letter.record.value.clone()));

        // A number alone may as well be an offset or a count of attempts.
        let has_id =
            |input: &Original| quoted.contains(&input.id) && input.id.parse::<f64>().is_err();
        let has_value =
            |input: &Original| !input.words.is_empty() && input.words.is_subset(&quoted);
        self.only_input(&has_value).or_else(|| self.only_input(&has_id))
    }

    fn only_input(&self, fits: &dyn Fn(&Original) -> bool) -> Option<String> {
        let mut fitting = self.inputs.iter().filter(|input| fits(input));
        let first = fitting.next()?;
        fitting.all(|other| other.id == first.id).then(|| first.id.clone())
    }
}

/// Words survive the nesting, escaping and reformatting of JSON.
fn words(texts: impl IntoIterator<Item = Bytes>) -> BTreeSet<String> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"-_".contains(letter);
    let mut words = BTreeSet::new();

    for bytes in texts {
        let text = String::from_utf8_lossy(&bytes);
        words.extend(text.split(is_separator).filter(|word| !word.is_empty()).map(str::to_owned));
    }
    words
}
