//! Draws numbers and switches from the broker's own table of options, so a new option is tried
//! without a line here.
//!
//! A small world keeps all its checks, and gets values that no client may notice. In a plan without
//! a budget nothing has to be served, so one broker gets the ends of each range.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ottla_config::layers::Origin;
use ottla_config::option::{Kind, Opt, Range};
use ottla_config::sources::builder::ConfigBuilder;
use ottla_config::tables::broker::BROKER_OPTIONS;
use ottla_sim_world::prng::Prng;

use super::limits;
use crate::Plan;

/// Options with one of these words are never drawn.
const NEVER_DRAWN: [&str; 8] = [
    // They say what a node or a cluster is.
    "node.id",
    "restore.",
    "backup.enable",
    // They ask for a loss, and the checkers take such requests from the workloads.
    "retention",
    "log.flush.interval",
    "unclean.",
    "quarantine",
    // With 1 ms a broker never registers, and the run gets no topics.
    "quorum.request.timeout",
];

/// Clients may notice options with one of these words.
const NOTICED: [&str; 25] = [
    // They decide which requests are refused.
    "acl",
    "console.",
    "delete.topic.",
    "expiration",
    "message.",
    "metadata.max.bytes",
    "request.max.bytes",
    "streams.max.size",
    "verification",
    // They are defaults or bounds of what the workloads create.
    "auto.",
    "compaction.lag",
    "delivery.count",
    "insync",
    "min.isr",
    "num.partitions",
    "record.lock",
    "replication.factor",
    // A coordinator's topic cannot be created with segments below 1 MiB.
    "segment.bytes",
    // CreateTopics and DescribeConfigs name different sources for a value from these.
    ".hours",
    "flush.scheduler",
    // The checkers count on work that ends in time.
    "cleaner.enable",
    "fetch.min.bytes",
    "per.second",
    "remote.copy.lag",
    "timeout",
];

/// The tiny records of a run reach these limits.
const SMALL_BYTES: [i64; 2] = [300, 3000];
/// A shorter interval would spend the run on one task.
const INTERVAL_MS_MIN: i64 = 200;

#[derive(Clone, Copy, PartialEq)]
enum Values {
    Unnoticed,
    Extreme,
}

impl Plan {
    pub(super) fn draw_unnoticed_options(&mut self, prng: &mut Prng) {
        let mut drawn = self.draw_options(Values::Unnoticed, prng);
        self.options.append(&mut drawn);
    }

    pub(super) fn draw_extreme_options(&mut self, node: usize, prng: &mut Prng) {
        let mut drawn = self.draw_options(Values::Extreme, prng);
        self.nodes[node].options.append(&mut drawn);
    }

    /// Leaves alone what the plan has set for a reason.
    fn draw_options(&self, values: Values, prng: &mut Prng) -> BTreeMap<String, String> {
        let share = *prng.pick(&[0.0, 0.03, 0.1]);
        let mut drawn = BTreeMap::new();

        for option in BROKER_OPTIONS {
            let choices = values.of(option);
            if choices.is_empty() || self.options.contains_key(option.name) || !prng.happens(share)
            {
                continue;
            }

            drawn.insert(option.name.to_owned(), prng.pick(&choices).clone());
            if !self.fits(&drawn) {
                drawn.remove(option.name);
            }
        }
        drawn
    }

    /// Whether a node accepts these options beside those of the plan. Some bound others.
    fn fits(&self, drawn: &BTreeMap<String, String>) -> bool {
        let mut builder = ConfigBuilder::default();
        for (name, value) in self.options.iter().chain(drawn) {
            builder.set(name, value, Origin::CommandLine);
        }
        builder.build("host", true).is_ok()
    }
}

impl Values {
    /// Empty for an option that is not drawn.
    fn of(self, option: &Opt) -> Vec<String> {
        let has_word = |words: &[&str]| words.iter().any(|word| option.name.contains(word));
        let is_noticed = has_word(&NOTICED) || limits::OPTIONS.contains(&option.name);
        if has_word(&NEVER_DRAWN) || (self == Values::Unnoticed && is_noticed) {
            return Vec::new();
        }
        if option.kind == Kind::Boolean {
            return vec![(option.default_text() != Some("true")).to_string()];
        }

        let Some(range) = integer_range(option) else { return Vec::new() };
        let numbers = match self {
            Values::Extreme => vec![*range.start(), -1, 0, *range.end()],
            Values::Unnoticed if option.name.ends_with(".ms") => vec![INTERVAL_MS_MIN],
            Values::Unnoticed if option.name.ends_with("bytes") => SMALL_BYTES.to_vec(),
            Values::Unnoticed => vec![0, 1, 3],
        };
        let within = |number: i64| number.clamp(*range.start(), *range.end()).to_string();
        numbers.into_iter().map(within).collect()
    }
}

fn integer_range(option: &Opt) -> Option<RangeInclusive<i64>> {
    let type_max = match option.kind {
        Kind::Short => i16::MAX.into(),
        Kind::Int => i32::MAX.into(),
        Kind::Long => i64::MAX,
        _ => return None,
    };

    Some(match option.range {
        Range::Int { min, max } => min..=max.min(type_max),
        Range::IntOr { min, max, or } => min.min(or)..=max.min(type_max),
        _ => -type_max - 1..=type_max,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_excluded_word_still_names_an_option() {
        for word in NEVER_DRAWN.iter().chain(&NOTICED) {
            assert!(BROKER_OPTIONS.iter().any(|option| option.name.contains(word)), "{word}");
        }
    }

    #[test]
    fn plans_get_options_that_no_list_names() {
        let has = |plan: Plan, value: &str| {
            let mut all = plan.brokers().map(|node| plan.options_of(node));
            all.any(|own| own.get("replica.fetch.backoff.ms").is_some_and(|own| own == value))
        };

        assert!((0..500).any(|seed| has(Plan::draw_small_world(seed, 20_000), "200")));
        assert!((0..500).any(|seed| has(Plan::draw_without_budget(seed, 20_000), "0")));
    }
}
