//! Finds what a `$ref` names: in the schema, in its imports, or among the metaschemas. URLs are only names here.

use std::collections::BTreeMap;

use boon::Draft;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use url::Url;

use crate::model::quoted;

/// The base of a schema that has no `$id`.
const DEFAULT_BASE: &str = "schema://registry/";
const URL_BYTES_MAX: usize = 2048;
/// Of subschemas with an `$id` of their own.
const RESOURCES_MAX: usize = 10_000;
/// These keywords map names to subschemas.
const MAPS: [&str; 6] =
    ["properties", "patternProperties", "definitions", "$defs", "dependencies", "dependentSchemas"];
/// These keywords have values of records, in which an `$id` means nothing.
const DATA: [&str; 4] = ["enum", "const", "default", "examples"];

pub(super) struct Document<'a> {
    pub name: &'a str,
    pub value: Value,
}

/// A subschema, and the resource that its references are relative to.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub value: &'a Value,
    resource: usize,
}

pub(super) enum Target<'a> {
    Place(Place<'a>),
    Metaschema(Draft),
}

#[derive(Default)]
pub(super) struct Index<'a> {
    /// The first is the schema itself.
    resources: Vec<Resource<'a>>,
    by_url: BTreeMap<Url, usize>,
    by_import: BTreeMap<&'a str, usize>,
    by_address: BTreeMap<*const Value, usize>,
    /// How many resources have each dynamic anchor. A `$recursiveAnchor` has the empty name.
    dynamic_uses: BTreeMap<&'a str, usize>,
    pub defect: Option<String>,
    /// Why no record can be checked.
    pub unsupported: Option<String>,
}

struct Resource<'a> {
    value: &'a Value,
    base: Url,
    draft: Draft,
    anchors: BTreeMap<&'a str, &'a Value>,
    dynamic_anchors: BTreeMap<&'a str, &'a Value>,
}

impl<'a> Index<'a> {
    pub fn new(schema: &'a Value, imports: &'a [Document<'a>]) -> Index<'a> {
        let mut index = Index::default();
        let draft = index.draft_of(schema, imports, Draft::V7);
        index.add_document(schema, default_base(), draft);

        let base = index.resources[0].base.clone();
        for import in imports {
            let name = without_fragment(import.name);
            let url = join(&base, name).unwrap_or_else(default_base);
            let draft = index.draft_of(&import.value, imports, draft);
            index.by_import.entry(name).or_insert(index.resources.len());
            index.add_document(&import.value, url, draft);
        }
        index
    }

    pub fn root(&self) -> Place<'a> {
        self.top(0)
    }

    pub fn draft(&self, place: Place<'a>) -> Draft {
        self.resources[place.resource].draft
    }

    /// The place of a value directly within `outer`.
    pub fn inner(&self, outer: Place<'a>, value: &'a Value) -> Place<'a> {
        let own = self.by_address.get(&std::ptr::from_ref(value));
        Place { value, resource: own.copied().unwrap_or(outer.resource) }
    }

