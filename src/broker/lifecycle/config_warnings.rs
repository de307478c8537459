//! Warns of options that are set and that this broker does not support: once for each option.
//! Also warns of stored settings that an operator should change: at the start, and when one that
//! weakens durability is made.

use std::collections::BTreeSet;

use ottla_base::types::NodeId;
use ottla_config::checks::alter::ResourceType;
use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::image::MetadataImage;
use tracing::warn;

#[derive(Default)]
pub(crate) struct UnsupportedConfigWarnings {
    /// All unknown names count as one option, so that clients cannot make this set grow.
    warned: BTreeSet<(ResourceType, &'static str)>,
}

impl UnsupportedConfigWarnings {
    pub fn warn(&mut self, delta: &MetadataDelta, image: &MetadataImage) {
        let mut set = BTreeSet::new();
        for resource in &delta.configs_changed {
            let Some(owner) = resource.owner() else { continue };
            set.extend(image.config(resource).keys().map(|name| (owner, &**name)));
        }
        for (owner, name) in set {
            let Some(why) = owner.unsupported_reason(name) else { continue };
            let known = owner.option(name).map_or("", |option| option.name);
            if self.warned.insert((owner, known)) {
                warn!(option = name, why, "an option is set that has no effect here");
            }
        }
    }
}

pub(crate) fn warn_of_changes(
    delta: &MetadataDelta,
    before: &MetadataImage,
    image: &MetadataImage,
    node: NodeId,
) {
    for line in image.new_durability_warnings(node, &delta.configs_changed, before) {
        warn!("{line}");
    }
}

pub(crate) fn warn_at_start(image: &MetadataImage, node: NodeId) {
    const LINES_MAX: usize = 100;

    let invalid = image.invalid_settings(node);
    for setting in invalid.iter().take(LINES_MAX) {
        warn!(
            problem = setting.detail,
            remedy = setting.command,
            total = invalid.len(),
            "a stored setting is invalid"
        );
    }

    for line in image.durability_warnings(node) {
        warn!("{line}");
    }
}
