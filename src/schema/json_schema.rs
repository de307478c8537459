//! JSON Schema, drafts 4 to 2020-12.
//!
//! A schema and its imports are read into one `Graph`, in which references are resolved and drafts do not differ.
//! Comparisons and the validation of records work on that graph. boon cannot be interrupted, so it
//! only checks formats and metaschemas, whose cost is known beforehand.

mod compare;
mod document;
mod graph;
mod instance;
mod library;
mod link;
mod number;
mod pattern;
mod read;
mod references;
mod validator;
mod violation;

use self::compare::Tolerance;
use self::graph::Graph;
use self::instance::Instance;
use self::library::Library;
use super::budget::Budget;
use super::json::{Comments, Json};
use super::model::{
    Dialect, Encoded, Finding, Form, Import, Invalid, Policy, Roles, Selection, Strictness,
    Validity, checked_text,
};

#[derive(Debug)]
pub struct JsonSchema {
    served: String,
    title: Option<String>,
    graph: Graph,
    library: Library,
}

impl JsonSchema {
    /// What passes by custom, although a record of the writer may be invalid for this schema.
    pub(crate) fn doubts(&self, writer: &Self, roles: Roles<'_>) -> Vec<Finding> {
        if !self.cannot_read(writer, roles, Policy::Strict).is_empty() {
            return Vec::new();
        }
        compare::findings(self, writer, roles, Tolerance::Exact)
    }
}

impl Dialect for JsonSchema {
    fn parse(text: &str, imports: &[Import], strictness: Strictness) -> Result<Self, Invalid> {
        let json = Json::parse(checked_text(text)?, Comments::Refused)?;
        if !matches!(json, Json::Object(_) | Json::Bool(_)) {
            return Err(Invalid("a JSON Schema must be an object, true or false".to_owned()));
        }
        let served = json.compact();
        let title = json.get("title").and_then(Json::as_str).map(str::to_owned);

        let mut graph = read::graph(json, imports)?;
        link::link(&mut graph);

        if let Some(defect) = graph.defect.as_ref().filter(|_| strictness == Strictness::New) {
            return Err(Invalid(defect.clone()));
        }
        let library = Library::new(&graph);
        Ok(JsonSchema { served, title, graph, library })
    }

    fn text(&self, form: Form) -> String {
        let json =
            || Json::parse(&self.served, Comments::Refused).expect("printed JSON can be parsed");
        match form {
            Form::Served | Form::Serialized | Form::Resolved => self.served.clone(),
            Form::Pretty => json().pretty(),
            Form::Normalized | Form::ResolvedNormalized => {
                let mut sorted = json();
                sorted.sort();
                sorted.compact()
            }
        }
    }

    fn record_name(&self, _message: &[u32]) -> Option<String> {
        self.title.clone()
    }

    fn cannot_read(&self, writer: &Self, roles: Roles<'_>, policy: Policy) -> Vec<Finding> {
        let tolerance = match policy {
            Policy::Strict => Tolerance::Customary,
            Policy::Lenient => Tolerance::Lenient,
        };
        compare::findings(self, writer, roles, tolerance)
    }

    fn decode(
        &self,
        payload: &[u8],
        _message: &[u32],
        _selection: &Selection,
        json: &mut Vec<u8>,
    ) -> Result<(), Invalid> {
        document::compact(payload, json)
    }

    fn check(&self, payload: &[u8], _message: &[u32], budget: &mut Budget) -> Validity {
        let record = match Instance::parse(payload, budget) {
            Ok(record) => record,
            Err(why) => return Validity::of(Err(why), budget),
        };

        if self.graph.defect.is_some() || self.graph.unsupported.is_some() {
            return Validity::Unchecked;
        }
        validator::check(&self.graph, &self.library, &record, budget)
    }

    fn validation_gap(&self) -> Option<&str> {
        let Graph { defect, unsupported, gap, .. } = &self.graph;
        defect.as_deref().or(unsupported.as_deref()).or(gap.as_deref())
    }

    fn encode(&self, json: &str, _message: Option<&str>) -> Result<Encoded, Invalid> {
        let mut payload = Vec::new();
        document::compact(json.as_bytes(), &mut payload)?;

        self.validate(&payload, &[])?;
        Ok(Encoded { message: Vec::new(), payload })
    }

    fn size_bytes(&self) -> usize {
        self.served.len() + self.graph.size_bytes()
    }
}

#[cfg(test)]
mod tests;
