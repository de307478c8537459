//! Whether two subschemas are the same but for annotations, with all that they refer to.

use std::collections::BTreeSet;

use super::{BYTES_PER_STEP, Comparison, Exhausted};
use crate::json_schema::graph::{Node, NodeId};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    reader: NodeId,
    writer: NodeId,
}

struct Visit {
    pair: Pair,
    /// The index of the visit that led here.
    parent: Option<usize>,
}

impl Comparison<'_> {
    pub(super) fn is_unchanged(
        &mut self,
        reader: NodeId,
        writer: NodeId,
    ) -> Result<bool, Exhausted> {
        let first = self.pair(reader, writer);
        let mut visits = vec![Visit { pair: first, parent: None }];
        let mut seen = BTreeSet::from([first]);

        let mut next = 0;
        while let Some(&Visit { pair, .. }) = visits.get(next) {
            let reader = self.reader.node(pair.reader);
            let writer = self.writer.node(pair.writer);
            let known = self.unchanged.get(&pair).copied();
            self.spend(
                1 + if known.is_none() {
                    reader.bytes.min(writer.bytes) / BYTES_PER_STEP
                } else {
                    0
                },
            )?;

            if !known.unwrap_or_else(|| is_alike(reader, writer)) {
                // All that leads to a difference differs, too.
                for index in std::iter::successors(Some(next), |index| visits[*index].parent) {
                    self.unchanged.insert(visits[index].pair, false);
                }
                return Ok(false);
            }
            if known.is_none() {
                for (own, other) in reader.children().zip(writer.children()) {
                    let pair = self.pair(own.id, other.id);
                    if seen.insert(pair) {
                        visits.push(Visit { pair, parent: Some(next) });
                    }
                }
            }
            next += 1;
        }

        self.unchanged.extend(visits.iter().map(|visit| (visit.pair, true)));
        Ok(true)
    }

    pub(super) fn is_union_unchanged(
        &mut self,
        reader: &[NodeId],
        writer: &[NodeId],
    ) -> Result<bool, Exhausted> {
        if reader.len() != writer.len() {
            return Ok(false);
        }
        let key = Pair { reader: reader[0], writer: writer[0] };
        if let Some(&known) = self.unchanged_unions.get(&key) {
            return Ok(known);
        }

        let mut is_unchanged = true;
        for (&own, &other) in reader.iter().zip(writer) {
            is_unchanged = is_unchanged && self.is_unchanged(own, other)?;
        }
        self.unchanged_unions.insert(key, is_unchanged);
        Ok(is_unchanged)
    }

    fn pair(&self, reader: NodeId, writer: NodeId) -> Pair {
        Pair { reader: self.reader.target(reader), writer: self.writer.target(writer) }
    }
}

/// It does not look into the subschemas.
fn is_alike(reader: &Node, writer: &Node) -> bool {
    reader.bytes == writer.bytes
        && reader.rules == writer.rules
        && reader
            .children()
            .map(|own| (own.keyword, own.key))
            .eq(writer.children().map(|own| (own.keyword, own.key)))
}
