//! Finds the known key that is most similar to a mistyped one.

use strsim::osa_distance;

use super::tables::broker::BROKER_OPTIONS;
use super::tables::topic::TOPIC_OPTIONS;

/// Longer names are not compared, because that would take long.
const NAME_CHARS_MAX: usize = 100;

/// So many edits are forgiven in the longest names.
const EDITS_MAX: usize = 6;

/// The broker option that `name` most likely stands for.
pub fn nearest(name: &str) -> Option<&'static str> {
    if name.chars().count() > NAME_CHARS_MAX {
        return None;
    }
    let plain = name.trim().to_ascii_lowercase().replace(['_', '-'], ".");
    // `name` is a topic option, and the broker has one like it.
    if let Some(option) = TOPIC_OPTIONS.iter().find(|option| option.name == plain) {
        return option.broker_name;
    }
    nearest_of(&plain, BROKER_OPTIONS.iter().map(|option| option.name))
}

/// The one of `known` that `name` most likely stands for.
pub fn nearest_of<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    if name.chars().count() > NAME_CHARS_MAX {
        return None;
    }

    let near = known.filter_map(|known| Some((distance_within(name, known, EDITS_MAX)?, known)));
    let (edits, best) = near.min_by_key(|(edits, _)| *edits)?;
    (edits <= (best.len() / 4).clamp(2, EDITS_MAX)).then_some(best)
}

/// The number of edits from `a` to `b`, unless it is above `edits_max`. An unknown key is compared with hundreds of
/// names, so their lengths and their letters rule most of them out first.
pub(crate) fn distance_within(a: &str, b: &str, edits_max: usize) -> Option<usize> {
    let a_len = a.chars().count();
    let b_len = b.chars().count();
    if a_len.abs_diff(b_len) > edits_max {
        return None;
    }

    // One edit changes at most one letter of the longer name that the shorter one lacks.
    if a_len.max(b_len) - common_letters(a, b) > edits_max {
        return None;
    }

    Some(osa_distance(a, b)).filter(|edits| *edits <= edits_max)
}

/// How many letters both names have, in any order. Letters beyond ASCII may be counted too often.
fn common_letters(a: &str, b: &str) -> usize {
    const BUCKETS: usize = 128;

    let mut unmatched = [0_usize; BUCKETS];
    for letter in a.chars() {
        unmatched[letter as usize % BUCKETS] += 1;
    }

    let mut common = 0;
    for letter in b.chars() {
        let remaining = &mut unmatched[letter as usize % BUCKETS];
        if *remaining > 0 {
            *remaining -= 1;
            common += 1;
        }
    }
    common
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortcuts_rule_out_no_name_that_is_near() {
        let names =
            ["", "a", "ab", "ba", "aab", "bbb", "äb", "dä", "node.id", "ndoe.idd", "id.node"];
        for (a, b) in names.iter().flat_map(|a| names.map(|b| (a, b))) {
            for edits_max in 0..=EDITS_MAX {
                let near = Some(osa_distance(a, b)).filter(|edits| *edits <= edits_max);
                assert_eq!(distance_within(a, b, edits_max), near, "{a} and {b}");
            }
        }
        assert_eq!(common_letters("log.dirs", "node.id"), 4);
    }

    #[test]
    fn finds_what_was_meant() {
        assert_eq!(nearest("num.partition"), Some("num.partitions"));
        assert_eq!(nearest("listener"), Some("listeners"));
        assert_eq!(nearest("Log_Retention_Hours"), Some("log.retention.hours"));
        assert_eq!(nearest("log.retention.hour"), Some("log.retention.hours"));
        assert_eq!(nearest("retention.ms"), Some("log.retention.ms"), "the topic's name for it");
        assert_eq!(nearest("something.else.altogether"), None);
        assert_eq!(nearest(&"x".repeat(10_000)), None);
    }
}
