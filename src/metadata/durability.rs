//! Names the stored options that weaken durability. Pure.

use std::collections::BTreeMap;

use crate::config::durability::risk;
use crate::image::MetadataImage;
use crate::types::NodeId;

const NAMED_MAX: usize = 10;

impl MetadataImage {
    /// One line for each option, however many topics set it.
    pub fn durability_warnings(&self, node: NodeId) -> Vec<String> {
        let mut owners = BTreeMap::<_, Vec<_>>::new();
        for resource in self.configs.keys().filter(|resource| resource.concerns(node)) {
            for (name, value) in self.config(resource) {
                if let Some(risk) = risk(name, value) {
                    owners.entry((name, risk)).or_default().push(resource);
                }
            }
        }

        let lines = owners.into_iter().map(|((name, risk), owners)| {
            let mut named = Vec::from_iter(owners.iter().take(NAMED_MAX).map(ToString::to_string));
            if owners.len() > NAMED_MAX {
                named.push(format!("and {} more", owners.len() - NAMED_MAX));
            }
            format!("{name} (set for {}) weakens durability: {risk}", named.join(", "))
        });
        lines.collect()
    }
}
