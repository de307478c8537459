//! The checks that boon makes for us: formats, and whether a value is itself a schema.
//!
//! boon never sees a user's schema. It cannot be interrupted, so each call is paid for beforehand.

use std::collections::BTreeMap;
use std::fmt;

use boon::{Compiler, Draft, SchemaIndex, Schemas, SchemeUrlLoader};
use serde_json::{Value, json};

use super::graph::Graph;
use super::instance::Instance;
use crate::budget::{Budget, Spent};

/// Other formats are annotations. boon refuses valid values of `iri`, `idn-*` and `uri-template`,
/// and takes quadratic time for `regex`.
const FORMATS: [&str; 14] = [
    "date",
    "date-time",
    "duration",
    "email",
    "hostname",
    "ipv4",
    "ipv6",
    "json-pointer",
    "period",
    "relative-json-pointer",
    "time",
    "uri",
    "uri-reference",
    "uuid",
];
const FORMAT_STEPS: usize = 25;
/// A longer text takes more steps for each byte, because its parts are collected and parsed again.
const SHORT_TEXT_BYTES: usize = 64;
/// Of a value that a metaschema checks. boon takes some 50 KB of stack for each level in a debug build.
const METASCHEMA_DEPTH_MAX: usize = 16;

/// It has only what one graph uses.
pub(super) struct Library {
    schemas: Schemas,
    formats: BTreeMap<&'static str, SchemaIndex>,
    /// By `metaschema_url`.
    metaschemas: BTreeMap<&'static str, SchemaIndex>,
}

impl Library {
    pub fn new(graph: &Graph) -> Library {
        let mut library = Library {
            schemas: Schemas::new(),
            formats: BTreeMap::new(),
            metaschemas: BTreeMap::new(),
        };

        for rules in graph.nodes.iter().map(|node| &node.rules) {
            let format = FORMATS.into_iter().find(|name| rules.format.as_deref() == Some(name));
            if let Some(name) = format.filter(|name| !library.formats.contains_key(name)) {
                let index = library.compile(json!({"format": name}));
                library.formats.insert(name, index);
            }

            let url = rules.metaschema.map(metaschema_url);
            if let Some(url) = url.filter(|url| !library.metaschemas.contains_key(url)) {
                let index = library.compile(json!({"$ref": url}));
                library.metaschemas.insert(url, index);
            }
        }
        library
    }

    pub fn has_format(&self, text: &str, format: &str, budget: &mut Budget) -> Result<bool, Spent> {
        let Some(&index) = self.formats.get(format) else { return Ok(true) };
        budget
            .spend(FORMAT_STEPS + text.len() + 3 * text.len().saturating_sub(SHORT_TEXT_BYTES))?;

        let is_valid = self.schemas.validate(&Value::from(text), index).is_ok();
        if !is_valid {
            // boon has built an error, and in a union the check goes on.
            budget.spend(2 * FORMAT_STEPS)?;
        }
        Ok(is_valid)
    }

    /// `None` if the value is too deep to tell.
    pub fn is_schema(
        &self,
        value: &Instance<'_>,
        draft: Draft,
        budget: &mut Budget,
    ) -> Result<Option<bool>, Spent> {
        if pay_for_metaschema(value, budget)? > METASCHEMA_DEPTH_MAX {
            return Ok(None);
        }

        let value = serde_json::to_value(value).expect("all names are strings");
        Ok(Some(self.schemas.validate(&value, self.metaschemas[metaschema_url(draft)]).is_ok()))
    }

    fn compile(&mut self, schema: Value) -> SchemaIndex {
        // Only a name. boon does not check a schema of this host against its metaschema.
        let url =
            format!("https://json-schema.org/own/{}", self.formats.len() + self.metaschemas.len());

        let mut compiler = Compiler::new();
        // The default loader reads files. This one knows no scheme.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        compiler.set_default_draft(Draft::V2020_12);
        compiler.enable_format_assertions();

        compiler.add_resource(&url, schema).expect("the URL is valid");
        compiler.compile(&url, &mut self.schemas).expect("the schema is a constant of this file")
    }
}

impl fmt::Debug for Library {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Library").finish_non_exhaustive()
    }
}

/// A metaschema applies a bounded number of subschemas to each value. Returns the depth of the value.
fn pay_for_metaschema(value: &Instance<'_>, budget: &mut Budget) -> Result<usize, Spent> {
    const VALUE_STEPS: usize = 600;
    const OBJECT_STEPS: usize = 3_000;

    // Any text may be a pattern, which boon parses once more for each escape.
    let text_steps = |text: &str| text.len() * (40 + 40 * text.matches('\\').count());

    budget.spend(VALUE_STEPS)?;
    let mut depth = 0;
    match value {
        Instance::String(text) => budget.spend(text_steps(text))?,
        Instance::Array(items) => {
            // Items that must be unique may all be compared with each other.
            budget.spend(items.len() * value.text().len())?;
            for item in items {
                depth = depth.max(pay_for_metaschema(item, budget)?);
            }
        }
        Instance::Object(members) => {
            budget.spend(OBJECT_STEPS)?;
            for (name, member) in &members.0 {
                budget.spend(text_steps(name))?;
                depth = depth.max(pay_for_metaschema(member, budget)?);
            }
        }
        Instance::Null | Instance::Bool(_) | Instance::Number(_) => {}
    }
    Ok(depth + 1)
}

fn metaschema_url(draft: Draft) -> &'static str {
    match draft {
        Draft::V4 => "http://json-schema.org/draft-04/schema",
        Draft::V6 => "http://json-schema.org/draft-06/schema",
        Draft::V7 => "http://json-schema.org/draft-07/schema",
        Draft::V2019_09 => "https://json-schema.org/draft/2019-09/schema",
        _ => "https://json-schema.org/draft/2020-12/schema",
    }
}
