//! Compares the rules for arrays and tuples.

use super::writer::Writer;
use super::{Comparison, Exhausted, Outcome, add, finding, within};
use crate::json_schema::graph::{Node, NodeId, Types};
use crate::model::{Finding, Roles};

impl<'a> Comparison<'a> {
    pub(super) fn array(
        &mut self,
        reader: &Node,
        writer: &Writer<'a>,
        findings: &mut Vec<Finding>,
    ) -> Result<(), Exhausted> {
        let parts = self.parts(writer);
        let counts = parts.clone().map(|part| part.rules.item_count);
        add(findings, self.count("Items", reader.rules.item_count, counts.clone()));
        if reader.rules.has_unique_items && !parts.clone().any(|part| part.rules.has_unique_items) {
            add(findings, [self.stricter("uniqueItems")]);
        }

        // The position after the longest prefix stands for all later ones.
        let prefix_len =
            parts.clone().chain([reader]).map(|node| node.prefix_items.len()).max().unwrap_or(0);
        let written_max = counts.filter_map(|count| count.max).min().unwrap_or(u64::MAX);
        for index in (0..=prefix_len).take_while(|index| (*index as u64) < written_max) {
            self.spend(1 + writer.parts.len())?;
            let written: Vec<NodeId> = parts.clone().filter_map(|part| item(part, index)).collect();
            if written.iter().any(|id| self.writer.node(*id).accepts_none()) {
                break;
            }
            let Some(read) = item(reader, index) else { break };

            let mut inner = self.value(read, &written, Types::ALL)?;
            if !inner.is_empty() && written.is_empty() && index < reader.prefix_items.len() {
                inner = vec![self.added_to_open_tuple()];
            }
            let segment = if index < prefix_len { format!("[{index}]") } else { "[]".to_owned() };
            add(findings, within(&segment, inner));
        }

        add(findings, self.contains(reader, writer)?);
        Ok(())
    }

    fn contains(&mut self, reader: &Node, writer: &Writer<'a>) -> Outcome {
        let Some(read) = reader.contains else { return Ok(Vec::new()) };
        let count = reader.rules.contains_count;
        for part in self.parts(writer) {
            let Some(written) = part.contains else { continue };
            if !self.count("Contains", count, [part.rules.contains_count].into_iter()).is_empty() {
                continue;
            }

            // A looser subschema matches more items, which may exceed a maximum.
            if self.is_unchanged(read, written)?
                || count.max.is_none() && self.value(read, &[written], Types::ALL)?.is_empty()
            {
                return Ok(Vec::new());
            }
        }
        Ok(vec![self.stricter("items that match its contains")])
    }

    fn added_to_open_tuple(&self) -> Finding {
        let Roles { reader, writer } = self.roles;
        finding(
            format!(
                "only {reader} describes this item, and the tuple of {writer} is open, so it may be anything"
            ),
            "let the item accept any value; tuples that allow no further items from their first version on can grow",
        )
    }
}

fn item(node: &Node, index: usize) -> Option<NodeId> {
    node.prefix_items.get(index).copied().or(node.items)
}
