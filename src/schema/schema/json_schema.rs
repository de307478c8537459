//! JSON Schema, drafts 4 to 2020-12.
//!
//! A schema and its imports are read into one `Graph`, in which references are resolved and drafts do not differ.
//! Comparisons work on that graph. boon validates records, and it sees only a schema that is generated from the graph:
//! it cannot be interrupted, so it must do exactly the work that `cost` has bounded before.

mod compare;
mod cost;
mod document;
mod graph;
mod link;
mod number;
mod pattern;
mod read;
mod references;
mod validator;
mod violation;

use self::compare::Tolerance;
use self::graph::Graph;
use self::validator::Validator;
use super::json::{Comments, Json};
use super::model::{
    Dialect, Encoded, Finding, Form, Import, Invalid, Policy, Roles, Selection, Strictness,
    checked_text,
};

#[derive(Debug)]
pub struct JsonSchema {
    served: String,
    title: Option<String>,
    graph: Graph,
    /// Or why records cannot be checked.
    validator: Result<Validator, String>,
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

        let validator = match (&graph.defect, &graph.unsupported) {
            (Some(defect), _) if strictness == Strictness::New => {
                return Err(Invalid(defect.clone()));
            }
            (Some(reason), _) | (None, Some(reason)) => Err(reason.clone()),
            (None, None) => Validator::new(&graph),
        };
        Ok(JsonSchema { served, title, graph, validator })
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

    /// What passes by custom, although a record of the writer may be invalid for this schema.
    fn doubts(&self, writer: &Self, roles: Roles<'_>) -> Vec<Finding> {
        if !self.cannot_read(writer, roles, Policy::Strict).is_empty() {
            return Vec::new();
        }
        compare::findings(self, writer, roles, Tolerance::Exact)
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

    fn validate(&self, payload: &[u8], _message: &[u32]) -> Result<(), Invalid> {
        match &self.validator {
            Ok(validator) => {
                validator.validate(&self.graph, &document::parse(payload)?, payload.len())
            }
            Err(reason) => {
                Err(Invalid(format!("records cannot be checked with this schema: {reason}")))
            }
        }
    }

    fn encode(&self, json: &str, _message: Option<&str>) -> Result<Encoded, Invalid> {
        let mut payload = Vec::new();
        document::compact(json.as_bytes(), &mut payload)?;

        self.validate(&payload, &[])?;
        Ok(Encoded { message: Vec::new(), payload })
    }

    fn size_bytes(&self) -> usize {
        // boon has its own copy of the graph, which is somewhat larger.
        let copies = if self.validator.is_ok() { 3 } else { 1 };
        self.served.len() + copies * self.graph.size_bytes()
    }
}

#[cfg(test)]
mod tests;
