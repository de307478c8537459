//! Names the stored options that weaken durability. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::NodeId;
use ottla_config::checks::durability::risk;

use crate::image::{ConfigResource, MetadataImage};

const NAMED_MAX: usize = 10;

impl MetadataImage {
    /// One line for each option, however many topics set it.
    pub fn durability_warnings(&self, node: NodeId) -> Vec<String> {
        self.visible_durability_warnings(node, &|_| true)
    }

    /// As `durability_warnings`, but only counts the resources that are not `visible`.
    pub fn visible_durability_warnings(
        &self,
        node: NodeId,
        is_visible: &dyn Fn(&ConfigResource) -> bool,
    ) -> Vec<String> {
        let mut owners = Owners::new();
        for resource in self.configs.keys().filter(|resource| resource.concerns(node)) {
            for (name, value) in self.config(resource) {
                note(&mut owners, resource, name, value);
            }
        }
        lines(owners, is_visible)
    }

    /// As `durability_warnings`, for the options of the `changed` resources that `before` did not
    /// have with that value.
    pub fn new_durability_warnings(
        &self,
        node: NodeId,
        changed: &BTreeSet<ConfigResource>,
        before: &MetadataImage,
    ) -> Vec<String> {
        let mut owners = Owners::new();
        for resource in changed.iter().filter(|resource| resource.concerns(node)) {
            for (name, value) in self.config(resource) {
                if before.config(resource).get(name) != Some(value) {
                    note(&mut owners, resource, name, value);
                }
            }
        }
        lines(owners, &|_| true)
    }
}

/// The resources that set an option, by the option's name and its risk.
type Owners<'a> = BTreeMap<(&'a str, &'static str), Vec<&'a ConfigResource>>;

fn note<'a>(owners: &mut Owners<'a>, resource: &'a ConfigResource, name: &'a str, value: &str) {
    if let Some(risk) = risk(name, value) {
        owners.entry((name, risk)).or_default().push(resource);
    }
}

fn lines(owners: Owners<'_>, is_visible: &dyn Fn(&ConfigResource) -> bool) -> Vec<String> {
    let lines = owners.into_iter().map(|((name, risk), owners)| {
        let visible = owners.iter().filter(|owner| is_visible(owner));
        let mut named = Vec::from_iter(visible.take(NAMED_MAX).map(ToString::to_string));

        match owners.len() - named.len() {
            0 => {}
            others if named.is_empty() => {
                named.push(format!("{others} that the user may not describe"))
            }
            others => named.push(format!("and {others} more")),
        }
        format!("{name} (set for {}) weakens durability: {risk}", named.join(", "))
    });
    lines.collect()
}
