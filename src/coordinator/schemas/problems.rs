//! `GET /problems`: what the registry cannot serve as another one did, or cannot validate by.
//!
//! It parses every schema, so the lock is held only to take a copy. Each version remembers what
//! was found, and a request that has timed out gets further when it is repeated.

use std::collections::BTreeSet;

use ottla_schema::model::quoted;

use super::record::Place;
use super::store::{Sources, Store, Version};

/// Of the lines. One more says how many are left out.
const PROBLEMS_MAX: usize = 100;

pub(super) struct Problems {
    of_records: Vec<String>,
    versions: Vec<(Place, Version)>,
    sources: Sources,
    lists_gaps: bool,
}

impl Problems {
    /// `lists_gaps` adds the schemas that are served in full, but have a `Schema::flaw`.
    pub fn of(store: &Store, lists_gaps: bool) -> Problems {
        let mut versions = Vec::new();
        let mut sources = Sources::new();
        for (subject, numbered) in &store.subjects {
            for (&number, version) in numbered {
                let place = Place { subject: subject.clone(), version: number };
                if store.referrers(&place).next().is_some() {
                    sources.insert(place.clone(), version.content.clone());
                }
                versions.push((place, version.clone()));
            }
        }
        Problems { of_records: store.problems(), versions, sources, lists_gaps }
    }

    pub fn lines(self) -> Vec<String> {
        let mut lines = self.of_records;
        let mut gaps = Vec::new();
        let mut seen_ids = BTreeSet::new();
        for (place, version) in
            self.versions.iter().filter(|(_, version)| seen_ids.insert(version.id))
        {
            let named = || {
                format!(
                    "version {} of {} (id {})",
                    place.version,
                    quoted(&place.subject),
                    version.id
                )
            };
            match version.identity(&self.sources).as_ref().map(|identity| &identity.flaw) {
                Err(why) => lines.push(format!(
                    "{} is served and found by its text, but cannot be parsed, compared or converted: {why}",
                    named()
                )),
                Ok(Some(flaw)) if self.lists_gaps => gaps.push(format!("{} {flaw}", named())),
                Ok(_) => {}
            }
        }

        lines.append(&mut gaps);
        if lines.len() > PROBLEMS_MAX {
            let unlisted = lines.split_off(PROBLEMS_MAX).len();
            lines.push(format!("{unlisted} more problems are not listed"));
        }
        lines
    }
}
