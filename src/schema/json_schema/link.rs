//! Completes a graph that was read: refuses cycles and explosions, and shortens chains of references.

use std::collections::BTreeMap;

use serde_json::Value;

use super::graph::{Graph, NodeId, Rules, Selector};
use crate::model::DEPTH_MAX;

/// Of the subschemas that apply to one value, with all references expanded.
const EXPANDED_MAX: usize = 50_000;
/// A tag is copied for each property that refers to it.
const TAG_BYTES_MAX: usize = 128;
/// Of one subschema.
const SELECTORS_MAX: usize = 4;

pub(super) fn link(graph: &mut Graph) {
    let order = children_first(graph, |id| graph.nodes[id.0].in_place().collect());
    if let Err(defect) = check_expansion(graph, &order) {
        graph.defect.get_or_insert(defect);
        graph.is_tangled = true;
        return;
    }

    for &id in &order {
        let node = &graph.nodes[id.0];
        if node.all_of.len() == 1 && node.rules == Rules::default() && node.children().count() == 1
        {
            graph.nodes[id.0].alias = Some(graph.target(node.all_of[0]));
        }
    }

    for id in order {
        graph.nodes[id.0].tags = tags(graph, id);
        graph.nodes[id.0].selectors = selectors(graph, id);
    }
}

/// Each node after its children. The nodes from which a cycle can be reached are missing.
fn children_first(graph: &Graph, children: impl Fn(NodeId) -> Vec<NodeId>) -> Vec<NodeId> {
    let ids = (0..graph.nodes.len()).map(NodeId);
    let mut parents = vec![Vec::new(); graph.nodes.len()];
    let mut waiting = vec![0_usize; graph.nodes.len()];
    for id in ids.clone() {
        for child in children(id) {
            parents[child.0].push(id);
            waiting[id.0] += 1;
        }
    }

    let mut order: Vec<NodeId> = ids.filter(|id| waiting[id.0] == 0).collect();
    let mut next = 0;
    while let Some(&id) = order.get(next) {
        for &parent in &parents[id.0] {
            waiting[parent.0] -= 1;
            if waiting[parent.0] == 0 {
                order.push(parent);
            }
        }
        next += 1;
    }
    order
}

fn check_expansion(graph: &Graph, order: &[NodeId]) -> Result<(), String> {
    if order.len() < graph.nodes.len() {
        let problem = "a $ref leads back to itself for the same value";
        return Err(format!("{problem}: recursion must pass through a property or an item"));
    }

    let mut depths = vec![0; order.len()];
    let mut sizes = vec![1; order.len()];
    for id in order {
        for child in graph.nodes[id.0].in_place() {
            depths[id.0] = depths[id.0].max(depths[child.0] + 1);
            sizes[id.0] += sizes[child.0];
            if sizes[id.0] > EXPANDED_MAX {
                return Err(format!(
                    "more than {EXPANDED_MAX} subschemas apply to one value: repeat fewer $ref"
                ));
            }
        }
        if depths[id.0] > DEPTH_MAX {
            return Err(format!(
                "a chain of $ref, allOf and the like is longer than {DEPTH_MAX}: shorten it"
            ));
        }
    }
    Ok(())
}

fn tags(graph: &Graph, id: NodeId) -> BTreeMap<String, String> {
    let mut tags = BTreeMap::new();
    for (name, &property) in &graph.nodes[id.0].properties {
        if let Some([only]) = graph.node(property).rules.constants.as_deref()
            && let Value::String(tag) = &only.value
            && tag.len() <= TAG_BYTES_MAX
        {
            tags.insert(name.clone(), tag.clone());
        }
    }
    tags
}

/// The parts of `all_of` must have their selectors already.
fn selectors(graph: &Graph, id: NodeId) -> Vec<Selector> {
    let node = &graph.nodes[id.0];
    let has_one_value = |property: NodeId| match graph.node(property).rules.constants.as_deref() {
        Some([only]) => !only.value.is_array() && !only.value.is_object(),
        _ => false,
    };

    let own = node.properties.iter().filter(|(_, property)| has_one_value(**property));
    let own = own.map(|(name, &property)| Selector { name: name.as_str().into(), property });

    // The part that distinguishes a branch usually follows those that it extends.
    let inherited = node.all_of.iter().rev().flat_map(|part| &graph.node(*part).selectors);
    own.chain(inherited.cloned()).take(SELECTORS_MAX).collect()
}
