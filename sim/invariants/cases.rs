//! Counts what each rule with an excuse has judged, and what it has excused. A rule that excuses everything
//! proves nothing, so a large batch must have judged a case of each in a cluster with faults.

use std::collections::BTreeMap;

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rule {
            $($(#[$doc])* $name,)*
        }

        const RULES: &[Rule] = &[$(Rule::$name,)*];
    };
}

rules! {
    /// ListOffsets names no lower end than anybody was told before.
    LatestOffset,
    /// Nor does a fetch response, within the term of one leader.
    HighWatermark,
    LogStart,
    /// Nothing is served below the log start.
    DeletedRecords,
    OutOfRange,
    SearchByTime,
    AppendTime,
    /// A batch with acks=1 is kept.
    LeaderAcks,
    /// A response that changes nothing shows the present metadata.
    AdminReads,
    /// A change takes effect once.
    AdminChanges,
    /// A topic that was replaced is not served.
    DeletedTopics,
    /// The end of a table is behind all that was acknowledged.
    TableEnd,
    PartitionOwner,
    TaskOwner,
    CommittedOffsets,
    GroupNotFound,
    /// A static member keeps its instance id.
    InstanceFenced,
    /// A coordinator says what a replay of its log says.
    ClassicGroupReplay,
    ConsumerGroupReplay,
    ShareGroupReplay,
    StreamsGroupReplay,
    OffsetsReplay,
    TransactionReplay,
    ShareStateReplay,
    Readiness,
    /// A healthy cluster takes a write.
    Health,
    ConsoleSearch,
    Scrape,
    SubjectOrder,
    SchemaById,
    RegistryReplay,
    Validation,
    /// Nothing is served during the pause of a quota.
    QuotaPause,
}

/// In the coverage of a run, this stands before the name of a rule that has excused a case.
const EXCUSED: &str = "excused: ";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cases(BTreeMap<Rule, Count>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub judged: u64,
    pub excused: u64,
}

impl Cases {
    /// Counts a case, and returns whether the rule applies to it.
    pub fn judges(&mut self, rule: Rule, is_excused: bool) -> bool {
        let count = self.0.entry(rule).or_default();
        *(if is_excused { &mut count.excused } else { &mut count.judged }) += 1;
        !is_excused
    }

    pub fn of(&self, rule: Rule) -> Count {
        self.0.get(&rule).copied().unwrap_or_default()
    }

    /// A large batch must reach each name of the coverage, so a rule that excused nothing has no name for that.
    pub fn add_to(&self, coverage: &mut BTreeMap<String, u64>) {
        for &rule in RULES {
            let Count { judged, excused } = self.of(rule);
            *coverage.entry(format!("judged: {rule:?}")).or_default() += judged;
            if excused > 0 {
                *coverage.entry(format!("{EXCUSED}{rule:?}")).or_default() += excused;
            }
        }
    }
}

/// A rule that has excused a case in the run with this coverage.
pub fn first_excused(coverage: &BTreeMap<String, u64>) -> Option<&str> {
    coverage.keys().find_map(|name| name.strip_prefix(EXCUSED))
}

/// One line about the coverage of several runs.
pub fn describe<'a>(runs: impl Iterator<Item = &'a BTreeMap<String, u64>> + Clone) -> String {
    let sum = |name: String| runs.clone().filter_map(|run| run.get(&name)).sum::<u64>();
    let counts = RULES.iter().map(|rule| {
        let judged = sum(format!("judged: {rule:?}"));
        let excused = sum(format!("{EXCUSED}{rule:?}"));
        format!("{rule:?} {judged}/{excused}")
    });
    format!("judged/excused in clusters with faults: {}", counts.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_that_only_excuses_is_not_reached() {
        let mut cases = Cases::default();
        assert!(!cases.judges(Rule::LogStart, true));
        assert!(cases.judges(Rule::OutOfRange, false));

        let mut coverage = BTreeMap::new();
        cases.add_to(&mut coverage);
        assert_eq!([coverage["judged: LogStart"], coverage["judged: OutOfRange"]], [0, 1]);
        assert!(!coverage.contains_key("excused: OutOfRange"));
        assert_eq!(first_excused(&coverage), Some("LogStart"));
        assert!(describe([&coverage; 2].into_iter()).contains("LogStart 0/2"));
    }
}
