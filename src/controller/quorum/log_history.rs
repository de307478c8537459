//! The history of a value that records in the log set. A value is valid from the append of its record on,
//! before it is committed. So after a truncation the previous value is valid again. Pure.

use std::collections::BTreeMap;

use ottla_base::types::Offset;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogHistory<T>(BTreeMap<Offset, T>);

impl<T> Default for LogHistory<T> {
    fn default() -> LogHistory<T> {
        LogHistory(BTreeMap::new())
    }
}

impl<T> LogHistory<T> {
    pub fn add(&mut self, at: Offset, value: T) {
        assert!(self.0.last_key_value().is_none_or(|(last, _)| *last <= at), "the log only grows");
        self.0.insert(at, value);
    }

    /// The log now ends at `end`.
    pub fn truncate(&mut self, end: Offset) {
        self.0.split_off(&end);
    }

    /// To be called when the log starts at `start`. The value that is valid there is kept.
    pub fn forget_before(&mut self, start: Offset) {
        let mut rest = self.0.split_off(&start);
        if let Some((at, value)) = self.0.pop_last() {
            rest.insert(at, value);
        }
        self.0 = rest;
    }

    pub fn latest(&self) -> Option<(Offset, &T)> {
        self.0.last_key_value().map(|(&at, value)| (at, value))
    }

    /// The value that is valid just below `end`.
    pub fn before(&self, end: Offset) -> Option<&T> {
        self.0.range(..end).next_back().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_restores_the_value_before() {
        let mut history = LogHistory::default();
        history.add(Offset(2), 'a');
        history.add(Offset(9), 'b');
        assert_eq!(history.before(Offset(9)), Some(&'a'));
        assert_eq!(history.latest(), Some((Offset(9), &'b')));
        history.truncate(Offset(9));
        assert_eq!(history.latest(), Some((Offset(2), &'a')));
        history.add(Offset(12), 'b');
        history.forget_before(Offset(10));
        assert_eq!(history.before(Offset(10)), Some(&'a'));
    }
}
