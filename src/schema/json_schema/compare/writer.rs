//! All that the writer says about one value, gathered through `allOf` and references.

use super::{Comparison, Exhausted};
use crate::json_schema::graph::{Constant, NodeId, Types};

#[derive(Clone)]
pub(super) struct Writer<'a> {
    /// The value satisfies all of them.
    pub parts: Vec<NodeId>,
    /// The unions of the parts in which no branch is chosen yet.
    pub unions: Vec<&'a [NodeId]>,
    pub types: Types,
    /// The possible values, if they are listed.
    pub constants: Option<Vec<&'a Constant>>,
}

impl Writer<'_> {
    pub fn of_types(types: Types) -> Self {
        Writer { parts: Vec::new(), unions: Vec::new(), types, constants: None }
    }
}

impl<'a> Comparison<'a> {
    /// The writer for the values that also satisfy `more`.
    pub(super) fn narrowed(
        &mut self,
        writer: &Writer<'a>,
        more: &[NodeId],
    ) -> Result<Writer<'a>, Exhausted> {
        let graph = self.writer;
        let mut writer = writer.clone();
        let mut pending = more.to_vec();
        while let Some(id) = pending.pop() {
            self.spend(1 + writer.parts.len() / 32)?;
            let id = graph.target(id);
            if writer.parts.contains(&id) {
                continue;
            }

            let node = graph.node(id);
            writer.parts.push(id);
            writer.types = writer.types.and(node.rules.types);
            writer.unions.extend(
                [&node.any_of[..], &node.one_of].into_iter().filter(|union| !union.is_empty()),
            );
            pending.extend(&node.all_of);

            if let Some(own) = &node.rules.constants {
                let constants = writer.constants.get_or_insert_with(|| own.iter().collect());
                self.spend(constants.iter().map(|constant| 1 + constant.text.len() / 1024).sum())?;
                constants.retain(|constant| node.rules.lists(constant));
            }
        }

        if let Some(constants) = &mut writer.constants {
            self.spend(constants.len() / 8)?;
            constants.retain(|constant| writer.types.overlaps(Types::of(&constant.value)));
            writer.types = constants
                .iter()
                .fold(Types::NONE, |types, constant| types.or(Types::of(&constant.value)));
        }
        self.spend(writer.parts.len() / 8)?;
        Ok(writer)
    }
}