    pub fn resolve(&self, from: Place<'a>, reference: &str) -> Option<Target<'a>> {
        let (name, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let fragment = percent_decode_str(fragment).decode_utf8().ok()?;
        let Some(resource) = self.resource(from, name) else {
            return known_draft(reference).map(Target::Metaschema);
        };

        let mut place = self.top(resource);
        if !fragment.is_empty() && !fragment.starts_with('/') {
            let value = self.resources[resource].anchors.get(&*fragment)?;
            return Some(Target::Place(Place { value, resource }));
        }
        for token in fragment.split('/').skip(1) {
            let value = match place.value {
                Value::Array(items) => items.get(token.parse::<usize>().ok()?),
                other => other.get(token.replace("~1", "/").replace("~0", "~")),
            };
            place = self.inner(place, value?);
        }
        Some(Target::Place(place))
    }

    /// Where a `$dynamicRef` or `$recursiveRef` leads that first resolves to `initial`. `None` if that depends on the
    /// way by which a record reaches it.
    pub fn resolve_dynamic(&self, initial: Place<'a>, reference: &str) -> Option<Place<'a>> {
        let anchor = reference.split_once('#').map_or("", |(_, anchor)| anchor);
        if !self.resources[initial.resource].dynamic_anchors.contains_key(anchor) {
            return Some(initial);
        }

        // The outermost anchor wins, and each way begins at the schema itself.
        match self.resources[0].dynamic_anchors.get(anchor) {
            Some(value) => Some(Place { value, resource: 0 }),
            None => (self.dynamic_uses[anchor] == 1).then_some(initial),
        }
    }

    fn top(&self, resource: usize) -> Place<'a> {
        Place { value: self.resources[resource].value, resource }
    }

    fn resource(&self, from: Place<'a>, name: &str) -> Option<usize> {
        if name.is_empty() {
            return Some(from.resource);
        }
        let by_url = || self.by_url.get(&join(&self.resources[from.resource].base, name)?);
        self.by_import.get(name).or_else(by_url).copied()
    }

    fn draft_of(&mut self, document: &Value, imports: &[Document<'_>], default: Draft) -> Draft {
        let Some(name) = document.get("$schema").and_then(Value::as_str) else { return default };
        let imported = || {
            let import = imports
                .iter()
                .find(|import| without_fragment(import.name) == without_fragment(name))?;
            known_draft(import.value.get("$schema")?.as_str()?)
        };

        known_draft(name).or_else(imported).unwrap_or_else(|| {
            // It may change what any keyword means.
            self.unsupported.get_or_insert(format!("the $schema {} is unknown", quoted(name)));
            default
        })
    }

    fn add_document(&mut self, value: &'a Value, url: Url, draft: Draft) {
        let base = id(value, draft)
            .and_then(|id| join(&url, without_fragment(id)))
            .unwrap_or_else(|| url.clone());
        self.by_url.entry(url).or_insert(self.resources.len());
        let resource = self.add_resource(value, base, draft);

        let mut pending = vec![Place { value, resource }];
        while let Some(place) = pending.pop() {
            let Value::Object(members) = place.value else { continue };
            let resource =
                if std::ptr::eq(place.value, value) { resource } else { self.enter(place) };
            self.add_anchors(Place { resource, ..place });

            for (keyword, member) in
                members.iter().filter(|(keyword, _)| !DATA.contains(&keyword.as_str()))
            {
                let at = |value| Place { value, resource };
                match member {
                    Value::Object(map) if MAPS.contains(&keyword.as_str()) => {
                        pending.extend(map.values().map(at))
                    }
                    Value::Array(items) => pending.extend(items.iter().map(at)),
                    _ => pending.push(at(member)),
                }
            }
        }
    }

    /// The resource that begins at the subschema, or else the one around it.
    fn enter(&mut self, place: Place<'a>) -> usize {
        let draft = self.draft(place);
        let is_ignored = draft < Draft::V2019_09 && place.value.get("$ref").is_some();
        let name = id(place.value, draft).map_or("", without_fragment);
        if is_ignored || name.is_empty() {
            return place.resource;
        }
        if self.resources.len() >= RESOURCES_MAX {
            self.defect.get_or_insert_with(|| {
                format!("more than {RESOURCES_MAX} subschemas have an $id: remove some")
            });
            return place.resource;
        }

        let Some(base) = join(&self.resources[place.resource].base, name) else {
            return place.resource;
        };
        let own_draft = place.value.get("$schema").and_then(Value::as_str).and_then(known_draft);
        self.add_resource(place.value, base, own_draft.unwrap_or(draft))
    }

    fn add_resource(&mut self, value: &'a Value, base: Url, draft: Draft) -> usize {
        let resource = self.resources.len();
        // Generators repeat ids. That is harmless while nothing refers to them.
        self.by_url.entry(base.clone()).or_insert(resource);
        self.by_address.insert(value, resource);
        self.resources.push(Resource {
            value,
            base,
            draft,
            anchors: BTreeMap::new(),
            dynamic_anchors: BTreeMap::new(),
        });
        resource
    }

    fn add_anchors(&mut self, place: Place<'a>) {
        let resource = &mut self.resources[place.resource];
        let text = |keyword| place.value.get(keyword).and_then(Value::as_str);
        let in_id = id(place.value, resource.draft)
            .and_then(|id| id.split_once('#'))
            .map(|(_, anchor)| anchor);
        for anchor in [in_id, text("$anchor"), text("$dynamicAnchor")].into_iter().flatten() {
            resource.anchors.entry(anchor).or_insert(place.value);
        }

        let is_recursive =
            place.value["$recursiveAnchor"] == true && std::ptr::eq(place.value, resource.value);
        if let Some(anchor) = text("$dynamicAnchor").or(is_recursive.then_some("")) {
            resource.dynamic_anchors.entry(anchor).or_insert(place.value);
            *self.dynamic_uses.entry(anchor).or_default() += 1;
        }
    }
}

fn known_draft(url: &str) -> Option<Draft> {
    let url = url.strip_suffix('#').unwrap_or(url);
    // boon takes the name without a version for the latest draft. Schemas that use it are older than that.
    if url.ends_with("//json-schema.org/schema") {
        return Some(Draft::V7);
    }
    Draft::from_url(url)
}

fn id(schema: &Value, draft: Draft) -> Option<&str> {
    schema.get(if draft == Draft::V4 { "id" } else { "$id" })?.as_str()
}

fn without_fragment(url: &str) -> &str {
    url.split_once('#').map_or(url, |(name, _)| name)
}

fn default_base() -> Url {
    Url::parse(DEFAULT_BASE).expect("the default base is a URL")
}

fn join(base: &Url, name: &str) -> Option<Url> {
    if name.len() > URL_BYTES_MAX {
        return None;
    }
    // Nothing is relative to a URN.
    let url = base.join(name).or_else(|_| default_base().join(name)).ok()?;
    (url.as_str().len() <= URL_BYTES_MAX).then_some(url)
}
